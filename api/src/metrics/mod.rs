//! The Prometheus endpoint: GET /metrics on the manager port (docs/reference/metrics.md). Shards keep plain
//! counters, which are rendered only here.
//!
//! Where the value is available, v2's metric names and its exporter's two labels are preserved for
//! existing dashboards. `jindou_*` metrics have one series per shard; cluster metrics have one per
//! peer or per node.

mod cluster;
mod disk_space;
mod flow;
mod hooks;
mod rejections;
pub(crate) mod samples;
mod turns;
pub(crate) mod varz;

use http::{HeaderValue, StatusCode};
use jindou_core::request::ShardMetrics;
use prometheus::{
    Encoder as _, Opts, Registry, TextEncoder,
    core::{AtomicU64, GenericCounter, GenericGauge},
};

use crate::{
    api::Api,
    cluster::stats::ClusterStats,
    node::{HealthError, IoStats, ProcessStats},
    protocol::types::HttpResponse,
    settings::ApiSettings,
};

/// A RECVACK of a binary client has this many bytes.
pub(crate) const RECVACK_SIZE: u64 = 14;

/// v2's content type for metrics.
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// The Prometheus metric type.
#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
}

use Kind::{Counter, Gauge};

/// v2's application, system, cluster and database metrics, summed over shards.
type ShardGetter = fn(&ShardMetrics) -> u64;

