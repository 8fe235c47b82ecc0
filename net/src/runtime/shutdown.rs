//! Graceful shutdown of all shards.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use crate::runtime::wake::ShardWaker;

/// Drains and stops all shards of a node. Usable from any thread; cheap to clone.
#[derive(Clone, Debug)]
pub struct Stop(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    is_draining: AtomicBool,
    /// The number of idle shards.
    quiet_count: AtomicUsize,
    /// Set once all shards were idle at the same time. They depend on each other, so all stop
    /// together, even if more work arrives.
    is_over: AtomicBool,
    wakers: Arc<[ShardWaker]>,
}

impl Stop {
    pub(crate) fn new(wakers: Arc<[ShardWaker]>) -> Self {
        Self(Arc::new(Inner {
            is_draining: AtomicBool::new(false),
            quiet_count: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
            wakers,
        }))
    }

    /// Starts the drain: listeners close and each state machine receives
    /// [`jindou_core::effect::Event::Drain`]. The drivers return when all shards are idle, or after
    /// [`crate::NetSettings::drain_ms`]. Idempotent.
    pub fn drain(&self) {
        self.0.is_draining.store(true, Ordering::Release);
        for waker in self.0.wakers.iter() {
            waker.wake();
        }
    }

    /// Whether the drain has begun.
    pub fn is_draining(&self) -> bool {
        self.0.is_draining.load(Ordering::Acquire)
    }

    /// Records a change in the calling shard's idle state.
    pub(crate) fn set_quiet(&self, was: bool, is: bool) {
        match (was, is) {
            (false, true) => {
                self.0.quiet_count.fetch_add(1, Ordering::AcqRel);
            }
            (true, false) => {
                self.0.quiet_count.fetch_sub(1, Ordering::AcqRel);
            }
            (true, true) | (false, false) => {}
        }
    }

    /// Completes the drain for all shards if all are idle or `force` is set.
    pub(crate) fn try_finish(&self, force: bool) {
        let is_quiet = self.0.quiet_count.load(Ordering::Acquire) >= self.0.wakers.len();
        if (is_quiet || force) && !self.0.is_over.swap(true, Ordering::AcqRel) {
            for waker in self.0.wakers.iter() {
                waker.wake();
            }
        }
    }

    /// Whether the drain is over, for every shard.
    pub(crate) fn is_over(&self) -> bool {
        self.0.is_over.load(Ordering::Acquire)
    }
}
