//! Batches commands into entries. A Raft group proposes its accumulated commands when its
//! [`Pipeline`] has room or the batch is full. Only stream deltas are delayed further
//! ([`super::stream_deltas`]).

use super::{
    Batch, Outcome, Pipeline, Proposal, Replicas, Waiter, complete, digest_of_request,
    reply_cache::Next, stream_deltas::is_delta,
};
use crate::{
    effect::Effect,
    entry::{Command, EntryHeader, FORMAT, encode_entry},
    model::{cluster_time::ClusterTime, id::RaftGroupId},
    release,
    request::{Failure, Reply},
    shard::{METADATA_GROUP, context::Context, routing::Caller},
    util::warning::Warning,
};

/// Full batches are proposed up to this many in-flight entries, even without pipelining
/// (ARCHITECTURE.md#the-life-of-a-message).
const FULL_PROPOSALS_MAX: usize = 4;

/// After this long without an entry, one is proposed just to report the delivered index to
/// followers.
const QUIET_MS: u64 = 400;

/// Whether an operator may need it to stop a flood.
fn controls_access(command: &Command) -> bool {
    matches!(
        command,
        Command::SetToken { .. }
            | Command::RevokeJwts { .. }
            | Command::SetFlag { .. }
            | Command::Disband { .. }
            | Command::ChangeListV3 { .. }
    )
}

impl Replicas {
    /// Adds commands to a Raft group's accumulator, all or none. Returns `false` if this shard is
    /// overloaded or not the leader, or if some node could not read a command.
    pub(crate) fn offer(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        commands: impl AsRef<[(Command, Waiter)]> + IntoIterator<Item = (Command, Waiter)>,
    ) -> bool {
        let store_is_behind = self.state_queue_size > ctx.settings.state_queue_size_max;
        let Some(state) = self.by_id.get_mut(&raft_group).filter(|_| ctx.leads(raft_group)) else {
            return false;
        };
        if ctx.format < FORMAT && !can_accept(ctx, raft_group, commands.as_ref()) {
            return false;
        }
        let size: usize = commands.as_ref().iter().map(|(command, _)| command.size()).sum();
        let size_max = ctx.settings.accumulator_size_max;
        let full = state.accumulated_size + size > size_max && state.accumulated_size > 0;
        // Sends are throttled earlier, by sender. The metadata group must never stall.
        let lacks_records = self.dedupe_memory.is_full(&ctx.settings, raft_group)
            && raft_group != METADATA_GROUP
            && commands.as_ref().iter().any(|(command, _)| {
                matches!(command, Command::Once { .. } | Command::Patch { .. })
            })
            && !commands.as_ref().iter().any(|(command, _)| controls_access(command));
        // An outbox row adds no delivery, and dropping it would stall its source until it is resent.
        let is_overloaded =
            ctx.is_overloaded && !matches!(commands.as_ref(), [(Command::FromOutbox { .. }, _)]);
        if full || store_is_behind || lacks_records || is_overloaded {
            ctx.metrics.shed += 1;
            return false;
        }
        if state.accumulator.commands.is_empty() {
            state.accumulator.commands.reserve_exact(state.proposed_count);
            state.accumulator.waiters.reserve_exact(state.proposed_count);
        }
        state.accumulated_size += size;
        let has_only_deltas = commands.as_ref().iter().all(|(command, _)| is_delta(command));
        for (command, waiter) in commands {
            state.accumulator.commands.push(command);
            state.accumulator.waiters.push(waiter);
        }
        if has_only_deltas {
            self.deltas.waiting.insert(raft_group);
        } else {
            self.mark_dirty(raft_group);
        }
        true
    }

