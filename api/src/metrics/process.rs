//! Metrics of the process: its build, resources and CPU starvation.

use std::time::Duration;

use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::node::stats::ProcessStats;

pub(super) fn put(page: &Scrape, process: &ProcessStats, version: &str) -> prometheus::Result<()> {
    let driver = if process.io_uring { "io_uring" } else { "epoll" };
    page.put(
        Opts::new("jindou_driver", "Always 1; the label is io_uring or epoll.")
            .const_label("kind", driver),
        Gauge,
        1,
    )?;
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
    put_resources(page, process)
}

/// Standard process metrics, CPU starvation, and the Go runtime metrics that v2's dashboards use.
fn put_resources(page: &Scrape, process: &ProcessStats) -> prometheus::Result<()> {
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
