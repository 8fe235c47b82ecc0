//! Decides when the shards bypass their WALs and share the log thread's commits (decision 0016).
//!
//! Each shard normally makes its appends durable with its own write. On a disk with limited IOPS those writes queue
//! behind each other, and one commit for all shards is faster. On a disk that is merely slow they run in parallel, and a
//! shared commit is slower. The latency of a write does not tell the two apart, so the node tries:
//!
//! ```text
//!            writes keep waiting              shared appends are slower
//! Separate ───────────────────────► Shared ─────────────────────────────► BackingOff
//!     ▲                              │  ▲   writes still wait afterwards      │
//!     └──────── the time is up ──────┘  └─────────────────────────────────────┘
//! ```
//!
//! Sharing is limited in time, because only the WALs can show that the disk has recovered.

#[cfg(test)]
mod tests;

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use nix::time::ClockId;

/// A commit takes several disk operations, so it must replace more writes than that.
const OVERLAP_COUNT_MIN: u64 = 4;
/// A window is slow once its writes have waited [`WINDOW_WAIT`] in total, and fast if this many writes pass without
/// that. The wait is summed because a throttled disk delays only some writes.
const WINDOW_WRITE_COUNT: u32 = 16;
const WINDOW_WAIT: Duration = Duration::from_millis(32);
/// Consecutive slow windows that start the sharing. A stall makes only one.
const SLOW_WINDOW_COUNT: u32 = 4;
/// The sharing lasts for this many WAL latencies, so that probing the WALs again takes a small part of the time.
const SHARING_LATENCIES: u32 = 4096;
const SHARING_MAX: Duration = Duration::from_mins(5);
/// The first backoff lasts for this many WAL latencies, and each further one is longer by a factor.
const BACKOFF_LATENCIES: u32 = 16;
const BACKOFF_FACTOR: u32 = 4;
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// The sharing ends once each shard has lost this many WAL latencies to it.
const LOST_LATENCIES_MAX: u32 = 6;

/// Watches the writes of one WAL.
#[derive(Default)]
pub(super) struct QueueDetector {
    window_writes: u32,
    /// How long the window's writes have waited beside others.
    window_wait: Duration,
    /// Consecutive slow windows.
    slow_count: u32,
    /// The writes after the first slow window, from which the WALs' latency is measured.
    measured_writes: u32,
    measured_latency: Duration,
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
            self.measured_writes += 1;
            self.measured_latency += latency;
        }
        self.window_writes += 1;
        if overlap_count >= OVERLAP_COUNT_MIN {
            self.window_wait += latency.saturating_sub(busy);
        }
        if self.window_wait >= WINDOW_WAIT {
            self.slow_count += 1;
            self.window_writes = 0;
            self.window_wait = Duration::ZERO;
        } else if self.window_writes == WINDOW_WRITE_COUNT {
            *self = Self::default();
        }
        if self.slow_count < SLOW_WINDOW_COUNT {
            return None;
        }
        let mean_latency = self.measured_latency / self.measured_writes;
        *self = Self::default();
        Some(mean_latency)
    }
}

/// Whether a node's shards share their durable writes. Either path is safe at any time.
#[derive(Default)]
pub struct Sharing {
    wal_count: u32,
    /// Whether the phase is [`Phase::Shared`]. Every append reads it.
    is_active: AtomicBool,
    /// No shard waits for this: one that finds it taken discards its sample.
    phase: Mutex<Phase>,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    /// Each shard writes its WAL.
    #[default]
    Separate,
    Shared(Trial),
    /// Sharing was slower. Each shard writes its WAL, even if the writes queue.
    BackingOff {
        until: Instant,
        backoff: Duration,
    },
}

/// Compares shared appends with the WAL writes that they have replaced.
#[derive(Clone, Copy)]
struct Trial {
    wal_latency: Duration,
    /// The time that shared appends have lost against `wal_latency`. Faster ones win it back, down to zero, so a long
    /// good period does not hide a later bad one. One append loses at most one latency, so a stall does not end the trial.
    lost: Duration,
    until: Instant,
    /// The backoff that preceded this trial, if any.
    last_backoff: Duration,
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
        if u64::from(self.wal_count) <= OVERLAP_COUNT_MIN {
            return;
        }
        let Ok(mut phase) = self.phase.try_lock() else { return };
        let last_backoff = match *phase {
            Phase::Separate => Duration::ZERO,
            Phase::BackingOff { until, backoff } if until <= now => backoff,
            Phase::Shared(trial) if trial.until <= now => trial.last_backoff,
            Phase::BackingOff { .. } | Phase::Shared(_) => return,
        };
        let until = now + (wal_latency * SHARING_LATENCIES).min(SHARING_MAX);
        *phase = Phase::Shared(Trial { wal_latency, lost: Duration::ZERO, until, last_backoff });
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// Reports a shared append. A shard times one at a time, so a stall counts once per shard.
    pub fn on_shared_append(&self, latency: Duration, now: Instant) {
        let Ok(mut phase) = self.phase.try_lock() else { return };
        let Phase::Shared(trial) = &mut *phase else { return };
        let wal_latency = trial.wal_latency;
        trial.lost = (trial.lost + latency.min(2 * wal_latency)).saturating_sub(wal_latency);
        if trial.lost > wal_latency * LOST_LATENCIES_MAX * self.wal_count {
            let backoff = (trial.last_backoff * BACKOFF_FACTOR)
                .max(wal_latency * BACKOFF_LATENCIES)
                .min(BACKOFF_MAX);
            *phase = Phase::BackingOff { until: now + backoff, backoff };
        } else if trial.until <= now {
            *phase = Phase::Separate;
        } else {
            return;
        }
        self.is_active.store(false, Ordering::Relaxed);
    }
}
