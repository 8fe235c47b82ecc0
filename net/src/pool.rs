//! A pool of buffers that are borrowed for one I/O operation.

use std::{collections::VecDeque, task::Waker};

/// Maximum idle buffers, which limits the memory retained after a burst.
pub(crate) const KEPT_COUNT_MAX: usize = 64;

/// Buffers of one size.
pub(crate) struct BufferPool {
    size: usize,
    count_max: usize,
    free: Vec<Vec<u8>>,
    lent_count: usize,
    /// Tasks waiting for a buffer.
    waiting: VecDeque<Waker>,
}

impl BufferPool {
    pub(crate) fn new(size: usize, count_max: usize) -> Self {
        Self { size, count_max, free: Vec::new(), lent_count: 0, waiting: VecDeque::new() }
    }

    /// Returns an empty buffer, allocating if needed.
    fn lend(&mut self) -> Vec<u8> {
        self.lent_count += 1;
        self.free.pop().unwrap_or_else(|| Vec::with_capacity(self.size))
    }

    /// Returns a buffer if fewer than `count_max` are in use.
    pub(crate) fn try_lend(&mut self) -> Option<Vec<u8>> {
        (self.lent_count < self.count_max).then(|| self.lend())
    }

    /// Wakes `task` when a buffer is released. A task that has already lost a race goes to the
    /// front.
    pub(crate) fn wait(&mut self, task: Waker, has_waited: bool) {
        if has_waited {
            self.waiting.push_front(task);
        } else {
            self.waiting.push_back(task);
        }
    }

    /// Returns a buffer to the pool. Oversized buffers are freed.
    pub(crate) fn give_back(&mut self, mut buffer: Vec<u8>) {
        self.lent_count -= 1;
        if let Some(waiting) = self.waiting.pop_front() {
            waiting.wake();
        }
        if self.free.len() < KEPT_COUNT_MAX.min(self.count_max)
            && buffer.capacity() <= self.size * 2
        {
            buffer.clear();
            self.free.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        task::Wake,
    };

    use super::*;

    #[test]
    fn a_buffer_comes_back_empty() {
        let mut pool = BufferPool::new(16, 1);
        let mut buffer = pool.lend();
        buffer.extend_from_slice(b"bytes");
        pool.give_back(buffer);
        let buffer = pool.lend();
        assert!(buffer.is_empty() && buffer.capacity() >= 16);
        assert!(pool.free.is_empty());
    }

    #[test]
    fn who_was_too_late_comes_first() {
        let mut pool = BufferPool::new(16, 1);
        let (first, second) = (Arc::new(Woken::default()), Arc::new(Woken::default()));
        let buffer = pool.lend();
        assert!(pool.try_lend().is_none());
        pool.wait(first.clone().into(), false);
        pool.wait(second.clone().into(), false);
        pool.give_back(buffer);
        assert_eq!((first.count(), second.count()), (1, 0));
        // Another task wins the race.
        let buffer = pool.try_lend().unwrap();
        pool.wait(first.clone().into(), true);
        pool.give_back(buffer);
        assert_eq!((first.count(), second.count()), (2, 0));
        let buffer = pool.try_lend().unwrap();
        pool.give_back(buffer);
        assert_eq!((first.count(), second.count()), (2, 1));
    }

    #[test]
    fn a_crowd_leaves_few_buffers_behind() {
        let mut pool = BufferPool::new(16, 1000);
        let lent: Vec<_> = (0..1000).map(|_| pool.try_lend().unwrap()).collect();
        lent.into_iter().for_each(|buffer| pool.give_back(buffer));
        assert_eq!((pool.lent_count, pool.free.len()), (0, KEPT_COUNT_MAX));
    }

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Woken {
        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_buffer_that_has_grown_is_not_kept() {
        let mut pool = BufferPool::new(16, 1);
        let mut buffer = pool.lend();
        buffer.reserve(1000);
        pool.give_back(buffer);
        assert!(pool.free.is_empty());
    }
}
