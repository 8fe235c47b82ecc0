//! Metrics with one series per shard.

use jindou_core::request::ShardMetrics;

use super::scrape::{
    IoGetter,
    Kind::{self, Counter, Gauge},
    Scrape, ShardGetter,
};
use crate::node::stats::IoStats;

/// Jindou's own metrics, one series per shard.
const SHARD_METRICS: &[(&str, Kind, ShardGetter, &str)] = &[
    ("jindou_connections", Gauge, |v| v.connections, "Open client connections."),
    ("jindou_sessions", Gauge, |v| v.sessions, "Client connections that are logged in."),
    (
        "jindou_online_users",
        Gauge,
        |v| v.online_users,
        "Online users of the slots led here, wherever they are connected.",
    ),
    (
        "jindou_messages_in_total",
        Counter,
        |v| v.traffic.messages_in,
        "SENDs from clients, including rejected ones. Excludes the HTTP API.",
    ),
    (
        "jindou_messages_out_total",
        Counter,
        |v| v.traffic.messages_out,
        "RECVs to clients, counted per connection and per retransmission.",
    ),
    (
        "jindou_message_bytes_in_total",
        Counter,
        |v| v.traffic.message_bytes_in,
        "Payload bytes of SENDs.",
    ),
    (
        "jindou_message_bytes_out_total",
        Counter,
        |v| v.traffic.message_bytes_out,
        "Frame bytes of RECVs.",
    ),
    ("jindou_frames_in_total", Counter, |v| v.traffic.frames_in, "Frames from clients."),
    ("jindou_frames_out_total", Counter, |v| v.traffic.frames_out, "Frames to clients."),
    ("jindou_bytes_in_total", Counter, |v| v.traffic.bytes_in, "Bytes from clients."),
    ("jindou_bytes_out_total", Counter, |v| v.traffic.bytes_out, "Bytes to clients."),
    ("jindou_unacked_recvs", Gauge, |v| v.unacked, "RECVs awaiting a RECVACK."),
    (
        "jindou_retries_dropped_total",
        Counter,
        |v| v.retries_dropped,
        "Redeliveries dropped because the retry or unacknowledged-message limit was reached.",
    ),
    (
        "jindou_sessions_out_of_step_total",
        Counter,
        |v| v.sessions_out_of_sync,
        "Sessions closed to force a sync after a reordered or possibly lost message.",
    ),
    ("jindou_messages_stored_total", Counter, |v| v.stored, "Messages stored, on every replica."),
    (
        "jindou_message_changes_total",
        Counter,
        |v| v.message_changes,
        "Edits, removals, reactions, pins, receipts and cleared histories, counted by the leader.",
    ),
    (
        "jindou_messages_trimmed_total",
        Counter,
        |v| v.messages_trimmed,
        "Messages trimmed by request or policy, counted by the leader.",
    ),
    (
        "jindou_messages_deduplicated_total",
        Counter,
        |v| v.deduplicated,
        "Duplicate sends acknowledged with the original ID and seq, on every replica.",
    ),
    (
        "jindou_dedupe_cut_total",
        Counter,
        |v| v.dedupe_evicted,
        "Deduplication records evicted before limits.dedupeTimeMax, to save memory.",
    ),
    (
        "jindou_dedupe_bytes",
        Gauge,
        |v| v.dedupe_size,
        "Memory that is budgeted for the deduplication records of all replicas.",
    ),
    (
        "jindou_dedupe_window_seconds",
        Gauge,
        |v| v.dedupe_window_ms / 1_000,
        "Age up to which a retried send is deduplicated: the lowest among the Raft groups led here.",
    ),
    (
        "jindou_proposals_total",
        Counter,
        |v| v.proposals,
        "Raft entries proposed; one may hold many messages.",
    ),
    (
        "jindou_notices",
        Gauge,
        |v| v.webhooks_queued,
        "Webhook events pending on disk in the slots led here.",
    ),
    (
        "jindou_notice_bytes",
        Gauge,
        |v| v.webhook_queue_size,
        "Bytes of pending webhook events, excluding messages.",
    ),
    (
        "jindou_notices_dropped_total",
        Counter,
        |v| v.webhooks_dropped,
        "Webhook events dropped because of age, queue limits, overload or no receiver.",
    ),
    (
        "jindou_shed_total",
        Counter,
        |v| v.shed,
        "Attempts deferred or rejected because a queue was full.",
    ),
    (
        "jindou_slots_leading",
        Gauge,
        |v| v.raft_groups_leading,
        "Raft groups led here, including the metadata group.",
    ),
    ("jindou_connects_total", Counter, |v| v.connects, "Logins accepted."),
    ("jindou_connects_refused_total", Counter, |v| v.connects_rejected, "Logins rejected."),
    (
        "jindou_protocol_errors_total",
        Counter,
        |v| v.protocol_errors,
        "Connections closed for a malformed frame.",
    ),
    ("jindou_channels_cached", Gauge, |v| v.channels_cached, "Channels in memory."),
    ("jindou_users_cached", Gauge, |v| v.users_cached, "Users in memory."),
    ("jindou_streams_cached", Gauge, |v| v.streams_cached, "Streams in memory."),
    (
        "jindou_stream_events_total",
        Counter,
        |v| v.stream_events,
        "Events appended to streams, on every replica.",
    ),
    ("jindou_events_pushed_total", Counter, |v| v.events_pushed, "EVENT frames to clients."),
];

