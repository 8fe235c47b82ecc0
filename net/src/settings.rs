//! Bounds and times of a shard's I/O. Immutable for a process.

use jindou_core::budget::Budget;

use crate::{mesh::MeshSettings, ring::Ring};

/// Sizes in bytes, times in milliseconds. The defaults are safe for 2 cores and 4 GB.
#[derive(Clone, Copy, Debug)]
pub struct NetSettings {
    /// The shard's memory budget, for link output.
    pub budget: Budget,
    /// Output that may wait for one connection; with more it is closed (a slow reader costs only
    /// itself).
    pub output_size_max: usize,
    /// Output that may wait for all connections of a shard.
    pub output_total_size_max: usize,
    /// What a connection may hold even when the shard's total is used up.
    pub output_fair_size: usize,
    /// Bytes that one turn takes from all connections; those that come later wait for the next.
    pub inbox_size_max: usize,
    /// Accepts under way at once per listening socket on io_uring, each with a descriptor when it
    /// ends. On epoll one task takes all that wait.
    pub accept_count: usize,
    /// How long a closing connection may take to send what was written to it, and its peer to
    /// close.
    pub close_ms: u64,
    /// How long a client may take nothing of what waits for it.
    pub stall_ms: u32,
    /// How long the TLS handshake of a client may take.
    pub handshake_ms: u64,
    /// TLS handshakes of a shard under way; with more the oldest is cut off. One holds up to about
    /// 100 KiB if its client wants.
    pub handshake_count_max: usize,
    /// How long a drain may take before everything that is open is cut off.
    pub drain_ms: u64,
    /// How long nothing may happen before a drain counts as finished.
    pub quiet_ms: u64,
    /// The shard's ring on io_uring, from [`crate::probe`].
    pub ring: Ring,
    /// The rings between shards.
    pub mesh: MeshSettings,
}

impl Default for NetSettings {
    fn default() -> Self {
        Self {
            budget: Budget::default(),
            output_size_max: 4 << 20,
            output_total_size_max: 256 << 20,
            output_fair_size: 64 << 10,
            inbox_size_max: 512 << 10,
            accept_count: 16,
            close_ms: 3_000,
            stall_ms: 30_000,
            handshake_ms: 10_000,
            handshake_count_max: 1024,
            drain_ms: 6_000,
            quiet_ms: 100,
            ring: Ring::default(),
            mesh: MeshSettings::default(),
        }
    }
}
