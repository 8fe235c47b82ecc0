//! A simulated client connection using the binary or JSON-RPC protocol.

mod binary;
mod json;

use std::{collections::VecDeque, rc::Rc, time::Duration};

pub use jindou_core::channel_info::kind::{GROUP, PERSON};

use crate::{
    history::Stored,
    node::Process,
    runtime::{Dice, timeout},
    socket::{Heard, Socket},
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
    pub fn shown(id: &str, kind: u64) -> Self {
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
        place: u64,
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
enum Said {
    /// The login response, and whether it succeeded.
    Login(bool),
    Ack {
        place: u64,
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
trait Speech {
    fn login(&mut self, login: &Login<'_>) -> Vec<u8>;
    fn send(&self, place: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Vec<u8>;
    fn acknowledge(&self, message: &Stored) -> Vec<u8>;
    fn ping(&self) -> Vec<u8>;
    fn read(&mut self, bytes: Vec<u8>) -> Vec<Said>;
}

/// A session.
pub struct Client {
    socket: Rc<Socket>,
    speech: Box<dyn Speech>,
    /// Packets received but not yet consumed.
    said: VecDeque<(Said, u64)>,
    heard: u64,
    is_over: bool,
}

impl Client {
    /// Logs in on a random shard of a node. Returns `None` on rejection or timeout.
    pub async fn login(
        process: &Process,
        login: &Login<'_>,
        mut dice: Dice,
        patience: Duration,
    ) -> Option<Self> {
        let desk = dice.pick(&process.desks).clone();
        if !desk.accepts_clients() {
            return None;
        }
        let mut speech: Box<dyn Speech> = if login.is_binary {
            Box::new(binary::Binary::new(dice.seed()))
        } else {
            Box::<json::Json>::default()
        };
        let socket = Socket::connect(process.process, &desk, dice);
        socket.write(speech.login(login));
        let said = VecDeque::new();
        let mut client = Self { socket, speech, said, heard: 0, is_over: false };
        let answer = timeout(patience, client.hear()).await;
        // On failure, dropping the client closes the connection.
        matches!(answer, Ok(Some((Said::Login(true), _)))).then_some(client)
    }

    /// Sends a message, numbered `client_seq` on this connection.
    pub fn send(&self, place: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) {
        self.socket.write(self.speech.send(place, to, client_msg_no, payload));
    }

    pub fn ping(&self) {
        self.socket.write(self.speech.ping());
    }

    /// Whether the node has applied backpressure to this connection since then.
    pub fn was_paused_since(&self, since_ns: u64) -> bool {
        self.socket.was_paused_since(since_ns)
    }

    /// The arrival time of the last consumed packet.
    pub fn heard(&self) -> u64 {
        self.heard
    }

    /// Whether a close from the node has been consumed.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    fn take(&mut self, (heard, at): (Heard, u64)) {
        let said = match heard {
            Heard::End => vec![Said::End],
            Heard::Bytes(bytes) => self.speech.read(bytes),
        };
        self.said.extend(said.into_iter().map(|said| (said, at)));
    }

    /// Returns the next packet, or `None` if the connection closed.
    async fn hear(&mut self) -> Option<(Said, u64)> {
        while self.said.is_empty() {
            let heard = self.socket.next().await;
            self.take(heard);
        }
        let (said, at) = self.said.pop_front()?;
        self.heard = at;
        self.is_over = matches!(said, Said::End);
        (!self.is_over).then_some((said, at))
    }

    /// Returns the next event, acknowledging every message.
    pub async fn next(&mut self) -> Event {
        let Some((said, at)) = self.hear().await else { return Event::Closed };
        match said {
            Said::Recv { channel, message } => {
                self.socket.write(self.speech.acknowledge(&message));
                Event::Recv { channel, message, at }
            }
            Said::Ack { place, reason, id, seq } => Event::Ack { place, reason, id, seq },
            Said::Login(_) | Said::Other | Said::End => Event::Other,
        }
    }

    /// Takes the received messages without acknowledging them, as when a device drops off the
    /// network.
    pub fn unread(&mut self) -> Vec<Stored> {
        while let Some(heard) = self.socket.take() {
            self.take(heard);
        }
        let message = |(said, _)| match said {
            Said::Recv { message, .. } => Some(message),
            _ => None,
        };
        self.said.drain(..).filter_map(message).collect()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.socket.close();
    }
}
