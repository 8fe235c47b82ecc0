//! What another shard must take in order, and exactly as far as it says.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize, with};
use smallvec::SmallVec;

use super::{Epoch, MemberDelta, Part, Parts, SetVersion};
use crate::{
    entry::{AsText, AsTexts, Shared},
    id::{ChannelId, ConnId, Name, SessionAddr, ShardAddr, SlotId, names_size},
    message::SharedMessage,
};

/// Connections of one shard, kept like [`Parts`].
pub type Conns = SmallVec<[ConnId; 2]>;

/// What a shard must take in order, and exactly as far as it says.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Content {
    /// To the home of these uids.
    Deliver {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        /// The recipients.
        parts: Parts,
        /// Who gets no RECV.
        except: Except,
    },
    /// To the slot of a base channel: deliver a command message to its recipients.
    FanOut {
        /// The message of the command channel.
        #[rkyv(with = Shared)]
        message: SharedMessage,
        base: ChannelId,
        /// Who gets no RECV.
        except: Except,
    },
    /// To the shard of these connections.
    Push {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        conns: Conns,
    },
    /// To the session's shard: it ends, with this DISCONNECT text or without a frame.
    Kick {
        conn: ConnId,
        /// The text; `None`: no frame.
        #[rkyv(with = with::Map<AsText>)]
        text: Option<Name>,
    },
    /// To a shard that was away: pushes to these sessions went by, or may have. They end, without
    /// a frame, so that their clients come again and read.
    EndSessions {
        conns: Vec<ConnId>,
        /// Of the users of these slots.
        slots: Vec<SlotId>,
    },
    /// To the session's shard: the user's send ban changed.
    SendBan {
        conn: ConnId,
        /// Whether the user may not send.
        banned: bool,
    },
    /// To every shard: who the system accounts are.
    Systems {
        /// The index of the entry of group 0 that made the list.
        version: u64,
        /// All of them.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// To the session's shard: a back end has named its device, which has positions of its own in commands from
    /// now on.
    DeviceNamed {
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
    ForgetMembers {
        channels: Vec<ChannelId>,
    },
    /// As [`Self::Deliver`], to cached member sets of the message's channel.
    DeliverCached {
        #[rkyv(with = Shared)]
        message: SharedMessage,
        sets: Vec<SetVersion>,
        except: Except,
    },
    /// Carries a [`ShardRequest::Online`](super::ShardRequest::Online) to another node, as the next variant.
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
}

impl Content {
    /// The channel whose order it must keep; `None`: it goes ahead of messages.
    pub(crate) fn channel(&self) -> Option<&ChannelId> {
        if let Self::FindOnline { channel, .. } | Self::FindOnlineCached { channel, .. } = self {
            return Some(channel);
        }
        self.message().map(|message| &message.channel)
    }

    pub(crate) fn has_member_sets(&self) -> bool {
        matches!(self, Self::Deliver { parts, .. } if parts.iter().all(|part| part.uids.as_set().is_some()))
    }

    pub(crate) fn message(&self) -> Option<&SharedMessage> {
        match self {
            Self::Deliver { message, .. }
            | Self::FanOut { message, .. }
            | Self::Push { message, .. }
            | Self::BulkPush { message, .. }
            | Self::DeliverCached { message, .. } => Some(message),
            Self::FindOnline { .. }
            | Self::FindOnlineCached { .. }
            | Self::Kick { .. }
            | Self::EndSessions { .. }
            | Self::SendBan { .. }
            | Self::Systems { .. }
            | Self::DeviceNamed { .. }
            | Self::Members(_)
            | Self::ForgetMembers { .. } => None,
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
            Self::EndSessions { conns, .. } => RECORD + size_of_val(&**conns),
            Self::Systems { uids, .. } => RECORD + names_size(uids),
            Self::Members(delta) => RECORD + names_size(&delta.added) + names_size(&delta.removed),
            Self::ForgetMembers { channels } => {
                RECORD + channels.iter().map(|channel| channel.id.len()).sum::<usize>()
            }
            Self::FindOnline { channel, .. } | Self::FindOnlineCached { channel, .. } => {
                RECORD + channel.id.len()
            }
            Self::Kick { .. } | Self::SendBan { .. } | Self::DeviceNamed { .. } => RECORD,
        }
    }

    /// The same with every time turned ([`Except::turned`]).
    #[must_use]
    pub fn turned(mut self, clock_ms: i64) -> Self {
        if let Self::Deliver { except, .. }
        | Self::FanOut { except, .. }
        | Self::DeliverCached { except, .. } = &mut self
        {
            *except = except.turned(clock_ms);
        }
        self
    }
}

/// Which sessions of the recipients get no RECV.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Except {
    /// All get it.
    None,
    /// The one that sent it.
    Sender(SessionAddr),
    /// Those that logged in after this time. A new leader delivers again what may not have been; the
    /// message was committed before, so they have read it, or can (G7), and newer ones may have come
    /// to them already (G6).
    Since {
        /// In a shard this is a time of the node's monotonic clock in ms, in an envelope how long ago it
        /// was ([`Except::turned`]): no two clocks are ever compared.
        ms: i64,
        /// And the one that sent it. Not told to other nodes: where there are any, a session remembers what
        /// it sent.
        #[rkyv(with = with::Skip)]
        sender: Option<SessionAddr>,
    },
}

impl Except {
    /// From a time of a clock that shows `clock_ms` to how long ago that was, and back.
    #[must_use]
    pub fn turned(self, clock_ms: i64) -> Self {
        match self {
            Self::None | Self::Sender(_) => self,
            Self::Since { ms, sender } => Self::Since { ms: clock_ms.saturating_sub(ms), sender },
        }
    }

    /// Whether this session is left out, which did not begin before `since_ms`. In doubt it is served: it
    /// knows what it has got.
    pub(crate) fn leaves_out(self, session: SessionAddr, since_ms: i64) -> bool {
        match self {
            Self::None => false,
            Self::Sender(sender) => sender == session,
            Self::Since { ms, sender } => since_ms > ms || sender == Some(session),
        }
    }
}

impl From<Option<SessionAddr>> for Except {
    fn from(sender: Option<SessionAddr>) -> Self {
        sender.map_or(Self::None, Self::Sender)
    }
}

/// What the sender of a parcel wants to hear back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Receipt {
    /// Who keeps it.
    pub from: ShardAddr,
    /// Which time it is sent.
    pub epoch: Epoch,
    /// The number of the first parcel of the epoch.
    pub begin: u64,
    /// Its place among the parcels from there to here; `begin` or directly above the one before.
    pub number: u64,
}
