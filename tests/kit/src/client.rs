//! A blocking chat client for the binary protocol and JSON-RPC, over TCP or WebSocket. A background
//! thread reads, acknowledges and queues events in order.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jindou_core::protocol::{
    crypto::{Cipher, ClientKey},
    frame::{self, Connect, Flags, Frame, Send},
};
use serde_json::{Value, json};

use super::{
    TEST_TIMEOUT,
    listener::Listener,
    node::Node,
    socket::{self, Reader, Writer},
};

/// The channel type of a person channel.
pub const PERSON: u8 = 1;
/// Channel type of a group.
pub const GROUP: u8 = 2;
/// Reason code for success.
pub const SUCCESS: u8 = 1;
/// Reason code of a retryable rejection.
pub const RATE_LIMITED: u8 = 22;
/// Reason code of a rejection for lack of disk space.
pub const DISK_FULL: u8 = 31;
/// The flags of an ordinary chat message.
const RED_DOT: Flags = Flags { no_persist: false, red_dot: true, sync_once: false, dup: false };

/// A channel as one user names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Channel {
    pub id: String,
    pub kind: u8,
}

impl Channel {
    pub fn group(id: &str) -> Self {
        let (id, kind) = (id.to_owned(), GROUP);
        Self { id, kind }
    }

    pub fn person(peer: &str) -> Self {
        let (id, kind) = (peer.to_owned(), PERSON);
        Self { id, kind }
    }
}

/// A client's protocol and transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Binary over TCP.
    Tcp,
    /// Binary over WebSocket.
    Ws,
    /// JSON-RPC over WebSocket.
    Json,
    /// JSON-RPC over TCP.
    JsonTcp,
}

impl Transport {
    /// All transports.
    pub const ALL: [Self; 4] = [Self::Tcp, Self::Ws, Self::Json, Self::JsonTcp];

    pub(crate) fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::JsonTcp)
    }
}

/// The parameters of a CONNECT.
#[derive(Clone, Debug)]
pub struct Login {
    pub uid: String,
    pub token: String,
    pub device_id: String,
    pub device_flag: u8,
    pub version: u8,
    pub transport: Transport,
    /// Overrides the generated key.
    pub client_key: Option<String>,
    /// Whether to send a RECVACK for every RECV.
    pub recvack: bool,
    /// Timeout for connecting and for the CONNACK.
    pub timeout: Duration,
}

impl Login {
    pub fn new(uid: &str, transport: Transport) -> Self {
        Self {
            uid: uid.to_owned(),
            token: "any".to_owned(),
            device_id: format!("device-{uid}"),
            device_flag: 0,
            version: frame::VERSION_LATEST,
            transport,
            client_key: None,
            recvack: true,
            timeout: TEST_TIMEOUT,
        }
    }

    pub fn token(mut self, token: &str) -> Self {
        token.clone_into(&mut self.token);
        self
    }

    pub fn device(mut self, device_id: &str, device_flag: u8) -> Self {
        device_id.clone_into(&mut self.device_id);
        self.device_flag = device_flag;
        self
    }

    /// The CONNECT, and the key whose public half it carries.
    pub fn frame(&self) -> (Vec<u8>, ClientKey) {
        let mut seed = [0; 32];
        let nanos = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos();
        seed[..16].copy_from_slice(&nanos.to_be_bytes());
        let key = ClientKey::from_seed(seed);
        let connect = Frame::Connect(Connect {
            version: self.version,
            device_flag: self.device_flag,
            device_id: &self.device_id,
            uid: &self.uid,
            token: &self.token,
            client_timestamp: i64::try_from(nanos / 1_000_000).unwrap(),
            client_key: self.client_key.as_deref().unwrap_or(key.public_base64()),
        });
        let mut out = Vec::new();
        frame::encode(&connect, self.version, &mut out).unwrap();
        (out, key)
    }
}

/// A failed login.
#[derive(Debug, PartialEq, Eq)]
pub enum LoginError {
    /// A CONNACK (or a JSON-RPC error) with this reason, and then the close.
    Reason(u8),
    /// The connection failed or closed without a response.
    Closed,
    /// No response arrived within the login timeout.
    Timeout,
}

/// SENDACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub client_seq: u32,
    pub id: i64,
    pub seq: u32,
    pub reason: u8,
}

/// RECV, decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// `dup` is always clear, so that a retransmission equals the original.
    pub flags: Flags,
    pub id: i64,
    pub seq: u32,
    pub from: String,
    pub channel: Channel,
    pub client_msg_no: String,
    pub payload: Vec<u8>,
}

/// An event received by a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Connack {
        reason: u8,
        cipher: Option<Cipher>,
    },
    Ack(Ack),
    /// SUBACK, or the response to `subscribe` or `unsubscribe`.
    Suback {
        sub_no: String,
        reason: u8,
    },
    Recv(Received),
    Pong,
    /// EVENT.
    Stream {
        id: String,
        kind: String,
        data: Value,
    },
    Disconnect {
        reason: u8,
        text: String,
    },
    /// A protocol violation, or data that this client cannot decode.
    ProtocolError(String),
    Closed,
}

