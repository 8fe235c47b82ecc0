//! RECVs of one connection that wait for their RECVACK (docs/protocol.md#recvack), oldest push first;
//! bounded by count and by bytes.

use std::collections::VecDeque;

use crate::message::SharedMessage;

/// A RECV that waits.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) message: SharedMessage,
    /// When it was written last, `Now::mono_ms`.
    pub(super) pushed_ms: u64,
    /// How often it was repeated.
    pub(super) tries: u8,
}

impl Waiting {
    /// One that is written now for the first time.
    pub(super) fn new(message: SharedMessage, now_ms: u64) -> Self {
        Self { message, pushed_ms: now_ms, tries: 0 }
    }
}

/// What a connection has not acknowledged.
#[derive(Debug, Default)]
pub(super) struct UnackedQueue {
    queue: VecDeque<Waiting>,
    /// Repeated enough. They are kept until they are acknowledged, or told in the end.
    #[expect(clippy::box_collection, reason = "few sessions have any, and each has this field")]
    given_up: Option<Box<VecDeque<SharedMessage>>>,
    /// Bytes of content of both.
    size: usize,
}

impl UnackedQueue {
    /// How many wait.
    pub(super) fn count(&self) -> usize {
        self.queue.len() + self.given_up.as_ref().map_or(0, |given_up| given_up.len())
    }

    /// Adds one that was written just now.
    pub(super) fn push(&mut self, unacked: Waiting) {
        self.size += unacked.message.payload.len();
        self.queue.push_back(unacked);
    }

    /// Adds one that is not repeated any more.
    pub(super) fn give_up(&mut self, message: SharedMessage) {
        self.size += message.payload.len();
        self.given_up.get_or_insert_default().push_back(message);
    }

    /// The client has the message, which is given back. Unknown ids are ignored.
    pub(super) fn acknowledge(&mut self, message_id: i64) -> Option<SharedMessage> {
        // Clients acknowledge in order: nearly always it is the first.
        let message = if let Some(place) =
            self.queue.iter().position(|unacked| unacked.message.id == message_id)
        {
            self.queue.remove(place)?.message
        } else {
            let given_up = self.given_up.as_mut()?;
            let place = given_up.iter().position(|message| message.id == message_id)?;
            given_up.remove(place)?
        };
        self.size -= message.payload.len();
        if self.queue.is_empty() && self.queue.capacity() > 32 {
            self.queue = VecDeque::new();
        }
        self.given_up.take_if(|given_up| given_up.is_empty());
        Some(message)
    }

    /// Gives back what was never acknowledged, oldest push first.
    pub(super) fn take_all(&mut self) -> Vec<SharedMessage> {
        self.size = 0;
        let queue = std::mem::take(&mut self.queue).into_iter().map(|unacked| unacked.message);
        self.given_up.take().into_iter().flat_map(|given_up| *given_up).chain(queue).collect()
    }

    /// Takes out messages until the rest is within the bounds: first those that are not repeated any more, then
    /// the oldest. Says how many of them would have been repeated.
    pub(super) fn shrink(
        &mut self,
        count_max: usize,
        size_max: usize,
    ) -> (Vec<SharedMessage>, usize) {
        let (mut dropped, repeated) = (Vec::new(), self.queue.len());
        while self.count() > count_max || (self.size > size_max && self.count() > 1) {
            let oldest = || self.queue.pop_front().map(|unacked| unacked.message);
            let given_up = self.given_up.as_mut().and_then(|given_up| given_up.pop_front());
            if let Some(message) = given_up.or_else(oldest) {
                self.size -= message.payload.len();
                dropped.push(message);
            }
        }
        (dropped, repeated - self.queue.len())
    }

    /// Takes out those that were written at this time or earlier.
    pub(super) fn take_due(&mut self, pushed_ms: u64) -> Vec<Waiting> {
        let due = self.queue.iter().take_while(|u| u.pushed_ms <= pushed_ms).count();
        let taken: Vec<Waiting> = self.queue.drain(..due).collect();
        self.size -= taken.iter().map(|unacked| unacked.message.payload.len()).sum::<usize>();
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::message::Message;

    fn queue(ids: impl Iterator<Item = i64>) -> UnackedQueue {
        let mut queue = UnackedQueue::default();
        for (pushed_ms, id) in (1..).zip(ids) {
            let message =
                Arc::new(Message { id, payload: vec![0; 10].into(), ..Message::example() });
            queue.push(Waiting::new(message, pushed_ms));
        }
        queue
    }

    #[test]
    fn bounds_drop_the_oldest_and_keep_the_last() {
        let mut waiting = queue(1..=10);
        let mut shrink = |count_max, size_max| -> Vec<i64> {
            let (dropped, count) = waiting.shrink(count_max, size_max);
            assert_eq!(dropped.len(), count);
            dropped.iter().map(|message| message.id).collect()
        };
        assert_eq!(shrink(8, 1_000), [1, 2]);
        assert_eq!(shrink(8, 35), [3, 4, 5, 6, 7]);
        assert_eq!(shrink(8, 0), [8, 9], "one stays however large");
        assert!(waiting.acknowledge(10).is_some() && waiting.acknowledge(10).is_none());
        assert_eq!((waiting.count(), waiting.size), (0, 0));
    }

    #[test]
    fn only_what_is_due_comes_out() {
        let mut waiting = queue(1..=4);
        let due: Vec<i64> = waiting.take_due(2).iter().map(|u| u.message.id).collect();
        assert_eq!(due, [1, 2]);
        assert_eq!((waiting.count(), waiting.size), (2, 20));
    }

    #[test]
    fn what_was_given_up_makes_room_for_what_is_still_repeated() {
        let ids = |messages: &[SharedMessage]| -> Vec<i64> {
            messages.iter().map(|message| message.id).collect()
        };
        let mut waiting = queue(1..=6);
        for given_up in waiting.take_due(4) {
            waiting.give_up(given_up.message);
        }
        assert_eq!((waiting.count(), waiting.size), (6, 60));
        let due: Vec<Waiting> = waiting.take_due(u64::MAX);
        assert_eq!(due.iter().map(|unacked| unacked.message.id).collect::<Vec<i64>>(), [5, 6]);
        due.into_iter().for_each(|unacked| waiting.push(unacked));
        let (dropped, count) = waiting.shrink(5, 1_000);
        assert_eq!((ids(&dropped), count), (vec![1], 0), "it was counted when it was given up");
        assert!(waiting.acknowledge(3).is_some() && waiting.acknowledge(3).is_none());
        let (dropped, count) = waiting.shrink(1, 1_000);
        assert_eq!((ids(&dropped), count), (vec![2, 4, 5], 1));
        dropped.into_iter().take(1).for_each(|message| waiting.give_up(message));
        assert_eq!(ids(&waiting.take_all()), [2, 6]);
        assert_eq!((waiting.count(), waiting.size), (0, 0));
    }
}
