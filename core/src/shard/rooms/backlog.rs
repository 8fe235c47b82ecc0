//! A room's most recent stored messages. Its leader and each subscribed shard keep a copy, so that
//! a join needs no storage read and the messages cross the network only once.

use super::budget::message_limit;
use crate::{
    model::{
        message::{Message, SharedMessage},
        room::BACKLOG_MAX,
    },
    shard::memory::{BudgetQueue, Budgeted, Memory},
};

/// Far below a connection's output limit. Older messages beyond it are omitted.
const SIZE_MAX: usize = 512 << 10;

#[derive(Debug)]
pub(super) struct Backlog {
    /// In seq order.
    messages: BudgetQueue<SharedMessage>,
    /// The highest seq that was evicted. Nothing at or below it is kept, so there are no gaps.
    evicted_seq: u64,
}

impl Budgeted for SharedMessage {
    fn size(&self) -> usize {
        Message::size(self)
    }
}

impl Backlog {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { messages: BudgetQueue::new(&memory.room_backlogs), evicted_seq: 0 }
    }

    fn find(&self, seq: u64) -> Result<usize, usize> {
        self.messages.binary_search_by_key(&seq, |message| message.seq)
    }

    /// Adds a message, or replaces an earlier version. If the shard's backlogs are at their limit,
    /// this one makes the room.
    pub(super) fn insert(&mut self, memory: &Memory, message: SharedMessage) {
        if message.seq <= self.evicted_seq {
            return;
        }
        match self.find(message.seq) {
            Ok(index) => self.messages.update(index, |old| {
                // A tombstone need not have a new version.
                if !old.is_tombstone()
                    && (message.is_tombstone() || message.version() > old.version())
                {
                    *old = message;
                }
            }),
            Err(index) => self.messages.insert(index, message),
        }
        self.evict_while(|messages| {
            messages.len() > usize::from(BACKLOG_MAX)
                || messages.size() > SIZE_MAX
                || messages.account().used() >= message_limit(memory)
        });
    }

    pub(super) fn extend(&mut self, memory: &Memory, messages: Vec<SharedMessage>) {
        messages.into_iter().for_each(|message| self.insert(memory, message));
    }

    pub(super) fn first_seq(&self) -> Option<u64> {
        self.messages.front().map(|message| message.seq)
    }

    fn evict_while(&mut self, is_too_long: impl Fn(&BudgetQueue<SharedMessage>) -> bool) {
        while is_too_long(&self.messages)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.evicted_seq = oldest.seq;
        }
        self.messages.shrink_if_empty();
    }

    /// The messages above `seq`, oldest first, without tombstones and expired messages.
    pub(super) fn after(&self, seq: u64, quorum_ms: i64) -> Vec<SharedMessage> {
        let messages = self.messages.iter().filter(|message| message.seq > seq);
        messages.filter(|m| !m.is_tombstone() && !m.is_expired(quorum_ms)).cloned().collect()
    }

    /// The bytes that it should have charged to the budget.
    pub(super) fn audit(&self) -> usize {
        self.messages.audit()
    }
}

/// Keeps a quarter of the budget free, so that idle rooms cannot starve new ones. Only backlogs
/// above an equal share are shortened.
pub(super) fn rebalance<'a>(memory: &Memory, backlogs: impl Iterator<Item = &'a mut Backlog>) {
    let (account, target) = (&memory.room_backlogs, message_limit(memory) / 4 * 3);
    if account.used() > target {
        let backlogs: Vec<&mut Backlog> = backlogs.collect();
        let share = target / backlogs.len().max(1);
        for backlog in backlogs {
            backlog.evict_while(|messages| messages.size() > share && account.used() > target);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_budget::Budget;

    fn message(seq: u64, size: usize) -> SharedMessage {
        Message { seq, payload: vec![0; size].into(), ..Message::example() }.into()
    }

    fn seqs(backlog: &Backlog) -> Vec<u64> {
        backlog.after(0, 0).iter().map(|message| message.seq).collect()
    }

    #[test]
    fn read_does_not_undo_a_removal_or_skip_a_large_message() {
        let memory = &Memory::new(Budget::default());
        let mut backlog = Backlog::new(memory);
        backlog.insert(memory, message(2, 1).to_deleted().into());
        backlog.extend(memory, (1..=3).map(|seq| message(seq, 1)).collect());
        assert_eq!(seqs(&backlog), [1, 3]);

        let mut backlog = Backlog::new(memory);
        backlog.extend(memory, vec![message(4, SIZE_MAX), message(5, 1)]);
        backlog.extend(memory, (1..=3).map(|seq| message(seq, 1)).collect());
        assert_eq!(seqs(&backlog), [5]);
    }
}
