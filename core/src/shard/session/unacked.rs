//! RECVs of one connection that wait for their RECVACK (docs/reference/client-protocol.md#recvack), oldest push first;
//! bounded by count and by bytes.

use crate::{
    model::message::SharedMessage,
    shard::memory::{Account, BudgetQueue, Budgeted},
};

/// A RECV that awaits its RECVACK.
#[derive(Debug)]
pub(super) struct UnackedPush {
    pub(super) message: SharedMessage,
    /// The time of the last attempt to transmit it (`Now::mono_ms`).
    pub(super) pushed_ms: u64,
    /// The number of retransmissions.
    pub(super) retries: u8,
    /// Whether a retransmission is due and has not been written yet.
    pub(super) is_overdue: bool,
    /// Its bytes in the shard's budget.
    charge: u32,
}

impl UnackedPush {
    /// Creates the entry for a first transmission.
    pub(super) fn new(message: SharedMessage, charge: u32, now_ms: u64) -> Self {
        Self { message, pushed_ms: now_ms, retries: 0, is_overdue: false, charge }
    }

    /// A queue entry with its spare capacity, and one connection's part of a shared message.
    pub(super) fn charge_of(message: &SharedMessage, sharers: usize) -> u32 {
        u32::try_from(2 * size_of::<Self>() + message.size() / sharers.max(1)).unwrap_or(u32::MAX)
    }
}

impl Budgeted for UnackedPush {
    #[inline]
    fn size(&self) -> usize {
        self.message.payload.len()
    }

    #[inline]
    fn charge(&self) -> usize {
        self.charge as usize
    }
}

/// How far an acknowledgement is searched for if its RECV has probably been dropped.
const STALE_SEARCH: usize = 8;

/// A connection's unacknowledged pushes.
#[derive(Debug)]
pub(super) struct UnackedQueue {
    queue: BudgetQueue<UnackedPush>,
    lag: Option<Box<Lag>>,
}

/// State that only a client that is far behind needs.
#[derive(Debug)]
struct Lag {
    /// Pushes that have exhausted their retries. They are retained until acknowledged or reported
    /// as offline events.
    exhausted: BudgetQueue<UnackedPush>,
    /// The highest message id dropped by [`UnackedQueue::shrink`].
    dropped_id: i64,
}

impl UnackedQueue {
    pub(super) fn new(account: &Account) -> Self {
        Self { queue: BudgetQueue::new(account), lag: None }
    }

    /// The number of unacknowledged pushes.
    pub(super) fn count(&self) -> usize {
        self.queue.len() + self.lag.as_ref().map_or(0, |lag| lag.exhausted.len())
    }

    /// Their payload bytes.
    fn size(&self) -> usize {
        self.queue.size() + self.lag.as_ref().map_or(0, |lag| lag.exhausted.size())
    }

    fn lag_mut(&mut self) -> &mut Lag {
        let account = self.queue.account();
        self.lag.get_or_insert_with(|| {
            Box::new(Lag { exhausted: BudgetQueue::new(account), dropped_id: 0 })
        })
    }

    /// The bytes that it should have charged to the budget.
    pub(super) fn audit(&self) -> usize {
        self.queue.audit() + self.lag.as_ref().map_or(0, |lag| lag.exhausted.audit())
    }

    /// Adds a push that was just written.
    pub(super) fn push(&mut self, waiting: UnackedPush) {
        self.queue.push_back(waiting);
    }

    /// Adds a push that will not be retransmitted again.
    pub(super) fn push_exhausted(&mut self, waiting: UnackedPush) {
        self.lag_mut().exhausted.push_back(waiting);
    }

    /// Removes and returns an acknowledged message. Unknown IDs are ignored.
    pub(super) fn acknowledge(&mut self, message_id: i64) -> Option<SharedMessage> {
        // Clients acknowledge in order: nearly always it is the first. A full search for each dropped one would slow
        // an overloaded shard down further.
        let is_stale = self.lag.as_ref().is_some_and(|lag| message_id <= lag.dropped_id);
        let reach = if is_stale { STALE_SEARCH } else { usize::MAX };
        let is_match = |waiting: &UnackedPush| waiting.message.id == message_id;
        let take = |queue: &mut BudgetQueue<UnackedPush>| {
            let index = queue.iter().take(reach).position(is_match)?;
            queue.remove(index)
        };
        let waiting = match self.queue.pop_front_if(is_match) {
            Some(first) => first,
            None => take(&mut self.queue).or_else(|| take(&mut self.lag.as_mut()?.exhausted))?,
        };
        if self.queue.is_empty() {
            self.lag.take_if(|lag| lag.exhausted.is_empty());
            self.queue.shrink_if_empty();
        }
        Some(waiting.message)
    }

    /// Removes the oldest push, starting with those that have exhausted their retries.
    fn pop_oldest(&mut self) -> Option<SharedMessage> {
        let exhausted = self.lag.as_mut().and_then(|lag| lag.exhausted.pop_front());
        let waiting = exhausted.or_else(|| self.queue.pop_front())?;
        Some(waiting.message)
    }