const V2: &[(&str, Kind, ShardGetter, &str)] = &[
    ("app_conn_count_total", Gauge, |v| v.connections, "Open client connections."),
    ("app_online_user_count_total", Gauge, |v| v.online_users, "Users online."),
    ("app_online_device_count_total", Gauge, |v| v.sessions, "Devices online."),
    ("app_send_packet_count_total", Counter, |v| v.traffic.messages_in, "SENDs."),
    ("app_send_packet_bytes_total", Counter, |v| v.traffic.message_bytes_in, "Payload bytes."),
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

/// Jindou's own metrics, one series per shard.
const SHARD_METRICS: &[(&str, Kind, ShardGetter, &str)] = &[
    ("jindou_connections", Gauge, |v| v.connections, "Open client connections."),
    ("jindou_sessions", Gauge, |v| v.sessions, "Client connections that are logged in."),
    ("jindou_online_users", Gauge, |v| v.online_users, "Online users of the slots led here."),
    ("jindou_messages_in_total", Counter, |v| v.traffic.messages_in, "Messages from clients."),
    ("jindou_messages_out_total", Counter, |v| v.traffic.messages_out, "Messages to clients."),
    ("jindou_message_bytes_in_total", Counter, |v| v.traffic.message_bytes_in, "Payload bytes."),
    ("jindou_message_bytes_out_total", Counter, |v| v.traffic.message_bytes_out, "Bytes of RECVs."),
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
        "jindou_messages_deduplicated_total",
        Counter,
        |v| v.deduplicated,
        "Duplicate sends acknowledged with the original ID and seq, on every replica.",
    ),
    (
        "jindou_dedupe_cut_total",
        Counter,
        |v| v.dedupe_evicted,
        "Deduplication records evicted early; a retry of such a send is stored again.",
    ),
    ("jindou_proposals_total", Counter, |v| v.proposals, "Raft entries proposed."),
    ("jindou_notices", Gauge, |v| v.webhooks_queued, "Pending webhook events."),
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
        "Webhook events dropped because of age, queue limits or overload.",
    ),
    (
        "jindou_shed_total",
        Counter,
        |v| v.shed,
        "Work deferred or rejected because a queue was full.",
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

type IoGetter = fn(&IoStats) -> u64;

/// Network I/O metrics, one series per shard.
const IO: &[(&str, Kind, IoGetter, &str)] = &[
    ("jindou_accepted_total", Counter, |io| io.accepted, "Client connections accepted."),
    (
        "jindou_refused_total",
        Counter,
        |io| io.rejected,
        "Connections rejected at the connection limit.",
    ),
    ("jindou_accept_errors_total", Counter, |io| io.accept_errors, "Accepts that failed."),
    (
        "jindou_tls_handshakes_cut_total",
        Counter,
        |io| io.handshakes_aborted,
        "Client TLS handshakes aborted by the timeout or concurrency limit.",
    ),
    ("jindou_closed_slow_total", Counter, |io| io.closed_slow, "Slow consumers disconnected."),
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
    ("jindou_wakeups_total", Counter, |io| io.wakeups, "Times the idle event loop was woken."),
    (
        "jindou_read_pauses_total",
        Counter,
        |io| io.pauses,
        "Read pauses used to batch client input.",
    ),
    ("jindou_envelopes_total", Counter, |io| io.envelopes, "Internal messages to other shards."),
    ("jindou_ring_full_total", Counter, |io| io.ring_full, "Turns with a full queue to a shard."),
    ("jindou_http_accepted_total", Counter, |io| io.http_accepted, "HTTP connections accepted."),
    ("jindou_http_connections", Gauge, |io| io.http_open, "HTTP connections open."),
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

/// v2's peer traffic metrics, summed over shards. As in v2, channel traffic means Raft traffic.
const V2_LINKS: &[(&str, IoGetter, &str)] = &[
    ("system_intranet_incoming_bytes_total", |io| io.link_bytes_in, "Bytes from other nodes."),
    ("system_intranet_outgoing_bytes_total", |io| io.link_bytes_out, "Bytes to other nodes."),
    ("cluster_msg_incoming_bytes_total", |io| io.link_bytes_in, "Bytes from other nodes."),
    ("cluster_msg_incoming_count_total", |io| io.link_frames_in, "Frames from other nodes."),
    ("cluster_msg_outgoing_bytes_total", |io| io.link_bytes_out, "Bytes to other nodes."),
    ("cluster_msg_outgoing_count_total", |io| io.link_frames_out, "Frames to other nodes."),
    ("cluster_channel_msg_incoming_bytes_total", |io| io.raft_bytes_in, "Bytes of Raft's frames."),
    ("cluster_channel_msg_incoming_count_total", |io| io.raft_frames_in, "Raft's frames."),
    ("cluster_channel_msg_outgoing_bytes_total", |io| io.raft_bytes_out, "Bytes of Raft's frames."),
    ("cluster_channel_msg_outgoing_count_total", |io| io.raft_frames_out, "Raft's frames."),
    ("cluster_msg_sync_incoming_bytes_total", |io| io.raft_bytes_in, "Bytes of Raft's frames."),
    ("cluster_msg_sync_incoming_count_total", |io| io.raft_frames_in, "Raft's frames."),
    ("cluster_msg_sync_outgoing_bytes_total", |io| io.raft_bytes_out, "Bytes of Raft's frames."),
    ("cluster_msg_sync_outgoing_count_total", |io| io.raft_frames_out, "Raft's frames."),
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

/// GET /metrics.
pub(crate) async fn metrics(api: &Api) -> HttpResponse {
    let shards = match varz::shard_stats(api).await {
        Ok(shards) => shards,
        // Fail the scrape rather than report partial data, so that the gap is visible.
        Err(refusal) => {
            let text = refusal.to_string();
            return HttpResponse::text(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
        }
    };
    let stats = match api.node.cluster_stats().await {
        Ok(stats) => stats,
        Err(text) => return HttpResponse::text(StatusCode::SERVICE_UNAVAILABLE, TEXT, text),
    };
    let (io, process) = (api.node.io(), api.node.process());
    match render(&shards, &stats, &io, &process, api.node.health().error, &api.settings) {
        Ok(text) => HttpResponse::text(StatusCode::OK, TEXT, text),
        Err(error) => {
            HttpResponse::text(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string())
        }
    }
}

fn render(
    shards: &[ShardMetrics],
    stats: &ClusterStats,
    io: &[IoStats],
    process: &ProcessStats,
    error: Option<HealthError>,
    settings: &ApiSettings,
) -> prometheus::Result<Vec<u8>> {
    let (attempts, version) = (&settings.login.attempts, &settings.version.version);
    let page = Scrape { registry: Registry::new() };
    for (name, kind, value, help) in V2 {
        page.put(v2(name, help), *kind, shards.iter().map(value).sum())?;
    }
    for (name, value, help) in V2_LINKS {
        page.put(v2(name, help), Counter, io.iter().map(value).sum())?;
    }
    for name in ALWAYS_ZERO {
        page.put(v2(name, "Always 0."), Counter, 0)?;
    }
    page.put(v2("db_disk_space_usage", "Bytes of the data directory."), Gauge, process.disk_size)?;
    page.put_float(
        v2("system_cpu_percent_total", "CPU usage as a percentage of one core."),
        Gauge,
        process.cpu_percent,
    )?;
    for (name, kind, value, help) in SHARD_METRICS {
        page.put_by_shard(name, *kind, help, shards.iter().map(value))?;
    }
    for (name, kind, value, help) in IO {
        page.put_by_shard(name, *kind, help, io.iter().map(value))?;
    }
    cluster::put(&page, stats)?;
    for (name, value, help) in [
        ("jindou_healthy", error.is_none().into(), "1: this node can serve."),
        (
            "jindou_disk_stalled",
            (error == Some(HealthError::DiskStalled)).into(),
            "1: writes hang.",
        ),
        ("jindou_scrub_corrupt_files", process.corrupt_files, "Files that failed verification."),
        ("jindou_scrub_last_pass_timestamp_seconds", process.scrubbed_at, "End of the last pass."),
        ("jindou_disk_free_bytes", process.volume_free, "Free space for the data directory."),
        (
            "jindou_disk_size_bytes",
            process.volume_size,
            "Size of the data directory's file system.",
        ),
    ] {
        page.put(Opts::new(name, help), Gauge, value)?;
    }
    for (name, value, help) in [
        ("jindou_scrub_bytes_total", process.scrubbed_size, "Bytes that the scrub has verified."),
        ("jindou_disk_written_bytes_total", process.written_size, "Bytes written to disks."),
        ("jindou_log_fsyncs_total", process.fsyncs.total(), "Raft log commits, one fsync each."),
    ] {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    rejections::put(&page, shards, attempts)?;
    flow::put(&page, shards, io, settings)?;
    disk_space::put(&page, shards)?;
    hooks::put(&page, shards)?;
    let (logins_failed, logins_limited) = attempts.counts();
    let logins = [
        ("jindou_manager_logins_failed_total", logins_failed, "Logins with invalid credentials."),
        ("jindou_manager_logins_limited_total", logins_limited, "Rate-limited logins."),
    ];
    for (name, value, help) in logins {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    let driver = if process.io_uring { "io_uring" } else { "epoll" };
    page.put(Opts::new("jindou_driver", "The I/O driver.").const_label("kind", driver), Gauge, 1)?;
    put_process_metrics(&page, process)?;
    let (webhooks, plugins) = (&process.webhooks, &process.plugins);
    page.put(
        Opts::new("jindou_plugin_waiting_bytes", "Bytes of messages queued for plugins."),
        Gauge,
        plugins.waiting_size,
    )?;
    for (name, value, help) in [
        ("jindou_plugin_messages_total", plugins.delivered, "Messages delivered to plugins."),
        ("jindou_plugin_missed_total", plugins.missed, "Messages dropped before reaching plugins."),
        ("jindou_plugin_calls_total", plugins.calls, "Requests from plugins."),
        (
            "jindou_plugin_calls_refused_total",
            plugins.calls_rejected,
            "Plugin requests rejected because too many were in flight.",
        ),
        ("jindou_webhook_events_total", webhooks.delivered, "Webhook events delivered."),
        (
            "jindou_webhook_failures_total",
            webhooks.failures,
            "Webhook requests that failed or were rejected.",
        ),
        (
            "jindou_webhook_given_up_total",
            webhooks.dropped,
            "Webhook events dropped after expiring or being rejected.",
        ),
        (
            "jindou_datasource_failures_total",
            process.datasource_failures,
            "Failed datasource requests.",
        ),
        (
            "jindou_hook_failures_total",
            process.hook_failures,
            "hooks.beforeSend requests that returned no verdict.",
        ),
    ] {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    page.put(
        Opts::new(
            "jindou_log_lines_dropped_total",
            "Log lines dropped because a disk or a pipe was too slow or failed.",
        ),
        Counter,
        process.log_dropped,
    )?;
    page.put(
        Opts::new("jindou_build_info", "The version.").const_label("version", version),
        Gauge,
        1,
    )?;
    let mut text = page.text()?;
    TextEncoder::new().encode(turns::family(io).as_slice(), &mut text)?;
    Ok(text)
}

/// Standard process metrics, and the Go runtime metrics that v2's dashboards use.
fn put_process_metrics(page: &Scrape, process: &ProcessStats) -> prometheus::Result<()> {
    let own = |name: &str, help: &str| Opts::new(name, help);
    let started = process.started_ms.max(0) / 1000;
    let gauges = [
        ("go_goroutines", process.threads, "Threads, reported in place of goroutines."),
        ("go_memstats_alloc_bytes", process.allocated_size, "Resident memory size in bytes."),
        ("go_threads", process.threads, "Threads."),
        ("process_resident_memory_bytes", process.resident_size, "Resident memory size in bytes."),
        ("process_virtual_memory_bytes", process.virtual_size, "Virtual memory size in bytes."),
        ("process_open_fds", process.open_fds, "Number of open file descriptors."),
        (
            "node_filefd_allocated",
            process.open_fds,
            "Open file descriptors (v2 uses node_exporter).",
        ),
        ("process_max_fds", process.fds_max, "Maximum number of open file descriptors."),
        (
            "process_start_time_seconds",
            u64::try_from(started).unwrap_or(0),
            "Start time of the process since unix epoch in seconds.",
        ),
    ];
    for (name, value, help) in gauges {
        page.put(own(name, help), Gauge, value)?;
    }
    page.put_float(
        own("process_cpu_seconds_total", "Total user and system CPU time spent in seconds."),
        Counter,
        process.cpu_seconds,
    )
}

/// A series of v2's exporter, with its labels.
fn v2(name: &str, help: &str) -> Opts {
    Opts::new(name, help)
        .const_label("otel_scope_name", "metrics")
        .const_label("otel_scope_version", "")
}

/// The series of one scrape.
struct Scrape {
    registry: Registry,
}

impl Scrape {
    /// A series for each shard, in their order.
    fn put_by_shard(
        &self,
        name: &str,
        kind: Kind,
        help: &str,
        values: impl Iterator<Item = u64>,
    ) -> prometheus::Result<()> {
        for (shard, value) in values.enumerate() {
            self.put(Opts::new(name, help).const_label("shard", shard.to_string()), kind, value)?;
        }
        Ok(())
    }

    fn put(&self, opts: Opts, kind: Kind, value: u64) -> prometheus::Result<()> {
        match kind {
            Counter => {
                let metric = GenericCounter::<AtomicU64>::with_opts(opts)?;
                metric.inc_by(value);
                self.registry.register(Box::new(metric))
            }
            Gauge => {
                let metric = GenericGauge::<AtomicU64>::with_opts(opts)?;
                metric.set(value);
                self.registry.register(Box::new(metric))
            }
        }
    }

    fn put_float(&self, opts: Opts, kind: Kind, value: f64) -> prometheus::Result<()> {
        match kind {
            Counter => {
                let metric = prometheus::Counter::with_opts(opts)?;
                metric.inc_by(value.max(0.0));
                self.registry.register(Box::new(metric))
            }
            Gauge => {
                let metric = prometheus::Gauge::with_opts(opts)?;
                metric.set(value);
                self.registry.register(Box::new(metric))
            }
        }
    }

    fn text(&self) -> prometheus::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests;
