//! Tasks: work that one component of a shard requests from another. They run in order, before the
//! next event. A task that needs an uncached row waits in the cache.

use std::sync::Arc;

use super::{
    presence::StatusChange,
    routing::Caller,
    slot::{Outcome, Waiter},
};
use crate::{
    entry::Command,
    envelope::{Content, Envelope, Epoch, Except, Plan, Receipt, SendTask, ShardResponse},
    id::{ChannelId, ConnId, Name, ShardAddr, SlotId},
    message::SharedMessage,
    notice::StoredNotice,
    row::Device,
};

/// A unit of work that a shard queues for itself.
#[derive(Debug)]
pub(crate) enum Task {
    Envelope(Envelope),
    /// A send whose channel is loaded.
    Send(Arc<SendTask>, Epoch),
    /// The visitor of this channel is loaded, and may have no conversation with it.
    OpenForVisitor(ChannelId),
    /// A message whose base channel is loaded, or led here.
    FanOut(Box<FanOut>),
    /// Deliver a message from an applied entry.
    Deliver {
        message: SharedMessage,
        recipients: Option<Plan>,
        except: Except,
        slot: SlotId,
        index: u64,
    },
    /// Deliver a message that is not stored.
    DeliverUnstored {
        slot: SlotId,
        message: SharedMessage,
        recipients: Option<Vec<Name>>,
        except: Except,
    },
    /// A command message of this base channel has been delivered.
    CommandDelivered {
        base: ChannelId,
        seq: u64,
    },
    /// A row needed by the entry being applied has been loaded.
    RowForApply {
        slot: SlotId,
    },
    /// A user needed by an incoming outbox row has been loaded.
    RowForOutbox {
        source: SlotId,
        target: SlotId,
        index: u64,
    },
    /// A Raft group may have more entries to apply.
    Apply {
        slot: SlotId,
    },
    /// Send an entry's updates to sessions before its callers are answered.
    TellSessions {
        slot: SlotId,
        index: u64,
        news: News,
    },
    /// All sessions have received an entry's updates.
    SessionsKnow {
        slot: SlotId,
        index: u64,
    },
    /// Report a command's outcome to its waiter.
    Complete {
        slot: SlotId,
        waiter: Waiter,
        outcome: Outcome,
    },
    /// Respond to a request after the tasks queued before this one.
    Respond {
        caller: Caller,
        response: ShardResponse,
    },
    /// Send a delivery batch to a shard.
    Parcel {
        to: ShardAddr,
        content: Content,
    },
    /// These connections of a shard, and its sessions of users in these Raft groups, have missed
    /// pushes.
    Miss {
        at: ShardAddr,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    },
    /// A Raft group's presence is complete, so its held deliveries can resume.
    UsersKnown {
        slot: SlotId,
    },
    /// A user's master device has not acknowledged these messages.
    Unacknowledged {
        uid: Name,
        messages: Vec<SharedMessage>,
        /// The connection, if it has closed. `None`: it is silent and its queue has overflowed.
        lost: Option<ConnId>,
    },
    /// A session began or ended.
    Status(Box<StatusChange>),
    /// An entry has created webhook events.
    NewNotices {
        slot: SlotId,
        notices: Vec<StoredNotice>,
    },
    /// A webhook event has completed with nothing to send.
    Dispatched {
        slot: SlotId,
        incarnation: u64,
        number: u64,
    },
}

/// The changes in an entry that affect live sessions.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// Personal channels whose flags have changed.
    pub(crate) flags_of: Vec<ChannelId>,
    /// Devices that have gained their own command cursors.
    pub(crate) devices: Vec<(Name, Name)>,
    /// The number of changes to the system accounts.
    pub(crate) systems_changes: usize,
    /// Devices whose sessions must close, and whether another device has replaced each.
    pub(crate) ended: Vec<(Name, u8, bool)>,
}

impl News {
    pub(crate) fn count(&self) -> usize {
        self.flags_of.len() + self.devices.len() + self.systems_changes + self.ended.len()
    }

    /// Kicks a device whose token is revoked or replaced. This also applies to a duplicate command,
    /// because the leader that first applied it may not have notified the sessions.
    pub(crate) fn note_token(&mut self, command: &Command) {
        if let Command::SetToken { uid, device_flag, device_level, only_existing, .. } = command
            && (*only_existing || *device_level == Device::MASTER)
        {
            self.ended.push((uid.clone(), *device_flag, !only_existing));
        }
    }
}

/// A message for the members of an uncached channel, or of a command message's base channel.
#[derive(Debug)]
pub(crate) struct FanOut {
    pub(crate) message: SharedMessage,
    pub(crate) base: ChannelId,
    pub(crate) except: Except,
    pub(crate) completion: Completion,
}

/// The party to notify when a delivery completes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Completion {
    /// No notification is needed.
    None,
    /// The followers of a Raft group on this shard, which then need not redeliver the entry.
    Entry(SlotId, u64),
    /// The callers of an entry, which are answered once sessions have its updates.
    Callers(SlotId, u64),
    /// The shard that sent this delivery batch.
    Parcel(Receipt),
    /// Deliveries waiting for another shard to close the sessions that missed them.
    Ended(u64),
    /// A channel's window, and after it the completion with which the message's delivery began.
    Message(u64),
}

impl Completion {
    /// Whether the delivery started on this shard, so that no other retains it for a new presence owner.
    pub(crate) fn is_own_message(self) -> bool {
        matches!(self, Self::Entry(..) | Self::Message(_))
    }
}
