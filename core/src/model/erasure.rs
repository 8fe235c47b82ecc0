//! User erasure (docs/operate/retention.md#erasing-a-user).
//!
//! The user's Raft group holds an [`Erasure`]. Its leader claims a batch of them under a new epoch
//! and visits every Raft group in a fixed order. It seals each group against that epoch and all
//! earlier ones before it records the visit. Once an erasure is done, a delayed request or a deposed
//! leader therefore cannot touch a user who has registered the uid again.

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsStr, AsStrList},
    model::{
        change::Change,
        channel_info::List,
        id::{ChannelId, Name, RaftGroupId, names_size},
    },
};

/// The erasures in an [`ErasureReply::List`].
pub const LIST_MAX: usize = 100;

/// The epoch of a job's first claim. Lower ones belong to 0.3.0, which erased less, so the visits
/// that it recorded are repeated.
pub const EPOCH_MIN: u64 = 1 << 32;

/// The state of one user's erasure.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Erasure {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub keep_messages: bool,
    /// In Unix ms.
    pub started_ms: i64,
    /// In Unix ms; `None` while it is running.
    pub finished_ms: Option<i64>,
    /// The Raft groups visited so far.
    pub groups_done: u16,
    /// The latest claim, or 0.
    pub epoch: u64,
}

impl Erasure {
    /// Keeps the first [`LIST_MAX`] erasures: running ones, then the newest.
    pub fn keep_most_relevant(erasures: &mut Vec<Self>) {
        erasures.sort_by_key(|one| (one.finished_ms.is_some(), std::cmp::Reverse(one.started_ms)));
        erasures.truncate(LIST_MAX);
    }
}

/// The fencing token of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fence {
    /// The users' Raft group.
    pub source: RaftGroupId,
    pub epoch: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ErasureRequest {
    /// To a local shard → [`ErasureReply::LedGroups`].
    LedGroups,
    /// By uid → [`ErasureReply::Status`].
    Status(#[rkyv(with = AsStr)] Name),
    /// → [`ErasureReply::List`].
    List(RaftGroupId),
    /// Forgets the erasures that finished over 30 days ago.
    Prune(RaftGroupId),
    Write(RaftGroupId, ErasureCommand),
    /// By channel ID. Like [`crate::request::Request::Change`], or [`ErasureReply::Fenced`].
    Change(Fence, Change),
    /// Fails with `Busy` while a change that preceded the seal may still take effect.
    Drain {
        raft_group: RaftGroupId,
        source: RaftGroupId,
    },
}

/// Unless noted, a command goes to the users' Raft group and yields [`crate::request::Reply::Done`].
/// One with an outdated epoch yields [`ErasureReply::Fenced`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ErasureCommand {
    /// Deletes the user's devices, closes the sessions and blocks logins.
    Start {
        #[rkyv(with = AsStr)]
        uid: Name,
        keep_messages: bool,
    },
    /// Assigns a new epoch to the oldest running erasures → [`ErasureReply::Claimed`].
    Claim { epoch_min: u64 },
    /// To the visited Raft group.
    Step(Fence, ErasureStep),
    Advance {
        epoch: u64,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
        groups_done: u16,
    },
    /// Deletes the user's remaining rows and allows logins.
    Finish {
        epoch: u64,
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Forgets erasures that finished before this Unix time in ms.
    Prune { before_ms: i64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ErasureStep {
    /// The system account replaces the last entry of a group's allow list, because an empty one
    /// lets every member send.
    Unlist {
        channel: ChannelId,
        list: List,
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Deletes the user's conversation with a channel that [`kind::opens_once`], until its next
    /// message.
    Detach {
        channel: ChannelId,
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Empties the lists of the user's personal channel.
    ClearLists { channel: ChannelId },
    /// Deletes metadata keys.
    DeleteKeys { prefix: String },
    /// Rejects all further steps and changes of this epoch and earlier ones.
    Seal,
    /// To the metadata group. Ends the user's status as a system account.
    Demote {
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Deletes the user's bar in a room.
    Unbar {
        channel: ChannelId,
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Deletes the user's stream claims and, unless messages are kept, the streams that only those
    /// attribute to the user. The seal waits for the streams' Raft groups.
    DeleteClaims {
        #[rkyv(with = AsStr)]
        uid: Name,
        #[rkyv(with = AsStrList)]
        client_msg_nos: Vec<Name>,
        keep_messages: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ErasureReply {
    /// The Raft groups whose background jobs the shard runs, and whether each has running erasures.
    LedGroups(Vec<(RaftGroupId, bool)>),
    Status(Option<Erasure>),
    List {
        running_count: u64,
        done_count: u64,
        erasures: Vec<Erasure>,
    },
    Claimed {
        epoch: u64,
        erasures: Vec<Erasure>,
    },
    /// The next claim needs at least this epoch. It is ahead of the users' Raft group only if that
    /// was restored from a backup.
    Fenced {
        epoch_min: u64,
    },
}

impl ErasureRequest {
    /// The approximate encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Write(_, command) => command.size(),
            Self::Change(_, change) => change.channel.id.len() + change.actor.len(),
            Self::Status(uid) => uid.len(),
            Self::LedGroups | Self::List(_) | Self::Prune(_) | Self::Drain { .. } => 0,
        }
    }
}

impl ErasureCommand {
    /// The approximate encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        use ErasureStep::{ClearLists, DeleteKeys, Detach, Seal, Unlist};
        128 + match self {
            Self::Start { uid, .. } | Self::Finish { uid, .. } => uid.len(),
            Self::Advance { uids, .. } => uids.iter().map(|uid| 12 + uid.len()).sum(),
            Self::Step(
                _,
                Unlist { channel, uid, .. }
                | Detach { channel, uid }
                | ErasureStep::Unbar { channel, uid },
            ) => channel.id.len() + uid.len(),
            Self::Step(_, ErasureStep::Demote { uid }) => uid.len(),
            Self::Step(_, ErasureStep::DeleteClaims { uid, client_msg_nos, .. }) => {
                uid.len() + names_size(client_msg_nos)
            }
            Self::Step(_, ClearLists { channel }) => channel.id.len(),
            Self::Step(_, DeleteKeys { prefix }) => prefix.len(),
            Self::Step(_, Seal) | Self::Claim { .. } | Self::Prune { .. } => 0,
        }
    }

    /// Whether epochs make a retransmission harmless, so that it needs no deduplication.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Start { .. })
    }
}
