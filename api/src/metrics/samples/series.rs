//! The sampled series and their derivation from a node's counters.

use Measure::{Gauge, Percentile, Rate};
use jindou_core::{request::ShardMetrics, util::histogram::LatencyHistogram};

use super::ring::Aggregate;
use crate::{
    client::limits::ClientStats,
    node::stats::{IoStats, ProcessStats, RECVACK_SIZE},
};

/// The counters of a node at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    pub(super) mono_ms: u64,
    pub(super) shards: Vec<ShardMetrics>,
    pub(super) io: Vec<IoStats>,
    pub(super) process: ProcessStats,
    pub(super) client: ClientStats,
    /// The largest follower lag in entries, across locally led groups.
    pub(super) lag: u64,
}

impl Counts {
    fn sum(&self, value: fn(&ShardMetrics) -> u64) -> u64 {
        self.shards.iter().map(value).sum()
    }

    fn sum_io(&self, value: fn(&IoStats) -> u64) -> u64 {
        self.io.iter().map(value).sum()
    }

    fn durations(&self, of: fn(&ShardMetrics) -> &LatencyHistogram) -> LatencyHistogram {
        self.shards.iter().map(of).fold(LatencyHistogram::default(), |all, some| all.merge(some))
    }
}

/// The derivation of a series.
#[derive(Clone, Copy)]
pub(super) enum Measure {
    /// The current value.
    Gauge(fn(&Counts) -> f64),
    /// A counter's increase per second.
    Rate(fn(&Counts) -> u64),
    /// A latency percentile in microseconds.
    Percentile(fn(&Counts) -> LatencyHistogram, u64),
}

/// Precision loss is harmless: samples keep only 24 bits.
fn float(value: u64) -> f64 {
    value as f64
}

