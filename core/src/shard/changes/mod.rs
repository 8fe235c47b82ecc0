//! The leader's queues of message changes (decision 0024).
//!
//! ```text
//! queued ──Read::Plan──► planned ──Command::Patch──► applied ──► replied
//!   ▲                                  │ stale patch
//!   └──────────────────────────────────┘
//! ```
//! A channel has one batch in flight, and its sends never wait for it. Planning starts under a
//! lease, so results are linearizable even without a patch (G7).

pub(super) mod notifications;
mod pushes;
pub(super) mod results;

use std::collections::VecDeque;

use self::{notifications::SyncCommands, pushes::Pushes};
use super::{
    cache::{Channel, ReadPurpose, StateCache, failure_of},
    context::Context,
    memory::{Charge, Memory},
    replica::{Outcome, Replica, Replicas, Waiter},
    routing::Caller,
    schedule::Status,
};
use crate::{
    entry::{COMMAND_SIZE_MAX, Command},
    history::limits::RECEIPT_MEMBERS_MAX,
    model::{
        change::{Change, ChangeBatch, ChangeResult, Patch, Plan},
        content_epoch::counter_base,
        demo,
        id::{ChannelId, Name, RaftGroupId},
        row::{Read, Rows},
        stream::StreamKey,
    },
    release::format,
    request::{Failure, Reply, Rule},
    util::{
        map::{Map, Set},
        warning::Warning,
    },
};

/// The maximum number of unanswered changes per shard.
const COUNT_MAX: usize = 16_384;
/// A channel may use this fraction of the shard's count and size limits.
const CHANNEL_SHARE: usize = 4;
/// The maximum number of changes per plan, since other reads queue behind it.
const BATCH_COUNT_MAX: usize = 128;

/// The unanswered changes of the channels that this shard leads.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    queues: Map<ChannelId, ChannelQueue>,
    /// Channels without a batch in flight.
    ready: Set<ChannelId>,
    /// Batches in flight, by number. Any other number belongs to an earlier period of leadership.
    batches: Map<u64, Batch>,
    load: Load,
    pub(super) sync_commands: SyncCommands,
    pub(super) pushes: Pushes,
}

#[derive(Debug, Default)]
struct ChannelQueue {
    waiting: VecDeque<Pending>,
    /// Bytes of the waiting changes.
    size: usize,
}

#[derive(Debug)]
struct Batch {
    channel: ChannelId,
    changes: Vec<Pending>,
    /// Empty until it is planned.
    results: Vec<ChangeResult>,
}

#[derive(Debug)]
struct Pending {
    caller: Caller,
    change: Change,
    /// See [`ChangeBatch::client_rules`].
    client_rule: Option<Rule>,
    /// It is rejected if it is still queued at this time (`Now::mono_ms`).
    deadline_ms: u64,
    charge: Charge,
}

/// The callers of all unanswered changes.
#[derive(Debug, Default)]
struct Load {
    callers: Set<Caller>,
}

/// The approximate size of a change in bytes.
pub(super) fn size_of(change: &Change) -> usize {
    128 + change.channel.id.len() + change.actor.len() + change.operation.size()
}

impl Load {
    fn reply(&mut self, ctx: &mut Context, pending: &Pending, reply: Reply) {
        self.callers.swap_remove(&pending.caller);
        ctx.reply(pending.caller, reply);
    }

    fn fail(
        &mut self,
        ctx: &mut Context,
        all: impl IntoIterator<Item = Pending>,
        failure: Failure,
    ) {
        for pending in all {
            self.reply(ctx, &pending, Reply::Failed(failure));
        }
    }
}

impl ChannelQueue {
    fn pop_if(&mut self, condition: impl FnOnce(&Pending) -> bool) -> Option<Pending> {
        let pending = self.waiting.pop_front_if(|pending| condition(pending))?;
        self.size -= pending.charge.size();
        Some(pending)
    }

    fn expire(&mut self, ctx: &mut Context, load: &mut Load) {
        while let Some(pending) = self.pop_if(|pending| pending.deadline_ms <= ctx.now.mono_ms) {
            ctx.metrics.shed += 1;
            load.reply(ctx, &pending, Reply::Failed(Failure::Busy));
        }
    }
}

