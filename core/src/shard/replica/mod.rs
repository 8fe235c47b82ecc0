//! The Raft group replicas on this shard: proposals, committed entries awaiting apply, and the
//! outbox to other Raft groups. Channel and user state is in the `cache` module.

mod apply;
mod cluster_keys;
mod dedupe;
mod outbox;
mod pipeline;
mod propose;
mod recent_notifications;
mod redelivery;
mod reply_cache;
mod stream_deltas;
mod waiters;
mod webhook_queue;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

pub use self::cluster_keys::SYSTEM_UID_PREFIX;
use self::{
    apply::{ApplyBuffers, DeferredEntries},
    cluster_keys::{is_device_key, stored_seq_offset},
    dedupe::{Dedupe, DedupeMemory},
    outbox::{DeferredRows, IncomingRow, last_revocations},
    pipeline::Pipeline,
    recent_notifications::RecentNotifications,
    redelivery::RedeliveryBuffer,
    reply_cache::ReplyCache,
    stream_deltas::Deltas,
};
pub(crate) use self::{
    apply::{ApplyContext, ApplyOutput, EntryPosition, RowKey, digest_of, other_digest_of},
    cluster_keys::{DEVICE_PREFIX, parse_device_key, system_account_key},
    dedupe::{digest, digest_of_request},
    outbox::OutboxRow,
    redelivery::{DeliveryGap, RetainedMessage},
    stream_deltas::event_of,
};
use super::{METADATA_GROUP, context::Context, routing::Caller, schedule::Status, task::Task};
use crate::{
    effect::{Committed, Effect},
    entry::{Command, EntryHeader},
    model::{
        id::{ChannelId, LogId, RaftGroupId},
        row::RaftGroupRows,
        webhook_event::WebhookQueueHead,
    },
    peer::envelope::{Epoch, SendTask},
    protocol::reason_code::Code,
    request::{Failure, Reply},
    util::map::{Map, RaftGroupMap, Set},
};

/// All replicas on this shard. Has no access to sockets or sessions.
#[derive(Debug)]
pub(crate) struct Replicas {
    by_id: RaftGroupMap<Replica>,
    /// Raft groups whose accumulator may be flushed at the end of this turn.
    dirty: Set<RaftGroupId>,
    deltas: Deltas,
    /// Marks this shard's own entries, see [`crate::entry::EntryHeader`].
    proposer: u64,
    reply_cache: ReplyCache,
    pub(super) dedupe_memory: DedupeMemory,
    deferred_rows: DeferredRows,
    deferred_entries: DeferredEntries,
    apply_buffers: ApplyBuffers,
    /// Bytes queued for the state writer that it has not yet consumed.
    state_queue_size: usize,
}

/// The component waiting for one command of an entry.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// Nothing on this shard waits for the outcome.
    Detached,
    /// A send, and the epoch in which it was transmitted.
    Send(Arc<SendTask>, Epoch),
    /// A caller of the API.
    Api(Caller),
    /// Another Raft group's outbox.
    Outbox { source: RaftGroupId, target: RaftGroupId, index: u64 },
    /// Command messages of a base channel, waiting for their recipients' cursors.
    Cursors { base: ChannelId },
    /// A batch of changes, by number.
    Changes(u64),
    /// A batch of the connection log, by number.
    Connections(u64),
}

/// The result of a command.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    Done,
    /// The message's ID and seq; for a duplicate, those of the original.
    Sent {
        message_id: i64,
        seq: u64,
    },
    /// The command failed, or its outcome is unknown.
    Failed(Failure),
    /// The command was applied or rejected, with this reply.
    Replied(Box<Reply>),
}

impl From<()> for Outcome {
    fn from((): ()) -> Self {
        Self::Done
    }
}

impl Outcome {
    /// Converts the outcome to an API reply.
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Done => Reply::Done,
            Self::Sent { message_id, seq } => Reply::Sent { message_id, seq, code: Code::Success },
            Self::Failed(failure) => Reply::Failed(failure),
            Self::Replied(reply) => *reply,
        }
    }
}

/// Commands that go into one entry.
#[derive(Debug, Default)]
struct Batch {
    commands: Vec<Command>,
    /// One for each command, or none if nothing on this shard waits.
    waiters: Vec<Waiter>,
}

