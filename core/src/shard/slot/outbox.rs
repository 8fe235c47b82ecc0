//! The outbox: changes that an entry makes in other Raft groups (ARCHITECTURE.md#across-slots). A
//! row stays in the source group until the target has committed it, and is retransmitted after any
//! loss. The target applies each row once, in order.

use std::collections::VecDeque;

use super::{Held, Outcome, Slot, Slots, Waiter, complete};
use crate::{
    entry::{Command, ConversationChange, decode_changes},
    envelope::Envelope,
    id::SlotId,
    request::Failure,
    shard::{context::Context, store::Store, task::Task},
};

/// The retransmission timeout of an unconfirmed row.
const RESEND_MS: u64 = 2_000;

/// The budget of user lookups for incoming rows per turn. A single row may exceed it.
const USERS_PER_STEP_MAX: usize = 64;

/// An incoming row: its source and target, and its index and changes.
type Row = ((SlotId, SlotId), (u64, Vec<ConversationChange>));

/// Incoming rows deferred to a later turn.
#[derive(Debug, Default)]
pub(super) struct LaterRows {
    rows: VecDeque<Row>,
    /// The remaining budget of user lookups in this turn.
    users_left: usize,
}

impl LaterRows {
    pub(super) fn any(&self) -> bool {
        !self.rows.is_empty()
    }
}

/// An incoming row whose users are being loaded.
#[derive(Debug)]
pub(super) struct Incoming {
    index: u64,
    changes: Vec<ConversationChange>,
    missing: usize,
}

impl Slots {
    /// Resumes sending the outbox after this shard becomes leader.
    pub(crate) fn resume_outbox(&mut self, ctx: &mut Context, source: SlotId) {
        let targets = self.by_id.get(&source).map(Slot::outbox_targets).unwrap_or_default();
        self.send_outbox(ctx, source, &targets);
    }

