//! A Centrifugo client (JSON over WebSocket). The server must allow connecting, subscribing and
//! publishing without a token.

use std::str;

use jindou_core::wire::websocket::{
    Opcode, Reader, Role, Step, accept_key, client_request, client_response, message_end_masked,
    message_start,
};
use memchr::{memchr2, memchr3, memmem};

use crate::client::{Answer, Closed, Profile, SUCCESS, Sink};
use crate::talk::Talk;
use crate::wire::Post;

/// IDs of the first two commands. A publish uses `SUBSCRIBE` plus its client seq.
const CONNECT: u64 = 1;
const SUBSCRIBE: u64 = 2;
/// Prefix and length of the message number in published data.
const NUMBER: &[u8] = b"\"no\":\"";
const NUMBER_SIZE: usize = 32;
/// Reason code reported for a failed publish.
const REFUSED: u8 = 15;
/// Maximum JSON object size in bytes.
const OBJECT_SIZE_MAX: usize = 8 << 20;

pub(crate) struct Centrifugo {
    pub(crate) talk: Talk,
    /// `None` until the WebSocket upgrade completes.
    reader: Option<Reader>,
    key: String,
    /// An incomplete WebSocket frame.
    raw: Vec<u8>,
    /// An incomplete JSON object.
    held: Vec<u8>,
}

impl Centrifugo {
    pub(crate) fn new(at: usize, profile: &Profile) -> Centrifugo {
        let key = format!("{at:022}==");
        let mut talk = Talk::new(at);
        client_request(&mut talk.out, &profile.host, &profile.path, &key);
        Centrifugo { talk, reader: None, key, raw: Vec::new(), held: Vec::new() }
    }

    pub(crate) fn send(&mut self, profile: &Profile, post: &Post<'_>) {
        let payload = profile.payloads.get(post.payload).map_or(&[][..], Vec::as_slice);
        let payload = str::from_utf8(payload).unwrap_or("");
        // Short payloads are letters, longer ones are JSON themselves.
        let quote = if payload.starts_with('{') { "" } else { "\"" };
        let id = u64::from(post.client_seq) + SUBSCRIBE;
        let text = format!(
            "{{\"id\":{id},\"publish\":{{\"channel\":\"{}\",\"data\":{{\"no\":\"{}\",\"text\":{quote}{payload}{quote}}}}}}}",
            post.channel_id, post.client_msg_no
        );
        self.talk.say(&text);
    }

    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        let mut held = std::mem::take(&mut self.raw);
        let raw = if held.is_empty() {
            input
        } else {
            held.extend_from_slice(input);
            &mut held
        };
        let mut place = 0;
        if self.reader.is_none() {
            let answer = client_response(raw, &accept_key(&self.key));
            let Some(size) = answer.map_err(|error| Closed::Protocol(error.to_string()))? else {
                self.raw = raw.to_vec();
                return Ok(());
            };
            place = size;
            self.reader = Some(Reader::new(Role::Client));
            self.talk.say(&format!("{{\"id\":{CONNECT},\"connect\":{{\"name\":\"bench\"}}}}"));
        }
        while let Some(reader) = &mut self.reader {
            let step = reader.step(raw, &mut place, &mut self.talk.out);
            match step.map_err(|error| Closed::Protocol(error.to_string()))? {
                Step::Need => break,
                Step::Close => return Err(Closed::End),
                Step::Data(range) => {
                    self.objects(raw.get(range).unwrap_or_default(), profile, sink)?;
                }
            }
        }
        self.raw = raw.get(place..).unwrap_or_default().to_vec();
        Ok(())
    }

    /// Handles all complete objects and buffers the remainder.
    fn objects(
        &mut self,
        text: &[u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        let mut held = std::mem::take(&mut self.held);
        let mut rest = text;
        if !held.is_empty() {
            held.extend_from_slice(text);
            rest = &held;
        }
        while let Some(size) = object_size(rest) {
            let (object, after) = rest.split_at(size);
            self.talk.object(object.trim_ascii(), profile, sink)?;
            rest = after;
        }
        if rest.len() > OBJECT_SIZE_MAX {
            return Err(Closed::Protocol("JSON object exceeds the size limit".to_owned()));
        }
        self.held = rest.to_vec();
        Ok(())
    }
}

