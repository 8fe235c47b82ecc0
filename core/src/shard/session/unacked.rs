//! RECVs of one connection that wait for their RECVACK (docs/reference/client-protocol.md#recvack), oldest push first;
//! bounded by count and by bytes.

use std::collections::VecDeque;

use crate::model::message::SharedMessage;

/// A RECV that awaits its RECVACK.
#[derive(Debug)]
pub(super) struct UnackedPush {
    pub(super) message: SharedMessage,
    /// The time of the last transmission (`Now::mono_ms`).
    pub(super) pushed_ms: u64,
    /// The number of retransmissions.
    pub(super) retries: u8,
    /// Its bytes in the shard's budget.
    charge: u32,
}

impl UnackedPush {
    /// Creates the entry for a first transmission.
    pub(super) fn new(message: SharedMessage, charge: u32, now_ms: u64) -> Self {
        Self { message, pushed_ms: now_ms, retries: 0, charge }
    }

    /// A queue entry with its spare capacity, and one connection's part of a shared message.
    pub(super) fn charge_of(message: &SharedMessage, sharers: usize) -> u32 {
        u32::try_from(2 * size_of::<Self>() + message.size() / sharers.max(1)).unwrap_or(u32::MAX)
    }
}

/// How far an acknowledgement is searched for if its RECV has probably been dropped.
const STALE_SEARCH: usize = 8;

/// A connection's unacknowledged pushes. Methods keep `total`, the charges of all connections, up
/// to date.
#[derive(Debug, Default)]
pub(super) struct UnackedQueue {
    queue: VecDeque<UnackedPush>,
    lag: Option<Box<Lag>>,
    /// Total payload bytes.
    size: usize,
}

/// State that only a client that is far behind needs.
#[derive(Debug, Default)]
struct Lag {
    /// Pushes that have exhausted their retries. They are retained until acknowledged or reported
    /// as offline events.
    exhausted: VecDeque<UnackedPush>,
    /// The highest message id dropped by [`UnackedQueue::shrink`].
    dropped_id: i64,
}

impl UnackedQueue {
    /// The number of unacknowledged pushes.
    pub(super) fn count(&self) -> usize {
        self.queue.len() + self.lag.as_ref().map_or(0, |lag| lag.exhausted.len())
    }

    fn charge(&mut self, waiting: &UnackedPush, total: &mut usize) {
        self.size += waiting.message.payload.len();
        *total += waiting.charge as usize;
    }

    fn refund(&mut self, waiting: &UnackedPush, total: &mut usize) {
        self.size -= waiting.message.payload.len();
        *total -= waiting.charge as usize;
    }

    /// Adds a push that was just written.
    pub(super) fn push(&mut self, waiting: UnackedPush, total: &mut usize) {
        self.charge(&waiting, total);
        self.queue.push_back(waiting);
    }

    /// Adds a push that will not be retransmitted again.
    pub(super) fn push_exhausted(&mut self, waiting: UnackedPush, total: &mut usize) {
        self.charge(&waiting, total);
        self.lag.get_or_insert_default().exhausted.push_back(waiting);
    }

    /// Removes and returns an acknowledged message. Unknown IDs are ignored.
    pub(super) fn acknowledge(
        &mut self,
        message_id: i64,
        total: &mut usize,
    ) -> Option<SharedMessage> {
        // Clients acknowledge in order: nearly always it is the first. A full search for each dropped one would slow
        // an overloaded shard down further.
        let is_stale = self.lag.as_ref().is_some_and(|lag| message_id <= lag.dropped_id);
        let reach = if is_stale { STALE_SEARCH } else { usize::MAX };
        let is_match = |waiting: &UnackedPush| waiting.message.id == message_id;
        let take = |queue: &mut VecDeque<UnackedPush>| {
            let index = queue.iter().take(reach).position(is_match)?;
            queue.remove(index)
        };
        let waiting = match self.queue.pop_front_if(|first| is_match(first)) {
            Some(first) => first,
            None => take(&mut self.queue).or_else(|| take(&mut self.lag.as_mut()?.exhausted))?,
        };
        self.refund(&waiting, total);
        if self.queue.is_empty() {
            self.lag.take_if(|lag| lag.exhausted.is_empty());
            if self.queue.capacity() > 32 {
                self.queue = VecDeque::new();
            }
        }
        Some(waiting.message)
    }

    /// Removes the oldest push, starting with those that have exhausted their retries.
    fn pop_oldest(&mut self, total: &mut usize) -> Option<SharedMessage> {
        let exhausted = self.lag.as_mut().and_then(|lag| lag.exhausted.pop_front());
        let waiting = exhausted.or_else(|| self.queue.pop_front())?;
        self.refund(&waiting, total);
        Some(waiting.message)
    }

