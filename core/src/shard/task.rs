//! What one part of a shard wants another to do. Tasks are done in order, before the next event; those that need a
//! row wait for it in the store.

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

/// What a shard tells itself.
#[derive(Debug)]
pub(crate) enum Task {
    Envelope(Envelope),
    /// A send whose channel is loaded.
    Send(Arc<SendTask>, Epoch),
    /// The visitor of this channel is loaded, and may have no conversation with it.
    OpenForVisitor(ChannelId),
    /// A message whose base channel is loaded, or led here.
    FanOut(Box<FanOut>),
    /// A message of an entry that is applied.
    Deliver {
        message: SharedMessage,
        recipients: Option<Plan>,
        except: Except,
        slot: SlotId,
        index: u64,
    },
    /// A message that is not stored.
    DeliverUnstored {
        slot: SlotId,
        message: SharedMessage,
        recipients: Option<Vec<Name>>,
        except: Except,
    },
    /// A command of this base channel is delivered.
    CommandDelivered {
        base: ChannelId,
        seq: u64,
    },
    /// A row that an entry waits for has come.
    RowForApply {
        slot: SlotId,
    },
    /// A user has come whom a row of another slot's outbox changes.
    RowForOutbox {
        source: SlotId,
        target: SlotId,
        index: u64,
    },
    /// A slot may have more to apply.
    Apply {
        slot: SlotId,
    },
    /// Sessions must know what an entry has changed before its callers are answered.
    TellSessions {
        slot: SlotId,
        index: u64,
        news: News,
    },
    /// They do.
    SessionsKnow {
        slot: SlotId,
        index: u64,
    },
    /// A command is carried out, or will not be.
    Complete {
        slot: SlotId,
        waiter: Waiter,
        outcome: Outcome,
    },
    /// Whoever asked is answered, after what was wanted of other parts before.
    Respond {
        caller: Caller,
        response: ShardResponse,
    },
    /// Another shard must take this.
    Parcel {
        to: ShardAddr,
        content: Content,
    },
    /// Pushes go by at these connections of a shard, and at the users of these slots.
    Miss {
        at: ShardAddr,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    },
    /// The sessions of a slot's users are known: what is held for them is delivered.
    UsersKnown {
        slot: SlotId,
    },
    /// A user's main device has not acknowledged these.
    Unacknowledged {
        uid: Name,
        messages: Vec<SharedMessage>,
        /// The connection, if it is over; else it is silent, and they are too many.
        lost: Option<ConnId>,
    },
    /// A session began or ended.
    Status(Box<StatusChange>),
    /// An entry has made events for the receiver of webhooks.
    NewNotices {
        slot: SlotId,
        notices: Vec<StoredNotice>,
    },
    /// There was nothing to tell the receiver.
    Dispatched {
        slot: SlotId,
        incarnation: u64,
        number: u64,
    },
}

/// What sessions must know of an entry.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// Users' own channels whose flags have changed.
    pub(crate) flags_of: Vec<ChannelId>,
    /// Users' devices that have positions of their own in commands from now on.
    pub(crate) devices: Vec<(Name, Name)>,
    /// How often the list of system accounts has changed.
    pub(crate) systems_changes: usize,
    /// Users' devices whose sessions end, and whether others have taken their place.
    pub(crate) ended: Vec<(Name, u8, bool)>,
}

impl News {
    pub(crate) fn count(&self) -> usize {
        self.flags_of.len() + self.devices.len() + self.systems_changes + self.ended.len()
    }

    /// Whoever is there on a device whose token goes must leave, also if this was done before: the leader that
    /// did it may not have told the sessions.
    pub(crate) fn note_token(&mut self, command: &Command) {
        if let Command::SetToken { uid, device_flag, device_level, only_existing, .. } = command
            && (*only_existing || *device_level == Device::MASTER)
        {
            self.ended.push((uid.clone(), *device_flag, !only_existing));
        }
    }
}

/// A message for the members of a channel that is not in memory, or of a command's base channel.
#[derive(Debug)]
pub(crate) struct FanOut {
    pub(crate) message: SharedMessage,
    pub(crate) base: ChannelId,
    pub(crate) except: Except,
    pub(crate) completion: Completion,
}

/// Who is told when nothing is left to do.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Completion {
    /// Nobody.
    None,
    /// The followers of a slot of this shard: they need not deliver this entry any more.
    Entry(SlotId, u64),
    /// The callers of an entry, who are answered when sessions know of it.
    Callers(SlotId, u64),
    /// The shard that has sent this parcel.
    Parcel(Receipt),
    /// Deliveries that went by at sessions which another shard has to end.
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