/// An entry that has been proposed but not yet applied.
#[derive(Debug)]
struct Proposal {
    number: u64,
    batch: Batch,
    /// When it was proposed, `Now::mono_us`.
    since_us: u64,
    /// When the waiters time out with an unknown outcome (`Now::mono_ms`).
    deadline_ms: u64,
}

/// The entry that is being applied: decoded, maybe waiting for rows.
#[derive(Debug)]
struct Applying {
    log_id: LogId,
    head: EntryHeader,
    batch: Batch,
    /// The number of rows still loading. The entry is rechecked only at zero: a recheck after each
    /// row would register another waiter on every remaining row, doubling the wake-ups each time.
    missing: usize,
    /// Whether its rows are pinned in the cache until it is applied.
    pinned: bool,
}

/// Results withheld until other Raft groups have committed an entry's outbox rows and sessions have
/// been updated.
#[derive(Debug, Default)]
struct HeldResults {
    /// Channels whose first message is among the results. Later results must not overtake it.
    channels: Vec<ChannelId>,
    targets: Vec<RaftGroupId>,
    /// Whether session updates are still pending.
    awaits_sessions: bool,
    /// When the waiters time out with an unknown outcome (`Now::mono_ms`).
    deadline_ms: u64,
    results: Vec<(Waiter, Outcome)>,
}

/// One Raft group's replica. Outside this module, it is mutable only through [`ApplyContext`].
#[derive(Debug)]
pub(crate) struct Replica {
    /// The index of the last applied entry.
    applied: u64,
    pub(super) redelivery: RedeliveryBuffer,
    pub(super) notifications: RecentNotifications,
    pub(super) dedupe: Dedupe,
    /// By source group: the last outbox row applied. Replicated.
    pub(super) received: Map<RaftGroupId, u64>,
    /// By (target, index): the rows that the target has not confirmed. Replicated.
    pub(super) outbox: BTreeMap<(RaftGroupId, u64), Bytes>,
    /// By target: the last row in `outbox` that revokes a send permit.
    pub(super) revocations: Map<RaftGroupId, u64>,
    /// By target: the row in flight and its retransmission time. Leader only.
    sending: Map<RaftGroupId, (u64, u64)>,
    /// By target: the last confirmed row. Leader only.
    confirmed: Map<RaftGroupId, u64>,
    /// By target: the last confirmed row whose deletion has not been proposed yet.
    to_delete: Map<RaftGroupId, u64>,
    /// By source: a row that arrived after this node was elected but before the replica was ready
    /// to lead.
    early: Map<RaftGroupId, OutboxRow>,
    /// By source: the row to propose once its users are loaded. Leader only.
    incoming: Map<RaftGroupId, IncomingRow>,
    /// The queue of pending webhook events. Replicated.
    pub(super) webhook_queue: WebhookQueueHead,
    /// The number and running total of the last acknowledged webhook event, while its deletion has
    /// not been proposed.
    webhooks_acked: Option<(u64, u64)>,
    /// Cluster keys: metadata in the metadata group, online devices and the permit switch in the
    /// others. Replicated.
    pub(super) cluster: BTreeMap<String, Bytes>,
    /// How far a new message's seq is above its ordinal. Replicated as a cluster key.
    pub(super) seq_offset: u64,
    committed: VecDeque<(LogId, Committed)>,
    applying: Option<Applying>,
    accumulator: Batch,
    accumulated_size: usize,
    /// Whether an entry is due even without commands, to evict deduplication records.
    needs_entry: bool,
    /// The command count of the last entry, used to preallocate the next.
    proposed_count: usize,
    /// The time after which no further entry is expected to carry the delivered index to followers.
    quiet_ms: u64,
    proposals: VecDeque<Proposal>,
    pipeline: Pipeline,
    next_proposal: u64,
    held: BTreeMap<u64, HeldResults>,
    /// Results that wait only for session updates, regardless of other Raft groups.
    held_for_sessions: BTreeMap<u64, HeldResults>,
}

impl Replica {
    /// The commands that have been accepted but not yet applied.
    pub(crate) fn commands_in_flight(&self) -> impl Iterator<Item = &Command> + Clone {
        let proposed = self.proposals.iter().map(|proposal| &proposal.batch);
        let applying = self.applying.iter().map(|applying| &applying.batch);
        let batches = proposed.chain(applying).chain([&self.accumulator]);
        batches.flat_map(|batch| &batch.commands)
    }

