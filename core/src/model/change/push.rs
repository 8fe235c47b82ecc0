//! The changes that a leader pushes to sessions (docs/reference/client-protocol.md#change-events).

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsStr, AsStrList},
    model::id::Name,
};

/// The current state of the messages that have changed since some counter.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChangePush {
    /// The channel's change counter in the snapshot.
    pub counter: u64,
    /// `None` if they exceed a limit, so that all recipients must sync instead.
    pub events: Option<Vec<PushedEvent>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PushedEvent {
    pub audience: PushAudience,
    /// A JSON array.
    pub messages: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum PushAudience {
    /// The channel's recipients, without those who have cleared or deleted the messages. Sorted.
    AllExcept(#[rkyv(with = AsStrList)] Vec<Name>),
    /// The author of the messages, if they are still a recipient.
    Author(#[rkyv(with = AsStr)] Name),
}
