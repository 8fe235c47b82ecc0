//! A sans-I/O client for binary frames or JSON-RPC, over TCP or WebSocket. It acknowledges received
//! messages and verifies a sample of them.

use std::str;
use std::sync::Arc;

use base64_simd::STANDARD;
use jindou_core::wire::crypto::{Cipher, ClientKey};
use jindou_core::wire::frame::{self, Connect, Flags, Frame, Recv, Recvack, Send};
use jindou_core::wire::inbound::{Inbound, Incoming, Transport};
use jindou_core::wire::jsonrpc::{self, RpcRecv, RpcReply};
use jindou_core::wire::websocket::{Opcode, client_request, message_end_masked, message_start};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::speaker::Speech;
use crate::talk::Talk;
use crate::wire::Post;

/// Reason code of success.
pub(crate) const SUCCESS: u8 = 1;
/// Reason code of a send that may or may not have been stored.
pub(crate) const OUTCOME_UNKNOWN: u8 = 15;

/// Configuration shared by all clients of a run.
pub(crate) struct Profile {
    pub(crate) speech: Speech,
    /// The channel that NATS and Centrifugo clients subscribe to.
    pub(crate) channel: String,
    pub(crate) ws: bool,
    pub(crate) rpc: bool,
    pub(crate) protocol: u8,
    /// `Host` and path of a WebSocket request.
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) token: String,
    /// Key pairs, shared round-robin because generating one costs as much as a key agreement.
    pub(crate) keys: Vec<ClientKey>,
    /// One payload per configured size.
    pub(crate) payloads: Vec<Vec<u8>>,
    /// TLS configuration, if enabled.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Verify every Nth RECV; 0 disables verification.
    pub(crate) verify: u64,
    /// Whether clients send or verify messages, and so need a key agreement.
    pub(crate) agrees: bool,
    /// SENDs are command messages.
    pub(crate) sync_once: bool,
    /// Clients with a number below this never send RECVACK.
    pub(crate) no_ack_count: usize,
    /// Binary clients report a RECV's payload in place of its `client_msg_no`, which `/message/sendbatch` cannot set.
    pub(crate) identifies_by_payload: bool,
}

impl Profile {
    /// Whether `payload` is one of the run's payloads.
    pub(crate) fn says(&self, payload: &[u8]) -> bool {
        self.payloads.iter().any(|known| known == payload)
    }
}

/// Receives client events. `conn_id` is the client's index.
pub(crate) trait Sink {
    /// Sets the arrival time of subsequent events, in ns.
    fn now(&mut self, _now: u64) {}
    /// A successful CONNACK.
    fn live(&mut self, at: usize);
    /// SENDACK.
    fn answer(&mut self, at: usize, answer: Answer);
    /// RECV. `message_seq` is `None` if the server assigns no seqs.
    fn recv(&mut self, at: usize, client_msg_no: &str, message_seq: Option<u32>);
    /// The server has read everything written before this time, in ns.
    fn taken_until(&mut self, _at: usize, _moment: u64) {}
    /// EVENT of a stream.
    fn event(&mut self, _at: usize, _id: &str) {}
}

/// The contents of a SENDACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) client_seq: u32,
    pub(crate) reason: u8,
    /// The message's position in its channel.
    pub(crate) message_seq: u32,
}

/// The reason a connection closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Closed {
    /// The server closed the connection.
    #[error("the server closed the connection")]
    End,
    /// A socket error.
    #[error("{0}")]
    Io(String),
    /// A CONNACK with an error code.
    #[error("CONNECT was rejected: {}", reason_words(*.0))]
    Refused(u8),
    /// DISCONNECT.
    #[error("disconnected by the server: {}", reason_words(*.0))]
    Kicked(u8),
    /// The server violated the protocol.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The connection attempt timed out.
    #[error("timed out waiting for CONNACK")]
    Slow,
}

/// Per-client counters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// RECVs whose key and content were checked.
    pub(crate) verified: u64,
    /// RECVs that failed verification.
    pub(crate) wrong: u64,
    /// PONGs.
    pub(crate) pongs: u64,
}

/// One client.
pub(crate) struct Client {
    inbound: Inbound,
    /// The user, until CONNECT is written.
    uid: Option<Box<str>>,
    pub(crate) voice: Voice,
}

