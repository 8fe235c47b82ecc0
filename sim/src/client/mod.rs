//! A simulated client connection using the binary or JSON-RPC protocol.

mod binary;
mod json;
pub mod socket;

use std::{collections::VecDeque, rc::Rc, time::Duration};

pub use jindou_core::model::channel_info::kind::{GROUP, PERSON};

use crate::{
    client::socket::{Socket, SocketEvent},
    history::Stored,
    node::Process,
    runtime::{SimRng, timeout},
};

/// The success reason code.
pub const SUCCESS: u8 = 1;

/// A channel from one user's perspective.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// The group ID or the other user's uid.
    pub id: String,
    /// [`PERSON`] or [`GROUP`].
    pub kind: u8,
}

impl Channel {
    /// A person channel.
    pub fn person(uid: &str) -> Self {
        Self { id: uid.to_owned(), kind: PERSON }
    }

    /// A group channel.
    pub fn group(id: &str) -> Self {
        Self { id: id.to_owned(), kind: GROUP }
    }

    /// Builds a channel from the fields of a response.
    pub fn from_response(id: &str, kind: u64) -> Self {
        let kind = if kind == u64::from(PERSON) { PERSON } else { GROUP };
        Self { id: id.to_owned(), kind }
    }

    /// The canonical name, which is the same for all members.
    pub fn name(&self, uid: &str) -> String {
        if self.kind != PERSON {
            return self.id.clone();
        }
        let mut pair = [uid, self.id.as_str()];
        pair.sort_unstable();
        pair.join("@")
    }
}

/// Login parameters.
pub struct Login<'a> {
    pub uid: &'a str,
    /// The device's name.
    pub device: &'a str,
    /// The device flag.
    pub flag: u8,
    pub token: &'a str,
    /// Binary frames instead of JSON-RPC.
    pub is_binary: bool,
}

/// An event received by a client.
#[derive(Debug)]
pub enum Event {
    /// The response to a send.
    Ack {
        client_seq: u64,
        /// [`SUCCESS`] or an error code.
        reason: u8,
        id: i64,
        /// The message's seq in its channel.
        seq: u32,
    },
    /// An incoming message.
    Recv { channel: Channel, message: Stored, at: u64 },
    /// A pong or a stream event.
    Other,
    /// The connection closed.
    Closed,
}

/// A decoded server packet.
enum ServerPacket {
    /// The login response, and whether it succeeded.
    Login(bool),
    Ack {
        client_seq: u64,
        reason: u8,
        id: i64,
        seq: u32,
    },
    Recv {
        channel: Channel,
        message: Stored,
    },
    Other,
    /// The connection is closing.
    End,
}

/// Encodes client packets and decodes server packets for one protocol.
trait Codec {
    fn login(&mut self, login: &Login<'_>) -> Vec<u8>;
    fn send(&self, client_seq: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Vec<u8>;
    fn acknowledge(&self, message: &Stored) -> Vec<u8>;
    fn ping(&self) -> Vec<u8>;
    fn read(&mut self, bytes: Vec<u8>) -> Vec<ServerPacket>;
}

/// A session.
pub struct Client {
    socket: Rc<Socket>,
    codec: Box<dyn Codec>,
    /// Packets received but not yet consumed.
    received: VecDeque<(ServerPacket, u64)>,
    last_received: u64,
    is_closed: bool,
}

impl Client {
    /// Logs in on a random shard of a node. Returns `None` on rejection or timeout.
    pub async fn login(
        process: &Process,
        login: &Login<'_>,
        mut rng: SimRng,
        limit: Duration,
    ) -> Option<Self> {
        let mailbox = rng.pick(&process.mailboxes).clone();
        if !mailbox.accepts_clients() {
            return None;
        }
        let mut codec: Box<dyn Codec> = if login.is_binary {
            Box::new(binary::Binary::new(rng.seed()))
        } else {
            Box::<json::Json>::default()
        };
        let socket = Socket::connect(process.process, &mailbox, rng);
        socket.write(codec.login(login));
        let received = VecDeque::new();
        let mut client = Self { socket, codec, received, last_received: 0, is_closed: false };
        let response = timeout(limit, client.receive()).await;
        // On failure, dropping the client closes the connection.
        matches!(response, Ok(Some((ServerPacket::Login(true), _)))).then_some(client)
    }

    /// Sends a message, numbered `client_seq` on this connection.
    pub fn send(&self, client_seq: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) {
        self.socket.write(self.codec.send(client_seq, to, client_msg_no, payload));
    }

    pub fn ping(&self) {
        self.socket.write(self.codec.ping());
    }

    /// Whether the node has applied backpressure to this connection since then.
    pub fn was_paused_since(&self, since_ns: u64) -> bool {
        self.socket.was_paused_since(since_ns)
    }

    /// The arrival time of the last consumed packet.
    pub fn last_received(&self) -> u64 {
        self.last_received
    }

    /// Whether a close from the node has been consumed.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn take(&mut self, (input, at): (SocketEvent, u64)) {
        let packet = match input {
            SocketEvent::Closed => vec![ServerPacket::End],
            SocketEvent::Bytes(bytes) => self.codec.read(bytes),
        };
        self.received.extend(packet.into_iter().map(|packet| (packet, at)));
    }

    /// Returns the next packet, or `None` if the connection closed.
    async fn receive(&mut self) -> Option<(ServerPacket, u64)> {
        while self.received.is_empty() {
            let input = self.socket.next().await;
            self.take(input);
        }
        let (packet, at) = self.received.pop_front()?;
        self.last_received = at;
        self.is_closed = matches!(packet, ServerPacket::End);
        (!self.is_closed).then_some((packet, at))
    }

    /// Returns the next event, acknowledging every message.
    pub async fn next(&mut self) -> Event {
        let Some((packet, at)) = self.receive().await else { return Event::Closed };
        match packet {
            ServerPacket::Recv { channel, message } => {
                self.socket.write(self.codec.acknowledge(&message));
                Event::Recv { channel, message, at }
            }
            ServerPacket::Ack { client_seq, reason, id, seq } => {
                Event::Ack { client_seq, reason, id, seq }
            }
            ServerPacket::Login(_) | ServerPacket::Other | ServerPacket::End => Event::Other,
        }
    }

    /// Takes the received messages without acknowledging them, as when a device drops off the
    /// network.
    pub fn unread(&mut self) -> Vec<Stored> {
        while let Some(input) = self.socket.take() {
            self.take(input);
        }
        let message = |(packet, _)| match packet {
            ServerPacket::Recv { message, .. } => Some(message),
            _ => None,
        };
        self.received.drain(..).filter_map(message).collect()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.socket.close();
    }
}
