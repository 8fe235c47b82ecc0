//! Message tracing, for diagnosing lost messages (docs/operate/configuration.md#logging).

use crate::model::{
    id::{ChannelId, ConnId, Name},
    message::Message,
};

/// A stage in a message's life, as named in trace.log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Received from a client.
    OnSend,
    /// Assigned a seq and stored.
    Persist,
    /// Written to a recipient's connection. Traced for person channels only.
    PushOnline,
    /// Acknowledged by the recipient.
    Recvack,
}

impl Action {
    /// As v2.2.5 writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::OnSend => "onSend",
            Self::Persist => "persist",
            Self::PushOnline => "pushOnline",
            Self::Recvack => "recvack",
        }
    }
}

/// A trace record. Contains identifiers, never the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRecord {
    pub action: Action,
    pub client_msg_no: Name,
    pub message_id: i64,
    /// 0 if not yet assigned or not stored.
    pub message_seq: u64,
    pub channel: ChannelId,
    /// The sender or recipient.
    pub uid: Name,
    /// The connection involved, if any.
    pub conn: Option<ConnId>,
}

impl TraceRecord {
    pub fn new(action: Action, message: &Message, uid: &Name, conn: Option<ConnId>) -> Self {
        Self {
            action,
            client_msg_no: message.client_msg_no.clone(),
            message_id: message.id,
            message_seq: message.seq,
            channel: message.channel.clone(),
            uid: uid.clone(),
            conn,
        }
    }
}
