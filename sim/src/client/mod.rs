//! A client of a node, over one connection, by one of the protocol's two forms.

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

/// The code of success.
pub const SUCCESS: u8 = 1;

/// A channel as one of its users names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// A group's id, or the other person's.
    pub id: String,
    /// [`PERSON`] or [`GROUP`].
    pub kind: u8,
}

impl Channel {
    /// With a person.
    pub fn person(uid: &str) -> Self {
        Self { id: uid.to_owned(), kind: PERSON }
    }

    /// A group.
    pub fn group(id: &str) -> Self {
        Self { id: id.to_owned(), kind: GROUP }
    }

    /// As somebody is shown it.
    pub fn shown(id: &str, kind: u64) -> Self {
        let kind = if kind == u64::from(PERSON) { PERSON } else { GROUP };
        Self { id: id.to_owned(), kind }
    }

    /// One name for a channel, whoever looks at it.
    pub fn name(&self, uid: &str) -> String {
        if self.kind != PERSON {
            return self.id.clone();
        }
        let mut pair = [uid, self.id.as_str()];
        pair.sort_unstable();
        pair.join("@")
    }
}

/// Who logs in, with what.
pub struct Login<'a> {
    pub uid: &'a str,
    /// The device's name.
    pub device: &'a str,
    /// Its kind.
    pub flag: u8,
    pub token: &'a str,
    /// Binary frames instead of JSON-RPC.
    pub is_binary: bool,
}

/// What a client is told.
#[derive(Debug)]
pub enum Event {
    /// The answer to a send.
    Ack {
        /// The client's number of the send.
        place: u64,
        /// [`SUCCESS`], or why not.
        reason: u8,
        id: i64,
        /// Its place.
        seq: u32,
    },
    /// A message of somebody else.
    Recv { channel: Channel, message: Stored, at: u64 },
    /// The answer to a ping, or an event of a stream.
    Other,
    /// The connection is over.
    Closed,
}

/// What a server says.
enum Said {
    /// The answer to the log-in, and whether it was granted.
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
    /// The connection is about to end.
    End,
}

/// A form of the protocol: what a client says becomes bytes, and bytes what it is told.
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
    /// What has come, and was not looked at.
    said: VecDeque<(Said, u64)>,
    heard: u64,
    is_over: bool,
}

impl Client {
    /// Logs in at a shard of a node; `None`: it was refused, or took too long.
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
        // A client that goes without its session closes the connection.
        matches!(answer, Ok(Some((Said::Login(true), _)))).then_some(client)
    }

    /// Sends a message. `place`: its number on this connection.
    pub fn send(&self, place: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) {
        self.socket.write(self.speech.send(place, to, client_msg_no, payload));
    }

    /// Asks for a sign of life.
    pub fn ping(&self) {
        self.socket.write(self.speech.ping());
    }

    /// Whether the node has applied backpressure to this connection since then.
    pub fn was_paused_since(&self, since_ns: u64) -> bool {
        self.socket.was_paused_since(since_ns)
    }

    /// When the last thing came that was looked at.
    pub fn heard(&self) -> u64 {
        self.heard
    }

    /// Whether the node has ended the connection, as far as was looked at.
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

    /// The next thing; `None`: the connection is over.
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

    /// What comes next. Every message is acknowledged.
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

    /// The messages that have come, and that nobody will look at or acknowledge: the device is gone.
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