/// Network I/O metrics, one series per shard.
const IO: &[(&str, Kind, IoGetter, &str)] = &[
    ("jindou_accepted_total", Counter, |io| io.accepted, "Client connections accepted."),
    (
        "jindou_refused_total",
        Counter,
        |io| io.rejected,
        "Client and HTTP connections rejected at a connection limit.",
    ),
    (
        "jindou_accept_errors_total",
        Counter,
        |io| io.accept_errors,
        "Failed accept calls on any port.",
    ),
    (
        "jindou_tls_handshakes_failed_total",
        Counter,
        |io| io.handshakes_failed,
        "Client TLS handshakes that ended in an error or a disconnect.",
    ),
    (
        "jindou_tls_handshakes_cut_total",
        Counter,
        |io| io.handshakes_aborted,
        "Client TLS handshakes aborted because the client stalled.",
    ),
    (
        "jindou_closed_slow_total",
        Counter,
        |io| io.closed_slow,
        "Slow consumers disconnected by limits.connectionOutputMax or outputTotalMax.",
    ),
    (
        "jindou_closed_late_total",
        Counter,
        |io| io.closed_late,
        "Connections aborted after the close timeout.",
    ),
    ("jindou_reads_total", Counter, |io| io.reads, "Reads from client sockets."),
    ("jindou_sends_total", Counter, |io| io.sends, "System calls that send to clients."),
    ("jindou_writes_total", Counter, |io| io.writes, "Writes queued; one send may carry many."),
    ("jindou_output_bytes", Gauge, |io| io.output_size, "Bytes queued for clients."),
    ("jindou_turns_total", Counter, |io| io.turns, "Event loop iterations."),
    ("jindou_allocations_total", Counter, |io| io.allocations, "Heap allocations by the shard."),
    ("jindou_wakeups_total", Counter, |io| io.wakeups, "Times the idle event loop was woken."),
    ("jindou_read_pauses_total", Counter, |_| 0, "Deprecated; always 0."),
    ("jindou_envelopes_total", Counter, |io| io.envelopes, "Internal messages to other shards."),
    ("jindou_ring_full_total", Counter, |io| io.ring_full, "Turns with a full queue to a shard."),
    ("jindou_http_accepted_total", Counter, |io| io.http_accepted, "HTTP connections accepted."),
    ("jindou_http_connections", Gauge, |io| io.http_open, "Open connections on all HTTP ports."),
    (
        "jindou_client_api_connections",
        Gauge,
        |io| io.client_api_open,
        "Open connections of the client API, including idle ones.",
    ),
    ("jindou_http_requests_total", Counter, |io| io.http_requests, "HTTP requests served."),
    ("jindou_link_bytes_in_total", Counter, |io| io.link_bytes_in, "Bytes from other nodes."),
    ("jindou_link_bytes_out_total", Counter, |io| io.link_bytes_out, "Bytes to other nodes."),
    ("jindou_link_frames_in_total", Counter, |io| io.link_frames_in, "Frames from other nodes."),
    ("jindou_link_frames_out_total", Counter, |io| io.link_frames_out, "Frames to other nodes."),
    (
        "jindou_link_refusals_total",
        Counter,
        |io| io.link_rejections,
        "Connections rejected on the peer port.",
    ),
];

pub(super) fn put(
    page: &Scrape,
    shards: &[ShardMetrics],
    io: &[IoStats],
) -> prometheus::Result<()> {
    for (name, kind, value, help) in SHARD_METRICS {
        page.put_by_shard(name, *kind, help, shards.iter().map(value))?;
    }
    for (name, kind, value, help) in IO {
        page.put_by_shard(name, *kind, help, io.iter().map(value))?;
    }
    Ok(())
}
