//! Spreads entries that change many users over several turns. Adding 10,000 members can commit 64
//! such entries at once.

use std::collections::VecDeque;

use crate::{entry::Command, id::SlotId, shard::slot::Slots};

/// Once a turn has changed this many users, further large entries are deferred.
const CHANGES_PER_STEP_MAX: usize = 16;

/// An entry that changes at most this many users is never deferred.
const FEW: usize = 2;

/// Raft groups whose next entry is ready but deferred to a later turn.
#[derive(Debug, Default)]
pub(in crate::shard::slot) struct LaterEntries {
    slots: VecDeque<SlotId>,
    /// The remaining budget of user changes in this turn.
    changes_left: usize,
}

impl LaterEntries {
    pub(in crate::shard::slot) fn any(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Defers an entry if the budget is used up, and returns whether it did. Entries with messages
    /// are never deferred, because a sender is waiting.
    pub(super) fn postpone(&mut self, slot: SlotId, commands: &[Command]) -> bool {
        let count: usize = commands.iter().map(changes_count).sum();
        let is_message =
            |command: &Command| matches!(command, Command::Message(_) | Command::MessageTo { .. });
        let must_wait = count > FEW && self.changes_left == 0 && !commands.iter().any(is_message);
        if must_wait {
            self.slots.push_back(slot);
        } else {
            self.changes_left = self.changes_left.saturating_sub(count);
        }
        must_wait
    }

    /// Moves a Raft group to the front, because another entry is queued behind its deferred one.
    pub(super) fn hurry(&mut self, slot: SlotId) {
        if let Some(place) = self.slots.iter().position(|waiting| *waiting == slot) {
            self.slots.remove(place);
            self.slots.push_front(slot);
        }
    }
}

impl Slots {
    /// Resets the budget at the start of a turn.
    pub(crate) fn begin_step(&mut self) {
        self.later_entries.changes_left = CHANGES_PER_STEP_MAX;
    }

    /// The next Raft group with a deferred entry, while budget remains.
    pub(crate) fn next_postponed(&mut self) -> Option<SlotId> {
        let later = &mut self.later_entries;
        if later.changes_left == 0 { None } else { later.slots.pop_front() }
    }
}

/// The number of users that a bulk command changes; 0 for other commands.
fn changes_count(command: &Command) -> usize {
    if let Command::FromOutbox { changes, .. } = command {
        changes.len()
    } else if let Command::ChangeList { uids, .. }
    | Command::ReviseList { uids, .. }
    | Command::OpenCommandsAfter { uids, .. }
    | Command::OpenCommands { uids, .. } = command
    {
        uids.len()
    } else {
        0
    }
}
