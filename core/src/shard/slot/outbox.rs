//! The outbox: what an entry of one slot changes in others (ARCHITECTURE.md#across-slots). A row stays in the
//! source slot until the target has committed it; it is sent again after any loss, and the target
//! takes each row once, in order.

use std::collections::VecDeque;

use super::{Held, Outcome, Slot, Slots, Waiter, complete};
use crate::{
    entry::{Command, ConversationChange, decode_changes},
    envelope::Envelope,
    id::SlotId,
    request::Failure,
    shard::{context::Context, store::Store, task::Task},
};

/// An unanswered row is sent again after this time.
const RESEND_MS: u64 = 2_000;

/// Users of rows from other slots who are looked for in one step, or a single row's if it has more.
const USERS_PER_STEP_MAX: usize = 64;

/// A row of another slot: from where to where, and its number with its changes.
type Row = ((SlotId, SlotId), (u64, Vec<ConversationChange>));

/// Rows of other slots whose turn comes in a later step.
#[derive(Debug, Default)]
pub(super) struct LaterRows {
    rows: VecDeque<Row>,
    /// How many users may still be looked for in this step.
    users_left: usize,
}

impl LaterRows {
    pub(super) fn any(&self) -> bool {
        !self.rows.is_empty()
    }
}

/// A row of another slot whose users are being read.
#[derive(Debug)]
pub(super) struct Incoming {
    index: u64,
    changes: Vec<ConversationChange>,
    missing: usize,
}

impl Slots {
    /// This shard leads the slot now: goes on with what its outbox has.
    pub(crate) fn resume_outbox(&mut self, ctx: &mut Context, source: SlotId) {
        let targets = self.by_id.get(&source).map(Slot::outbox_targets).unwrap_or_default();
        self.send_outbox(ctx, source, &targets);
    }

    /// Sends the next row to each target that has none under way.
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
                    ctx.warn(format!("{source}: outbox row {index} does not decode: {error}"));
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

    /// Goes on with rows of other slots that earlier steps have left.
    pub(crate) fn take_later_rows(&mut self, ctx: &mut Context, store: &mut Store) {
        self.later_rows.users_left = USERS_PER_STEP_MAX;
        while self.later_rows.users_left > 0
            && let Some((slots, row)) = self.later_rows.rows.pop_front()
        {
            self.on_outbox(ctx, store, slots, row);
        }
    }

    /// A row for a slot of this shard. Its users are read before it is proposed: an entry that waits for
    /// rows holds all others of its slot up.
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
            // Others know the next leader before it leads.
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

    /// A user of a row from another slot is in memory.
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

    /// This shard leads the slot now: what has come for its next leader.
    pub(crate) fn take_early_rows(&mut self, ctx: &mut Context, store: &mut Store, target: SlotId) {
        let early = self.by_id.get_mut(&target).map(|state| std::mem::take(&mut state.early));
        for (source, row) in early.into_iter().flatten() {
            self.on_outbox(ctx, store, (source, target), row);
        }
    }

    /// The target has committed a row of a slot of this shard.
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
        // Whatever was sent there up to the next row is settled.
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

    /// All sessions know of what an entry has changed.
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

    /// Answers the callers of an entry if all know of it that must.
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

    /// The target has a new leader, or its links came up: rows under way may be lost.
    pub(crate) fn resend_outbox_to(&mut self, ctx: &mut Context, target: SlotId) {
        let sources = self
            .by_id
            .iter_mut()
            .filter_map(|(source, state)| state.sending.swap_remove(&target).map(|_| *source));
        for source in sources.collect::<Vec<SlotId>>() {
            self.send_outbox(ctx, source, &[target]);
        }
    }

    /// Sends again what was not answered; deletes confirmed rows of slots that propose nothing
    /// else.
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
            // Nothing else goes to the followers that could take the word along.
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

    /// Callers that have waited too long, for an entry or for what it changes in other slots, are
    /// answered: unknown. A message that is stored stays acknowledged: the slots that have not heard
    /// of it will, and may have no majority for long.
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
