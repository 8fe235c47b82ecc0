//! Decodes a session's incoming bytes into events, in order.

use std::{
    sync::{Arc, mpsc::Sender},
    time::Instant,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jindou_core::protocol::{
    crypto::{Cipher, ClientKey},
    frame::{self, Flags, Frame, Recvack},
};
use serde_json::{Value, json};

use super::{
    client::{Ack, Channel, Event, Received, SUCCESS},
    room::SUB_NO_PREFIX,
    socket::{Chunk, Reader, Writer},
};

/// The reading thread of a session.
pub(crate) struct Listener {
    /// The writer for RECVACKs, if enabled.
    pub writer: Option<Arc<Writer>>,
    pub sender: Sender<(Instant, Event)>,
    pub key: ClientKey,
    pub cipher: Option<Cipher>,
    pub version: u8,
    pub buffer: Vec<u8>,
}

impl Listener {
    pub(crate) fn listen(&mut self, mut reader: Reader, json: bool) {
        loop {
            let taken = match reader.read_chunk() {
                Ok(Some(Chunk::Bytes(bytes))) => {
                    self.buffer.extend_from_slice(&bytes);
                    if json { self.objects() } else { self.frames() }
                }
                // One packet per WebSocket message, whole: old SDKs lose what follows the first.
                Ok(Some(Chunk::Binary(bytes))) if !json => {
                    self.buffer = bytes;
                    match self.frames() {
                        Ok(1) if self.buffer.is_empty() => Ok(1),
                        Ok(count) => Err(format!("{count} packets in a WebSocket message")),
                        Err(e) => Err(e),
                    }
                }
                Ok(Some(Chunk::Text(bytes))) if json => {
                    self.buffer = bytes;
                    match self.objects() {
                        Ok(1) if self.buffer.is_empty() => Ok(1),
                        Ok(count) => Err(format!("{count} objects in a WebSocket message")),
                        Err(e) => Err(e),
                    }
                }
                Ok(Some(chunk)) => Err(format!("{chunk:?}")),
                Ok(None) => break,
                Err(e) => Err(e.to_string()),
            };
            if let Err(text) = taken {
                self.emit(Event::ProtocolError(text));
                break;
            }
        }
        self.emit(Event::Closed);
    }

    fn emit(&self, event: Event) {
        let _ = self.sender.send((Instant::now(), event));
    }

    /// Consumes the complete frames in the buffer and returns their count.
    fn frames(&mut self) -> Result<usize, String> {
        let (buffer, mut start, mut count) = (std::mem::take(&mut self.buffer), 0, 0);
        while let Some((frame, size)) =
            frame::decode(&buffer[start..], self.version).map_err(|e| e.to_string())?
        {
            start += size;
            count += 1;
            let event = self.event(&frame)?;
            if let (Event::Recv(received), Some(writer)) = (&event, &self.writer) {
                let _ = writer.messages(&[recvack(received)], false);
            }
            self.emit(event);
        }
        self.buffer = buffer[start..].to_vec();
        Ok(count)
    }

    fn event(&mut self, frame: &Frame<'_>) -> Result<Event, String> {
        Ok(match frame {
            Frame::Connack(f) => {
                if f.reason == SUCCESS && !f.server_key.is_empty() {
                    let cipher = self.key.agree(f.server_key, f.salt);
                    self.cipher = Some(cipher.map_err(|e| e.to_string())?);
                }
                Event::Connack { reason: f.reason, cipher: self.cipher }
            }
            Frame::Sendack(f) => Event::Ack(Ack {
                client_seq: f.client_seq,
                id: f.message_id,
                seq: f.message_seq,
                reason: f.reason,
            }),
            Frame::Suback(f) => Event::Suback { sub_no: f.sub_no.to_owned(), reason: f.reason },
            Frame::Recv(f) => {
                let mut payload = Vec::new();
                match &self.cipher {
                    Some(cipher) if !cipher.verify_recv(f) => return Err("wrong msgKey".into()),
                    Some(cipher) => {
                        cipher.open(f.payload, &mut payload).map_err(|e| e.to_string())?
                    }
                    None => payload.extend_from_slice(f.payload),
                }
                Event::Recv(Received {
                    flags: Flags { dup: false, ..f.flags },
                    id: f.message_id,
                    seq: f.message_seq,
                    from: f.from_uid.to_owned(),
                    channel: Channel { id: f.channel_id.to_owned(), kind: f.channel_type },
                    client_msg_no: f.client_msg_no.to_owned(),
                    payload,
                })
            }
            Frame::Pong => Event::Pong,
            Frame::Event(f) => Event::Stream {
                id: f.id.to_owned(),
                kind: f.kind.to_owned(),
                data: serde_json::from_slice(f.data).map_err(|e| e.to_string())?,
            },
            Frame::Disconnect(f) => Event::Disconnect { reason: f.reason, text: f.text.to_owned() },
            other => return Err(format!("unexpected frame from the server: {other:?}")),
        })
    }

    /// Consumes the complete JSON objects in the buffer and returns their count.
    fn objects(&mut self) -> Result<usize, String> {
        let buffer = std::mem::take(&mut self.buffer);
        let mut values = serde_json::Deserializer::from_slice(&buffer).into_iter::<Value>();
        let mut count = 0;
        loop {
            let before = values.byte_offset();
            match values.next() {
                Some(Ok(value)) => {
                    count += 1;
                    self.object(&value)?;
                }
                Some(Err(e)) if e.is_eof() => {
                    self.buffer = buffer[before..].to_vec();
                    return Ok(count);
                }
                Some(Err(e)) => return Err(e.to_string()),
                None => return Ok(count),
            }
        }
    }

    fn object(&mut self, value: &Value) -> Result<(), String> {
        let malformed = || format!("malformed object: {value}");
        let number =
            |v: &Value| v.as_u64().and_then(|n| u32::try_from(n).ok()).ok_or_else(malformed);
        let id = |v: &Value| v.as_str().and_then(|id| id.parse().ok()).ok_or_else(malformed);
        let reason =
            |v: &Value| v.as_u64().and_then(|n| u8::try_from(n).ok()).ok_or_else(malformed);
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        let (result, error, params) = (&value["result"], &value["error"], &value["params"]);
        let event = match (value["id"].as_str(), value["method"].as_str()) {
            (Some("connect"), _) if error.is_object() => {
                Event::Connack { reason: reason(&error["code"])?, cipher: None }
            }
            (Some("connect"), _) => {
                Event::Connack { reason: reason(&result["reasonCode"])?, cipher: None }
            }
            (Some("ping"), _) if result.is_object() => Event::Pong,
            (Some(sub_no), _) if sub_no.starts_with(SUB_NO_PREFIX) => Event::Suback {
                sub_no: sub_no.to_owned(),
                reason: reason(error.get("code").unwrap_or(&result["reasonCode"]))?,
            },
            (Some(client_seq), _) if result.is_object() => Event::Ack(Ack {
                client_seq: client_seq.parse().map_err(|_| malformed())?,
                id: id(&result["messageId"])?,
                seq: number(&result["messageSeq"])?,
                reason: reason(&result["reasonCode"])?,
            }),
            (None, Some("recv")) => Event::Recv(Received {
                flags: Flags {
                    no_persist: params["header"]["noPersist"] == true,
                    red_dot: params["header"]["redDot"] == true,
                    sync_once: params["header"]["syncOnce"] == true,
                    dup: false,
                },
                id: id(&params["messageId"])?,
                seq: number(&params["messageSeq"])?,
                from: text(&params["fromUid"]),
                channel: Channel {
                    id: text(&params["channelId"]),
                    kind: reason(&params["channelType"])?,
                },
                client_msg_no: text(&params["clientMsgNo"]),
                payload: BASE64_STANDARD
                    .decode(text(&params["payload"]))
                    .map_err(|_| malformed())?,
            }),
            (None, Some("event")) => Event::Stream {
                id: text(&params["id"]),
                kind: text(&params["type"]),
                data: serde_json::from_str(&text(&params["data"])).map_err(|e| e.to_string())?,
            },
            (None, Some("disconnect")) => Event::Disconnect {
                reason: reason(&params["reasonCode"])?,
                text: text(&params["reason"]),
            },
            _ => return Err(malformed()),
        };
        if let (Event::Recv(received), Some(writer)) = (&event, &self.writer) {
            let ack = json!({"jsonrpc": "2.0", "method": "recvack", "params": {
                "messageId": received.id.to_string(), "messageSeq": received.seq}});
            let _ = writer.messages(&[ack.to_string().into_bytes()], true);
        }
        self.emit(event);
        Ok(())
    }
}

fn recvack(of: &Received) -> Vec<u8> {
    let ack = Recvack {
        flags: Flags { red_dot: true, ..Flags::default() },
        message_id: of.id,
        message_seq: of.seq,
    };
    let mut out = Vec::new();
    frame::encode(&Frame::Recvack(ack), frame::VERSION_LATEST, &mut out).unwrap();
    out
}
