//! A sans-I/O client for binary frames or JSON-RPC, over TCP or WebSocket. It acknowledges received
//! messages and verifies a sample of them.

pub(crate) mod any;
mod state;
pub(crate) mod third_party;

use std::{str, sync::Arc};

use base64_simd::STANDARD;
use jindou_core::model::channel_info::kind;
use jindou_core::protocol::{
    crypto::{Cipher, ClientKey},
    frame::{self, Connect, Flags, Frame, Recv, Recvack, Send, Sub, setting},
    inbound::{Inbound, Incoming, Transport},
    jsonrpc::{self, RpcRecv, RpcReply},
    websocket::{Opcode, client_request, message_end_masked, message_start},
};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};

use crate::{
    client::{any::ServerKind, state::ClientState},
    content::payload,
    engine::connections::OutgoingMessage,
};

/// Reason code of success.
pub(crate) const SUCCESS: u8 = 1;
/// Reason code of a send that may or may not have been stored.
pub(crate) const OUTCOME_UNKNOWN: u8 = 15;
/// Opts in to change events.
const ENABLE_CHANGES: &[u8] = br#"{"method":"event","params":{"type":"message_updates.enable","data":{"enabled":true,"changes":true}}}"#;

/// Configuration shared by all clients of a run.
pub(crate) struct Profile {
    pub(crate) server_kind: ServerKind,
    /// The channel that NATS and Centrifugo clients subscribe to.
    pub(crate) channel: String,
    /// The room that clients join. They count as connected once they have.
    pub(crate) room: Option<String>,
    /// The JetStream streams of the run.
    pub(crate) streams: Vec<String>,
    pub(crate) ws: bool,
    pub(crate) rpc: bool,
    pub(crate) protocol: u8,
    /// `Host` and path of a WebSocket request.
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) token: String,
    pub(crate) device_flag: u8,
    /// Key pairs, shared round-robin because generating one costs as much as a key agreement.
    pub(crate) keys: Vec<ClientKey>,
    /// The payload sizes in bytes.
    pub(crate) sizes: Vec<usize>,
    /// TLS configuration, if enabled.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Verify every Nth RECV; 0 disables verification.
    pub(crate) verify: u64,
    /// Whether clients send or verify messages, and so need a key agreement.
    pub(crate) needs_cipher: bool,
    /// SENDs are command messages.
    pub(crate) sync_once: bool,
    /// Clients with a number below this never send RECVACK.
    pub(crate) no_ack_count: usize,
    /// Binary clients report a RECV's payload in place of its `client_msg_no`, which `/message/sendbatch` cannot set.
    pub(crate) identifies_by_payload: bool,
    /// JSON-RPC clients opt in to change events, request receipts, and report each [`Push`].
    pub(crate) is_sync_client: bool,
}

impl Profile {
    fn payload(&self, post: &OutgoingMessage<'_>) -> Vec<u8> {
        payload::generate(post.client_msg_no, self.sizes.get(post.payload).copied().unwrap_or(0))
    }

    /// Whether `received` is the payload of the message with this number.
    fn has_payload(&self, client_msg_no: &str, received: &[u8]) -> bool {
        self.sizes.contains(&received.len())
            && payload::generate(client_msg_no, received.len()) == received
    }
}

/// Receives client events. `conn_id` is the client's index.
pub(crate) trait Sink {
    /// Sets the arrival time of subsequent events, in ns.
    fn set_now(&mut self, _now: u64) {}
    /// A successful CONNACK.
    fn on_connected(&mut self, conn_id: usize);
    /// SENDACK.
    fn on_sendack(&mut self, conn_id: usize, on_sendack: SendResult);
    /// RECV. `message_seq` is `None` if the server assigns no seqs.
    fn on_recv(&mut self, conn_id: usize, client_msg_no: &str, message_seq: Option<u32>);
    /// The server has read everything written before this time, in ns.
    fn on_confirmed(&mut self, _conn_id: usize, _time: u64) {}
    /// EVENT of a stream.
    fn on_event(&mut self, _conn_id: usize, _id: &str) {}
    /// Only with [`Profile::is_sync_client`].
    fn on_push(&mut self, _conn_id: usize, _push: Push<'_>) {}
}

/// A frame that the sync client applies to its cache.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Push<'a> {
    Recv(&'a RpcRecv),
    /// A successful SENDACK.
    Sent {
        result: SendResult,
        message_id: &'a str,
    },
    /// `data` is JSON.
    Event {
        event_type: &'a str,
        data: &'a str,
    },
}

/// The contents of a SENDACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SendResult {
    pub(crate) client_seq: u32,
    pub(crate) reason: u8,
    /// The message's position in its channel.
    pub(crate) message_seq: u32,
}

