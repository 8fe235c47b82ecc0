//! Tasks: work that one component of a shard requests from another. They run in order, before the
//! next event. A task that needs an uncached row waits in the cache.

mod room;

use std::sync::Arc;

pub(crate) use self::room::{ClientSend, Eviction, IntentReply, RoomTask, ViewerRequest};
use super::{
    cache::ConversationQuery,
    changes::notifications::SyncCommand,
    ops::banned_user,
    presence::StatusChange,
    replica::{Outcome, Waiter},
    routing::Caller,
};
use crate::{
    entry::Command,
    model::{
        connection::Connection,
        erasure::ErasureCommand,
        id::{ChannelId, ConnId, Name, RaftGroupId, ShardAddr},
        message::SharedMessage,
        row::Device,
        stream::{StreamEvent, Surrogates},
        webhook_event::QueuedWebhook,
    },
    peer::envelope::{
        BatchContent, DeliveryPlan, Envelope, Epoch, Except, Receipt, SendTask, ShardRequest,
        ShardResponse,
    },
};

/// A message with the users and sessions that it goes to.
#[derive(Debug)]
pub(crate) struct PendingDelivery {
    pub(crate) message: SharedMessage,
    /// The members at apply time, since the next command may change them. `None`: those of a
    /// command message's base channel.
    pub(crate) recipients: Option<DeliveryPlan>,
    pub(crate) except: Except,
}

/// A notification that the leader builds or merges after the entry has been applied.
#[derive(Clone, Debug)]
pub(crate) enum NotificationTask {
    /// Push the changes that moved a channel's counter from `after` to `through`.
    Changes { channel: ChannelId, after: u64, through: u64 },
    /// Send a sync command, or merge it with an identical one.
    Sync(SyncCommand),
    /// Tell a user's sessions that they have joined or left a channel.
    Membership { uid: Name, channel: ChannelId },
}

/// A unit of work that a shard queues for itself.
#[derive(Debug)]
pub(crate) enum Task {
    Envelope(Envelope),
    /// A send whose channel is loaded.
    Send(Arc<SendTask>, Epoch),
    /// A user whose conversations an API caller has requested is loaded.
    Conversations {
        caller: Caller,
        query: ConversationQuery,
    },
    /// The read access of an authorized request has been looked up.
    AccessChecked {
        caller: Caller,
        request: Arc<ShardRequest>,
        may_read: bool,
    },
    /// The visitor of this channel is loaded, and may have no conversation with it.
    OpenForVisitor(ChannelId),
    /// A message whose base channel is loaded, or led here.
    FanOut(Box<FanOut>),
    /// Deliver a message from an applied entry.
    Deliver {
        message: SharedMessage,
        recipients: Option<DeliveryPlan>,
        except: Except,
        raft_group: RaftGroupId,
        index: u64,
    },
    /// Deliver a message that is not stored.
    DeliverUnstored {
        raft_group: RaftGroupId,
        message: SharedMessage,
        recipients: Option<Vec<Name>>,
        except: Except,
    },
    Notify(NotificationTask),
    /// A command message of this base channel has been delivered.
    CommandDelivered {
        base: ChannelId,
        seq: u64,
    },
    /// The stream of an admitted event has been loaded.
    AppendEvent {
        caller: Caller,
        event: Box<StreamEvent>,
        surrogates: Surrogates,
    },
    /// A row needed by the entry being applied has been loaded.
    RowForApply {
        raft_group: RaftGroupId,
    },
    /// A user needed by an incoming outbox row has been loaded.
    RowForOutbox {
        source: RaftGroupId,
        target: RaftGroupId,
        index: u64,
    },
    /// A Raft group may have more entries to apply.
    Apply {
        raft_group: RaftGroupId,
    },
    /// Send an entry's updates to sessions before its callers are answered.
    UpdateSessions {
        raft_group: RaftGroupId,
        index: u64,
        updates: SessionUpdates,
    },
    /// All sessions have received an entry's updates.
    SessionsUpdated {
        raft_group: RaftGroupId,
        index: u64,
    },
    /// Report a command's outcome to its waiter.
    Complete {
        raft_group: RaftGroupId,
        waiter: Waiter,
        outcome: Outcome,
    },
    /// Respond to a request after the tasks queued before this one.
    Respond {
        caller: Caller,
        response: ShardResponse,
    },
    /// Send a delivery batch to a shard.
    SendBatch {
        to: ShardAddr,
        content: BatchContent,
    },
    /// These connections of a shard, and its sessions of users in these Raft groups, have missed
    /// pushes.
    Miss {
        at: ShardAddr,
        conns: Vec<ConnId>,
        raft_groups: Vec<RaftGroupId>,
    },
    /// A Raft group's presence is complete, so its held deliveries can resume.
    PresenceReady {
        raft_group: RaftGroupId,
    },
    /// A user's master device has not acknowledged these messages.
    Unacknowledged {
        uid: Name,
        messages: Vec<SharedMessage>,
        /// The connection, if it has closed. `None`: it is silent and its queue has overflowed.
        lost: Option<ConnId>,
    },
    Room(Box<RoomTask>),
    /// A session began or ended.
    Status(Box<StatusChange>),
    /// The same, for the connection log.
    LogConnection {
        uid: Name,
        connection: Connection,
    },
    /// An entry has created webhook events.
    NewWebhookEvents {
        raft_group: RaftGroupId,
        events: Vec<QueuedWebhook>,
    },
    /// A webhook event has completed with nothing to send.
    Dispatched {
        raft_group: RaftGroupId,
        incarnation: u64,
        number: u64,
    },
}

