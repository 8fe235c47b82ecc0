//! Delivery batches: ordered, acknowledged work for another shard.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize, with};
use smallvec::SmallVec;

use super::{Epoch, MemberDelta, Part, Parts, RoomBatch, SetVersion};
use crate::{
    entry::{AsStr, AsStrList, Shared},
    model::{
        id::{ChannelId, ConnId, Name, NodeId, RaftGroupId, SessionAddr, ShardAddr, names_size},
        message::SharedMessage,
    },
};

/// Connections of one shard, stored inline like [`Parts`].
pub type Conns = SmallVec<[ConnId; 2]>;

/// The payload of a delivery batch.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum BatchContent {
    /// To the presence owner of these uids.
    Deliver {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        /// The recipients.
        parts: Parts,
        except: Except,
    },
    /// To the leader of a base channel: deliver a command message to its recipients.
    FanOut {
        /// The message of the command channel.
        #[rkyv(with = Shared)]
        message: SharedMessage,
        base: ChannelId,
        except: Except,
    },
    /// To the shard of these connections.
    Push {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        conns: Conns,
    },
    /// To the session's shard: close the session.
    Kick {
        conn: ConnId,
        /// The DISCONNECT reason; `None` closes without a frame.
        #[rkyv(with = with::Map<AsStr>)]
        text: Option<Name>,
    },
    /// To a shard that was unreachable: these sessions may have missed pushes. They are closed
    /// without a frame, so that their clients reconnect and sync.
    CloseSessions {
        conns: Vec<ConnId>,
        /// Also covers the sessions of all users in these Raft groups.
        raft_groups: Vec<RaftGroupId>,
    },
    /// To the session's shard: the user's send ban changed.
    SendBan {
        conn: ConnId,
        /// Whether the user may not send.
        banned: bool,
    },
    /// To every shard: the current system accounts.
    SystemAccounts {
        /// The index of the metadata group entry that produced the list.
        version: u64,
        /// The complete list.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// To the session's shard: a backend registered its device, which now has its own command
    /// message cursors.
    DeviceRegistered {
        conn: ConnId,
    },
    /// As [`Self::Push`], but queued and written in slices.
    BulkPush {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        conns: Arc<[ConnId]>,
    },
    /// Updates a member set that the receiver caches for the sender.
    Members(Box<MemberDelta>),
    /// Evicts these channels from that cache.
    EvictMembers {
        channels: Vec<ChannelId>,
    },
    /// As [`Self::Deliver`], to cached member sets of the message's channel.
    DeliverCached {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        sets: Vec<SetVersion>,
        except: Except,
    },
    /// This variant and the next carry a [`ShardRequest::Online`](super::ShardRequest::Online) to
    /// another node.
    FindOnline {
        id: u64,
        channel: ChannelId,
        part: Part,
    },
    FindOnlineCached {
        id: u64,
        channel: ChannelId,
        set: SetVersion,
    },
    /// From a room's leader to the shards of its viewers.
    Room(Box<RoomBatch>),
    /// To one shard of each node, and from there to all of its shards.
    Multicast {
        /// Archived as a pointer, because the size of this enum is fixed.
        multicast: Arc<Multicast>,
        except: Except,
    },
}

/// A message for the sessions of its recipients, wherever those are.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Multicast {
    #[rkyv(with = Shared)]
    pub message: SharedMessage,
    pub parts: Arc<[Part]>,
    /// On a link, these cached member sets replace `parts`.
    pub sets: Vec<SetVersion>,
    /// The shard that sent it, and the nodes that this shard knows of.
    pub origin: ShardAddr,
    pub nodes: Vec<NodeId>,
    /// When the delivery started, by the origin's wall clock.
    pub unix_ms: i64,
}

impl BatchContent {
    /// The channel whose order it must preserve, or `None` if it may overtake messages.
    pub(crate) fn channel(&self) -> Option<&ChannelId> {
        if let Self::FindOnline { channel, .. } | Self::FindOnlineCached { channel, .. } = self {
            return Some(channel);
        }
        if let Self::Room(batch) = self {
            return Some(&batch.channel);
        }
        self.message().filter(|message| !message.is_resync()).map(|message| &message.channel)
    }

    pub(crate) fn has_member_sets(&self) -> bool {
        matches!(self, Self::Deliver { parts, .. } if Part::are_sets(parts))
            || matches!(self, Self::Multicast { multicast, .. } if Part::are_sets(&multicast.parts))
    }

    pub(crate) fn message(&self) -> Option<&SharedMessage> {
        match self {
            Self::Deliver { message, .. }
            | Self::FanOut { message, .. }
            | Self::Push { message, .. }
            | Self::BulkPush { message, .. }
            | Self::DeliverCached { message, .. } => Some(message),
            Self::Room(batch) => batch.event.message(),
            Self::Multicast { multicast, .. } => Some(&multicast.message),
            Self::FindOnline { .. }
            | Self::FindOnlineCached { .. }
            | Self::Kick { .. }
            | Self::CloseSessions { .. }
            | Self::SendBan { .. }
            | Self::SystemAccounts { .. }
            | Self::DeviceRegistered { .. }
            | Self::Members(_)
            | Self::EvictMembers { .. } => None,
        }
    }