/// Client state other than the decoder, so that both can be borrowed together.
pub(crate) struct Voice {
    pub(crate) talk: Talk,
    cipher: Option<Cipher>,
    /// The run's payloads in this connection's wire form.
    sealed: Vec<Vec<u8>>,
    /// RNG state for WebSocket masks, which need not be unpredictable here.
    mask: u32,
    /// Send time of the outstanding PING, in ns.
    pinged: Option<u64>,
}

impl Client {
    /// Creates a client for a new socket and queues its first bytes.
    pub(crate) fn new(at: usize, uid: &str, profile: &Profile) -> Client {
        let transport = if profile.ws { Transport::Ws } else { Transport::Tcp };
        // Sixteen bytes in base64; the server only hashes them.
        let key = format!("{at:022}==");
        let mut inbound = Inbound::client(transport, profile.rpc, &key);
        inbound.set_version(profile.protocol);
        let mut client = Client {
            inbound,
            uid: Some(uid.into()),
            voice: Voice {
                talk: Talk::new(at),
                cipher: None,
                sealed: Vec::new(),
                mask: 0x9e37_79b9 ^ u32::try_from(at & 0xffff_ffff).unwrap_or(0),
                pinged: None,
            },
        };
        if profile.ws {
            client_request(&mut client.voice.talk.out, &profile.host, &profile.path, &key);
        }
        client.connect(profile);
        client
    }

    /// Writes CONNECT once the transport is open: v2.2.5 drops data sent along with the upgrade
    /// request.
    fn connect(&mut self, profile: &Profile) {
        if self.inbound.is_open()
            && let Some(uid) = self.uid.take()
        {
            self.voice.connect(&uid, profile);
        }
    }

    /// Writes a SEND with one of the run's payloads.
    pub(crate) fn send(&mut self, profile: &Profile, post: &Post<'_>) {
        let Post { channel_id, channel_type, client_seq, client_msg_no, payload } = *post;
        let voice = &mut self.voice;
        let sealed = std::mem::take(&mut voice.sealed);
        let payloads = if voice.cipher.is_some() { &sealed } else { &profile.payloads };
        let mut send = Send {
            flags: Flags { red_dot: true, sync_once: profile.sync_once, ..Flags::default() },
            client_seq,
            client_msg_no,
            channel_id,
            channel_type,
            payload: payloads.get(payload).map_or(&[], Vec::as_slice),
            ..Send::default()
        };
        let key = voice.cipher.map(|cipher| cipher.send_key(&send));
        send.msg_key = key.as_ref().and_then(|key| str::from_utf8(key).ok()).unwrap_or("");
        voice.packet(profile, |out| match profile.rpc {
            true => jsonrpc::encode_send(out, decimal(client_seq, &mut [0; 10]), &send),
            false => put(out, &Frame::Send(send), profile),
        });
        voice.sealed = sealed;
    }

    /// Writes a PING. `now` is in ns.
    pub(crate) fn ping(&mut self, profile: &Profile, now: u64) {
        self.voice.pinged.get_or_insert(now);
        self.voice.packet(profile, |out| match profile.rpc {
            true => jsonrpc::encode_ping(out, "p"),
            false => put(out, &Frame::Ping, profile),
        });
    }

    /// Processes bytes read from the socket.
    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        let mut feed = self.inbound.feed(input);
        loop {
            let next = feed.next(&mut self.voice.talk.out);
            match next.map_err(|error| Closed::Protocol(error.to_string()))? {
                None => break,
                Some(Incoming::Frame(frame)) => self.voice.frame(&frame, profile, sink)?,
                Some(Incoming::Reply(reply)) => self.voice.reply(&reply, profile, sink)?,
                Some(Incoming::Close) => return Err(Closed::End),
                Some(Incoming::Rpc(Err(error))) => {
                    return Err(Closed::Protocol(error.to_string()));
                }
                Some(Incoming::Rpc(Ok(_)) | Incoming::Peer(_)) => {}
            }
        }
        drop(feed);
        self.connect(profile);
        Ok(())
    }
}

impl Voice {
    fn connect(&mut self, uid: &str, profile: &Profile) {
        let key = profile.keys.get(self.talk.at % profile.keys.len().max(1));
        let device = format!("d{}", self.talk.at);
        let connect = Connect {
            version: profile.protocol,
            device_flag: 0,
            device_id: &device,
            uid,
            token: &profile.token,
            client_timestamp: crate::unix_ms(),
            client_key: key.map_or("", ClientKey::public_base64),
        };
        self.packet(profile, |out| match profile.rpc {
            true => jsonrpc::encode_connect(out, "c", &connect),
            false => put(out, &Frame::Connect(connect), profile),
        });
    }

