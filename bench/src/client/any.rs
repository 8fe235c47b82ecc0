//! Dispatches to the client for the kind of server under load.

use crate::{
    client::{
        Client, CloseReason, Profile, Sink,
        state::ClientState,
        third_party::{Centrifugo, JetStream, Nats},
    },
    engine::connections::OutgoingMessage,
};

/// The kind of server under load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ServerKind {
    /// Jindou or WuKongIM.
    #[default]
    Im,
    Nats,
    JetStream,
    Centrifugo,
}

pub(crate) enum AnyClient {
    Im(Client),
    Nats(Nats),
    JetStream(JetStream),
    Centrifugo(Centrifugo),
}

/// Evaluates the same expression for every variant.
macro_rules! each {
    ($speaker:expr, $client:ident => $call:expr) => {
        match $speaker {
            AnyClient::Im($client) => $call,
            AnyClient::Nats($client) => $call,
            AnyClient::JetStream($client) => $call,
            AnyClient::Centrifugo($client) => $call,
        }
    };
}

impl AnyClient {
    /// See [`Client::new`].
    pub(crate) fn new(conn_id: usize, uid: &str, profile: &Profile) -> AnyClient {
        match profile.server_kind {
            ServerKind::Im => AnyClient::Im(Client::new(conn_id, uid, profile)),
            ServerKind::Nats => AnyClient::Nats(Nats::new(conn_id)),
            ServerKind::JetStream => AnyClient::JetStream(JetStream::new(conn_id, uid, profile)),
            ServerKind::Centrifugo => AnyClient::Centrifugo(Centrifugo::new(conn_id, profile)),
        }
    }

    pub(crate) fn state(&self) -> &ClientState {
        match self {
            AnyClient::Im(client) => &client.session.state,
            AnyClient::Nats(client) => &client.state,
            AnyClient::JetStream(client) => &client.state,
            AnyClient::Centrifugo(client) => &client.state,
        }
    }

    pub(crate) fn state_mut(&mut self) -> &mut ClientState {
        match self {
            AnyClient::Im(client) => &mut client.session.state,
            AnyClient::Nats(client) => &mut client.state,
            AnyClient::JetStream(client) => &mut client.state,
            AnyClient::Centrifugo(client) => &mut client.state,
        }
    }

    pub(crate) fn send(&mut self, profile: &Profile, post: &OutgoingMessage<'_>) {
        each!(self, client => client.send(profile, post));
    }

    /// Writes a PING. `now` is in ns.
    pub(crate) fn ping(&mut self, profile: &Profile, now: u64) {
        match self {
            AnyClient::Im(client) => client.ping(profile, now),
            AnyClient::Nats(_) | AnyClient::JetStream(_) => {
                self.state_mut().out.extend_from_slice(b"PING\r\n");
            }
            // Centrifugo pings are initiated by the server.
            AnyClient::Centrifugo(_) => {}
        }
    }

    /// Processes bytes read from the socket.
    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        profile: &Profile,
        sink: &mut impl Sink,
    ) -> Result<(), CloseReason> {
        each!(self, client => client.feed(input, profile, sink))
    }
}