impl Talk {
    /// Writes one WebSocket text message. The mask need not be unpredictable here.
    fn say(&mut self, text: &str) {
        let start = message_start(&mut self.out);
        self.out.extend_from_slice(text.as_bytes());
        message_end_masked(&mut self.out, start, Opcode::Text, [0x5a, 0xa5, 0x3c, 0xc3]);
    }

    fn object(
        &mut self,
        object: &[u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        if object == b"{}" {
            self.say("{}"); // reply to the server's ping
            return Ok(());
        }
        if object.starts_with(b"{\"push\":") {
            let place = memmem::find(object, NUMBER).map(|place| place + NUMBER.len());
            let no = place.and_then(|place| object.get(place..place + NUMBER_SIZE));
            let Some(no) = no.and_then(|no| str::from_utf8(no).ok()) else {
                return Ok(()); // a join or leave event
            };
            // Unlike the other servers, Centrifugo echoes a message to its publisher.
            let sender = no.get(16..24).and_then(|sender| usize::from_str_radix(sender, 16).ok());
            if sender != Some(self.at) {
                let says =
                    || profile.payloads.iter().any(|known| memmem::find(object, known).is_some());
                self.receive(profile, says);
                sink.recv(self.at, no, None);
            }
            return Ok(());
        }
        let is_error = memmem::find(object, b"\"error\":").is_some();
        match id_of(object) {
            Some(CONNECT) if !is_error => {
                let channel = &profile.channel;
                self.say(&format!(
                    "{{\"id\":{SUBSCRIBE},\"subscribe\":{{\"channel\":\"{channel}\"}}}}"
                ));
            }
            Some(SUBSCRIBE) if !is_error => self.begin(sink),
            Some(id) if id > SUBSCRIBE => {
                let client_seq = u32::try_from(id - SUBSCRIBE).unwrap_or(0);
                let reason = if is_error { REFUSED } else { SUCCESS };
                sink.answer(self.at, Answer { client_seq, reason, message_seq: 0 });
            }
            _ => return Err(Closed::Protocol(String::from_utf8_lossy(object).into_owned())),
        }
        Ok(())
    }
}

/// Parses the ID at the start of a reply.
fn id_of(object: &[u8]) -> Option<u64> {
    let rest = object.strip_prefix(b"{\"id\":")?;
    let end = rest.iter().position(|byte| !byte.is_ascii_digit())?;
    str::from_utf8(rest.get(..end)?).ok()?.parse().ok()
}

/// The length of the first JSON object, if complete. Objects may or may not be separated by
/// newlines.
fn object_size(bytes: &[u8]) -> Option<usize> {
    let (mut depth, mut place) = (0usize, 0);
    loop {
        place += memchr3(b'"', b'{', b'}', bytes.get(place..)?)? + 1;
        match bytes.get(place - 1)? {
            b'{' => depth += 1,
            b'}' if depth <= 1 => return Some(place),
            b'}' => depth -= 1,
            _ => place = text_end(bytes, place)?,
        }
    }
}

/// The offset after a string's closing quote.
fn text_end(bytes: &[u8], mut place: usize) -> Option<usize> {
    loop {
        place += memchr2(b'"', b'\\', bytes.get(place..)?)? + 1;
        if bytes.get(place - 1) == Some(&b'"') {
            return Some(place);
        }
        place += 1; // skip the escaped byte
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_end_where_their_braces_do() {
        let text = br#"{"id":17,"publish":{}}"#;
        assert_eq!((object_size(text), id_of(text)), (Some(text.len()), Some(17)));
        let text = br#"{"a":"}\"}"}{}"#;
        assert_eq!(object_size(text), Some(text.len() - 2));
        assert_eq!(object_size(br#"{"a":{"b":1}"#), None);
        assert_eq!((object_size(b""), id_of(b"{}")), (None, None));
    }
}