/// The reason a connection closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The server closed the connection.
    #[error("the server closed the connection")]
    Eof,
    /// A socket error.
    #[error("{0}")]
    Io(String),
    /// A CONNACK with an error code.
    #[error("CONNECT was rejected: {}{}", describe_reason(*.0), remedy_for_login(*.0))]
    Rejected(u8),
    /// A SUBACK with a permanent error.
    #[error("joining the room was rejected: {}", describe_reason(*.0))]
    JoinRejected(u8),
    /// DISCONNECT.
    #[error("disconnected by the server: {}", describe_reason(*.0))]
    Kicked(u8),
    /// The server violated the protocol.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The connection attempt timed out.
    #[error("timed out waiting for CONNACK")]
    Timeout,
}

/// Per-client counters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClientStats {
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
    pub(crate) session: Session,
}

/// Client state other than the decoder, so that both can be borrowed together.
pub(crate) struct Session {
    pub(crate) state: ClientState,
    cipher: Option<Cipher>,
    /// RNG state for WebSocket masks, which need not be unpredictable here.
    mask: u32,
    /// Send time of the outstanding PING, in ns.
    pinged: Option<u64>,
}

impl Client {
    /// Creates a client for a new socket and queues its first bytes.
    pub(crate) fn new(conn_id: usize, uid: &str, profile: &Profile) -> Client {
        let transport = if profile.ws { Transport::Ws } else { Transport::Tcp };
        // Sixteen bytes in base64; the server only hashes them.
        let key = format!("{conn_id:022}==");
        let mut inbound = Inbound::client(transport, profile.rpc, &key);
        inbound.set_version(profile.protocol);
        let mut client = Client {
            inbound,
            uid: Some(uid.into()),
            session: Session {
                state: ClientState::new(conn_id),
                cipher: None,
                mask: 0x9e37_79b9 ^ u32::try_from(conn_id & 0xffff_ffff).unwrap_or(0),
                pinged: None,
            },
        };
        if profile.ws {
            client_request(&mut client.session.state.out, &profile.host, &profile.path, &key);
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
            self.session.connect(&uid, profile);
        }
    }

    /// Writes a SEND.
    pub(crate) fn send(&mut self, profile: &Profile, post: &OutgoingMessage<'_>) {
        let OutgoingMessage { channel_id, channel_type, client_seq, client_msg_no, .. } = *post;
        let session = &mut self.session;
        let mut payload = profile.payload(post);
        if let Some(cipher) = session.cipher {
            cipher.seal(&std::mem::take(&mut payload), &mut payload);
        }
        let mut send = Send {
            flags: Flags { red_dot: true, sync_once: profile.sync_once, ..Flags::default() },
            setting: if profile.is_sync_client { setting::RECEIPT } else { 0 },
            client_seq,
            client_msg_no,
            channel_id,
            channel_type,
            payload: &payload,
            ..Send::default()
        };
        let key = session.cipher.map(|cipher| cipher.send_key(&send));
        send.msg_key = key.as_ref().and_then(|key| str::from_utf8(key).ok()).unwrap_or("");
        session.packet(profile, |out| match profile.rpc {
            true => jsonrpc::encode_send(out, decimal(client_seq, &mut [0; 10]), &send),
            false => put(out, &Frame::Send(send), profile),
        });
    }

