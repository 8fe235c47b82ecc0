//! Releases held results, and times out the callers that wait for an entry.

use super::{HeldResults, Outcome, Replicas, Waiter, complete};
use crate::{model::id::RaftGroupId, request::Failure, shard::context::Context};

impl Replicas {
    /// Releases results once all sessions have received an entry's updates.
    pub(crate) fn on_sessions_updated(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        index: u64,
    ) {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        if let Some(held) = state.held.get_mut(&index) {
            held.awaits_sessions = false;
        }
        let held = state.held_for_sessions.remove(&index);
        for (waiter, outcome) in held.into_iter().flat_map(|held| held.results) {
            complete(ctx, raft_group, waiter, outcome);
        }
        self.release_results(ctx, raft_group, index);
    }

    /// Releases an entry's held results if no Raft group or session is still pending.
    pub(super) fn release_results(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        index: u64,
    ) {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        let is_done = |held: &HeldResults| held.targets.is_empty() && !held.awaits_sessions;
        if !state.held.get(&index).is_some_and(is_done) {
            return;
        }
        let results = state.held.remove(&index).map(|held| held.results).unwrap_or_default();
        for (waiter, outcome) in results {
            complete(ctx, raft_group, waiter, outcome);
        }
    }

    /// Times out callers waiting for an entry or its outbox rows; their outcome is unknown. A
    /// stored message is still acknowledged: the target groups will apply its changes eventually,
    /// but may lack a quorum for a long time.
    pub(crate) fn expire_waiters(&mut self, ctx: &mut Context) {
        let now = ctx.overdue_ms();
        let mut overdue = Vec::new();
        let unknown = || Outcome::Failed(Failure::Timeout);
        for (raft_group, state) in self.by_id.iter_mut() {
            for proposal in state.proposals.iter_mut().filter(|p| p.deadline_ms <= now) {
                for waiter in &mut proposal.batch.waiters {
                    let waiter = std::mem::replace(waiter, Waiter::Detached);
                    overdue.push((*raft_group, waiter, unknown()));
                }
            }
            let mut is_in_time = |_: &u64, held: &mut HeldResults| {
                if held.deadline_ms <= now {
                    overdue.extend(held.results.drain(..).map(|(waiter, outcome)| {
                        let is_stored = matches!(outcome, Outcome::Sent { .. });
                        (*raft_group, waiter, if is_stored { outcome } else { unknown() })
                    }));
                }
                held.deadline_ms > now
            };
            state.held.retain(&mut is_in_time);
            state.held_for_sessions.retain(is_in_time);
        }
        for (raft_group, waiter, outcome) in overdue {
            complete(ctx, raft_group, waiter, outcome);
        }
    }
}
