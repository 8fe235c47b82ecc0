//! Applies committed entries in order, identically on every replica. The commands themselves are
//! defined in `shard/ops`.
//!
//! The rows that an entry needs are loaded first (ARCHITECTURE.md#operations-across-raft-groups). Later entries of
//! its Raft group wait meanwhile; other groups continue. The resulting state never depends on a
//! clock, a node-specific setting or another Raft group.

mod deferred;
mod digests;
mod read_set;

pub(super) use self::deferred::DeferredEntries;
use self::read_set::{load_for, pin_for};
pub(crate) use self::{
    digests::{digest_of, other_digest_of},
    read_set::RowKey,
};
use super::{Applying, Batch, HeldResults, Outcome, Replica, Replicas, Waiter, complete};
use crate::{
    effect::{Committed, Effect},
    entry::{self, Command, Entry, EntryHeader, OutboxChange},
    model::{
        id::{ChannelId, LogId, RaftGroupId},
        row::{Persist, Row},
        stream::StreamKey,
        webhook_event::NewWebhook,
    },
    shard::{
        cache::StateCache,
        context::Context,
        task::{PendingDelivery, SessionUpdates, Task},
    },
    util::{map::Map, warning::Warning},
};

/// An entry that is applied within this time of its proposal counts as prompt.
const PROMPT_MS: u64 = 500;
/// A Raft group reuses the buffers of a batch with room for at most this many commands.
const SPARE_BATCH_MAX: usize = 8;
/// The capacity that [`ApplyBuffers`] retain after a large entry.
const SPARE_COUNT_MAX: usize = 1_024;

/// The state available to a command during apply.
pub(crate) struct ApplyContext<'a> {
    pub(crate) ctx: &'a mut Context,
    /// Holds every row of the command's read set.
    pub(crate) cache: &'a mut StateCache,
    pub(crate) replica: &'a mut Replica,
    pub(crate) position: EntryPosition,
    pub(crate) waiter: &'a Waiter,
    pub(crate) output: &'a mut ApplyOutput,
}

/// The output accumulated while applying one entry.
#[derive(Default)]
pub(crate) struct ApplyOutput {
    pub(crate) rows: Vec<Row>,
    pub(crate) changes: Map<RaftGroupId, Vec<OutboxChange>>,
    pub(crate) deliveries: Vec<PendingDelivery>,
    results: Vec<(Waiter, Outcome)>,
    held: Vec<(Waiter, Outcome)>,
    held_channels: Vec<ChannelId>,
    /// Whether some held results also wait for session updates.
    awaits_sessions: bool,
    /// Results that wait only for session updates.
    held_for_sessions: Vec<(Waiter, Outcome)>,
    /// Raft groups with unconfirmed outbox rows that a duplicate must wait for.
    unconfirmed: Vec<RaftGroupId>,
    /// Streams that have changed.
    pub(crate) streams: Vec<StreamKey>,
    pub(crate) webhook_events: Vec<NewWebhook>,
    /// The number of following commands to skip as duplicates.
    pub(crate) duplicates: u32,
    /// The next message's deduplication digest, if precomputed.
    pub(crate) digest: Option<u128>,
    /// The next message's digest before a hook changed it. It is recorded as well.
    pub(crate) original: Option<u128>,
    /// Whether the next message is a client's stream message.
    pub(crate) is_from_client: bool,
    /// Updates that sessions must receive before the callers are answered.
    pub(crate) session_updates: SessionUpdates,
}

/// Allocations that all entries share. They are empty between entries.
#[derive(Debug, Default)]
pub(super) struct ApplyBuffers {
    digests: Vec<Option<u128>>,
    deliveries: Vec<PendingDelivery>,
    results: Vec<(Waiter, Outcome)>,
}

/// An entry's log position and proposal time.
#[derive(Clone, Copy)]
pub(crate) struct EntryPosition {
    pub(crate) raft_group: RaftGroupId,
    pub(crate) index: u64,
    pub(crate) time_ms: i64,
}

impl ApplyOutput {
    /// Preallocates for an entry with this many messages.
    fn new(messages: usize, buffers: &mut ApplyBuffers) -> Self {
        Self {
            // Two rows per message, and two for the deduplication window.
            rows: Vec::with_capacity(2 * messages + 2),
            deliveries: std::mem::take(&mut buffers.deliveries),
            results: std::mem::take(&mut buffers.results),
            ..Self::default()
        }
    }