    /// Writes a PING. `now` is in ns.
    pub(crate) fn ping(&mut self, profile: &Profile, now: u64) {
        self.session.pinged.get_or_insert(now);
        self.session.packet(profile, |out| match profile.rpc {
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
    ) -> Result<(), CloseReason> {
        let mut feed = self.inbound.feed(input);
        loop {
            let next = feed.next(&mut self.session.state.out);
            match next.map_err(|error| CloseReason::Protocol(error.to_string()))? {
                None => break,
                Some(Incoming::Frame(frame)) => self.session.frame(&frame, profile, sink)?,
                Some(Incoming::Reply(reply)) => self.session.reply(&reply, profile, sink)?,
                Some(Incoming::Close) => return Err(CloseReason::Eof),
                Some(Incoming::Rpc(Err(error))) => {
                    return Err(CloseReason::Protocol(error.to_string()));
                }
                Some(Incoming::Rpc(Ok(_)) | Incoming::Forwarded(_)) => {}
            }
        }
        drop(feed);
        self.connect(profile);
        Ok(())
    }
}

impl Session {
    fn connect(&mut self, uid: &str, profile: &Profile) {
        let key = profile.keys.get(self.state.conn_id % profile.keys.len().max(1));
        let device = format!("d{}", self.state.conn_id);
        let connect = Connect {
            version: profile.protocol,
            device_flag: profile.device_flag,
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

    /// Joins the profile's room, or completes the login if there is none.
    pub(crate) fn join(&mut self, profile: &Profile, sink: &mut impl Sink) {
        let Some(room) = &profile.room else { return self.state.set_connected(sink) };
        let sub = Sub { sub_no: "j", channel_id: room, channel_type: kind::LIVE, ..Sub::default() };
        self.packet(profile, |out| match profile.rpc {
            true => {
                let params = json!({ "subNo": "j", "channelId": room, "channelType": kind::LIVE });
                let request = json!({ "method": "subscribe", "id": "j", "params": params });
                out.extend_from_slice(request.to_string().as_bytes());
            }
            false => put(out, &Frame::Sub(sub), profile),
        });
    }

    fn on_suback(
        &mut self,
        reason: u8,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), CloseReason> {
        match reason {
            SUCCESS => self.state.set_connected(sink),
            OUTCOME_UNKNOWN => self.join(profile, sink),
            other => return Err(CloseReason::JoinRejected(other)),
        }
        Ok(())
    }

    /// Writes one packet, framed as one message on WebSocket.
    fn packet(&mut self, profile: &Profile, write: impl FnOnce(&mut Vec<u8>)) {
        if !profile.ws {
            return write(&mut self.state.out);
        }
        let start = message_start(&mut self.state.out);
        write(&mut self.state.out);
        self.mask = self.mask.wrapping_mul(747_796_405).wrapping_add(2_891_336_453);
        let opcode = if profile.rpc { Opcode::Text } else { Opcode::Binary };
        message_end_masked(&mut self.state.out, start, opcode, self.mask.to_ne_bytes());
    }

    fn frame(
        &mut self,
        frame: &Frame<'_>,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), CloseReason> {
        match frame {
            Frame::Sendack(ack) => {
                let response = SendResult {
                    client_seq: ack.client_seq,
                    reason: ack.reason,
                    message_seq: ack.message_seq,
                };
                sink.on_sendack(self.state.conn_id, response);
            }
            Frame::Recv(recv) => {
                let ack = Recvack {
                    flags: recv.flags,
                    message_id: recv.message_id,
                    message_seq: recv.message_seq,
                };
                if self.state.conn_id >= profile.no_ack_count {
                    self.packet(profile, |out| put(out, &Frame::Recvack(ack), profile));
                }
                let cipher = self.cipher;
                self.state.receive(profile, || is_valid(recv, cipher, profile));
                let text = profile.identifies_by_payload.then(|| payload_text(recv, cipher));
                let id = text.as_deref().unwrap_or(recv.client_msg_no);
                sink.on_recv(self.state.conn_id, id, Some(recv.message_seq));
            }
            Frame::Connack(connack) => {
                if connack.reason != SUCCESS {
                    return Err(CloseReason::Rejected(connack.reason));
                }
                if !connack.server_key.is_empty() && profile.needs_cipher {
                    self.agree(connack.server_key, connack.salt, profile)?;
                }
                self.join(profile, sink);
            }
            Frame::Pong => self.pong(sink),
            Frame::Disconnect(disconnect) => return Err(CloseReason::Kicked(disconnect.reason)),
            Frame::Event(event) => sink.on_event(self.state.conn_id, event.id),
            Frame::Suback(ack) => self.on_suback(ack.reason, profile, sink)?,
            Frame::Connect(_)
            | Frame::Send(_)
            | Frame::Recvack(_)
            | Frame::Ping
            | Frame::Sub(_) => {
                return Err(CloseReason::Protocol(
                    "the server sent a client-only frame".to_owned(),
                ));
            }
        }
        Ok(())
    }

    fn agree(
        &mut self,
        server_key: &str,
        salt: &str,
        profile: &Profile,
    ) -> Result<(), CloseReason> {
        let key = profile.keys.get(self.state.conn_id % profile.keys.len().max(1));
        let Some(key) = key else { return Ok(()) };
        let cipher = key
            .agree(server_key, salt)
            .map_err(|error| CloseReason::Protocol(error.to_string()))?;
        self.cipher = Some(cipher);
        Ok(())
    }

    fn pong(&mut self, sink: &mut impl Sink) {
        self.state.stats.pongs += 1;
        if let Some(pinged) = self.pinged.take() {
            sink.on_confirmed(self.state.conn_id, pinged);
        }
    }

    fn reply(
        &mut self,
        reply: &RpcReply<'_>,
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), CloseReason> {
        match (reply.method.as_deref(), reply.id.as_deref().unwrap_or("")) {
            (Some("recv"), _) => {
                let recv: RpcRecv = read(reply.params)?;
                self.recv(&recv, profile, sink);
            }
            (Some("event"), _) => {
                let event: serde_json::Value = read(reply.params)?;
                let text = |name| event.get(name).and_then(serde_json::Value::as_str).unwrap_or("");
                sink.on_event(self.state.conn_id, text("id"));
                if profile.is_sync_client {
                    let push = Push::Event { event_type: text("type"), data: text("data") };
                    sink.on_push(self.state.conn_id, push);
                }
            }
            (Some("disconnect"), _) => return Err(CloseReason::Kicked(reason(reply.params))),
            (Some(_), _) => {}
            (None, "j") => self.on_suback(reason(reply.result.or(reply.error)), profile, sink)?,
            (None, _) if reply.error.is_some() && !self.state.is_connected => {
                return Err(CloseReason::Rejected(reason(reply.error)));
            }
            (None, "p") => self.pong(sink),
            (None, "c") => match reason(reply.result) {
                SUCCESS => {
                    if profile.is_sync_client {
                        self.packet(profile, |out| out.extend_from_slice(ENABLE_CHANGES));
                    }
                    self.join(profile, sink);
                }
                other => return Err(CloseReason::Rejected(other)),
            },
            (None, id) => {
                if let Ok(client_seq) = id.parse() {
                    let result: serde_json::Value =
                        read(reply.result.or(reply.error)).unwrap_or_default();
                    let seq = result.get("messageSeq").and_then(serde_json::Value::as_u64);
                    let message_seq = seq.and_then(|seq| u32::try_from(seq).ok()).unwrap_or(0);
                    let sent = SendResult { client_seq, reason: reason_of(&result), message_seq };
                    sink.on_sendack(self.state.conn_id, sent);
                    let message_id = result.get("messageId").and_then(serde_json::Value::as_str);
                    if profile.is_sync_client
                        && sent.reason == SUCCESS
                        && let Some(message_id) = message_id
                    {
                        sink.on_push(self.state.conn_id, Push::Sent { result: sent, message_id });
                    }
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
        let is_notification = profile.is_sync_client && recv.header.no_persist;
        if self.state.conn_id >= profile.no_ack_count && !is_notification {
            self.packet(profile, |out| jsonrpc::encode_recvack(out, &ack));
        }
        if profile.is_sync_client {
            sink.on_push(self.state.conn_id, Push::Recv(recv));
            // No client has sent these.
            if is_notification || recv.setting.stream {
                return;
            }
        }
        self.state.receive(profile, || {
            let payload = STANDARD.decode_to_vec(recv.payload.as_deref().unwrap_or(""));
            payload.is_ok_and(|payload| profile.has_payload(&recv.client_msg_no, &payload))
        });
        sink.on_recv(self.state.conn_id, &recv.client_msg_no, Some(recv.message_seq));
    }
}

/// Whether the key and payload of a RECV are correct.
fn is_valid(recv: &Recv<'_>, cipher: Option<Cipher>, profile: &Profile) -> bool {
    let Some(cipher) = cipher else {
        return profile.has_payload(recv.client_msg_no, recv.payload);
    };
    let mut plain = Vec::with_capacity(recv.payload.len());
    cipher.verify_recv(recv)
        && cipher.open(recv.payload, &mut plain).is_ok()
        && profile.has_payload(recv.client_msg_no, &plain)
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

fn read<'a, T: Deserialize<'a>>(raw: Option<&'a RawValue>) -> Result<T, CloseReason> {
    serde_json::from_str(raw.map_or("null", RawValue::get))
        .map_err(|error| CloseReason::Protocol(error.to_string()))
}

/// `reasonCode` of a result, `code` of an error; 0 when there is none.
fn reason(raw: Option<&RawValue>) -> u8 {
    reason_of(&read(raw).unwrap_or_default())
}

fn reason_of(value: &serde_json::Value) -> u8 {
    let code = value.get("reasonCode").or_else(|| value.get("code"));
    code.and_then(serde_json::Value::as_u64).and_then(|n| u8::try_from(n).ok()).unwrap_or(0)
}

fn remedy_for_login(reason: u8) -> &'static str {
    match reason {
        2 => "; to register tokens, set --http and add --register",
        _ => "",
    }
}

/// Describes a reason code.
pub(crate) fn describe_reason(reason: u8) -> String {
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
