//! Metrics under WuKongIM v2's names, for existing dashboards.

use jindou_core::request::ShardMetrics;
use prometheus::Opts;

use super::scrape::{
    IoGetter,
    Kind::{self, Counter, Gauge},
    Scrape, ShardGetter,
};
use crate::node::stats::{IoStats, ProcessStats, RECVACK_SIZE};

/// v2's application, system, cluster and database metrics, summed over shards.
const V2: &[(&str, Kind, ShardGetter, &str)] = &[
    ("app_conn_count_total", Gauge, |v| v.connections, "Open client connections."),
    ("app_online_user_count_total", Gauge, |v| v.online_users, "Users online."),
    ("app_online_device_count_total", Gauge, |v| v.sessions, "Devices online."),
    ("app_send_packet_count_total", Counter, |v| v.traffic.messages_in, "SENDs."),
    (
        "app_send_packet_bytes_total",
        Counter,
        |v| v.traffic.message_bytes_in,
        "Payload bytes of SENDs.",
    ),
    ("app_recv_packet_count_total", Counter, |v| v.traffic.messages_out, "RECVs."),
    ("app_recv_packet_bytes_total", Counter, |v| v.traffic.message_bytes_out, "Bytes of RECVs."),
    (
        "app_connack_packet_count_total",
        Counter,
        |v| v.connects.saturating_add(v.connects_rejected),
        "CONNACKs.",
    ),
    ("app_conn_packet_count_total", Counter, |v| v.connect_frames, "CONNECTs."),
    ("app_sendack_packet_count_total", Counter, |v| v.sendacks, "SENDACKs."),
    ("app_sendack_packet_bytes_total", Counter, |v| v.sendack_bytes, "Bytes of SENDACKs."),
    ("app_recvack_packet_count_total", Counter, |v| v.recvacks, "RECVACKs."),
    (
        "app_recvack_packet_bytes_total",
        Counter,
        |v| v.recvacks * RECVACK_SIZE,
        "Bytes of RECVACKs of binary clients.",
    ),
    ("app_conn_packet_bytes_total", Counter, |v| v.connect_bytes, "Bytes of CONNECTs."),
    ("app_connack_packet_bytes_total", Counter, |v| v.connack_bytes, "Bytes of CONNACKs."),
    ("app_ping_count_total", Counter, |v| v.pings, "PINGs."),
    ("app_ping_bytes_total", Counter, |v| v.pings, "Bytes of PINGs, one each."),
    ("app_pong_count_total", Counter, |v| v.pings, "PONGs."),
    ("app_pong_bytes_total", Counter, |v| v.pings, "Bytes of PONGs, one each."),
    ("system_extranet_incoming_bytes_total", Counter, |v| v.traffic.bytes_in, "Client bytes in."),
    ("system_extranet_outgoing_bytes_total", Counter, |v| v.traffic.bytes_out, "Client bytes out."),
    ("cluster_channel_active_count", Gauge, |v| v.channels_cached, "Channels in memory."),
    ("cluster_channel_propose_count_total", Counter, |v| v.proposals, "Raft entries proposed."),
    (
        "cluster_channel_propose_failed_count_total",
        Counter,
        |v| v.proposals_failed,
        "Raft entries that failed, or whose outcome is not known.",
    ),
    (
        "cluster_channel_propose_latency_under_500ms_total",
        Counter,
        |v| v.proposals_prompt,
        "Raft entries applied within 500 ms.",
    ),
    (
        "cluster_channel_propose_latency_over_500ms_total",
        Counter,
        |v| v.proposals_late,
        "Raft entries applied after more than 500 ms.",
    ),
    ("db_message_append_batch_count_total", Counter, |v| v.proposals, "Raft entries proposed."),
];

/// v2's peer traffic metrics, summed over shards. As in v2, channel traffic means Raft traffic.
const V2_LINKS: &[(&str, IoGetter, &str)] = &[
    (
        "system_intranet_incoming_bytes_total",
        |io| io.link_bytes_in,
        "Bytes from peers. Unlike in v2, includes Raft.",
    ),
    (
        "system_intranet_outgoing_bytes_total",
        |io| io.link_bytes_out,
        "Bytes to peers. Unlike in v2, includes Raft.",
    ),
    ("cluster_msg_incoming_bytes_total", |io| io.link_bytes_in, "Bytes from other nodes."),
    ("cluster_msg_incoming_count_total", |io| io.link_frames_in, "Frames from other nodes."),
    ("cluster_msg_outgoing_bytes_total", |io| io.link_bytes_out, "Bytes to other nodes."),
    ("cluster_msg_outgoing_count_total", |io| io.link_frames_out, "Frames to other nodes."),
    (
        "cluster_channel_msg_incoming_bytes_total",
        |io| io.raft_bytes_in,
        "Raft payload bytes received.",
    ),
    ("cluster_channel_msg_incoming_count_total", |io| io.raft_frames_in, "Raft frames received."),
    (
        "cluster_channel_msg_outgoing_bytes_total",
        |io| io.raft_bytes_out,
        "Raft payload bytes sent.",
    ),
    ("cluster_channel_msg_outgoing_count_total", |io| io.raft_frames_out, "Raft frames sent."),
    (
        "cluster_msg_sync_incoming_bytes_total",
        |io| io.raft_bytes_in,
        "Raft payload bytes received.",
    ),
    ("cluster_msg_sync_incoming_count_total", |io| io.raft_frames_in, "Raft frames received."),
    ("cluster_msg_sync_outgoing_bytes_total", |io| io.raft_bytes_out, "Raft payload bytes sent."),
    ("cluster_msg_sync_outgoing_count_total", |io| io.raft_frames_out, "Raft frames sent."),
];

/// v2's metrics that are not tracked here: forwarded SENDs (also zero in v2), peer pings and Go's
/// garbage collector.
const ALWAYS_ZERO: &[&str] = &[
    "cluster_msg_ping_incoming_bytes_total",
    "cluster_msg_ping_incoming_count_total",
    "cluster_msg_ping_outgoing_bytes_total",
    "cluster_msg_ping_outgoing_count_total",
    "go_gc_duration_seconds_count",
    "cluster_sendpacket_incoming_bytes_total",
    "cluster_sendpacket_incoming_count_total",
    "cluster_sendpacket_outgoing_bytes_total",
    "cluster_sendpacket_outgoing_count_total",
];

/// A series of v2's exporter, with its labels.
fn v2(name: &str, help: &str) -> Opts {
    Opts::new(name, help)
        .const_label("otel_scope_name", "metrics")
        .const_label("otel_scope_version", "")
}

pub(super) fn put(
    page: &Scrape,
    shards: &[ShardMetrics],
    io: &[IoStats],
    process: &ProcessStats,
) -> prometheus::Result<()> {
    for (name, kind, value, help) in V2 {
        page.put(v2(name, help), *kind, shards.iter().map(value).sum())?;
    }
    for (name, value, help) in V2_LINKS {
        page.put(v2(name, help), Counter, io.iter().map(value).sum())?;
    }
    for name in ALWAYS_ZERO {
        page.put(v2(name, "Always 0."), Counter, 0)?;
    }
    page.put(
        v2("db_disk_space_usage", "Size of the data directory in bytes, measured every 15 s."),
        Gauge,
        process.disk_size,
    )?;
    page.put_float(
        v2("system_cpu_percent_total", "CPU usage as a percentage of one core."),
        Gauge,
        process.cpu_percent,
    )
}