    /// Proposes a caller's commands; the outcome of the last one is the reply. They take effect
    /// once, even if the caller retries on another leader.
    pub(crate) fn propose_for(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        raft_group: RaftGroupId,
        mut commands: Vec<Command>,
    ) {
        let Some(last) = commands.pop() else {
            return ctx.reply(caller, Reply::Done);
        };
        if !ctx.leads(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        let mut offered = Vec::with_capacity(commands.len() + 2);
        // Without peers, requests are never lost or retransmitted.
        if ctx.routing.has_peers() {
            match self.reply_cache.begin(caller) {
                Next::Execute => {}
                Next::Wait => return,
                Next::Reply(reply) => return ctx.reply(caller, reply),
            }
            // An import is idempotent and needs its full reply. A swap deduplicates itself.
            if !matches!(&last, Command::Erasure(command) if command.is_repeatable())
                && !matches!(
                    last,
                    Command::Import(_) | Command::ImportUpdate(_) | Command::SwapClusterKeys { .. }
                )
            {
                let key = digest_of_request(caller).to_le_bytes();
                let count = u32::try_from(commands.len() + 1).unwrap_or(u32::MAX);
                offered.push((Command::Once { key, count }, Waiter::Detached));
            }
        }
        offered.extend(commands.into_iter().map(|command| (command, Waiter::Detached)));
        offered.push((last, Waiter::Api(caller)));
        if !self.offer(ctx, raft_group, offered) {
            self.reply_to_write(ctx, caller, Reply::Failed(Failure::Busy));
        }
    }

    /// Replies to a write request and caches the reply.
    pub(crate) fn reply_to_write(&mut self, ctx: &mut Context, caller: Caller, reply: Reply) {
        self.reply_cache.end(caller, &reply, ctx.now.mono_ms, &ctx.settings);
        ctx.reply(caller, reply);
    }

    pub(crate) fn expire_replies(&mut self, now_ms: u64) {
        self.reply_cache.expire(now_ms);
    }

    /// Updates the cluster time, and releases the commands that waited for it.
    pub(crate) fn on_cluster_time(&mut self, ctx: &mut Context, time: ClusterTime) {
        if ctx.clock.is_unknown() {
            self.dirty.extend(self.by_id.keys().copied());
        }
        ctx.clock.set(time, ctx.now);
    }

    /// Raises the entry format, and releases the commands that waited for it.
    pub(crate) fn on_format(&mut self, ctx: &mut Context, format: u8) {
        if awaits_upgrade(ctx) {
            self.dirty.extend(self.by_id.keys().copied());
        }
        ctx.format = ctx.format.max(format);
    }

    pub(crate) fn mark_dirty(&mut self, raft_group: RaftGroupId) {
        self.dirty.insert(raft_group);
    }

    /// Whether [`Self::flush`] may have work.
    #[inline]
    pub(crate) fn needs_flush(&self) -> bool {
        !self.dirty.is_empty() || !self.deltas.waiting.is_empty()
    }

    /// At the end of a turn, proposes each accumulator that is full or whose Raft group's pipeline
    /// has room. Given a group's applied index, `delivered` returns the delivered index to
    /// report to followers, if any.
    pub(crate) fn flush(
        &mut self,
        ctx: &mut Context,
        mut delivered: impl FnMut(RaftGroupId, u64) -> Option<u64>,
    ) {
        self.release_deltas(ctx);
        let mut dirty = std::mem::take(&mut self.dirty);
        for raft_group in &dirty {
            self.flush_raft_group(ctx, &mut delivered, *raft_group);
        }
        dirty.clear();
        self.dirty = dirty;
    }

    fn flush_raft_group(
        &mut self,
        ctx: &mut Context,
        delivered: &mut impl FnMut(RaftGroupId, u64) -> Option<u64>,
        raft_group: RaftGroupId,
    ) {
        let Some(state) = self.by_id.get_mut(&raft_group).filter(|_| ctx.leads(raft_group)) else {
            return;
        };
        if !std::mem::take(&mut state.needs_entry) && state.accumulator.commands.is_empty() {
            return;
        }
        // The metadata group stores no messages. It may be needed to reach the other clocks, and it
        // records the format.
        if (ctx.awaits_clock() || awaits_upgrade(ctx)) && raft_group != METADATA_GROUP {
            return;
        }
        let full = state.accumulated_size >= ctx.settings.entry_size_target;
        let in_flight = state.proposals.len();
        // A single node waits only for its log, which has one write in flight.
        let depth = if ctx.routing.has_peers() {
            state.pipeline.depth(ctx.settings.pipeline_latency_percent_max)
        } else {
            1
        };
        if in_flight >= depth && !(full && in_flight < FULL_PROPOSALS_MAX) {
            return;
        }
        self.deltas.waiting.swap_remove(&raft_group);
        let mut batch = std::mem::take(&mut state.accumulator);
        state.accumulated_size = 0;
        if state.seq_offset < ctx.seq_offset && raft_group != METADATA_GROUP {
            batch.raise_seq_offset(ctx.seq_offset);
        }
        let is_tracked = state.redelivery.is_tracked();
        if is_tracked || ctx.routing.has_peers() {
            state.quiet_ms = ctx.now.mono_ms + QUIET_MS;
            if !is_tracked && raft_group != METADATA_GROUP {
                batch.push(Command::TrackDelivery);
            }
            if let Some(index) = delivered(raft_group, state.applied) {
                batch.push(Command::Delivered { index });
            }
        }
        if let Some((up_to, total)) = state.webhooks_acked.take() {
            batch.push(Command::WebhooksDone { up_to, total });
        }
        if !state.to_delete.is_empty() {
            for (target, index) in std::mem::take(&mut state.to_delete) {
                batch.push(Command::OutboxDone { target: target.0, index });
            }
        }
        state.proposed_count = batch.commands.len();
        state.next_proposal += 1;
        let number = state.next_proposal;
        let (unix_ms, mono_ms) = (ctx.timestamp_ms(), ctx.now.mono_ms);
        // The lease lapses in a freeze, after which retransmissions of any age may still arrive.
        let age_ms = match ctx.has_lease(raft_group) {
            true => self.dedupe_memory.window_ms(&ctx.settings, raft_group),
            false => u64::MAX,
        };
        let window = state.dedupe.plan_eviction(age_ms, batch.commands.len(), unix_ms, mono_ms);
        let head =
            EntryHeader { proposer: self.proposer, proposal: number, time_ms: unix_ms, window };
        match encode_entry(head, &batch.commands) {
            Ok(entry) => {
                ctx.metrics.proposals += 1;
                let deadline_ms = mono_ms + ctx.settings.request_ms;
                state.proposals.push_back(Proposal {
                    number,
                    batch,
                    since_us: ctx.now.mono_us,
                    deadline_ms,
                });
                ctx.out.effects.push(Effect::Propose { raft_group, proposal: number, entry });
            }
            Err(error) => {
                ctx.warn(
                    Warning::new("failed to encode entry").raft_group(raft_group).reason(error),
                );
                for waiter in batch.waiters {
                    complete(ctx, raft_group, waiter, Outcome::Failed(Failure::Storage));
                }
            }
        }
    }

    /// Notifies a proposal's waiters, once, that it failed or has an unknown outcome.
    pub(crate) fn on_propose_failed(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        proposal: u64,
    ) {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        let Some(at) = state.proposals.iter().position(|p| p.number == proposal) else {
            return;
        };
        let Some(proposal) = state.proposals.remove(at) else {
            return;
        };
        ctx.metrics.proposals_failed += 1;
        for waiter in proposal.batch.waiters {
            complete(ctx, raft_group, waiter, Outcome::Failed(Failure::NoLeader));
        }
        self.mark_dirty(raft_group);
    }

    /// Notifies all waiters when this shard steps down, so that they can retry. In-flight proposals
    /// have an unknown outcome.
    pub(crate) fn resign(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        state.sending.clear();
        state.confirmed.clear();
        state.to_delete.clear();
        state.early.clear();
        state.incoming.clear();
        state.accumulated_size = 0;
        state.webhooks_acked = None;
        state.pipeline = Pipeline::default();
        let mut waiters = std::mem::take(&mut state.accumulator).waiters;
        for proposal in &mut state.proposals {
            waiters.append(&mut proposal.batch.waiters);
        }
        for waiter in waiters {
            complete(ctx, raft_group, waiter, Outcome::Failed(Failure::NoLeader));
        }
        let held = std::mem::take(&mut state.held);
        let for_sessions = std::mem::take(&mut state.held_for_sessions);
        let held = held.into_values().chain(for_sessions.into_values());
        for (waiter, outcome) in held.flat_map(|held| held.results) {
            let outcome = state.outcome_on_follower(&waiter, outcome);
            complete(ctx, raft_group, waiter, outcome);
        }
    }
}

/// Whether a member may be older than the previous release. Even without a link to this node, it
/// could get its entries from a node of the previous release, and would skip or misread them.
fn awaits_upgrade(ctx: &Context) -> bool {
    ctx.format < release::PREVIOUS.entry_format
}

/// Whether every member will be able to read these commands when they are proposed.
#[cold]
fn can_accept(ctx: &Context, raft_group: RaftGroupId, commands: &[(Command, Waiter)]) -> bool {
    let format = if raft_group == METADATA_GROUP { ctx.format } else { ctx.peer_format() };
    commands.iter().all(|(command, _)| command.format() <= format)
}

impl Batch {
    /// Every entry starts with the raise until one is applied, so that no message precedes it,
    /// whichever entries are lost.
    #[cold]
    fn raise_seq_offset(&mut self, offset: u64) {
        self.commands.insert(0, Command::RaiseSeqOffset { offset });
        self.waiters.insert(0, Waiter::Detached);
    }

    /// Adds a command that has no waiter.
    fn push(&mut self, command: Command) {
        self.commands.push(command);
        self.waiters.push(Waiter::Detached);
    }
}