    /// Makes a duplicate request wait for unconfirmed outbox rows, as the original did.
    pub(crate) fn await_outbox(&mut self, replica: &Replica) {
        let targets = replica.outbox_targets().into_iter();
        self.unconfirmed.extend(targets.filter(|to| replica.next_unconfirmed(*to).is_some()));
        // Those of the current entry are not in the outbox yet.
        self.await_revocations(replica);
    }

    /// Makes a request wait for the unconfirmed revocations of send permits.
    pub(crate) fn await_revocations(&mut self, replica: &Replica) {
        self.unconfirmed.extend(replica.revocation_targets());
    }

    /// The number of changes in other Raft groups that results must wait for.
    fn changes_count(&self) -> usize {
        self.changes.values().map(Vec::len).sum::<usize>() + self.unconfirmed.len()
    }

    /// Queues the tasks that follow from an applied entry. Deliveries go first, so that they
    /// precede any login triggered by a reply.
    fn queue_tasks(mut self, ctx: &mut Context, at: EntryPosition, buffers: &mut ApplyBuffers) {
        let EntryPosition { raft_group, index, .. } = at;
        for PendingDelivery { message, recipients, except } in self.deliveries.drain(..) {
            ctx.tasks.push_back(Task::Deliver { message, recipients, except, raft_group, index });
        }
        if self.session_updates.count() > 0 {
            ctx.tasks.push_back(Task::UpdateSessions {
                raft_group,
                index,
                updates: self.session_updates,
            });
        }
        for (waiter, outcome) in self.results.drain(..) {
            complete(ctx, raft_group, waiter, outcome);
        }
        self.deliveries.shrink_to(SPARE_COUNT_MAX);
        self.results.shrink_to(SPARE_COUNT_MAX);
        (buffers.deliveries, buffers.results) = (self.deliveries, self.results);
    }
}

