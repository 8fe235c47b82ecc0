//! A core NATS client. In `verbose` mode the server confirms each PUB, which counts as its SENDACK.

use std::collections::VecDeque;
use std::str;

use memchr::memmem;

use crate::client::{Answer, Closed, Profile, SUCCESS, Sink};
use crate::talk::Talk;
use crate::wire::Post;

/// Maximum line length in bytes.
const LINE_MAX: usize = 64 << 10;

pub(crate) struct Nats {
    pub(crate) talk: Talk,
    /// An incomplete message.
    held: Vec<u8>,
    /// Commands awaiting `+OK`: the client seq of a PUB, or `None` for other commands.
    unconfirmed: VecDeque<Option<u32>>,
}

/// A protocol operation sent by the server.
#[derive(Debug, PartialEq, Eq)]
enum Said<'a> {
    Info,
    Ok,
    Ping,
    Pong,
    Msg { no: &'a str, payload: &'a [u8] },
    Err(&'a str),
}

impl Nats {
    pub(crate) fn new(at: usize) -> Nats {
        Nats { talk: Talk::new(at), held: Vec::new(), unconfirmed: VecDeque::new() }
    }

    /// The reply subject carries the message's number.
    pub(crate) fn send(&mut self, profile: &Profile, post: &Post<'_>) {
        let payload = profile.payloads.get(post.payload).map_or(&[][..], Vec::as_slice);
        let size = payload.len().to_string();
        for part in ["PUB ", post.channel_id, " ", post.client_msg_no, " ", &size, "\r\n"] {
            self.talk.out.extend_from_slice(part.as_bytes());
        }
        self.talk.out.extend_from_slice(payload);
        self.talk.out.extend_from_slice(b"\r\n");
        self.unconfirmed.push_back(Some(post.client_seq));
    }

    pub(crate) fn ping(&mut self) {
        self.talk.out.extend_from_slice(b"PING\r\n");
    }

    pub(crate) fn feed(
        &mut self,
        input: &[u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        let mut held = std::mem::take(&mut self.held);
        let mut rest = input;
        if !held.is_empty() {
            held.extend_from_slice(input);
            rest = &held;
        }
        while let Some((said, after)) = next(rest)? {
            self.take(&said, profile, sink)?;
            rest = after;
        }
        self.held = rest.to_vec();
        Ok(())
    }

    fn take(
        &mut self,
        said: &Said<'_>,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        let talk = &mut self.talk;
        match said {
            Said::Msg { no, payload } => {
                talk.receive(profile, || profile.says(payload));
                sink.recv(talk.at, no, None);
            }
            Said::Ok => {
                if let Some(Some(client_seq)) = self.unconfirmed.pop_front() {
                    sink.answer(talk.at, Answer { client_seq, reason: SUCCESS, message_seq: 0 });
                }
            }
            Said::Ping => talk.out.extend_from_slice(b"PONG\r\n"),
            // The server has processed the CONNECT and SUB before the PING.
            Said::Pong if !talk.is_live => talk.begin(sink),
            Said::Pong => talk.tally.pongs += 1,
            Said::Info if talk.is_live => {}
            Said::Info => {
                let connect = "CONNECT {\"verbose\":true,\"pedantic\":false,\"echo\":false,\"name\":\"jindou bench\"}";
                for part in [connect, "\r\nSUB ", &profile.channel, " 1\r\nPING\r\n"] {
                    talk.out.extend_from_slice(part.as_bytes());
                }
                self.unconfirmed.extend([None, None]);
            }
            Said::Err(why) => return Err(Closed::Protocol((*why).to_owned())),
        }
        Ok(())
    }
}

/// Parses the first operation and returns it with the remaining bytes, or `None` if it is
/// incomplete.
fn next(bytes: &[u8]) -> Result<Option<(Said<'_>, &[u8])>, Closed> {
    let bad = |what: &str| Closed::Protocol(format!("invalid NATS input: {what}"));
    let Some(end) = memmem::find(bytes, b"\r\n") else {
        return if bytes.len() > LINE_MAX { Err(bad("line too long")) } else { Ok(None) };
    };
    let line = bytes.get(..end).and_then(|line| str::from_utf8(line).ok());
    let line = line.ok_or_else(|| bad("invalid UTF-8"))?;
    let rest = bytes.get(end + 2..).unwrap_or_default();
    let (verb, words) = line.split_once(' ').unwrap_or((line, ""));
    let said = match verb {
        "MSG" => {
            // Subject, subscription, reply subject, size.
            let mut words = words.split(' ');
            let (no, size) =
                (words.nth(2), words.next().and_then(|size| size.parse::<usize>().ok()));
            let (Some(no), Some(size)) = (no, size) else {
                return Err(bad(line));
            };
            let Some(payload) = rest.get(..size).filter(|_| rest.len() >= size + 2) else {
                return Ok(None);
            };
            return Ok(Some((Said::Msg { no, payload }, rest.get(size + 2..).unwrap_or_default())));
        }
        "+OK" => Said::Ok,
        "PING" => Said::Ping,
        "PONG" => Said::Pong,
        "INFO" => Said::Info,
        "-ERR" => Said::Err(words),
        _ => return Err(bad(line)),
    };
    Ok(Some((said, rest)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn lines_and_messages_are_taken_when_they_are_whole() {
        let all = b"INFO {\"a\":1}\r\n+OK\r\nMSG g 1 n7 4\r\na\r\nb\r\nPING\r\n";
        for end in 0..=all.len() {
            let (mut rest, mut said) = (all.get(..end).unwrap(), Vec::new());
            while let Some((one, after)) = next(rest).unwrap() {
                said.push(one);
                rest = after;
            }
            let payload = &b"a\r\nb"[..];
            let wanted = [Said::Info, Said::Ok, Said::Msg { no: "n7", payload }, Said::Ping];
            assert_eq!(said, wanted.get(..said.len()).unwrap(), "{end}");
            assert_eq!(said.len() == 4, end == all.len());
        }
        assert_eq!(next(b"-ERR 'no'\r\n").unwrap().unwrap().0, Said::Err("'no'"));
        for wrong in [&b"HTTP/1.1 400 Bad Request\r\n"[..], b"MSG g 1 4\r\nabcd\r\n", b"\xff\r\n"] {
            assert!(next(wrong).is_err());
        }
    }
}
