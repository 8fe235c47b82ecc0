//! Per-shard I/O limits and timeouts, fixed for the life of the process.

use jindou_core::memory_budget::Budget;

use crate::{mesh::MeshSettings, runtime::uring_size::UringSize};

/// Sizes in bytes, times in milliseconds. The defaults are safe for 2 cores and 4 GB.
#[derive(Clone, Copy, Debug)]
pub struct NetSettings {
    /// The shard's memory budget, for link output.
    pub budget: Budget,
    /// Maximum queued output per connection. A slow consumer that exceeds it is disconnected.
    pub output_size_max: usize,
    /// Maximum queued output across a shard's connections.
    pub output_total_size_max: usize,
    /// Bytes read per turn across all connections.
    pub inbox_size_max: usize,
    /// Concurrent accepts per listener on io_uring; each yields a descriptor. On epoll one task
    /// accepts all.
    pub accept_count: usize,
    /// Timeout for a graceful close: flushing output and waiting for the peer's FIN.
    pub close_ms: u64,
    /// Timeout for a client that stops reading queued output.
    pub stall_ms: u32,
    /// Timeout for each of a client's flights in a TLS handshake.
    pub handshake_ms: u64,
    /// The same timeout while new connections wait for a handshake slot.
    pub handshake_grace_ms: u64,
    /// Concurrent TLS handshakes per shard. A client can make one hold about 100 KiB.
    pub handshake_count_max: usize,
    /// Drain timeout, after which all connections are closed.
    pub drain_ms: u64,
    /// Idle time after which a drain is complete.
    pub quiet_ms: u64,
    /// The shard's ring on io_uring, from [`crate::runtime::probe`].
    pub ring: UringSize,
    /// The rings between shards.
    pub mesh: MeshSettings,
}

impl Default for NetSettings {
    fn default() -> Self {
        Self {
            budget: Budget::default(),
            output_size_max: 4 << 20,
            output_total_size_max: 256 << 20,
            inbox_size_max: 512 << 10,
            accept_count: 16,
            close_ms: 3_000,
            stall_ms: 30_000,
            handshake_ms: 10_000,
            handshake_grace_ms: 2_000,
            handshake_count_max: 1024,
            drain_ms: 6_000,
            quiet_ms: 100,
            ring: UringSize::default(),
            mesh: MeshSettings::default(),
        }
    }
}
