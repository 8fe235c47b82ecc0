//! The Prometheus endpoint: GET /metrics on the manager port (docs/reference/metrics.md). Shards keep plain
//! counters, which are rendered only here.
//!
//! Where the value is available, v2's metric names and its exporter's two labels are preserved for
//! existing dashboards. `jindou_*` metrics have one series per shard; cluster metrics have one per
//! peer or per node.
//!
//! A metric is declared once, where it is exported. `reference` generates the documentation.

mod backup;
mod certificates;
mod client_api;
mod cluster;
mod disk_space;
mod flow;
mod hooks;
mod latency;
mod rejections;
mod resilience;
mod retention;
mod rooms;
mod rotation;
pub(crate) mod samples;
mod scrape;
mod search;
mod shard;
mod v2;
pub(crate) mod varz;

use std::time::Duration;

use http::{HeaderValue, StatusCode};
use jindou_core::request::ShardMetrics;
use prometheus::{Encoder as _, Opts, TextEncoder};

use self::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::{
    cluster::{resilience::Resilience, stats::ClusterStats},
    node::{
        health::HealthError,
        stats::{IoStats, ProcessStats},
    },
    protocol::types::HttpResponse,
    settings::ApiSettings,
    state::ApiState,
};

/// v2's content type for metrics.
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// GET /metrics.
pub(crate) async fn metrics(api: &ApiState) -> HttpResponse {
    // This may wait for a peer, so it precedes the counters.
    let resilience = api.node.resilience().await;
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
    let error = api.node.health().error;
    match render(&shards, &stats, resilience.as_ref(), &io, &process, error, &api.settings) {
        Ok(text) => HttpResponse::text(StatusCode::OK, TEXT, text),
        Err(error) => {
            HttpResponse::text(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string())
        }
    }
}

fn render(
    shards: &[ShardMetrics],
    stats: &ClusterStats,
    resilience: Option<&Resilience>,
    io: &[IoStats],
    process: &ProcessStats,
    error: Option<HealthError>,
    settings: &ApiSettings,
) -> prometheus::Result<Vec<u8>> {
    let (attempts, version) = (&settings.login.attempts, &settings.version.version);
    let page = Scrape::default();
    certificates::put(&page, &process.certificates)?;
    v2::put(&page, shards, io, process)?;
    shard::put(&page, shards, io)?;
    cluster::put(&page, stats)?;
    resilience.map_or(Ok(()), |cluster| resilience::put(&page, cluster, settings.node))?;
    for (name, value, help) in [
        ("jindou_healthy", error.is_none().into(), "1 while /health returns 200."),
        (
            "jindou_disk_stalled",
            (error == Some(HealthError::DiskStalled)).into(),
            "1 while disk writes are stalled.",
        ),
        (
            "jindou_purge_lag_seconds",
            process.purge_lag_s,
            "Age of the oldest removal whose content may still be in this node's files, or 0.",
        ),
        (
            "jindou_groups_unindexed",
            process.unindexed_groups,
            "Raft groups whose channel index is still being built on this node.",
        ),
        ("jindou_scrub_corrupt_files", process.corrupt_files, "Files that failed verification."),
        (
            "jindou_scrub_last_pass_timestamp_seconds",
            process.scrubbed_at,
            "Unix time at which the last scrub pass ended, or 0.",
        ),
        (
            "jindou_disk_free_bytes",
            process.volume_free,
            "Free space for dataDir, polled at least every second.",
        ),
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
        (
            "jindou_disk_written_bytes_total",
            process.written_size,
            "Bytes written to disk, including log files.",
        ),
        ("jindou_log_fsyncs_total", process.fsyncs.total(), "Raft log commits, one fsync each."),
        (
            "jindou_log_shared_appends_total",
            process.shared_appends,
            "Raft log appends in commits that all shards share. With io_uring, a steady rate means that the disk queues.",
        ),
    ] {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    rejections::put(&page, shards, attempts)?;
    rotation::put(&page, shards, &settings.login.previous)?;
    retention::put(&page, &settings.retention_stats, &settings.pauses)?;
    flow::put(&page, shards, io, settings)?;
    disk_space::put(&page, shards)?;
    hooks::put(&page, shards)?;
    client_api::put(&page, settings.client.as_ref())?;
    rooms::put(&page, shards)?;
    search::put(&page, &settings.searches)?;
    backup::put(&page, &settings.backups)?;
    let (logins_failed, logins_limited) = attempts.counts();
    let logins = [
        (
            "jindou_manager_logins_failed_total",
            logins_failed,
            "Manager logins with invalid credentials.",
        ),
        ("jindou_manager_logins_limited_total", logins_limited, "Rate-limited logins."),
    ];
    for (name, value, help) in logins {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    let driver = if process.io_uring { "io_uring" } else { "epoll" };
    page.put(
        Opts::new("jindou_driver", "Always 1; the label is io_uring or epoll.")
            .const_label("kind", driver),
        Gauge,
        1,
    )?;
    put_process_metrics(&page, process)?;
    let (webhooks, plugins) = (&process.webhooks, &process.plugins);
    page.put(
        Opts::new(
            "jindou_plugin_waiting_bytes",
            "Bytes queued on disk for slow or offline plugins.",
        ),
        Gauge,
        plugins.waiting_size,
    )?;
    let help = "Installed or required plugins that are not connected or not responding.";
    page.put(Opts::new("jindou_plugin_unavailable", help), Gauge, plugins.unavailable)?;
    for (name, value, help) in [
        (
            "jindou_plugin_messages_total",
            plugins.delivered,
            "Messages delivered to plugins, including redeliveries.",
        ),
        (
            "jindou_plugin_missed_total",
            plugins.missed,
            "Messages skipped because of queue limits, age or plugin crashes.",
        ),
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
            "Webhook events dropped by the sender: expired, rejected or over its memory limit.",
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
        Opts::new("jindou_build_info", "Always 1; the label is the version.")
            .const_label("version", version),
        Gauge,
        1,
    )?;
    let mut text = page.text()?;
    TextEncoder::new().encode(&latency::families(shards, io, process, settings), &mut text)?;
    Ok(text)
}

/// Standard process metrics, CPU starvation, and the Go runtime metrics that v2's dashboards use.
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
    for (name, value_us, help) in [
        (
            "jindou_cpu_throttled_seconds_total",
            process.cpu_throttled_us,
            "Time throttled by a cgroup CPU limit, summed over CPUs. 0 without a limit.",
        ),
        (
            "jindou_cpu_wait_seconds_total",
            process.cpu_wait_us,
            "Run-queue delay: time that a runnable shard waited for a CPU, averaged over the shards.",
        ),
    ] {
        page.put_float(own(name, help), Counter, Duration::from_micros(value_us).as_secs_f64())?;
    }
    page.put_float(
        own("process_cpu_seconds_total", "Total user and system CPU time spent in seconds."),
        Counter,
        process.cpu_seconds,
    )
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
