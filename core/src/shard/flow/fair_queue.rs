//! Round-robin scheduling over FIFO queues.

use std::{collections::VecDeque, hash::Hash};

use crate::util::map::Map;

/// One FIFO queue per key; the keys take turns. No queue is empty.
#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    queues: Map<K, VecDeque<T>>,
    turns: VecDeque<K>,
    len: usize,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> Self {
        Self { queues: Map::default(), turns: VecDeque::new(), len: 0 }
    }
}

impl<K: Clone + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn key_count(&self) -> usize {
        self.turns.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.len > 0 && self.queues.contains_key(key)
    }

    pub(crate) fn push(&mut self, key: K, item: T) {
        self.queue_to_grow(key).push_back(item);
    }

    /// Puts an item ahead of the others of its key.
    pub(crate) fn push_front(&mut self, key: K, item: T) {
        self.queue_to_grow(key).push_front(item);
    }

    fn queue_to_grow(&mut self, key: K) -> &mut VecDeque<T> {
        self.len += 1;
        self.queues.entry(key).or_insert_with_key(|key| {
            self.turns.push_back(key.clone());
            VecDeque::new()
        })
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        self.serve(VecDeque::pop_front)?
    }

    /// Gives the next key its turn.
    pub(crate) fn serve<R>(&mut self, serve: impl FnOnce(&mut VecDeque<T>) -> R) -> Option<R> {
        let key = self.turns.pop_front()?;
        let (index, _, queue) = self.queues.get_full_mut(&key)?;
        self.len -= queue.len();
        let result = serve(queue);
        self.len += queue.len();
        if queue.is_empty() {
            self.queues.swap_remove_index(index);
        } else {
            self.turns.push_back(key);
        }
        Some(result)
    }

    /// Gives every key one turn, which leaves their order unchanged.
    pub(crate) fn serve_all(&mut self, mut serve: impl FnMut(&mut VecDeque<T>)) {
        for _ in 0..self.turns.len() {
            self.serve(&mut serve);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flatten()
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(
            self.len,
            self.queues.values().map(VecDeque::len).sum::<usize>(),
            "items in a queue"
        );
        assert_eq!(self.turns.len(), self.queues.len(), "keys that get a turn");
    }

    /// Removes all items; those of one key stay in order.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = T> + use<K, T> {
        std::mem::take(self).queues.into_values().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_turns_and_keep_their_order() {
        let mut queue = FairQueue::default();
        for item in [11, 12, 13, 21, 31, 32] {
            queue.push(item / 10, item);
        }
        queue.push_front(3, 30);
        queue.serve_all(|items| items.retain(|item| *item != 12));
        assert_eq!(queue.len(), 6);
        let order: Vec<i32> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [11, 21, 30, 13, 31, 32]);
        assert!(queue.is_empty() && !queue.contains(&1));
    }
}