    /// Removes and returns all messages, oldest push first.
    pub(super) fn take_all(&mut self, total: &mut usize) -> Vec<SharedMessage> {
        std::iter::from_fn(|| self.pop_oldest(total)).collect()
    }

    pub(super) fn exceeds(&self, count_max: usize, size_max: usize) -> bool {
        self.count() > count_max || (self.size > size_max && self.count() > 1)
    }

    /// Drops the oldest pushes until the rest fit the limits. Also returns how many of them still
    /// had retries left.
    pub(super) fn shrink(
        &mut self,
        (count_max, size_max): (usize, usize),
        total: &mut usize,
    ) -> (Vec<SharedMessage>, usize) {
        let (mut dropped, repeated) = (Vec::new(), self.queue.len());
        while self.exceeds(count_max, size_max)
            && let Some(message) = self.pop_oldest(total)
        {
            let lag = self.lag.get_or_insert_default();
            lag.dropped_id = lag.dropped_id.max(message.id);
            dropped.push(message);
        }
        (dropped, repeated - self.queue.len())
    }

    /// Removes the first push if it was written at or before `pushed_ms`.
    pub(super) fn pop_due(&mut self, pushed_ms: u64, total: &mut usize) -> Option<UnackedPush> {
        let waiting = self.queue.pop_front_if(|first| first.pushed_ms <= pushed_ms)?;
        self.refund(&waiting, total);
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::model::message::Message;

    fn queue(ids: impl Iterator<Item = i64>, total: &mut usize) -> UnackedQueue {
        let mut queue = UnackedQueue::default();
        for (pushed_ms, id) in (1..).zip(ids) {
            let message =
                Arc::new(Message { id, payload: vec![0; 10].into(), ..Message::example() });
            queue.push(UnackedPush::new(message, 1, pushed_ms), total);
        }
        queue
    }

    fn take_due(queue: &mut UnackedQueue, pushed_ms: u64, total: &mut usize) -> Vec<UnackedPush> {
        std::iter::from_fn(|| queue.pop_due(pushed_ms, total)).collect()
    }

    #[test]
    fn limits_drop_oldest_and_keep_newest() {
        let total = &mut 0;
        let mut waiting = queue(1..=10, total);
        let mut shrink = |count_max, size_max| -> Vec<i64> {
            let (dropped, count) = waiting.shrink((count_max, size_max), total);
            assert_eq!(dropped.len(), count);
            dropped.iter().map(|message| message.id).collect()
        };
        assert_eq!(shrink(8, 1_000), [1, 2]);
        assert_eq!(shrink(8, 35), [3, 4, 5, 6, 7]);
        assert_eq!(shrink(8, 0), [8, 9], "one push remains regardless of size");
        assert!(
            waiting.acknowledge(10, total).is_some() && waiting.acknowledge(10, total).is_none()
        );
        assert_eq!((waiting.count(), waiting.size, *total), (0, 0, 0));
    }

    #[test]
    fn pops_only_due_pushes() {
        let total = &mut 0;
        let mut waiting = queue(1..=4, total);
        let due: Vec<i64> = take_due(&mut waiting, 2, total).iter().map(|u| u.message.id).collect();
        assert_eq!(due, [1, 2]);
        assert_eq!((waiting.count(), waiting.size), (2, 20));
    }

    #[test]
    fn exhausted_pushes_are_dropped_first() {
        let ids = |messages: &[SharedMessage]| -> Vec<i64> {
            messages.iter().map(|message| message.id).collect()
        };
        let total = &mut 0;
        let mut waiting = queue(1..=6, total);
        for exhausted in take_due(&mut waiting, 4, total) {
            waiting.push_exhausted(exhausted, total);
        }
        assert_eq!((waiting.count(), waiting.size), (6, 60));
        let due: Vec<UnackedPush> = take_due(&mut waiting, u64::MAX, total);
        assert_eq!(due.iter().map(|unacked| unacked.message.id).collect::<Vec<i64>>(), [5, 6]);
        due.into_iter().for_each(|unacked| waiting.push(unacked, total));
        let (dropped, count) = waiting.shrink((5, 1_000), total);
        assert_eq!(
            (ids(&dropped), count),
            (vec![1], 0),
            "already counted when its retries ran out"
        );
        assert!(waiting.acknowledge(3, total).is_some() && waiting.acknowledge(3, total).is_none());
        let (dropped, count) = waiting.shrink((1, 1_000), total);
        assert_eq!((ids(&dropped), count), (vec![2, 4, 5], 1));
        dropped
            .into_iter()
            .take(1)
            .for_each(|message| waiting.push_exhausted(UnackedPush::new(message, 1, 0), total));
        assert_eq!(ids(&waiting.take_all(total)), [2, 6]);
        assert_eq!((waiting.count(), waiting.size, *total), (0, 0, 0));
    }
}
