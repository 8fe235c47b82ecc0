//! Decides when the shards bypass their WALs and share the log thread's commits (decision 0016).
//!
//! A shard whose writes keep waiting beside other shards' starts the sharing. It lasts while shared appends are faster
//! than those writes were, and for a limited time, because only the WALs can show that the disk has recovered.

#[cfg(test)]
mod tests;

use std::{
    mem,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use nix::time::ClockId;

/// A commit takes several disk operations, so it must replace more writes than that.
const OVERLAP_COUNT_MIN: u64 = 4;
/// A window is slow if this many writes, or fewer, wait that long in total. Throttled disks delay only some writes.
const WINDOW_WRITE_COUNT: u32 = 16;
const WINDOW_WAIT: Duration = Duration::from_millis(32);
/// Consecutive slow windows that start the sharing. A stall makes only one.
const SLOW_WINDOW_COUNT: u32 = 4;
/// Times as multiples of the WALs' latency, and their limits.
const HOLD: (u32, Duration) = (4096, Duration::from_mins(5));
const BACKOFF: (u32, Duration) = (16, Duration::from_mins(1));
/// Slow appends per shard that end the sharing.
const LOSS_COUNT_MAX: u32 = 6;

/// Watches the writes of one WAL.
#[derive(Default)]
pub(super) struct QueueDetector {
    /// The writes of the current window, and their wait.
    window: (u32, Duration),
    slow_count: u32,
    /// The writes since the first slow window, and their latency.
    total: (u32, Duration),
}

impl QueueDetector {
    /// The thread's CPU time. It costs a system call, so it is read only after a slow window.
    pub(super) fn cpu_time(&self) -> Duration {
        let time = (self.slow_count > 0).then(|| ClockId::CLOCK_THREAD_CPUTIME_ID.now());
        time.and_then(Result::ok).map_or(Duration::ZERO, Duration::from)
    }

    /// Records a write during which `overlap_count` others completed. A shard notices completions late while it is
    /// `busy`, so that time does not count. Returns the mean latency once the disk is found to queue.
    pub(super) fn record(
        &mut self,
        latency: Duration,
        busy: Duration,
        overlap_count: u64,
    ) -> Option<Duration> {
        if self.slow_count > 0 {
            self.total = (self.total.0 + 1, self.total.1 + latency);
        }
        self.window.0 += 1;
        if overlap_count >= OVERLAP_COUNT_MIN {
            self.window.1 += latency.saturating_sub(busy);
        }
        if self.window.1 >= WINDOW_WAIT {
            self.window = Default::default();
            self.slow_count += 1;
        } else if self.window.0 == WINDOW_WRITE_COUNT {
            *self = Self::default();
        }
        let (count, total) =
            (self.slow_count == SLOW_WINDOW_COUNT).then(|| mem::take(self).total)?;
        Some(total / count)
    }
}

/// Whether a node's shards share their durable writes. Either path is safe at any time.
#[derive(Default)]
pub struct Sharing {
    wal_count: u32,
    is_active: AtomicBool,
    /// No shard waits for this: one that finds it taken discards its sample.
    trial: Mutex<Trial>,
}

#[derive(Default)]
struct Trial {
    wal_latency: Duration,
    /// How far shared appends have fallen behind that.
    loss: Duration,
    /// The end of the sharing, or of the backoff after it was slower.
    until: Option<Instant>,
    backoff: Duration,
}

impl Sharing {
    pub(in crate::raft_log) fn new(wal_count: u16) -> Self {
        Self { wal_count: wal_count.into(), ..Self::default() }
    }

    /// Whether appends should go to the log thread.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Reports that WAL writes queue, with their mean latency.
    pub fn on_queueing(&self, wal_latency: Duration, now: Instant) {
        if u64::from(self.wal_count) > OVERLAP_COUNT_MIN
            && let Ok(mut trial) = self.trial.try_lock()
            && trial.until <= Some(now)
        {
            let until = Some(now + (wal_latency * HOLD.0).min(HOLD.1));
            *trial = Trial { wal_latency, loss: Duration::ZERO, until, ..*trial };
            self.is_active.store(true, Ordering::Relaxed);
        }
    }

    /// Reports a shared append. A shard times one at a time, so a stall counts once per shard.
    pub fn on_shared_append(&self, latency: Duration, now: Instant) {
        let Some(mut trial) = self.trial.try_lock().ok().filter(|_| self.is_active()) else {
            return;
        };
        let limit = trial.wal_latency;
        trial.loss = (trial.loss + latency.min(2 * limit)).saturating_sub(limit);
        if trial.loss > limit * LOSS_COUNT_MAX * self.wal_count {
            trial.backoff = (4 * trial.backoff).max(limit * BACKOFF.0).min(BACKOFF.1);
            trial.until = Some(now + trial.backoff);
        } else if trial.until <= Some(now) {
            trial.backoff = Duration::ZERO;
        } else {
            return;
        }
        self.is_active.store(false, Ordering::Relaxed);
    }
}
