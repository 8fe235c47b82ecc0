//! The outbox: changes that an entry makes in other Raft groups (ARCHITECTURE.md#operations-across-raft-groups). A
//! row stays in the source group until the target has committed it, and is retransmitted after any
//! loss. The target applies each row once, in order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{Outcome, Replica, Replicas, Waiter};
use crate::{
    entry::{Command, OutboxChange, decode_changes},
    model::id::RaftGroupId,
    peer::envelope::Envelope,
    request::Failure,
    shard::{cache::StateCache, context::Context, task::Task},
    util::{map::Map, warning::Warning},
};

/// The retransmission timeout of an unconfirmed row.
const RESEND_MS: u64 = 2_000;

/// The budget of user lookups for incoming rows per turn. A single row may exceed it.
const USERS_PER_STEP_MAX: usize = 64;

/// A row as its target receives it.
#[derive(Debug)]
pub(crate) struct OutboxRow {
    pub(crate) source: RaftGroupId,
    pub(crate) target: RaftGroupId,
    /// The index of the source entry that created the row.
    pub(crate) index: u64,
    pub(crate) changes: Vec<OutboxChange>,
}

/// Incoming rows deferred to a later turn.
#[derive(Debug, Default)]
pub(super) struct DeferredRows {
    rows: VecDeque<OutboxRow>,
    /// The remaining budget of user lookups in this turn.
    users_left: usize,
}

impl DeferredRows {
    pub(super) fn any(&self) -> bool {
        !self.rows.is_empty()
    }
}

/// An incoming row whose users are being loaded.
#[derive(Debug)]
pub(super) struct IncomingRow {
    index: u64,
    changes: Vec<OutboxChange>,
    missing: usize,
}

/// By target, the last row of an outbox that revokes a send permit.
pub(super) fn last_revocations(
    outbox: &BTreeMap<(RaftGroupId, u64), Bytes>,
) -> Map<RaftGroupId, u64> {
    let revokes = |change: &OutboxChange| matches!(change, OutboxChange::RevokePermit { .. });
    let rows = outbox
        .iter()
        .filter(|(_, row)| decode_changes(row).is_ok_and(|changes| changes.iter().any(revokes)));
    rows.map(|(key, _)| *key).collect()
}

impl Replica {
    /// The targets that have not confirmed all revocations of send permits.
    pub(super) fn revocation_targets(&self) -> impl Iterator<Item = RaftGroupId> {
        let pending = self
            .revocations
            .iter()
            .filter(|(target, index)| self.confirmed.get(*target) < Some(*index));
        pending.map(|(target, _)| *target)
    }

    /// The outcome that a former leader reports for an applied command. Only a leader knows when
    /// other Raft groups have taken the resulting changes, so a send, or a request that may have
    /// revoked a permit, is retried on the new leader.
    pub(super) fn outcome_on_follower(&self, waiter: &Waiter, outcome: Outcome) -> Outcome {
        let is_revoking = matches!(outcome, Outcome::Done) && !self.revocations.is_empty();
        if is_revoking || matches!(waiter, Waiter::Send(..)) {
            Outcome::Failed(Failure::NoLeader)
        } else {
            outcome
        }
    }
}

impl Replicas {
    /// Resumes sending the outbox after this shard becomes leader.
    pub(crate) fn resume_outbox(&mut self, ctx: &mut Context, source: RaftGroupId) {
        let targets = self.by_id.get(&source).map(Replica::outbox_targets).unwrap_or_default();
        self.send_outbox(ctx, source, &targets);
    }

    /// Sends the next row to each target that has none in flight.
    pub(super) fn send_outbox(
        &mut self,
        ctx: &mut Context,
        source: RaftGroupId,
        targets: &[RaftGroupId],
    ) {
        for target in targets {
            let Some(state) = self.by_id.get_mut(&source) else {
                return;
            };
            if !ctx.leads(source) {
                return;
            }
            let Some((index, row)) = state.next_outbox(*target) else {
                continue;
            };
            let changes = match decode_changes(row) {
                Ok(changes) => changes,
                Err(error) => {
                    ctx.warn(
                        Warning::new("failed to decode outbox row")
                            .raft_group(source)
                            .index(index)
                            .reason(error),
                    );
                    Vec::new()
                }
            };
            self.send_row(ctx, source, *target, index, changes);
        }
    }

    fn send_row(
        &mut self,
        ctx: &mut Context,
        source: RaftGroupId,
        target: RaftGroupId,
        index: u64,
        changes: Vec<OutboxChange>,
    ) {
        if let Some(state) = self.by_id.get_mut(&source) {
            state.sending.insert(target, (index, ctx.now.mono_ms + RESEND_MS));
        }
        ctx.send_to_leader(target, Envelope::Outbox { source, target, index, changes });
    }

    /// Processes the incoming rows deferred by earlier turns.
    #[inline]
    pub(crate) fn process_deferred_rows(&mut self, ctx: &mut Context, cache: &mut StateCache) {
        self.deferred_rows.users_left = ctx.settings.capped(USERS_PER_STEP_MAX);
        while self.deferred_rows.users_left > 0
            && let Some(row) = self.deferred_rows.rows.pop_front()
        {
            self.on_outbox(ctx, cache, row);
        }
    }