/// A session.
pub struct Client {
    writer: Arc<Writer>,
    events: Receiver<(Instant, Event)>,
    /// Events skipped by [`Self::find`] and not yet consumed.
    skipped: VecDeque<(Instant, Event)>,
    cipher: Option<Cipher>,
    login: Login,
    client_seq: AtomicU32,
}

impl Client {
    /// Logs in, and panics on failure.
    pub fn connect(node: &Node, uid: &str, transport: Transport) -> Self {
        Self::login(node, &Login::new(uid, transport))
            .unwrap_or_else(|error| panic!("CONNECT of {uid}: {error:?}"))
    }

    /// Logs in to a node.
    pub fn login(node: &Node, login: &Login) -> Result<Self, LoginError> {
        Self::login_at(&node.tcp(), &node.ws(), login)
    }

    /// Logs in at the TCP or WebSocket address, depending on the transport.
    pub fn login_at(tcp: &str, ws: &str, login: &Login) -> Result<Self, LoginError> {
        let opened = match login.transport {
            Transport::Tcp | Transport::JsonTcp => socket::tcp(tcp, login.timeout),
            Transport::Ws | Transport::Json => socket::websocket(ws, login.timeout),
        };
        let (writer, reader) = opened.map_err(|_| LoginError::Closed)?;
        let (binary, key) = login.frame();
        let connect = match login.transport.is_json() {
            false => binary,
            true => request(
                "connect",
                "connect",
                &json!({
                    "uid": login.uid, "token": login.token, "deviceId": login.device_id,
                    "deviceFlag": login.device_flag, "clientTimestamp": 1_700_000_000_000_i64,
                }),
            ),
        };
        let written = writer.messages(&[connect], login.transport.is_json());
        written.map_err(|_| LoginError::Closed)?;
        Self::finish_login(writer, reader, login, key)
    }

    /// Completes a login whose CONNECT has been written.
    pub fn finish_login(
        writer: Writer,
        reader: Reader,
        login: &Login,
        key: ClientKey,
    ) -> Result<Self, LoginError> {
        let (writer, (sender, events)) = (Arc::new(writer), mpsc::channel());
        let mut listener = Listener {
            writer: login.recvack.then(|| Arc::clone(&writer)),
            sender,
            key,
            cipher: None,
            version: login.version.min(frame::VERSION_LATEST),
            buffer: Vec::new(),
        };
        let json = login.transport.is_json();
        thread::spawn(move || listener.listen(reader, json));
        let mut client = Self {
            writer,
            events,
            skipped: VecDeque::new(),
            cipher: None,
            login: login.clone(),
            client_seq: AtomicU32::new(0),
        };
        match client.next(login.timeout) {
            Some((_, Event::Connack { reason: SUCCESS, cipher })) => {
                client.cipher = cipher;
                Ok(client)
            }
            Some((_, Event::Connack { reason, .. })) => {
                client.closed();
                Err(LoginError::Reason(reason))
            }
            Some((_, Event::Closed)) => Err(LoginError::Closed),
            Some((_, other)) => panic!("{other:?} instead of CONNACK"),
            None => Err(LoginError::Timeout),
        }
    }

    /// The uid of the session.
    pub fn uid(&self) -> &str {
        &self.login.uid
    }

    /// The protocol and transport of the session.
    pub(crate) fn transport(&self) -> Transport {
        self.login.transport
    }

