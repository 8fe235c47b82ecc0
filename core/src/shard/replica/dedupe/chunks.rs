//! A queue of numbered items that never moves them. A ring buffer of millions of records would
//! stall its shard whenever it grew, and could take twice their size.

use std::collections::VecDeque;

const CHUNK_LEN: u16 = 256;

#[derive(Debug)]
pub(super) struct Chunks<T> {
    /// Each begins at a multiple of [`CHUNK_LEN`].
    chunks: VecDeque<Vec<T>>,
    /// The number of the first item, which equals the count of those removed so far.
    first: u64,
    next: u64,
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), first: 0, next: 0 }
    }
}

/// An item's chunk, counted from item 0.
fn chunk_of(number: u64) -> u64 {
    number / u64::from(CHUNK_LEN)
}

/// An item's position in its chunk.
fn position_of(number: u64) -> usize {
    usize::try_from(number % u64::from(CHUNK_LEN)).unwrap_or(0)
}

impl<T: Copy> Chunks<T> {
    pub(super) fn first_number(&self) -> u64 {
        self.first
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next
    }

    pub(super) fn len(&self) -> usize {
        usize::try_from(self.next - self.first).unwrap_or(usize::MAX)
    }

    pub(super) fn get(&self, number: u64) -> Option<T> {
        if number < self.first {
            return None;
        }
        let chunk = usize::try_from(chunk_of(number) - chunk_of(self.first)).ok()?;
        self.chunks.get(chunk)?.get(position_of(number)).copied()
    }

    pub(super) fn front(&self) -> Option<T> {
        self.get(self.first)
    }

    pub(super) fn back(&self) -> Option<T> {
        self.get(self.next.checked_sub(1)?)
    }

    pub(super) fn push(&mut self, item: T) {
        if position_of(self.next) == 0 {
            self.chunks.push_back(Vec::with_capacity(CHUNK_LEN.into()));
        }
        if let Some(last) = self.chunks.back_mut() {
            last.push(item);
            self.next += 1;
        }
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let item = self.front()?;
        self.first += 1;
        if position_of(self.first) == 0 {
            self.chunks.pop_front();
        }
        Some(item)
    }
}

#[cfg(test)]
impl<T> Chunks<T> {
    /// `number` must be a multiple of [`CHUNK_LEN`].
    pub(super) fn starting_at(number: u64) -> Self {
        Self { chunks: VecDeque::new(), first: number, next: number }
    }

    pub(super) fn allocation_size(&self) -> usize {
        let items = self.chunks.iter().map(Vec::capacity).sum::<usize>();
        items * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}