    /// Writes one packet, framed as one message on WebSocket.
    fn packet(&mut self, profile: &Profile, write: impl FnOnce(&mut Vec<u8>)) {
        if !profile.ws {
            return write(&mut self.talk.out);
        }
        let start = message_start(&mut self.talk.out);
        write(&mut self.talk.out);
        self.mask = self.mask.wrapping_mul(747_796_405).wrapping_add(2_891_336_453);
        let opcode = if profile.rpc { Opcode::Text } else { Opcode::Binary };
        message_end_masked(&mut self.talk.out, start, opcode, self.mask.to_ne_bytes());
    }

    fn frame(
        &mut self,
        frame: &Frame<'_>,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        match frame {
            Frame::Sendack(ack) => {
                let answer = Answer {
                    client_seq: ack.client_seq,
                    reason: ack.reason,
                    message_seq: ack.message_seq,
                };
                sink.answer(self.talk.at, answer);
            }
            Frame::Recv(recv) => {
                let ack = Recvack {
                    flags: recv.flags,
                    message_id: recv.message_id,
                    message_seq: recv.message_seq,
                };
                if self.talk.at >= profile.no_ack_count {
                    self.packet(profile, |out| put(out, &Frame::Recvack(ack), profile));
                }
                let cipher = self.cipher;
                self.talk.receive(profile, || is_right(recv, cipher, profile));
                let text = profile.identifies_by_payload.then(|| payload_text(recv, cipher));
                let id = text.as_deref().unwrap_or(recv.client_msg_no);
                sink.recv(self.talk.at, id, Some(recv.message_seq));
            }
            Frame::Connack(connack) => {
                if connack.reason != SUCCESS {
                    return Err(Closed::Refused(connack.reason));
                }
                if !connack.server_key.is_empty() && profile.agrees {
                    self.agree(connack.server_key, connack.salt, profile)?;
                }
                self.talk.begin(sink);
            }
            Frame::Pong => self.pong(sink),
            Frame::Disconnect(disconnect) => return Err(Closed::Kicked(disconnect.reason)),
            Frame::Event(event) => sink.event(self.talk.at, event.id),
            Frame::Suback(_) => {}
            Frame::Connect(_)
            | Frame::Send(_)
            | Frame::Recvack(_)
            | Frame::Ping
            | Frame::Sub(_) => {
                return Err(Closed::Protocol("the server sent a client-only frame".to_owned()));
            }
        }
        Ok(())
    }

    fn agree(&mut self, server_key: &str, salt: &str, profile: &Profile) -> Result<(), Closed> {
        let key = profile.keys.get(self.talk.at % profile.keys.len().max(1));
        let Some(key) = key else { return Ok(()) };
        let cipher =
            key.agree(server_key, salt).map_err(|error| Closed::Protocol(error.to_string()))?;
        let seal = |payload: &Vec<u8>| {
            let mut sealed = Vec::new();
            cipher.seal(payload, &mut sealed);
            sealed
        };
        self.sealed = profile.payloads.iter().map(seal).collect();
        self.cipher = Some(cipher);
        Ok(())
    }

    fn pong(&mut self, sink: &mut impl Sink) {
        self.talk.tally.pongs += 1;
        if let Some(pinged) = self.pinged.take() {
            sink.taken_until(self.talk.at, pinged);
        }
    }

    fn reply(
        &mut self,
        reply: &RpcReply<'_>,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        match (reply.method.as_deref(), reply.id.as_deref().unwrap_or("")) {
            (Some("recv"), _) => {
                let recv: RpcRecv = read(reply.params)?;
                self.recv(&recv, profile, sink);
            }
            (Some("event"), _) => {
                let event: serde_json::Value = read(reply.params)?;
                let id = event.get("id").and_then(serde_json::Value::as_str);
                sink.event(self.talk.at, id.unwrap_or(""));
            }
            (Some("disconnect"), _) => return Err(Closed::Kicked(reason(reply.params))),
            (Some(_), _) => {}
            (None, _) if reply.error.is_some() && !self.talk.is_live => {
                return Err(Closed::Refused(reason(reply.error)));
            }
            (None, "p") => self.pong(sink),
            (None, "c") => match reason(reply.result) {
                SUCCESS => self.talk.begin(sink),
                other => return Err(Closed::Refused(other)),
            },
            (None, id) => {
                if let Ok(client_seq) = id.parse() {
                    let result: serde_json::Value = read(reply.result).unwrap_or_default();
                    let seq = result.get("messageSeq").and_then(serde_json::Value::as_u64);
                    let message_seq = seq.and_then(|seq| u32::try_from(seq).ok()).unwrap_or(0);
                    let reason = reason_of(&result);
                    sink.answer(self.talk.at, Answer { client_seq, reason, message_seq });
                }
            }
        }
        Ok(())
    }

    fn recv(&mut self, recv: &RpcRecv, profile: &Profile, sink: &mut impl Sink) {
        let ack = Recvack {
            flags: Flags {
                no_persist: recv.header.no_persist,
                red_dot: recv.header.red_dot,
                sync_once: recv.header.sync_once,
                dup: recv.header.dup,
            },
            message_id: recv.message_id.parse().unwrap_or(0),
            message_seq: recv.message_seq,
        };
        if self.talk.at >= profile.no_ack_count {
            self.packet(profile, |out| jsonrpc::encode_recvack(out, &ack));
        }
        self.talk.receive(profile, || {
            let payload = STANDARD.decode_to_vec(recv.payload.as_deref().unwrap_or(""));
            payload.is_ok_and(|payload| profile.says(&payload))
        });
        sink.recv(self.talk.at, &recv.client_msg_no, Some(recv.message_seq));
    }
}