    /// Encodes a SEND. Also returns the client_seq that its SENDACK will carry.
    pub fn frame(&self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> (u32, Vec<u8>) {
        self.frame_with_flags(RED_DOT, to, client_msg_no, payload)
    }

    /// Like [`Self::frame`], with custom flags.
    pub fn frame_with_flags(
        &self,
        flags: Flags,
        to: &Channel,
        client_msg_no: &str,
        payload: &[u8],
    ) -> (u32, Vec<u8>) {
        let client_seq = self.client_seq.fetch_add(1, Ordering::Relaxed) + 1;
        if self.login.transport.is_json() {
            let params = json!({
                "channelId": to.id, "channelType": to.kind, "clientMsgNo": client_msg_no,
                "payload": BASE64_STANDARD.encode(payload), "header": {
                    "redDot": flags.red_dot, "noPersist": flags.no_persist,
                    "syncOnce": flags.sync_once,
                },
            });
            return (client_seq, request("send", &client_seq.to_string(), &params));
        }
        let wire = self.seal(payload);
        (client_seq, self.binary(flags, client_seq, to, client_msg_no, &wire))
    }

    /// The wire form of a payload in a binary SEND.
    pub fn seal(&self, payload: &[u8]) -> Vec<u8> {
        let mut wire = Vec::new();
        match &self.cipher {
            Some(cipher) => cipher.seal(payload, &mut wire),
            None => wire.extend_from_slice(payload),
        }
        wire
    }

    /// Encodes a binary SEND with an arbitrary wire payload and a valid message key.
    pub fn frame_with_raw_payload(
        &self,
        client_seq: u32,
        to: &Channel,
        client_msg_no: &str,
        payload: &[u8],
    ) -> Vec<u8> {
        self.binary(RED_DOT, client_seq, to, client_msg_no, payload)
    }

    fn binary(
        &self,
        flags: Flags,
        client_seq: u32,
        to: &Channel,
        client_msg_no: &str,
        payload: &[u8],
    ) -> Vec<u8> {
        let mut send = Send {
            flags,
            client_seq,
            client_msg_no,
            channel_id: &to.id,
            channel_type: to.kind,
            payload,
            ..Send::default()
        };
        let key = self.cipher.map(|cipher| cipher.send_key(&send));
        send.msg_key = key.as_ref().map_or("", |key| str::from_utf8(key).unwrap());
        let mut out = Vec::new();
        frame::encode(&Frame::Send(send), self.login.version, &mut out).unwrap();
        out
    }

    /// Writes a SEND and returns the client_seq that its SENDACK will carry.
    pub fn send(&self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> io::Result<u32> {
        let (client_seq, frame) = self.frame(to, client_msg_no, payload);
        self.write(&[frame])?;
        Ok(client_seq)
    }

    /// Sends and waits for a successful SENDACK.
    pub fn deliver(&mut self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Ack {
        let client_seq = self.send(to, client_msg_no, payload).unwrap();
        let ack = self.ack(client_seq);
        assert_eq!(ack.reason, SUCCESS, "SENDACK of {client_msg_no}");
        ack
    }

    /// Writes frames in one call, each as its own message.
    pub fn write(&self, frames: &[Vec<u8>]) -> io::Result<()> {
        self.writer.messages(frames, self.login.transport.is_json())
    }

    /// Writes raw bytes.
    pub fn raw(&self, bytes: &[u8]) -> io::Result<()> {
        self.writer.raw(bytes)
    }

    /// Sends a PING.
    pub fn send_ping(&self) -> io::Result<()> {
        let ping = match self.login.transport.is_json() {
            false => vec![0x70],
            true => request("ping", "ping", &json!({})),
        };
        self.write(&[ping])
    }

    /// Sends a PING and waits for the PONG.
    pub fn ping(&mut self) {
        self.send_ping().unwrap();
        self.find("PONG", |event| matches!(event, Event::Pong).then_some(()));
    }

    /// The next event and its arrival time.
    pub fn next(&mut self, timeout: Duration) -> Option<(Instant, Event)> {
        if let Some(skipped) = self.skipped.pop_front() {
            return Some(skipped);
        }
        match self.events.recv_timeout(timeout) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some((Instant::now(), Event::Closed)),
        }
    }

    /// Waits for an event that `wanted` matches. Other events stay queued.
    pub fn find<T>(&mut self, what: &str, wanted: impl Fn(&Event) -> Option<T>) -> T {
        let uid = self.login.uid.clone();
        if let Some((index, found)) =
            (self.skipped.iter().enumerate()).find_map(|(i, (_, e))| Some((i, wanted(e)?)))
        {
            self.skipped.remove(index);
            return found;
        }
        let end = Instant::now() + TEST_TIMEOUT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let Ok((at, event)) = self.events.recv_timeout(left) else {
                panic!("{uid}: timed out waiting for {what}; received {:?}", self.skipped);
            };
            if let Some(found) = wanted(&event) {
                return found;
            }
            let over = matches!(event, Event::Closed | Event::ProtocolError(_));
            assert!(!over, "{uid}: {event:?} instead of {what}");
            self.skipped.push_back((at, event));
        }
    }

    /// The SENDACK of this client_seq.
    pub fn ack(&mut self, client_seq: u32) -> Ack {
        self.find(&format!("SENDACK {client_seq}"), |event| match event {
            Event::Ack(ack) if ack.client_seq == client_seq => Some(*ack),
            _ => None,
        })
    }

    /// The next RECV.
    pub fn receive(&mut self) -> Received {
        self.find("RECV", |event| match event {
            Event::Recv(received) => Some(received.clone()),
            _ => None,
        })
    }

    /// Waits for a DISCONNECT and returns its reason code and message.
    pub fn disconnected(&mut self) -> (u8, String) {
        self.find("DISCONNECT", |event| match event {
            Event::Disconnect { reason, text } => Some((*reason, text.clone())),
            _ => None,
        })
    }

    /// Waits until the server has closed the connection.
    pub fn closed(&mut self) {
        self.find("end of the connection", |event| matches!(event, Event::Closed).then_some(()));
    }

    /// Takes all queued events.
    pub fn drain_events(&mut self) -> Vec<Event> {
        let mut all: Vec<_> = self.skipped.drain(..).map(|(_, event)| event).collect();
        all.extend(self.events.try_iter().map(|(_, event)| event));
        all
    }

    /// Shuts down the write half, as a proxy does when its client disconnects.
    pub fn shutdown_write(&self) {
        self.writer.shutdown_write();
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.writer.close();
    }
}

/// A JSON-RPC request.
pub fn request(method: &str, id: &str, params: &Value) -> Vec<u8> {
    let request = json!({"jsonrpc": "2.0", "method": method, "id": id, "params": params});
    request.to_string().into_bytes()
}