    /// Handles an incoming row. Its users are loaded before it is proposed, because an entry that
    /// waits for rows blocks its whole Raft group.
    pub(crate) fn on_outbox(&mut self, ctx: &mut Context, cache: &mut StateCache, row: OutboxRow) {
        let OutboxRow { source, target, index, .. } = row;
        let deferred = &mut self.deferred_rows;
        if deferred.users_left == 0 {
            deferred.rows.push_back(row);
            return;
        }
        deferred.users_left = deferred.users_left.saturating_sub(row.changes.len());
        let Some(state) = self.by_id.get_mut(&target) else {
            return;
        };
        if !ctx.leads(target) {
            // Other shards learn of a new leader before it is ready to lead.
            if ctx.routing.is_leader_here(target) {
                state.early.insert(source, row);
            }
            return;
        }
        let waiting = || Task::RowForOutbox { source, target, index };
        let uids = row.changes.iter().filter_map(OutboxChange::user);
        let missing = cache.missing_users(ctx, target, uids, waiting);
        state.incoming.insert(source, IncomingRow { index, changes: row.changes, missing });
        if missing == 0 {
            self.offer_incoming(ctx, source, target);
        }
    }

    /// Handles a loaded user that an incoming row is waiting for.
    pub(crate) fn on_row_for_outbox(
        &mut self,
        ctx: &mut Context,
        source: RaftGroupId,
        target: RaftGroupId,
        index: u64,
    ) {
        let state = self.by_id.get_mut(&target);
        let Some(incoming) = state.and_then(|state| state.incoming.get_mut(&source)) else {
            return;
        };
        if incoming.index == index {
            incoming.missing = incoming.missing.saturating_sub(1);
            if incoming.missing == 0 {
                self.offer_incoming(ctx, source, target);
            }
        }
    }

    fn offer_incoming(&mut self, ctx: &mut Context, source: RaftGroupId, target: RaftGroupId) {
        let state = self.by_id.get_mut(&target);
        let incoming = state.and_then(|state| state.incoming.swap_remove(&source));
        if let Some(IncomingRow { index, changes, .. }) = incoming
            && ctx.leads(target)
        {
            let command = Command::FromOutbox { source: source.0, index, changes };
            // When the accumulator is full the source sends the row again.
            self.offer(ctx, target, [(command, Waiter::Outbox { source, target, index })]);
        }
    }

    /// Processes the rows that arrived before this shard was ready to lead.
    pub(crate) fn process_early_rows(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        target: RaftGroupId,
    ) {
        let early = self.by_id.get_mut(&target).map(|state| std::mem::take(&mut state.early));
        for (_, row) in early.into_iter().flatten() {
            self.on_outbox(ctx, cache, row);
        }
    }

    /// Handles the target's confirmation that it has committed a row.
    pub(crate) fn on_outbox_confirmed(
        &mut self,
        ctx: &mut Context,
        source: RaftGroupId,
        target: RaftGroupId,
        index: u64,
    ) {
        let Some(state) = self.by_id.get_mut(&source) else {
            return;
        };
        if state.sending.get(&target).is_some_and(|(sent, _)| *sent == index) {
            state.sending.swap_remove(&target);
        }
        for known in [&mut state.confirmed, &mut state.to_delete] {
            let known = known.entry(target).or_insert(index);
            *known = index.max(*known);
        }
        // Entries before the next unconfirmed row no longer wait for this target.
        let next = state.next_unconfirmed(target).map_or(u64::MAX, |(index, _)| index);
        let mut settled = Vec::new();
        for (index, held) in state.held.range_mut(..next) {
            held.targets.retain(|waiting| *waiting != target);
            settled.push(*index);
        }
        for index in settled {
            self.release_results(ctx, source, index);
        }
        self.send_outbox(ctx, source, &[target]);
    }

    /// Retransmits in-flight rows, which may have been lost, after the target's leader changed or
    /// reconnected.
    pub(crate) fn resend_outbox_to(&mut self, ctx: &mut Context, target: RaftGroupId) {
        let sources = self
            .by_id
            .iter_mut()
            .filter_map(|(source, state)| state.sending.swap_remove(&target).map(|_| *source));
        for source in sources.collect::<Vec<RaftGroupId>>() {
            self.send_outbox(ctx, source, &[target]);
        }
    }

    /// Retransmits timed-out rows, and deletes confirmed rows in Raft groups that have nothing else
    /// to propose.
    pub(crate) fn maintain_outboxes(
        &mut self,
        ctx: &mut Context,
        mut delivered: impl FnMut(RaftGroupId, u64, bool) -> Option<u64>,
    ) {
        let now = ctx.now.mono_ms;
        let has_peers = ctx.routing.has_peers();
        let raft_groups: Vec<RaftGroupId> = self.by_id.keys().copied().collect();
        for raft_group in raft_groups {
            let Some(state) = self.by_id.get_mut(&raft_group) else {
                continue;
            };
            if !ctx.leads(raft_group) {
                continue;
            }
            let overdue: Vec<RaftGroupId> = state
                .sending
                .iter()
                .filter(|(_, (_, due))| *due <= now)
                .map(|(target, _)| *target)
                .collect();
            for target in &overdue {
                state.sending.swap_remove(target);
            }
            let mut forget: Vec<(Command, Waiter)> = std::mem::take(&mut state.to_delete)
                .into_iter()
                .map(|(target, index)| {
                    (Command::OutboxDone { target: target.0, index }, Waiter::Detached)
                })
                .collect();
            // A quiet group has no other entry on which to piggyback the delivered index.
            let is_quiet = state.proposals.is_empty()
                && state.accumulator.commands.is_empty()
                && state.quiet_ms <= now;
            let is_pending = state.redelivery.is_pending();
            if (has_peers || is_pending)
                && is_quiet
                && let Some(index) = delivered(raft_group, state.applied, is_pending)
            {
                forget.push((Command::Delivered { index }, Waiter::Detached));
            }
            self.send_outbox(ctx, raft_group, &overdue);
            if !forget.is_empty() {
                self.offer(ctx, raft_group, forget);
            }
        }
    }
}