    /// Whether a message has been accepted but not yet applied. Scans all such commands.
    pub(crate) fn is_in_flight(&self, message_id: i64) -> bool {
        self.commands_in_flight().any(|command| {
            matches!(command, Command::Message(message) if message.id == message_id)
                || matches!(command, Command::MessageTo { message, .. } if message.id == message_id)
        })
    }

    fn new(rows: RaftGroupRows, ctx: &Context) -> Self {
        let redelivery = RedeliveryBuffer::new(ctx, &rows);
        let outbox =
            rows.outbox.into_iter().map(|(target, index, row)| ((target, index), row)).collect();
        Self {
            applied: rows.applied.map_or(0, |id| id.index),
            redelivery,
            notifications: RecentNotifications::default(),
            dedupe: Dedupe::new(rows.dedupe, ctx.now.mono_ms),
            received: rows.received.into_iter().collect(),
            revocations: last_revocations(&outbox),
            outbox,
            sending: Map::default(),
            confirmed: Map::default(),
            to_delete: Map::default(),
            early: Map::default(),
            incoming: Map::default(),
            webhook_queue: rows.webhook_queue,
            webhooks_acked: None,
            seq_offset: stored_seq_offset(&rows.cluster),
            cluster: rows.cluster.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
            committed: VecDeque::new(),
            applying: None,
            accumulator: Batch::default(),
            accumulated_size: 0,
            needs_entry: false,
            proposed_count: 0,
            quiet_ms: 0,
            proposals: VecDeque::new(),
            pipeline: Pipeline::default(),
            next_proposal: 0,
            held: BTreeMap::new(),
            held_for_sessions: BTreeMap::new(),
        }
    }

    /// The next outbox row for `target` that is neither in flight nor confirmed.
    fn next_outbox(&self, target: RaftGroupId) -> Option<(u64, &Bytes)> {
        if self.sending.contains_key(&target) {
            return None;
        }
        self.next_unconfirmed(target)
    }

    /// The first outbox row for `target` that is not confirmed.
    fn next_unconfirmed(&self, target: RaftGroupId) -> Option<(u64, &Bytes)> {
        let after = self.confirmed.get(&target).map_or(0, |index| index + 1);
        let ((found, index), row) = self.outbox.range((target, after)..).next()?;
        (*found == target).then_some((*index, row))
    }

    /// Targets that have outbox rows.
    fn outbox_targets(&self) -> Vec<RaftGroupId> {
        let mut targets: Vec<RaftGroupId> = self.outbox.keys().map(|(target, _)| *target).collect();
        targets.dedup();
        targets
    }

    /// The index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// The queue of pending webhook events.
    pub(crate) fn webhook_queue(&self) -> &WebhookQueueHead {
        &self.webhook_queue
    }

    /// The last acknowledged webhook event, if its deletion has not been proposed yet.
    pub(crate) fn webhooks_acked(&self) -> Option<u64> {
        self.webhooks_acked.map(|(up_to, _)| up_to)
    }

    /// Whether no caller is waiting. On a follower, the waiters of earlier proposals have already
    /// been answered, and unapplied entries are replayed after a restart.
    fn is_idle(&self, leads: bool) -> bool {
        let proposed = self.proposals.iter().all(|proposal| proposal.batch.waiters.is_empty());
        let applied = self.applying.is_none() && self.committed.is_empty();
        let answered = self.held.is_empty() && self.held_for_sessions.is_empty();
        let idle = self.accumulator.commands.is_empty() && answered;
        idle && if leads { self.proposals.is_empty() && applied } else { proposed }
    }
}

impl Replicas {
    /// `proposer` must differ at each start.
    pub(crate) fn new(proposer: u64) -> Self {
        Self {
            by_id: RaftGroupMap::default(),
            dirty: Set::default(),
            deltas: Deltas::default(),
            proposer,
            reply_cache: ReplyCache::default(),
            dedupe_memory: DedupeMemory::default(),
            deferred_rows: DeferredRows::default(),
            deferred_entries: DeferredEntries::default(),
            apply_buffers: ApplyBuffers::default(),
            state_queue_size: 0,
        }
    }

