//! A queue of items that are answered by number, in any order.

use std::collections::VecDeque;

/// An empty queue keeps room for this many items.
const SPARE_COUNT_MAX: usize = 1_024;

/// Items with consecutive numbers, which wrap around. A removed item leaves an empty slot until
/// [`Self::trim`] reaches it.
#[derive(Debug)]
pub(crate) struct NumberedQueue<T> {
    /// The number of the first slot.
    first: u64,
    slots: VecDeque<Option<T>>,
}

impl<T> Default for NumberedQueue<T> {
    fn default() -> Self {
        Self::starting_at(0)
    }
}

impl<T> NumberedQueue<T> {
    pub(crate) fn starting_at(first: u64) -> Self {
        Self { first, slots: VecDeque::new() }
    }

    /// Whether it has no slots, not even empty ones.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn first_number(&self) -> u64 {
        self.first
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.first.wrapping_add(self.slots.len() as u64)
    }

    /// Uses the next number, with or without an item.
    #[inline]
    pub(crate) fn push(&mut self, item: Option<T>) {
        self.slots.push_back(item);
    }

    /// The item in the first slot.
    pub(crate) fn front(&self) -> Option<&T> {
        self.slots.front()?.as_ref()
    }

    fn index_of(&self, number: u64) -> usize {
        usize::try_from(number.wrapping_sub(self.first)).unwrap_or(usize::MAX)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let index = self.index_of(number);
        self.slots.get_mut(index)?.as_mut()
    }

    #[inline]
    pub(crate) fn take(&mut self, number: u64) -> Option<T> {
        let index = self.index_of(number);
        self.slots.get_mut(index)?.take()
    }

    /// Removes the slots up to and including `number`, if it has that one.
    pub(crate) fn take_through(&mut self, number: u64) -> impl Iterator<Item = T> {
        let index = self.index_of(number);
        let count = if index < self.slots.len() { index + 1 } else { 0 };
        self.first = self.first.wrapping_add(count as u64);
        self.slots.drain(..count).flatten()
    }

    /// Removes all items. Their numbers are not reused.
    pub(crate) fn take_all(&mut self) -> impl DoubleEndedIterator<Item = T> + use<T> {
        self.first = self.next_number();
        std::mem::take(&mut self.slots).into_iter().flatten()
    }

    /// Removes the empty slots at the front.
    #[inline]
    pub(crate) fn trim(&mut self) {
        while matches!(self.slots.front(), Some(None)) {
            self.slots.pop_front();
            self.first = self.first.wrapping_add(1);
        }
        if self.slots.is_empty() && self.slots.capacity() > SPARE_COUNT_MAX {
            self.slots = VecDeque::new();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten()
    }

    pub(crate) fn slots_mut(&mut self) -> impl Iterator<Item = &mut Option<T>> {
        self.slots.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_survive_removals_and_wrap_around() {
        let mut queue = NumberedQueue::starting_at(u64::MAX - 1);
        "abcde".chars().for_each(|item| queue.push(Some(item)));
        assert_eq!([queue.take(0), queue.take(0), queue.take(3)], [Some('c'), None, None]);
        assert_eq!(queue.take_through(3).count(), 0, "an unused number");
        assert_eq!(queue.take_through(u64::MAX).collect::<String>(), "ab");
        assert_eq!(queue.take_through(u64::MAX).count(), 0, "an earlier number");
        queue.trim();
        assert_eq!((queue.first_number(), queue.front()), (1, Some(&'d')));
        assert_eq!(queue.take_all().collect::<String>(), "de");
        assert_eq!(queue.next_number(), 3);
    }
}
