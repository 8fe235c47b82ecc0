//! Dispatches to the client for the kind of server under load.

use crate::client::{Client, Closed, Profile, Sink};
use crate::others::{Centrifugo, Nats};
use crate::talk::Talk;
use crate::wire::Post;

/// The kind of server under load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Speech {
    /// Jindou or WuKongIM.
    #[default]
    Im,
    Nats,
    Centrifugo,
}

pub(crate) enum Speaker {
    Im(Client),
    Nats(Nats),
    Centrifugo(Centrifugo),
}

/// Evaluates the same expression for every variant.
macro_rules! each {
    ($speaker:expr, $client:ident => $call:expr) => {
        match $speaker {
            Speaker::Im($client) => $call,
            Speaker::Nats($client) => $call,
            Speaker::Centrifugo($client) => $call,
        }
    };
}

impl Speaker {
    /// See [`Client::new`].
    pub(crate) fn new(at: usize, uid: &str, profile: &Profile) -> Speaker {
        match profile.speech {
            Speech::Im => Speaker::Im(Client::new(at, uid, profile)),
            Speech::Nats => Speaker::Nats(Nats::new(at)),
            Speech::Centrifugo => Speaker::Centrifugo(Centrifugo::new(at, profile)),
        }
    }

    pub(crate) fn talk(&self) -> &Talk {
        match self {
            Speaker::Im(client) => &client.voice.talk,
            Speaker::Nats(client) => &client.talk,
            Speaker::Centrifugo(client) => &client.talk,
        }
    }

    pub(crate) fn talk_mut(&mut self) -> &mut Talk {
        match self {
            Speaker::Im(client) => &mut client.voice.talk,
            Speaker::Nats(client) => &mut client.talk,
            Speaker::Centrifugo(client) => &mut client.talk,
        }
    }

    pub(crate) fn send(&mut self, profile: &Profile, post: &Post<'_>) {
        each!(self, client => client.send(profile, post));
    }

    /// Writes a PING. `now` is in ns.
    pub(crate) fn ping(&mut self, profile: &Profile, now: u64) {
        match self {
            Speaker::Im(client) => client.ping(profile, now),
            Speaker::Nats(client) => client.ping(),
            // Centrifugo pings are initiated by the server.
            Speaker::Centrifugo(_) => {}
        }
    }

    /// Processes bytes read from the socket.
    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), Closed> {
        each!(self, client => client.feed(input, profile, sink))
    }
}