/// All series, in the order in which samples hold them.
pub(super) const SERIES: &[(&str, Measure)] = &[
    ("connections", Gauge(|c| float(c.sum(|v| v.connections)))),
    ("users", Gauge(|c| float(c.sum(|v| v.online_users)))),
    ("devices", Gauge(|c| float(c.sum(|v| v.sessions)))),
    ("send_packets", Rate(|c| c.sum(|v| v.traffic.messages_in))),
    ("send_bytes", Rate(|c| c.sum(|v| v.traffic.message_bytes_in))),
    ("sendack_packets", Rate(|c| c.sum(|v| v.sendacks))),
    ("sendack_bytes", Rate(|c| c.sum(|v| v.sendack_bytes))),
    ("recv_packets", Rate(|c| c.sum(|v| v.traffic.messages_out))),
    ("recv_bytes", Rate(|c| c.sum(|v| v.traffic.message_bytes_out))),
    ("recvack_packets", Rate(|c| c.sum(|v| v.recvacks))),
    ("recvack_bytes", Rate(|c| c.sum(|v| v.recvacks * RECVACK_SIZE))),
    ("conn_packets", Rate(|c| c.sum(|v| v.connect_frames))),
    ("conn_bytes", Rate(|c| c.sum(|v| v.connect_bytes))),
    ("connack_packets", Rate(|c| c.sum(|v| v.connects + v.connects_rejected))),
    ("connack_bytes", Rate(|c| c.sum(|v| v.connack_bytes))),
    ("ping_packets", Rate(|c| c.sum(|v| v.pings))),
    ("ping_bytes", Rate(|c| c.sum(|v| v.pings))),
    ("pong_packets", Rate(|c| c.sum(|v| v.pings))),
    ("pong_bytes", Rate(|c| c.sum(|v| v.pings))),
    ("intranet_in", Rate(|c| c.sum_io(|io| io.link_bytes_in))),
    ("intranet_out", Rate(|c| c.sum_io(|io| io.link_bytes_out))),
    ("extranet_in", Rate(|c| c.sum(|v| v.traffic.bytes_in))),
    ("extranet_out", Rate(|c| c.sum(|v| v.traffic.bytes_out))),
    ("memory", Gauge(|c| float(c.process.resident_size))),
    ("threads", Gauge(|c| float(c.process.threads))),
    ("cpu_percent", Gauge(|c| c.process.cpu_percent)),
    ("open_files", Gauge(|c| float(c.process.open_fds))),
    ("proposes", Rate(|c| c.sum(|v| v.proposals))),
    ("proposes_under_500ms", Rate(|c| c.sum(|v| v.proposals_prompt))),
    ("proposes_over_500ms", Rate(|c| c.sum(|v| v.proposals_late))),
    ("proposes_failed", Rate(|c| c.sum(|v| v.proposals_failed))),
    ("cluster_in_packets", Rate(|c| c.sum_io(|io| io.link_frames_in))),
    ("cluster_in_bytes", Rate(|c| c.sum_io(|io| io.link_bytes_in))),
    ("cluster_out_packets", Rate(|c| c.sum_io(|io| io.link_frames_out))),
    ("cluster_out_bytes", Rate(|c| c.sum_io(|io| io.link_bytes_out))),
    ("raft_in_packets", Rate(|c| c.sum_io(|io| io.raft_frames_in))),
    ("raft_in_bytes", Rate(|c| c.sum_io(|io| io.raft_bytes_in))),
    ("raft_out_packets", Rate(|c| c.sum_io(|io| io.raft_frames_out))),
    ("raft_out_bytes", Rate(|c| c.sum_io(|io| io.raft_bytes_out))),
    ("channels_active", Gauge(|c| float(c.sum(|v| v.channels_cached)))),
    ("ack_p50_us", Percentile(|c| c.durations(|v| &v.acks), 50)),
    ("ack_p99_us", Percentile(|c| c.durations(|v| &v.acks), 99)),
    ("commit_p99_us", Percentile(|c| c.durations(|v| &v.commits), 99)),
    ("fsync_p99_us", Percentile(|c| c.process.fsyncs, 99)),
    ("queue_depth", Gauge(|c| float(c.sum(|v| v.sends_waiting)))),
    ("lag_entries", Gauge(|c| float(c.lag))),
    ("refused", Rate(rejected)),
    ("refused_sends", Rate(|c| c.sum(|v| v.sends_rejected))),
    ("refused_logins", Rate(|c| c.sum(|v| v.connects_rejected))),
    ("refused_connections", Rate(|c| c.sum_io(|io| io.rejected))),
    ("refused_busy", Rate(|c| c.sum(|v| v.shed))),
    ("disk_free", Gauge(|c| float(c.process.volume_free))),
    ("client_api_connections", Gauge(|c| float(c.sum_io(|io| io.client_api_open)))),
    ("client_api_requests", Rate(|c| c.client.requests)),
    ("client_api_limited", Rate(|c| c.client.limited)),
    ("client_api_unavailable", Rate(|c| c.client.unavailable)),
    ("client_api_p99_us", Percentile(|c| c.client.durations, 99)),
    ("sends", Rate(|c| c.sum(|v| v.acks.total()))),
    ("cpu_throttled_us", Rate(|c| c.process.cpu_throttled_us)),
    ("cpu_wait_us", Rate(|c| c.process.cpu_wait_us)),
];

fn rejected(counts: &Counts) -> u64 {
    let of_shards = counts.sum(|v| v.sends_rejected + v.connects_rejected + v.shed);
    of_shards + counts.sum_io(|io| io.rejected)
}

/// The index of a series within a sample.
pub(super) fn index_of(name: &str) -> Option<usize> {
    SERIES.iter().position(|(known, _)| *known == name)
}

/// The downsampling function of a series. Latencies use the maximum.
pub(super) fn fold(series: usize) -> Aggregate {
    match SERIES.get(series) {
        Some((_, Percentile(..))) => Aggregate::Max,
        Some((_, Gauge(_) | Rate(_))) | None => Aggregate::Mean,
    }
}

/// Computes a sample from two counter snapshots.
pub(super) fn sample(before: &Counts, now: &Counts) -> Vec<f32> {
    let elapsed_s = float(now.mono_ms.saturating_sub(before.mono_ms).max(1)) / 1_000.0;
    let value = |of: &Measure| match of {
        Gauge(value) => value(now),
        Rate(count) => float(count(now).saturating_sub(count(before))) / elapsed_s,
        Percentile(of, percent) => {
            of(now).since(&of(before)).percentile(*percent).map_or(f64::NAN, float)
        }
    };
    SERIES.iter().map(|(_, of)| narrow(value(of))).collect()
}

#[expect(clippy::cast_possible_truncation, reason = "charts need no more digits")]
fn narrow(value: f64) -> f32 {
    value as f32
}
