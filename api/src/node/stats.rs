//! The process and I/O statistics that a node reports.

use jindou_core::util::histogram::LatencyHistogram;

/// The certificates in use. Expiry times are Unix seconds, or 0 without a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CertificateStats {
    pub client_expiry: u64,
    pub cluster_expiry: u64,
    pub cluster_ca_expiry: u64,
    /// Whether the files on disk were rejected.
    pub reload_failed: bool,
}

/// Process statistics. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// Unix ms when the process started.
    pub started_ms: i64,
    /// Resident memory.
    pub resident_size: u64,
    /// Virtual memory.
    pub virtual_size: u64,
    /// Allocated memory, or the resident size if unknown.
    pub allocated_size: u64,
    /// User and system time since the start, in seconds.
    pub cpu_seconds: f64,
    /// Recent CPU usage as a percentage of one core.
    pub cpu_percent: f64,
    /// The time for which a cgroup's CPU limit has stopped the process, summed over CPUs.
    pub cpu_throttled_us: u64,
    /// The time that a shard has waited for a CPU since the start, averaged over the shards.
    pub cpu_wait_us: u64,
    /// Open file descriptors.
    pub open_fds: u64,
    /// The file descriptor limit.
    pub fds_max: u64,
    pub threads: u64,
    /// Bytes of the data directory.
    pub disk_size: u64,
    /// The size of the data directory's file system; 0 until measured.
    pub volume_size: u64,
    /// The space available to this process there.
    pub volume_free: u64,
    /// Bytes that this process has written to disk.
    pub written_size: u64,
    /// Bytes that the background scrub has verified.
    pub scrubbed_size: u64,
    /// Files that failed their last verification.
    pub corrupt_files: u64,
    /// When the scrub last completed a pass, in Unix seconds; 0: never.
    pub scrubbed_at: u64,
    /// The age of the oldest removal that may still be in a file, rounded up; 0: none.
    pub purge_lag_s: u64,
    /// Raft groups whose channel index is still being built.
    pub unindexed_groups: u64,
    /// Raft log commit latencies, including fsync.
    pub fsyncs: LatencyHistogram,
    /// Raft log appends that bypassed the write-ahead logs.
    pub shared_appends: u64,
    /// Whether sockets are served by io_uring (else epoll).
    pub io_uring: bool,
    /// Log lines that were dropped, because a disk or a pipe was too slow or failed.
    pub log_dropped: u64,
    pub certificates: CertificateStats,
    pub webhooks: WebhookStats,
    pub plugins: PluginStats,
    /// Failed datasource requests; each is retried.
    pub datasource_failures: u64,
    /// Hook requests that returned no verdict.
    pub hook_failures: u64,
}

/// Webhook counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WebhookStats {
    /// Events delivered. Each is a message, a recipient list or a status change.
    pub delivered: u64,
    /// Failed requests; each is retried.
    pub failures: u64,
    /// Events dropped after their retry period.
    pub dropped: u64,
}

/// Plugin counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PluginStats {
    /// Messages delivered to plugins.
    pub delivered: u64,
    /// Messages dropped before delivery.
    pub missed: u64,
    /// Gauge: bytes queued for plugins.
    pub waiting_size: u64,
    /// Gauge: plugins that are not connected or not responding.
    pub unavailable: u64,
    /// Requests from plugins.
    pub calls: u64,
    /// Requests rejected because too many were in flight.
    pub calls_rejected: u64,
}

/// A shard's socket and ring statistics. Counters are cumulative since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IoStats {
    pub accepted: u64,
    /// Connections rejected at accept because of a limit.
    pub rejected: u64,
    /// Accepts that failed: no descriptors, no memory.
    pub accept_errors: u64,
    /// Connections closed because their unsent output exceeded its limit.
    pub closed_slow: u64,
    /// Connections aborted after the close timeout.
    pub closed_late: u64,
    /// Client TLS handshakes aborted because the client stalled.
    pub handshakes_aborted: u64,
    pub handshakes_failed: u64,
    /// Reads from clients.
    pub reads: u64,
    /// Send system calls (or ring entries) to clients.
    pub sends: u64,
    /// Writes requested by the core; one send may carry many.
    pub writes: u64,
    /// Gauge: bytes queued for clients.
    pub output_size: u64,
    /// Turns of the loop.
    pub turns: u64,
    pub turn_durations: Histogram,
    /// Heap allocations of the shard's thread.
    pub allocations: u64,
    /// Times that another thread woke the parked shard.
    pub wakeups: u64,
    /// Envelopes sent to other shards.
    pub envelopes: u64,
    /// Turns in which a ring to another shard was full.
    pub ring_full: u64,
    pub http_accepted: u64,
    /// Gauge: HTTP connections open.
    pub http_open: u64,
    /// Gauge: those of the client API.
    pub client_api_open: u64,
    pub http_requests: u64,
    pub http_durations: LatencyHistogram,
    /// Bytes from other nodes.
    pub link_bytes_in: u64,
    /// Bytes to other nodes.
    pub link_bytes_out: u64,
    /// Gauge: bytes queued for peers.
    pub link_output_size: u64,
    /// Frames from other nodes, of any kind.
    pub link_frames_in: u64,
    /// Frames to other nodes, of any kind.
    pub link_frames_out: u64,
    /// Raft frames received.
    pub raft_frames_in: u64,
    /// Raft frames sent.
    pub raft_frames_out: u64,
    /// Raft frame body bytes received.
    pub raft_bytes_in: u64,
    /// Raft frame body bytes sent.
    pub raft_bytes_out: u64,
    /// Inbound peer links rejected.
    pub link_rejections: u64,
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Upper bounds in microseconds, with cumulative counts.
    pub buckets: Vec<(u64, u64)>,
    pub count: u64,
    pub sum_us: u64,
}

/// A RECVACK of a binary client has this many bytes.
pub(crate) const RECVACK_SIZE: u64 = 14;