/// Whether the key and payload of a RECV are correct.
fn is_right(recv: &Recv<'_>, cipher: Option<Cipher>, profile: &Profile) -> bool {
    let Some(cipher) = cipher else {
        return profile.says(recv.payload);
    };
    let mut plain = Vec::with_capacity(recv.payload.len());
    cipher.verify_recv(recv)
        && cipher.open(recv.payload, &mut plain).is_ok()
        && profile.says(&plain)
}

/// The decrypted payload of a RECV; empty if it is invalid or not text.
fn payload_text(recv: &Recv<'_>, cipher: Option<Cipher>) -> String {
    let mut plain = Vec::new();
    match cipher.map(|cipher| cipher.open(recv.payload, &mut plain).is_ok()) {
        None => plain.extend_from_slice(recv.payload),
        Some(false) => plain.clear(),
        Some(true) => {}
    }
    String::from_utf8(plain).unwrap_or_default()
}

/// Appends a frame. Encoding cannot fail, because argument parsing limits the sizes.
fn put(out: &mut Vec<u8>, frame: &Frame<'_>, profile: &Profile) {
    let _ = frame::encode(frame, profile.protocol, out);
}

fn read<'a, T: Deserialize<'a>>(raw: Option<&'a RawValue>) -> Result<T, Closed> {
    serde_json::from_str(raw.map_or("null", RawValue::get))
        .map_err(|error| Closed::Protocol(error.to_string()))
}

/// `reasonCode` of a result, `code` of an error; 0 when there is none.
fn reason(raw: Option<&RawValue>) -> u8 {
    reason_of(&read(raw).unwrap_or_default())
}

fn reason_of(value: &serde_json::Value) -> u8 {
    let code = value.get("reasonCode").or_else(|| value.get("code"));
    code.and_then(serde_json::Value::as_u64).and_then(|n| u8::try_from(n).ok()).unwrap_or(0)
}

/// Describes a reason code.
pub(crate) fn reason_words(reason: u8) -> String {
    let words = match reason {
        2 => "invalid token or reserved uid",
        3 => "not a member of the channel",
        4 => "on the deny list",
        9 => "payload decryption failed",
        11 => "not allowed to send",
        12 => "replaced by another login or kicked",
        13 => "not on the allow list",
        15 => "temporary server error",
        16 => "invalid channel ID",
        19 => "banned",
        21 => "invalid client key",
        22 => "rate limited",
        24 => "the channel was disbanded",
        25 => "sender is banned",
        _ => return format!("reason {reason}"),
    };
    format!("{words} (reason {reason})")
}

/// `n` in decimal, in `buffer`.
fn decimal(mut n: u32, buffer: &mut [u8; 10]) -> &str {
    let mut start = buffer.len();
    for place in buffer.iter_mut().rev() {
        *place = b'0' + u8::try_from(n % 10).unwrap_or(0);
        n /= 10;
        start -= 1;
        if n == 0 {
            break;
        }
    }
    str::from_utf8(buffer.get(start..).unwrap_or_default()).unwrap_or("0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals() {
        for n in [0, 7, 10, 4_294_967_295] {
            assert_eq!(decimal(n, &mut [0; 10]), n.to_string());
        }
    }
}