    /// Sends the next row to each target that has none in flight.
    pub(super) fn send_outbox(&mut self, ctx: &mut Context, source: SlotId, targets: &[SlotId]) {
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
                    ctx.warn(format!("failed to decode outbox row raft_group={} index={index} error=\"{error}\"", source.0));
                    Vec::new()
                }
            };
            self.send_row(ctx, source, *target, index, changes);
        }
    }

    fn send_row(
        &mut self,
        ctx: &mut Context,
        source: SlotId,
        target: SlotId,
        index: u64,
        changes: Vec<ConversationChange>,
    ) {
        if let Some(state) = self.by_id.get_mut(&source) {
            state.sending.insert(target, (index, ctx.now.mono_ms + RESEND_MS));
        }
        ctx.send_to_slot(target, Envelope::Outbox { source, target, index, changes });
    }

    /// Processes the incoming rows deferred by earlier turns.
    pub(crate) fn take_later_rows(&mut self, ctx: &mut Context, store: &mut Store) {
        self.later_rows.users_left = USERS_PER_STEP_MAX;
        while self.later_rows.users_left > 0
            && let Some((slots, row)) = self.later_rows.rows.pop_front()
        {
            self.on_outbox(ctx, store, slots, row);
        }
    }

    /// Handles an incoming row. Its users are loaded before it is proposed, because an entry that
    /// waits for rows blocks its whole Raft group.
    pub(crate) fn on_outbox(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        (source, target): (SlotId, SlotId),
        (index, changes): (u64, Vec<ConversationChange>),
    ) {
        let later = &mut self.later_rows;
        if later.users_left == 0 {
            later.rows.push_back(((source, target), (index, changes)));
            return;
        }
        later.users_left = later.users_left.saturating_sub(changes.len());
        let Some(state) = self.by_id.get_mut(&target) else {
            return;
        };
        if !ctx.leads(target) {
            // Other shards learn of a new leader before it is ready to lead.
            if ctx.routing.is_leader_here(target) {
                state.early.insert(source, (index, changes));
            }
            return;
        }
        let waiting = || Task::RowForOutbox { source, target, index };
        let uids = changes.iter().map(|change| &change.uid);
        let missing = store.missing_users(ctx, target, uids, waiting);
        state.incoming.insert(source, Incoming { index, changes, missing });
        if missing == 0 {
            self.offer_incoming(ctx, source, target);
        }
    }

    /// Handles a loaded user that an incoming row is waiting for.
    pub(crate) fn on_row_for_outbox(
        &mut self,
        ctx: &mut Context,
        (source, target): (SlotId, SlotId),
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

    fn offer_incoming(&mut self, ctx: &mut Context, source: SlotId, target: SlotId) {
        let state = self.by_id.get_mut(&target);
        let incoming = state.and_then(|state| state.incoming.swap_remove(&source));
        if let Some(Incoming { index, changes, .. }) = incoming
            && ctx.leads(target)
        {
            let command = Command::FromOutbox { source: source.0, index, changes };
            // When the accumulator is full the source sends the row again.
            self.offer(ctx, target, [(command, Waiter::Outbox { source, target, index })]);
        }
    }

    /// Processes the rows that arrived before this shard was ready to lead.
    pub(crate) fn take_early_rows(&mut self, ctx: &mut Context, store: &mut Store, target: SlotId) {
        let early = self.by_id.get_mut(&target).map(|state| std::mem::take(&mut state.early));
        for (source, row) in early.into_iter().flatten() {
            self.on_outbox(ctx, store, (source, target), row);
        }
    }

    /// Handles the target's confirmation that it has committed a row.
    pub(crate) fn on_outbox_taken(
        &mut self,
        ctx: &mut Context,
        source: SlotId,
        target: SlotId,
        index: u64,
    ) {
        let Some(state) = self.by_id.get_mut(&source) else {
            return;
        };
        if state.sending.get(&target).is_some_and(|(sent, _)| *sent == index) {
            state.sending.swap_remove(&target);
        }
        for known in [&mut state.confirmed, &mut state.taken] {
            let known = known.entry(target).or_insert(index);
            *known = index.max(*known);
        }
        // Entries before the next unconfirmed row no longer wait for this target.
        let next = state.next_untaken(target).map_or(u64::MAX, |(index, _)| index);
        let mut settled = Vec::new();
        for (index, held) in state.held.range_mut(..next) {
            held.targets.retain(|waiting| *waiting != target);
            settled.push(*index);
        }
        for index in settled {
            self.answer_held(ctx, source, index);
        }
        self.send_outbox(ctx, source, &[target]);
    }

    /// Releases results once all sessions have received an entry's updates.
    pub(crate) fn on_sessions_know(&mut self, ctx: &mut Context, slot: SlotId, index: u64) {
        let Some(state) = self.by_id.get_mut(&slot) else {
            return;
        };
        if let Some(held) = state.held.get_mut(&index) {
            held.awaits_sessions = false;
        }
        let held = state.held_for_sessions.remove(&index);
        for (waiter, outcome) in held.into_iter().flat_map(|held| held.answers) {
            complete(ctx, slot, waiter, outcome);
        }
        self.answer_held(ctx, slot, index);
    }

    /// Releases an entry's held results if no Raft group or session is still pending.
    fn answer_held(&mut self, ctx: &mut Context, slot: SlotId, index: u64) {
        let Some(state) = self.by_id.get_mut(&slot) else {
            return;
        };
        let is_done = |held: &Held| held.targets.is_empty() && !held.awaits_sessions;
        if !state.held.get(&index).is_some_and(is_done) {
            return;
        }
        let answers = state.held.remove(&index).map(|held| held.answers).unwrap_or_default();
        for (waiter, outcome) in answers {
            complete(ctx, slot, waiter, outcome);
        }
    }

    /// Retransmits in-flight rows, which may have been lost, after the target's leader changed or
    /// reconnected.
    pub(crate) fn resend_outbox_to(&mut self, ctx: &mut Context, target: SlotId) {
        let sources = self
            .by_id
            .iter_mut()
            .filter_map(|(source, state)| state.sending.swap_remove(&target).map(|_| *source));
        for source in sources.collect::<Vec<SlotId>>() {
            self.send_outbox(ctx, source, &[target]);
        }
    }

    /// Retransmits timed-out rows, and deletes confirmed rows in Raft groups that have nothing else
    /// to propose.
    pub(crate) fn look_after_outboxes(
        &mut self,
        ctx: &mut Context,
        mut delivered: impl FnMut(SlotId, u64) -> Option<u64>,
    ) {
        let now = ctx.now.mono_ms;
        let has_peers = ctx.routing.has_peers();
        let slots: Vec<SlotId> = self.by_id.keys().copied().collect();
        for slot in slots {
            let Some(state) = self.by_id.get_mut(&slot) else {
                continue;
            };
            if !ctx.leads(slot) {
                continue;
            }
            let overdue: Vec<SlotId> = state
                .sending
                .iter()
                .filter(|(_, (_, due))| *due <= now)
                .map(|(target, _)| *target)
                .collect();
            for target in &overdue {
                state.sending.swap_remove(target);
            }
            let mut forget: Vec<(Command, Waiter)> = std::mem::take(&mut state.taken)
                .into_iter()
                .map(|(target, index)| {
                    (Command::OutboxDone { target: target.0, index }, Waiter::Nobody)
                })
                .collect();
            // A quiet group has no other entry on which to piggyback the delivered index.
            let is_quiet = state.proposals.is_empty()
                && state.accumulator.commands.is_empty()
                && state.quiet_ms <= now;
            if has_peers
                && is_quiet
                && let Some(index) = delivered(slot, state.applied)
            {
                forget.push((Command::Delivered { index }, Waiter::Nobody));
            }
            self.send_outbox(ctx, slot, &overdue);
            if !forget.is_empty() {
                self.offer(ctx, slot, forget);
            }
        }
    }

    /// Times out callers waiting for an entry or its outbox rows; their outcome is unknown. A
    /// stored message is still acknowledged: the target groups will apply its changes eventually,
    /// but may lack a quorum for a long time.
    pub(crate) fn answer_overdue(&mut self, ctx: &mut Context) {
        let now = ctx.overdue_ms();
        let mut overdue = Vec::new();
        let unknown = || Outcome::Failed(Failure::Timeout);
        for (slot, state) in self.by_id.iter_mut() {
            for proposal in state.proposals.iter_mut().filter(|p| p.deadline_ms <= now) {
                for waiter in &mut proposal.batch.waiters {
                    let waiter = std::mem::replace(waiter, Waiter::Nobody);
                    overdue.push((*slot, waiter, unknown()));
                }
            }
            let mut is_in_time = |_: &u64, held: &mut Held| {
                if held.deadline_ms <= now {
                    overdue.extend(held.answers.drain(..).map(|(waiter, outcome)| {
                        let is_stored = matches!(outcome, Outcome::Sent { .. });
                        (*slot, waiter, if is_stored { outcome } else { unknown() })
                    }));
                }
                held.deadline_ms > now
            };
            state.held.retain(&mut is_in_time);
            state.held_for_sessions.retain(is_in_time);
        }
        for (slot, waiter, outcome) in overdue {
            complete(ctx, slot, waiter, outcome);
        }
    }
}
