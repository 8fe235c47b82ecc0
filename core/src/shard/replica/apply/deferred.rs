//! Spreads entries that change many users over several turns. Adding 10,000 members can commit 64
//! such entries at once.

use std::collections::VecDeque;

use crate::{
    entry::Command,
    model::id::RaftGroupId,
    shard::{context::Context, replica::Replicas},
};

/// Once a turn has changed this many users, further large entries are deferred.
const CHANGES_PER_STEP_MAX: usize = 16;

/// An entry that changes at most this many users is never deferred.
const SMALL_ENTRY_MAX: usize = 2;

/// Raft groups whose next entry is ready but deferred to a later turn.
#[derive(Debug, Default)]
pub(in crate::shard::replica) struct DeferredEntries {
    raft_groups: VecDeque<RaftGroupId>,
    /// The remaining budget of user changes in this turn.
    changes_left: usize,
}

impl DeferredEntries {
    pub(in crate::shard::replica) fn any(&self) -> bool {
        !self.raft_groups.is_empty()
    }

    /// Defers an entry if the budget is used up, and returns whether it did. Entries with messages
    /// are never deferred, because a sender is waiting.
    pub(super) fn defer(&mut self, raft_group: RaftGroupId, commands: &[Command]) -> bool {
        let count: usize = commands.iter().map(Command::users_changed).sum();
        let is_message =
            |command: &Command| matches!(command, Command::Message(_) | Command::MessageTo { .. });
        let must_wait =
            count > SMALL_ENTRY_MAX && self.changes_left == 0 && !commands.iter().any(is_message);
        if must_wait {
            self.raft_groups.push_back(raft_group);
        } else {
            self.changes_left = self.changes_left.saturating_sub(count);
        }
        must_wait
    }

    /// Moves a Raft group to the front, because another entry is queued behind its deferred one.
    pub(super) fn prioritize(&mut self, raft_group: RaftGroupId) {
        if let Some(index) = self.raft_groups.iter().position(|waiting| *waiting == raft_group) {
            self.raft_groups.remove(index);
            self.raft_groups.push_front(raft_group);
        }
    }
}

impl Replicas {
    /// Resets the budget at the start of a turn.
    pub(crate) fn begin_step(&mut self, ctx: &Context) {
        self.deferred_entries.changes_left = ctx.settings.capped(CHANGES_PER_STEP_MAX);
    }

    /// The next Raft group with a deferred entry, while budget remains.
    pub(crate) fn next_deferred(&mut self) -> Option<RaftGroupId> {
        let deferred = &mut self.deferred_entries;
        if deferred.changes_left == 0 { None } else { deferred.raft_groups.pop_front() }
    }
}