    /// Removes and returns all messages, oldest push first.
    pub(super) fn take_all(&mut self) -> Vec<SharedMessage> {
        std::iter::from_fn(|| self.pop_oldest()).collect()
    }

    #[inline]
    pub(super) fn exceeds(&self, count_max: usize, size_max: usize) -> bool {
        let count = self.count();
        count > count_max || (count > 1 && self.size() > size_max)
    }

    /// Drops the oldest pushes until the rest fit the limits. Also returns how many of them still
    /// had retries left.
    pub(super) fn shrink(
        &mut self,
        count_max: usize,
        size_max: usize,
    ) -> (Vec<SharedMessage>, usize) {
        let (mut dropped, repeated) = (Vec::new(), self.queue.len());
        while self.exceeds(count_max, size_max)
            && let Some(message) = self.pop_oldest()
        {
            let lag = self.lag_mut();
            lag.dropped_id = lag.dropped_id.max(message.id);
            dropped.push(message);
        }
        (dropped, repeated - self.queue.len())
    }

    /// Counts the retransmission of an overdue push. Returns `false` if there is no such push.
    pub(super) fn count_retry(&mut self, message_id: i64) -> bool {
        // The scan has just moved it to the back.
        let is_match = |push: &UnackedPush| push.is_overdue && push.message.id == message_id;
        let Some(index) = self.queue.iter().rposition(is_match) else {
            return false;
        };
        self.queue
            .update(index, |push| (push.is_overdue, push.retries) = (false, push.retries + 1));
        true
    }

    /// Removes the first push if it was written at or before `pushed_ms`.
    pub(super) fn pop_due(&mut self, pushed_ms: u64) -> Option<UnackedPush> {
        self.queue.pop_front_if(|first| first.pushed_ms <= pushed_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{memory_budget::Budget, model::message::Message, shard::memory::Memory};

    fn queue(ids: impl Iterator<Item = i64>) -> UnackedQueue {
        let mut queue = UnackedQueue::new(&Memory::new(Budget::default()).unacked);
        for (pushed_ms, id) in (1..).zip(ids) {
            let message =
                Arc::new(Message { id, payload: vec![0; 10].into(), ..Message::example() });
            queue.push(UnackedPush::new(message, 1, pushed_ms));
        }
        queue
    }

    fn take_due(queue: &mut UnackedQueue, pushed_ms: u64) -> Vec<UnackedPush> {
        std::iter::from_fn(|| queue.pop_due(pushed_ms)).collect()
    }

    #[test]
    fn limits_drop_oldest_and_keep_newest() {
        let mut waiting = queue(1..=10);
        let mut shrink = |count_max, size_max| -> Vec<i64> {
            let (dropped, count) = waiting.shrink(count_max, size_max);
            assert_eq!(dropped.len(), count);
            dropped.iter().map(|message| message.id).collect()
        };
        assert_eq!(shrink(8, 1_000), [1, 2]);
        assert_eq!(shrink(8, 35), [3, 4, 5, 6, 7]);
        assert_eq!(shrink(8, 0), [8, 9], "one push remains regardless of size");
        assert!(waiting.acknowledge(10).is_some() && waiting.acknowledge(10).is_none());
        assert_eq!((waiting.count(), waiting.size(), waiting.queue.account().used()), (0, 0, 0));
    }

    #[test]
    fn pops_only_due_pushes() {
        let mut waiting = queue(1..=4);
        let due: Vec<i64> = take_due(&mut waiting, 2).iter().map(|u| u.message.id).collect();
        assert_eq!(due, [1, 2]);
        assert_eq!((waiting.count(), waiting.size()), (2, 20));
    }

    #[test]
    fn exhausted_pushes_are_dropped_first() {
        let ids = |messages: &[SharedMessage]| -> Vec<i64> {
            messages.iter().map(|message| message.id).collect()
        };
        let mut waiting = queue(1..=6);
        for exhausted in take_due(&mut waiting, 4) {
            waiting.push_exhausted(exhausted);
        }
        assert_eq!((waiting.count(), waiting.size()), (6, 60));
        let due: Vec<UnackedPush> = take_due(&mut waiting, u64::MAX);
        assert_eq!(due.iter().map(|unacked| unacked.message.id).collect::<Vec<i64>>(), [5, 6]);
        due.into_iter().for_each(|unacked| waiting.push(unacked));
        let (dropped, count) = waiting.shrink(5, 1_000);
        assert_eq!(
            (ids(&dropped), count),
            (vec![1], 0),
            "already counted when its retries ran out"
        );
        assert!(waiting.acknowledge(3).is_some() && waiting.acknowledge(3).is_none());
        let (dropped, count) = waiting.shrink(1, 1_000);
        assert_eq!((ids(&dropped), count), (vec![2, 4, 5], 1));
        dropped
            .into_iter()
            .take(1)
            .for_each(|message| waiting.push_exhausted(UnackedPush::new(message, 1, 0)));
        assert_eq!(ids(&waiting.take_all()), [2, 6]);
        assert_eq!((waiting.count(), waiting.size(), waiting.queue.account().used()), (0, 0, 0));
    }
}
