//! Per-shard I/O counters.
//!
//! Each counter has one writer thread, so an increment needs no lock prefix. It is as cheap as a
//! `Cell`, yet readable by the shard that renders the metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use jindou_core::util::histogram::AtomicHistogram;

/// A number with one writer and any number of readers.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Only the shard's thread may call this: concurrent increments can be lost.
    pub(crate) fn add(&self, count: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(count), Relaxed);
    }

    /// Decrements a gauge. The restriction of [`Counter::add`] applies.
    pub(crate) fn sub(&self, count: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_sub(count), Relaxed);
    }

    /// Sets a gauge, or a count that is kept elsewhere.
    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    /// Adds from any thread.
    pub(crate) fn add_shared(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }
}

/// A histogram of turn durations, with one writer.
#[derive(Debug, Default)]
pub struct TurnDurations {
    /// One per bound, and one for longer turns. Not cumulative.
    buckets: [Counter; Self::BOUNDS_US.len() + 1],
    sum_us: Counter,
}

impl TurnDurations {
    /// Inclusive upper bounds of the buckets, in microseconds.
    pub const BOUNDS_US: [u64; 8] = [100, 1_000, 5_000, 10_000, 20_000, 50_000, 200_000, 1_000_000];

    pub(crate) fn record(&self, us: u64) {
        let index = Self::BOUNDS_US.iter().take_while(|bound| us > **bound).count();
        if let Some(bucket) = self.buckets.get(index) {
            bucket.add(1);
        }
        self.sum_us.add(us);
    }

    /// Each bound in microseconds, with the number of turns that took at most that long.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        Self::BOUNDS_US.into_iter().zip(&self.buckets).scan(0, |count, (bound, bucket)| {
            *count += bucket.get();
            Some((bound, *count))
        })
    }

    /// All turns. Read it after [`Self::cumulative`], so that it is not below a bucket.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(Counter::get).sum()
    }

    pub fn sum_us(&self) -> u64 {
        self.sum_us.get()
    }
}

/// One shard's counters. Cumulative since startup unless marked as gauges.
#[derive(Debug, Default)]
pub struct Counters {
    pub accepted: Counter,
    /// Connections rejected by a connection limit.
    pub rejected: Counter,
    /// Accepts that failed (out of descriptors or memory).
    pub accept_errors: Counter,
    /// Gauge: client connections open.
    pub open: Counter,
    /// Connections closed for exceeding an output limit.
    pub closed_slow: Counter,
    /// Connections whose graceful close timed out.
    pub closed_late: Counter,
    /// TLS handshakes aborted because the client stalled.
    pub handshakes_aborted: Counter,
    /// Client TLS handshakes that ended in an error or a disconnect.
    pub handshakes_failed: Counter,
    /// Bytes read from clients.
    pub bytes_in: Counter,
    /// Bytes sent to clients.
    pub bytes_out: Counter,
    /// Client reads that returned data.
    pub reads: Counter,
    /// Sends to clients. `writes / sends` is the coalescing ratio.
    pub sends: Counter,
    /// `Write` effects.
    pub writes: Counter,
    /// Gauge: bytes queued for clients.
    pub output_size: Counter,
    /// Turns of the driver.
    pub turns: Counter,
    /// Durations of the turns that stepped the machine: the step, its effects and the flush.
    pub turn_durations: TurnDurations,
    /// Steps of the machine.
    pub steps: Counter,
    /// Heap allocations of the shard's thread. Set by the machine, because this crate does not know the allocator.
    pub allocations: Counter,
    /// Times that the shard was parked and another thread woke it.
    pub wakeups: Counter,
    /// Envelopes sent to other shards.
    pub envelopes_out: Counter,
    /// Envelopes received from other shards.
    pub envelopes_in: Counter,
    /// Turns in which a ring was full, so that envelopes stayed with their sender.
    pub ring_full: Counter,
    pub http_accepted: Counter,
    /// Gauge: HTTP connections open.
    pub http_open: Counter,
    /// Gauge: those on public listeners.
    pub public_http_open: Counter,
    pub http_requests: Counter,
    /// Time from the headers of a request to its response being ready.
    pub http_durations: AtomicHistogram,
    /// Gauge: open outgoing links.
    pub links_open: Counter,
    /// Gauge: open incoming links.
    pub links_accepted: Counter,
    /// Links rejected by this shard.
    pub link_rejections: Counter,
    /// Bytes read from links.
    pub link_bytes_in: Counter,
    /// Bytes sent on links.
    pub link_bytes_out: Counter,
    /// Gauge: bytes queued on links.
    pub link_output_size: Counter,
    /// Frames read from links, of any kind.
    pub link_frames_in: Counter,
    /// Frames queued for links, of any kind.
    pub link_frames_out: Counter,
    /// Raft requests and responses read.
    pub link_raft_frames_in: Counter,
    /// Raft requests and responses queued.
    pub link_raft_frames_out: Counter,
    /// Body bytes of Raft frames read.
    pub link_raft_bytes_in: Counter,
    /// Body bytes of Raft frames queued.
    pub link_raft_bytes_out: Counter,
}