    /// Approximate bytes on a link.
    pub(crate) fn size(&self) -> usize {
        const RECORD: usize = 176;
        match self {
            Self::Deliver { message, parts, .. } => {
                message.size() + parts.iter().map(|part| part.uids.size()).sum::<usize>()
            }
            Self::FanOut { message, base, .. } => message.size() + base.id.len(),
            Self::Push { message, conns } => message.size() + size_of_val(&**conns),
            Self::BulkPush { message, conns } => message.size() + size_of_val(&**conns),
            Self::DeliverCached { message, sets, .. } => message.size() + size_of_val(&**sets),
            Self::Multicast { multicast, .. } => {
                let Multicast { message, parts, sets, .. } = &**multicast;
                let uids: usize = parts.iter().map(|part| part.uids.size()).sum();
                message.size() + uids + size_of_val(&**sets)
            }
            Self::CloseSessions { conns, .. } => RECORD + size_of_val(&**conns),
            Self::SystemAccounts { uids, .. } => RECORD + names_size(uids),
            Self::Members(delta) => RECORD + names_size(&delta.added) + names_size(&delta.removed),
            Self::EvictMembers { channels } => {
                RECORD + channels.iter().map(|channel| channel.id.len()).sum::<usize>()
            }
            Self::FindOnline { channel, .. } | Self::FindOnlineCached { channel, .. } => {
                RECORD + channel.id.len()
            }
            Self::Room(batch) => RECORD + batch.channel.id.len() + batch.event.size(),
            Self::Kick { .. } | Self::SendBan { .. } | Self::DeviceRegistered { .. } => RECORD,
        }
    }

    /// Applies [`Except::flip_time`] to the content.
    #[must_use]
    pub fn flip_time(self, clock_ms: i64) -> Self {
        self.map_except(|except| except.flip_time(clock_ms))
    }

    /// Shortens a received age, because the clock that measured it may run faster than this node's.
    /// A cutoff before the commit would exclude sessions whose sync lacks the message (G8).
    pub(crate) fn allow_for_drift(self) -> Self {
        self.map_except(|except| except.map_time(|ms| ms - ms / 128))
    }

    fn map_except(mut self, change: impl FnOnce(Except) -> Except) -> Self {
        if let Self::Deliver { except, .. }
        | Self::FanOut { except, .. }
        | Self::Multicast { except, .. }
        | Self::DeliverCached { except, .. } = &mut self
        {
            *except = change(*except);
        }
        self
    }
}

/// The recipients' sessions that are excluded from a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Except {
    /// No exclusion.
    None,
    /// The sending session.
    Sender(SessionAddr),
    /// Sessions that logged in after this time, used for redelivery by a new leader. The message
    /// was committed before their login, so they can read it (G7), and they may already have
    /// received newer ones (G6).
    Since {
        /// Monotonic node time within a shard, and an age within an envelope
        /// ([`Except::flip_time`]), so that clocks of different nodes are never compared.
        ms: i64,
        /// Also excludes the sending session. Not sent to other nodes: in a cluster, each session
        /// tracks its own sends.
        #[rkyv(with = with::Skip)]
        sender: Option<SessionAddr>,
    },
    /// As [`Self::Since`], and all sessions outside of this node, because they get a multicast.
    Outside { ms: i64, node: NodeId },
}

impl Except {
    /// Converts a timestamp to an age relative to `clock_ms`, or back.
    #[must_use]
    pub fn flip_time(self, clock_ms: i64) -> Self {
        self.map_time(|ms| clock_ms.saturating_sub(ms))
    }

    fn map_time(mut self, change: impl FnOnce(i64) -> i64) -> Self {
        if let Self::Since { ms, .. } | Self::Outside { ms, .. } = &mut self {
            *ms = change(*ms);
        }
        self
    }

    /// The only node whose sessions are included.
    pub(crate) fn node(self) -> Option<NodeId> {
        if let Self::Outside { node, .. } = self { Some(node) } else { None }
    }

    pub(crate) fn sender(self) -> Option<SessionAddr> {
        match self {
            Self::None | Self::Outside { .. } => None,
            Self::Sender(sender) => Some(sender),
            Self::Since { sender, .. } => sender,
        }
    }

    /// The login cutoff. Sessions that may have started by then get the message, because they drop
    /// duplicates.
    pub(crate) fn cutoff_ms(self) -> i64 {
        if let Self::Since { ms, .. } | Self::Outside { ms, .. } = self { ms } else { i64::MAX }
    }
}

impl From<Option<SessionAddr>> for Except {
    fn from(sender: Option<SessionAddr>) -> Self {
        sender.map_or(Self::None, Self::Sender)
    }
}

/// Identifies a delivery batch for ordering and acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Receipt {
    /// The shard that retains the batch.
    pub from: ShardAddr,
    pub epoch: Epoch,
    /// The number of the epoch's first batch.
    pub begin: u64,
    /// Consecutive for each sender and receiver, starting at `begin`.
    pub number: u64,
}