impl Replicas {
    /// Queues a committed entry, and applies it if possible.
    pub(crate) fn on_committed(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        raft_group: RaftGroupId,
        log_id: LogId,
        body: Committed,
    ) {
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            state.committed.push_back((log_id, body));
            if state.applying.is_none() {
                self.apply_ready(ctx, cache, raft_group);
            } else {
                self.deferred_entries.prioritize(raft_group);
            }
        }
    }

    /// Applies the next entry if its rows are cached. The following entry waits until this one's
    /// tasks have run, so that its messages go to the current members.
    pub(crate) fn apply_ready(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        raft_group: RaftGroupId,
    ) {
        loop {
            let Some(state) = self.by_id.get_mut(&raft_group) else {
                return;
            };
            let Some(mut applying) = state.applying.take() else {
                if !self.begin_apply(ctx, raft_group) {
                    return;
                }
                continue;
            };
            applying.missing = load_for(ctx, cache, raft_group, &applying.batch.commands);
            let commands = &applying.batch.commands;
            if applying.missing == 0 && !self.deferred_entries.defer(raft_group, commands) {
                if applying.pinned {
                    pin_for(cache, &applying.batch.commands, false);
                }
                self.finish_apply(ctx, cache, raft_group, applying);
                if self.by_id.get(&raft_group).is_some_and(|state| !state.committed.is_empty()) {
                    ctx.tasks.push_back(Task::Apply { raft_group });
                }
            } else {
                if !applying.pinned {
                    pin_for(cache, &applying.batch.commands, true);
                    applying.pinned = true;
                }
                if let Some(state) = self.by_id.get_mut(&raft_group) {
                    state.applying = Some(applying);
                }
            }
            return;
        }
    }

    /// Takes the next committed entry; `false` when there is none.
    fn begin_apply(&mut self, ctx: &mut Context, raft_group: RaftGroupId) -> bool {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return false;
        };
        let Some((log_id, body)) = state.committed.pop_front() else {
            return false;
        };
        let bytes = match body {
            Committed::Entry(bytes) => bytes,
            Committed::Blank => {
                self.persist(ctx, raft_group, log_id, 0, Vec::new());
                return true;
            }
            Committed::Membership(bytes) => {
                self.persist(ctx, raft_group, log_id, 0, vec![Row::Membership(bytes)]);
                return true;
            }
        };
        let own = EntryHeader::decode(&bytes)
            .filter(|head| head.proposer == self.proposer)
            .and_then(|head| {
                let at = state.proposals.iter().position(|p| p.number == head.proposal)?;
                Some((head, state.proposals.remove(at)?))
            });
        let (head, batch) = match own {
            Some((head, proposal)) => {
                // The deadline was set when it was proposed.
                let proposed_ms = proposal.deadline_ms - ctx.settings.request_ms;
                if ctx.now.mono_ms < proposed_ms + PROMPT_MS {
                    ctx.metrics.proposals_prompt += 1;
                } else {
                    ctx.metrics.proposals_late += 1;
                }
                let latency_us = ctx.now.mono_us.saturating_sub(proposal.since_us);
                ctx.metrics.commits.record(latency_us);
                if ctx.routing.has_peers() {
                    state.pipeline.record_commit(latency_us, ctx.now.mono_ms);
                }
                proposal.batch.prefetch();
                (head, proposal.batch)
            }
            None => match Entry::decode(&bytes) {
                Ok(Entry { head, commands }) => (head, Batch { commands, waiters: Vec::new() }),
                Err(error) => {
                    // Every replica sees the same bytes and skips the same entry.
                    ctx.warn(
                        Warning::new("skipping undecodable entry")
                            .raft_group(raft_group)
                            .index(log_id.index)
                            .reason(error),
                    );
                    self.persist(ctx, raft_group, log_id, 0, Vec::new());
                    return true;
                }
            },
        };
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            state.applying = Some(Applying { log_id, head, batch, missing: 0, pinned: false });
        }
        true
    }

    /// Handles a loaded row that the current entry is waiting for.
    pub(crate) fn on_row_for_apply(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        raft_group: RaftGroupId,
    ) {
        let applying = self.by_id.get_mut(&raft_group).and_then(|state| state.applying.as_mut());
        if let Some(applying) = applying {
            applying.missing = applying.missing.saturating_sub(1);
            if applying.missing > 0 {
                return;
            }
        }
        self.apply_ready(ctx, cache, raft_group);
    }

    fn finish_apply(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        raft_group: RaftGroupId,
        applying: Applying,
    ) {
        let Applying { log_id, head: EntryHeader { time_ms, window, .. }, mut batch, .. } =
            applying;
        let position = EntryPosition { raft_group, index: log_id.index, time_ms };
        let mut digests = std::mem::take(&mut self.apply_buffers.digests);
        self.prepare_messages(raft_group, &batch, &mut digests);
        let messages = digests.iter().flatten().count();
        let dedupe_size = self.by_id.get(&raft_group).map_or(0, |state| state.dedupe.size());
        let mut output = ApplyOutput::new(messages, &mut self.apply_buffers);
        let mut waiters = batch.waiters.drain(..);
        for (command, digest) in batch.commands.drain(..).zip(digests.drain(..)) {
            output.digest = digest;
            let waiter = waiters.next().unwrap_or(Waiter::Detached);
            self.apply_for(ctx, cache, position, command, waiter, &mut output);
        }
        drop(waiters);
        digests.shrink_to(SPARE_COUNT_MAX);
        self.apply_buffers.digests = digests;
        flush_streams(cache, &mut output);
        if !ctx.leads(raft_group) {
            self.limit_undelivered(ctx, raft_group);
        }
        let targets: Vec<RaftGroupId> = output.changes.keys().copied().collect();
        let mut events = Vec::new();
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            state.redelivery.report(ctx, raft_group);
            let rows = &mut output.rows;
            let wanted_ms = ctx.settings.dedupe_ms;
            ctx.metrics.dedupe_evicted +=
                state.dedupe.close_entry(log_id.index, time_ms, window, wanted_ms, rows);
            state.dedupe.mark(ctx.now.mono_ms);
            self.dedupe_memory.resize(dedupe_size, state.dedupe.size());
            for (&target, changes) in &output.changes {
                if let Ok(row) = entry::encode_changes(changes) {
                    state.outbox.insert((target, log_id.index), row.clone());
                    rows.push(Row::Outbox { target, index: log_id.index, changes: Some(row) });
                }
            }
            if !ctx.leads(raft_group) {
                state.redelivery.on_followed(ctx, log_id.index);
                for (waiter, outcome) in std::mem::take(&mut output.held) {
                    let outcome = state.outcome_on_follower(&waiter, outcome);
                    output.results.push((waiter, outcome));
                }
            }
            if !output.held.is_empty() {
                let results = std::mem::take(&mut output.held);
                let channels = std::mem::take(&mut output.held_channels);
                let mut targets = targets.clone();
                targets.append(&mut output.unconfirmed);
                // Acknowledge stored messages before their senders time out, even if other Raft
                // groups lag.
                let are_sends = results.iter().all(|(_, o)| matches!(o, Outcome::Sent { .. }));
                let timeout_ms = ctx.settings.request_ms / if are_sends { 2 } else { 1 };
                let deadline_ms = ctx.now.mono_ms + timeout_ms;
                let awaits_sessions = output.awaits_sessions;
                let held = HeldResults { channels, targets, awaits_sessions, deadline_ms, results };
                state.held.insert(log_id.index, held);
            }
            if !output.held_for_sessions.is_empty() {
                let results = std::mem::take(&mut output.held_for_sessions);
                let deadline_ms = ctx.now.mono_ms + ctx.settings.request_ms;
                let held = HeldResults { deadline_ms, results, ..HeldResults::default() };
                state.held_for_sessions.insert(log_id.index, held);
            }
            if !output.webhook_events.is_empty() {
                let new = std::mem::take(&mut output.webhook_events);
                events = state.webhook_queue.add(time_ms, new, &mut output.rows);
            }
            if ctx.leads(raft_group) {
                self.dirty.insert(raft_group);
                let is_small = batch.commands.capacity() <= SPARE_BATCH_MAX;
                if is_small && state.accumulator.commands.is_empty() {
                    state.accumulator = batch;
                }
            }
        }
        self.persist(ctx, raft_group, log_id, time_ms, std::mem::take(&mut output.rows));
        output.queue_tasks(ctx, position, &mut self.apply_buffers);
        // Queued last, so that sessions closed by this entry already count as offline.
        if !events.is_empty() && ctx.leads(raft_group) {
            ctx.tasks.push_back(Task::NewWebhookEvents { raft_group, events });
        }
        if !targets.is_empty() {
            self.send_outbox(ctx, raft_group, &targets);
        }
    }

    /// Applies a command and records the result for its waiter.
    fn apply_for(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        position: EntryPosition,
        command: Command,
        waiter: Waiter,
        output: &mut ApplyOutput,
    ) {
        let (changes, updates) = (output.changes_count(), output.session_updates.count());
        if ctx.leads(position.raft_group) {
            output.session_updates.record_token_change(&command);
        }
        let channel = match (&command, &waiter) {
            (Command::Message(new), Waiter::Send(..)) => Some(new.channel.clone()),
            (Command::MessageTo { message, .. }, Waiter::Send(..)) => Some(message.channel.clone()),
            _ => None,
        };
        let Some(replica) = self.by_id.get_mut(&position.raft_group) else { return };
        let outcome = if output.duplicates > 0 {
            output.duplicates -= 1;
            output.await_outbox(replica);
            Outcome::Done
        } else {
            let waiter = &waiter;
            command.apply(&mut ApplyContext { ctx, cache, replica, position, waiter, output })
        };
        if matches!(waiter, Waiter::Detached) {
            return;
        }
        let has_updates = output.session_updates.count() > updates;
        if output.changes_count() > changes {
            output.awaits_sessions |= has_updates;
            output.held_channels.extend(channel);
            output.held.push((waiter, outcome));
        } else if has_updates {
            output.held_for_sessions.push((waiter, outcome));
        } else if let Some(channel) = &channel
            && output.held_channels.contains(channel)
        {
            output.held.push((waiter, outcome));
        } else {
            self.push_result_in_order(
                position.raft_group,
                channel,
                (waiter, outcome),
                &mut output.results,
            );
        }
    }

    /// Holds a result behind those already held for its channel, so that acknowledgements stay in
    /// order.
    fn push_result_in_order(
        &mut self,
        raft_group: RaftGroupId,
        channel: Option<ChannelId>,
        result: (Waiter, Outcome),
        results: &mut Vec<(Waiter, Outcome)>,
    ) {
        if let Some(channel) = channel
            && let Some(state) = self.by_id.get_mut(&raft_group)
            && let Some(held) = state.held.values_mut().find(|h| h.channels.contains(&channel))
        {
            held.results.push(result);
        } else {
            results.push(result);
        }
    }

    /// Sends the rows and the applied index to the state writer, and notifies Raft.
    fn persist(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        applied: LogId,
        time_ms: i64,
        rows: Vec<Row>,
    ) {
        let persist = Persist { raft_group, applied, time_ms, rows };
        self.state_queue_size += crate::effect::Outbox::persist_size(&persist);
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            state.applied = applied.index;
        }
        ctx.out.effects.push(Effect::Persist(persist));
        ctx.out.effects.push(Effect::Applied { raft_group, log_id: applied });
    }
}

/// At the end of an entry, emits the rows of each changed stream, once for all its events.
fn flush_streams(cache: &mut StateCache, output: &mut ApplyOutput) {
    for key in std::mem::take(&mut output.streams) {
        if let Some(stream) = cache.loaded_stream(&key) {
            let rows = stream.take_rows().into_iter();
            output.rows.extend(rows.map(|part| Row::Stream { stream: key.clone(), part }));
        }
        cache.resize_stream(&key);
    }
}
