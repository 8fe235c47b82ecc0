//! Messages between a room's leader and the shards of its viewers (decision 0027).

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{
    entry::{AsStr, AsStrList, Shared},
    model::{
        id::{ChannelId, Name, SessionAddr, ShardAddr, ShardId, names_size},
        message::SharedMessage,
        room::Credential,
        row::UserView,
    },
    protocol::reason_code::Code,
};

/// To a room's leader: starts or renews a shard's subscription. Without viewers and joins, it ends
/// the subscription. It may be lost, and is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomWatch {
    pub from: ShardAddr,
    pub channel: ChannelId,
    /// Changes when the shard has discarded its state of the room.
    pub feed: u64,
    pub viewers: u32,
    /// The last kick and stored message that the shard has seen.
    pub kick_count: u64,
    pub last_seq: u64,
    pub joins: Option<JoinBatch>,
}

/// Joins to authorize. An empty batch only asks whether the channel is a room.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JoinBatch {
    pub number: u64,
    pub joiners: Vec<Joiner>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Joiner {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub ticket: Credential,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum JoinVerdict {
    Viewer,
    Member,
    Rejected(Code),
}

/// An event for some shards of one node. The receiver passes it on to the others.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomBatch {
    pub channel: ChannelId,
    pub position: EventPosition,
    pub shards: Vec<ShardId>,
    #[rkyv(with = Shared)]
    pub event: Arc<RoomEvent>,
}

/// Orders a room's events, so that retransmitted ones and those of a former leader are dropped.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub struct EventPosition {
    pub term: u64,
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RoomEvent {
    /// Starts a subscription, after the events that its viewers have missed.
    Subscribed {
        kick_count: u64,
        last_seq: u64,
    },
    /// The response to a [`JoinBatch`]. `verdicts` is `None` if the channel is not a room.
    Joined {
        number: u64,
        verdicts: Option<Vec<JoinVerdict>>,
        backlog: u8,
    },
    /// Replaces the shard's recent messages. Later messages extend them.
    Backlog(#[rkyv(with = with::Map<Shared>)] Vec<SharedMessage>),
    Message {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        sender: Option<SessionAddr>,
        /// Whether it is a viewer's message.
        is_skippable: bool,
    },
    /// With `is_reset`, all earlier members are removed first.
    Members {
        is_reset: bool,
        #[rkyv(with = AsStrList)]
        added: Vec<Name>,
        #[rkyv(with = AsStrList)]
        removed: Vec<Name>,
    },
    /// `kick_count` is 0 if more users of the same kick follow.
    Kicked {
        kick_count: u64,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// The viewers in the cluster.
    Count(u32),
    Closed,
    /// What the users of the next [`Self::Joined`] do not get of the backlog.
    UserViews(Vec<UserView>),
}

impl RoomEvent {
    pub(crate) fn message(&self) -> Option<&SharedMessage> {
        if let Self::Message { message, .. } = self { Some(message) } else { None }
    }

    /// Approximate bytes of variable fields.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Joined { verdicts, .. } => verdicts.as_deref().map_or(0, size_of_val),
            Self::Backlog(messages) => messages.iter().map(|message| message.size()).sum(),
            Self::Message { message, .. } => message.size(),
            Self::Members { added, removed, .. } => names_size(added) + names_size(removed),
            Self::Kicked { uids, .. } => names_size(uids),
            Self::UserViews(views) => {
                views.iter().map(|view| 48 + view.uid.len() + size_of_val(&*view.hidden)).sum()
            }
            Self::Subscribed { .. } | Self::Count(_) | Self::Closed => 0,
        }
    }
}