    /// Opens a replica for applying entries, discarding its previous state.
    pub(crate) fn open(&mut self, ctx: &mut Context, raft_group: RaftGroupId, rows: RaftGroupRows) {
        if raft_group == METADATA_GROUP {
            let keys = rows.cluster.iter();
            let keys = keys.filter(|(key, value)| !value.is_empty() && !is_device_key(key));
            let to_effect = |(key, value): &(String, Bytes)| Effect::ClusterKey {
                key: key.clone(),
                value: value.clone(),
            };
            ctx.out.effects.extend(keys.map(to_effect));
        }
        self.on_closed(raft_group);
        let mut opened = Replica::new(rows, ctx);
        self.dedupe_memory.resize(0, opened.dedupe.size());
        if let Some(old) = self.by_id.get_mut(&raft_group) {
            // Earlier proposals may still commit, so their numbers must not be reused.
            opened.next_proposal = old.next_proposal;
            for waiter in old.applying.take().into_iter().flat_map(|entry| entry.batch.waiters) {
                complete(ctx, raft_group, waiter, Outcome::Failed(Failure::NoLeader));
            }
            // A replica that was removed and added again may soon lead (G8). After a snapshot, the
            // buffer could hold content that has been removed since.
            if opened.applied == old.applied {
                std::mem::swap(&mut opened.redelivery, &mut old.redelivery);
            }
        }
        opened.redelivery.report(ctx, raft_group);
        self.by_id.insert(raft_group, opened);
    }

    pub(crate) fn get(&self, raft_group: RaftGroupId) -> Option<&Replica> {
        self.by_id.get(&raft_group)
    }

    fn all(&self) -> impl Iterator<Item = (RaftGroupId, &Replica)> {
        self.by_id.iter().map(|(raft_group, state)| (*raft_group, state))
    }

    /// The replicas that are leaders.
    pub(crate) fn led(&self, ctx: &Context) -> impl Iterator<Item = (RaftGroupId, &Replica)> {
        self.all().filter(|(raft_group, _)| ctx.leads(*raft_group))
    }

    /// `housekeeping_ms` is the time of the last housekeeping pass.
    #[inline]
    pub(crate) fn report(&self, ctx: &Context, housekeeping_ms: u64, status: &mut Status) {
        let Self {
            by_id,
            dirty,
            deltas: _,
            proposer: _,
            reply_cache: _,
            dedupe_memory,
            deferred_rows,
            deferred_entries,
            apply_buffers: _,
            state_queue_size: _,
        } = self;
        status.has_work |= !dirty.is_empty() || deferred_rows.any() || deferred_entries.any();
        status.wake_at(self.deltas_due_ms());
        status.needs_housekeeping_if(|| dedupe_memory.needs_housekeeping(&ctx.settings));
        status.needs_housekeeping_if(|| {
            by_id.iter().any(|(raft_group, state)| {
                !state.proposals.is_empty()
                    || !state.sending.is_empty()
                    || !state.to_delete.is_empty()
                    || housekeeping_ms < state.quiet_ms
                    || (state.redelivery.is_pending() && ctx.leads(*raft_group))
            })
        });
        status.delays_shutdown_if(|| {
            !ctx.is_draining_in_minority()
                && self.all().any(|(raft_group, state)| !state.is_idle(ctx.leads(raft_group)))
        });
    }

    /// A summary of pending work, for logging.
    pub(crate) fn describe_pending(&self, ctx: &Context) -> String {
        let busy = self.all().filter(|(raft_group, state)| !state.is_idle(ctx.leads(*raft_group)));
        let busy = busy.map(|(raft_group, state)| {
            format!(
                "{raft_group}: {} queued, {} proposed, {} to apply, {} held{}",
                state.accumulator.commands.len(),
                state.proposals.len(),
                state.committed.len() + usize::from(state.applying.is_some()),
                state.held.len() + state.held_for_sessions.len(),
                if ctx.leads(raft_group) { ", leader" } else { "" },
            )
        });
        busy.collect::<Vec<String>>().join("; ")
    }

    pub(crate) fn state_queue_size(&self) -> usize {
        self.state_queue_size
    }

    /// Records that the state writer has consumed `size` bytes.
    pub(crate) fn on_persisted(&mut self, size: usize) {
        self.state_queue_size = self.state_queue_size.saturating_sub(size);
    }
}

/// Queues a task that reports a command's outcome to its waiter.
fn complete(ctx: &mut Context, raft_group: RaftGroupId, waiter: Waiter, outcome: Outcome) {
    if !matches!(waiter, Waiter::Detached) {
        ctx.tasks.push_back(Task::Complete { raft_group, waiter, outcome });
    }
}