/// The changes in an entry that affect live sessions.
#[derive(Debug, Default)]
pub(crate) struct SessionUpdates {
    /// Personal channels whose flags have changed.
    pub(crate) flags_changed: Vec<ChannelId>,
    /// Devices that have gained their own command cursors.
    pub(crate) devices: Vec<(Name, Name)>,
    /// The number of changes to the system accounts.
    pub(crate) system_account_changes: usize,
    /// Devices whose sessions must close, and whether another device has replaced each.
    pub(crate) kicked: Vec<(Name, u8, bool)>,
    /// Users whose sessions must all close.
    pub(crate) closed: Vec<Name>,
    /// Rooms that lose viewers.
    pub(crate) evictions: Vec<(ChannelId, Eviction)>,
}

impl SessionUpdates {
    pub(crate) fn count(&self) -> usize {
        self.flags_changed.len()
            + self.devices.len()
            + self.system_account_changes
            + self.kicked.len()
            + self.closed.len()
            + self.evictions.len()
    }

    /// Kicks a device whose token is revoked or replaced, and a user who is banned or erased. This
    /// also applies to a duplicate command, because the leader that first applied it may not have
    /// notified the sessions.
    pub(crate) fn record_token_change(&mut self, command: &Command) {
        if let Command::SetToken { uid, device_flag, device_level, only_existing, .. } = command
            && (*only_existing || *device_level == Device::MASTER)
        {
            self.kicked.push((uid.clone(), *device_flag, !only_existing));
        } else if let Command::RevokeJwts { uid, device_flag } = command {
            match device_flag {
                Some(flag) => self.kicked.push((uid.clone(), *flag, false)),
                None => self.closed.push(uid.clone()),
            }
        } else if let Some(uid) = banned_user(command) {
            self.closed.push(uid.clone());
        } else if let Command::Erasure(command) = command
            && let ErasureCommand::Start { uid, .. } = &**command
        {
            self.closed.push(uid.clone());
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Completion {
    /// No notification is needed.
    None,
    /// The followers of a Raft group on this shard, which then need not redeliver the entry.
    Entry(RaftGroupId, u64),
    /// The callers of an entry, which are answered once sessions have its updates.
    Callers(RaftGroupId, u64),
    /// The shard that sent this delivery batch.
    Batch(Receipt),
    /// Deliveries waiting for another shard to close the sessions that missed them.
    SessionsClosed(u64),
    /// A channel's window, and after it the completion with which the message's delivery began.
    Message(u64),
    /// A group's route, which retains the message, and the completion with which it was routed.
    Routed { number: u64, is_in_window: bool },
}

impl Completion {
    /// Whether the delivery started on this shard, so that no other retains it for a new presence owner.
    pub(crate) fn is_own_message(self) -> bool {
        matches!(self, Self::Entry(..) | Self::Message(_) | Self::Routed { .. })
    }
}