impl Changes {
    /// Queues a change, unless an earlier transmission of its request is still unanswered.
    pub(crate) fn push(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        change: Change,
        client_rule: Option<Rule>,
    ) {
        if self.load.callers.contains(&caller) {
            return;
        }
        let size_max = ctx.memory.changes.limit();
        let is_full = |count, size, share| count >= COUNT_MAX / share || size > size_max / share;
        let queue = self.queues.get(&change.channel);
        if is_full(self.load.callers.len(), ctx.memory.changes.used(), 1)
            || queue.is_some_and(|queue| is_full(queue.waiting.len(), queue.size, CHANNEL_SHARE))
        {
            ctx.metrics.shed += 1;
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        if queue.is_none() {
            self.ready.insert(change.channel.clone());
        }
        let queue = self.queues.entry(change.channel.clone()).or_default();
        let charge = ctx.memory.changes.charge(size_of(&change));
        queue.size += charge.size();
        self.load.callers.insert(caller);
        // Reject it before the caller times out, so that the outcome is known.
        let deadline_ms = ctx.now.mono_ms + ctx.settings.request_ms * 4 / 5;
        queue.waiting.push_back(Pending { caller, change, client_rule, deadline_ms, charge });
    }

    /// Whether an earlier transmission of a request was accepted, in which case the caller gets its
    /// result.
    pub(crate) fn answers(&self, ctx: &mut Context, replica: &Replica, caller: Caller) -> bool {
        if self.load.callers.contains(&caller) {
            return true;
        }
        let Some(first) = results::find(replica, results::key_of(caller)) else { return false };
        ctx.reply(caller, Reply::Changed(Box::new(first)));
        true
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// At the end of a turn, starts planning the next batch of each channel that has none in flight.
    pub(crate) fn start_batches(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        replicas: &Replicas,
    ) {
        for channel in std::mem::take(&mut self.ready) {
            let changes = self.take_batch(ctx, replicas, &channel);
            if changes.is_empty() {
                self.release(channel);
                continue;
            }
            let raft_group = ctx.raft_group_of(&channel.id);
            let stored = replicas.get(raft_group).map_or(0, |replica| replica.seq_offset);
            // The estimate omits a visitor.
            let is_small = |it: &mut Channel| it.recipient_estimate() < RECEIPT_MEMBERS_MAX;
            let read = Read::Plan(Box::new(ChangeBatch {
                channel: channel.clone(),
                changes: changes.iter().map(|pending| pending.change.clone()).collect(),
                client_rules: changes.iter().map(|next| next.client_rule).collect(),
                time: ctx.change_time(),
                retry_window_ms: ctx.settings.dedupe_ms,
                counter_base: counter_base(ctx.seq_offset.max(stored)),
                allows_receipts: cache.loaded_channel(&channel).is_some_and(is_small),
                creates_reaction_counts: ctx.format >= format::RELEASE_0_6,
            }));
            let number = ctx.next_number();
            self.batches.insert(number, Batch { channel, changes, results: Vec::new() });
            cache.read(ctx, raft_group, read, ReadPurpose::Plan(number));
        }
    }

    /// Takes as many changes as the channel's window has room to notify, and answers those that
    /// must not be planned.
    fn take_batch(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        channel: &ChannelId,
    ) -> Vec<Pending> {
        let (raft_group, mut batch) = (ctx.raft_group_of(&channel.id), Vec::new());
        let Some(queue) = self.queues.get_mut(channel) else {
            return batch;
        };
        let Some(replica) = replicas.get(raft_group).filter(|_| ctx.has_lease(raft_group)) else {
            self.load.fail(ctx, std::mem::take(queue).waiting, Failure::NoLeader);
            return batch;
        };
        queue.expire(ctx, &mut self.load);
        let mut room = ctx.flow.notification_room(channel, ctx.now.mono_ms);
        while batch.len() < ctx.settings.capped(BATCH_COUNT_MAX)
            && let Some(pending) =
                queue.pop_if(|next| room > 0 || notifications::count_of(&next.change) == 0)
        {
            if let Some(first) = results::find(replica, results::key_of(pending.caller)) {
                self.load.reply(ctx, &pending, Reply::Changed(Box::new(first)));
            } else {
                room = room.saturating_sub(notifications::count_of(&pending.change));
                batch.push(pending);
            }
        }
        batch
    }

    /// Lets a channel start its next batch, or drops its empty queue.
    fn release(&mut self, channel: ChannelId) {
        if self.queues.get(&channel).is_some_and(|queue| !queue.waiting.is_empty()) {
            self.ready.insert(channel);
        } else {
            self.queues.swap_remove(&channel);
        }
    }

    /// Returns changes to the front of their queue.
    fn requeue(&mut self, changes: Vec<Pending>) {
        for pending in changes.into_iter().rev() {
            let queue = self.queues.entry(pending.change.channel.clone()).or_default();
            queue.size += pending.charge.size();
            queue.waiting.push_front(pending);
        }
    }

    /// Proposes a batch's plan.
    pub(crate) fn on_planned(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        number: u64,
        rows: Rows,
    ) {
        let Some(batch) = self.batches.get_mut(&number) else {
            return;
        };
        let Rows::Plan(plan) = rows else {
            let warning = Warning::new("state store read failed").channel(&batch.channel);
            ctx.warn(warning.reason(failure_of(&rows)));
            return self.finish(ctx, number, &Outcome::Failed(Failure::Storage));
        };
        let Plan { mut results, denials, patch } = *plan;
        let unplanned = batch.changes.split_off(results.len().min(batch.changes.len()));
        // A denial does not depend on the patch, and a retransmission is denied again.
        for (position, denial) in denials.into_iter().rev() {
            if position < batch.changes.len() {
                let _ = results.remove(position);
                self.load.reply(ctx, &batch.changes.remove(position), Reply::Denied(denial));
            }
        }
        batch.results = results;
        let release = patch.as_ref().and_then(release_claims);
        let (raft_group, command) =
            (ctx.raft_group_of(&batch.channel.id), batch.command(ctx, patch));
        self.requeue(unplanned);
        let Some(command) = command else {
            return self.finish(ctx, number, &Outcome::Done);
        };
        if command.size() > COMMAND_SIZE_MAX {
            return self.finish(ctx, number, &Outcome::Failed(Failure::TooLarge));
        }
        let mut commands = vec![(command, Waiter::Changes(number))];
        commands.extend(release.map(|release| (release, Waiter::Detached)));
        if !replicas.offer(ctx, raft_group, commands) {
            self.finish(ctx, number, &Outcome::Failed(Failure::Busy));
        }
    }

    /// Answers a batch's callers, or plans it again if its patch was stale.
    pub(crate) fn finish(&mut self, ctx: &mut Context, number: u64, outcome: &Outcome) {
        let Some(Batch { channel, changes, results }) = self.batches.swap_remove(&number) else {
            return;
        };
        match outcome {
            Outcome::Failed(Failure::Conflict) => self.requeue(changes),
            Outcome::Failed(failure) => self.load.fail(ctx, changes, *failure),
            Outcome::Done | Outcome::Sent { .. } | Outcome::Replied(_) => {
                for (pending, result) in changes.iter().zip(results) {
                    self.load.reply(ctx, pending, Reply::Changed(Box::new(result)));
                }
            }
        }
        self.release(channel);
    }

    /// Makes the callers of a Raft group retry on its next leader.
    pub(crate) fn resign(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let raft_group_count = ctx.settings.raft_group_count;
        let is_lost = |channel: &ChannelId| channel.raft_group(raft_group_count) == raft_group;
        self.ready.retain(|channel| !is_lost(channel));
        for (_, batch) in self.batches.extract_if(.., |_, batch| is_lost(&batch.channel)) {
            self.load.fail(ctx, batch.changes, Failure::NoLeader);
        }
        for (_, queue) in self.queues.extract_if(.., |channel, _| is_lost(channel)) {
            self.load.fail(ctx, queue.waiting, Failure::NoLeader);
        }
    }

    /// Rejects the changes that have been queued for too long.
    pub(crate) fn expire(&mut self, ctx: &mut Context) {
        for queue in self.queues.values_mut() {
            queue.expire(ctx, &mut self.load);
        }
    }

    /// Whether any queued or in-flight change matches.
    pub(crate) fn any(&self, is_match: impl Fn(&Change) -> bool) -> bool {
        let queued = self.queues.values().flat_map(|queue| &queue.waiting);
        let in_flight = self.batches.values().flat_map(|batch| &batch.changes);
        queued.chain(in_flight).any(|pending| is_match(&pending.change))
    }

    pub(crate) fn report(&self, status: &mut Status) {
        // A ready channel waits for its window, which only an event can open.
        let Self { queues, ready: _, batches: _, load: _, sync_commands, pushes } = self;
        status.needs_housekeeping_if(|| {
            !queues.is_empty() || !sync_commands.is_empty() || !pushes.is_empty()
        });
    }

    pub(crate) fn check_invariants(&self, memory: &Memory) {
        let size_of = |pending: &Pending| size_of(&pending.change);
        let (mut count, mut size) = (0, 0);
        for queue in self.queues.values() {
            assert_eq!(
                queue.size,
                queue.waiting.iter().map(size_of).sum::<usize>(),
                "bytes of a channel's changes"
            );
            count += queue.waiting.len();
            size += queue.size;
        }
        for batch in self.batches.values() {
            count += batch.changes.len();
            size += batch.changes.iter().map(size_of).sum::<usize>();
        }
        assert_eq!(self.load.callers.len(), count, "unanswered changes");
        assert_eq!(memory.changes.used(), size, "bytes of unanswered changes");
        let served = self.ready.len() + self.batches.len();
        assert_eq!(self.queues.len(), served, "channels whose changes are served");
    }
}

/// A command of its own, so that the batch does not wait for the claims' Raft groups.
fn release_claims(patch: &Patch) -> Option<Command> {
    let key = |(number, _): &(Name, i64)| StreamKey::new(patch.channel.clone(), number.clone());
    let command = Command::ReleaseClaims(patch.deleted_streams.iter().map(key).collect());
    (!patch.deleted_streams.is_empty()).then_some(command)
}

impl Batch {
    /// The command for a planned batch, if it has anything to replicate.
    fn command(&self, ctx: &Context, patch: Option<Patch>) -> Option<Command> {
        let has_webhook = ctx.settings.change_webhook_on && !demo::is_reserved(&self.channel);
        let patch = patch.map(|patch| Box::new(Patch { has_webhook, ..patch }));
        // Without peers, requests are never retransmitted.
        let has_peers = ctx.routing.has_peers();
        let results: Vec<_> = std::iter::zip(&self.changes, &self.results)
            .filter(|(pending, _)| has_peers && results::is_recorded(&pending.change.operation))
            .map(|(pending, result)| (results::key_of(pending.caller), result.clone()))
            .collect();
        (patch.is_some() || !results.is_empty()).then_some(Command::Patch { patch, results })
    }
}
