//! A pool of buffers that are borrowed for one I/O operation.

use std::{collections::VecDeque, task::Waker};

/// Maximum idle buffers, which limits the memory retained after a burst.
pub(crate) const IDLE_COUNT_MAX: usize = 64;

/// Buffers of one size.
pub(crate) struct BufferPool {
    size: usize,
    count_max: usize,
    free: Vec<Vec<u8>>,
    in_use_count: usize,
    /// Tasks waiting for a buffer.
    waiting: VecDeque<Waker>,
}

impl BufferPool {
    pub(crate) fn new(size: usize, count_max: usize) -> Self {
        Self { size, count_max, free: Vec::new(), in_use_count: 0, waiting: VecDeque::new() }
    }

    /// Returns an empty buffer, allocating if needed.
    fn acquire(&mut self) -> Vec<u8> {
        self.in_use_count += 1;
        self.free.pop().unwrap_or_else(|| Vec::with_capacity(self.size))
    }

    /// Returns a buffer if fewer than `count_max` are in use.
    pub(crate) fn try_acquire(&mut self) -> Option<Vec<u8>> {
        (self.in_use_count < self.count_max).then(|| self.acquire())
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
    pub(crate) fn release(&mut self, mut buffer: Vec<u8>) {
        self.in_use_count -= 1;
        if let Some(waiting) = self.waiting.pop_front() {
            waiting.wake();
        }
        if self.free.len() < IDLE_COUNT_MAX.min(self.count_max)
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
    fn reused_buffer_is_empty() {
        let mut pool = BufferPool::new(16, 1);
        let mut buffer = pool.acquire();
        buffer.extend_from_slice(b"bytes");
        pool.release(buffer);
        let buffer = pool.acquire();
        assert!(buffer.is_empty() && buffer.capacity() >= 16);
        assert!(pool.free.is_empty());
    }

    #[test]
    fn repeat_waiter_has_priority() {
        let mut pool = BufferPool::new(16, 1);
        let (first, second) = (Arc::new(Woken::default()), Arc::new(Woken::default()));
        let buffer = pool.acquire();
        assert!(pool.try_acquire().is_none());
        pool.wait(first.clone().into(), false);
        pool.wait(second.clone().into(), false);
        pool.release(buffer);
        assert_eq!((first.count(), second.count()), (1, 0));
        // Another task wins the race.
        let buffer = pool.try_acquire().unwrap();
        pool.wait(first.clone().into(), true);
        pool.release(buffer);
        assert_eq!((first.count(), second.count()), (2, 0));
        let buffer = pool.try_acquire().unwrap();
        pool.release(buffer);
        assert_eq!((first.count(), second.count()), (2, 1));
    }

    #[test]
    fn burst_retains_few_buffers() {
        let mut pool = BufferPool::new(16, 1000);
        let lent: Vec<_> = (0..1000).map(|_| pool.try_acquire().unwrap()).collect();
        lent.into_iter().for_each(|buffer| pool.release(buffer));
        assert_eq!((pool.in_use_count, pool.free.len()), (0, IDLE_COUNT_MAX));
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
    fn oversized_buffer_is_freed() {
        let mut pool = BufferPool::new(16, 1);
        let mut buffer = pool.acquire();
        buffer.reserve(1000);
        pool.release(buffer);
        assert!(pool.free.is_empty());
    }
}
