//! Process metrics from /proc.

use std::{
    fs,
    sync::{Mutex, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use jindou_api::{PluginStats, ProcessStats};
use jindou_core::util::histogram::LatencyHistogram;

use super::{cpu_starvation, health::NodeHealth};

/// Clock ticks per second of /proc (USER_HZ, fixed at 100 on Linux).
const TICKS_PER_SECOND: u64 = 100;

/// The previous CPU sample, for computing the percentage.
static LAST: Mutex<Option<(Instant, f64, f64)>> = Mutex::new(None);

/// Collects the process metrics for /varz and /metrics. Unreadable values are 0.
pub(super) fn read(health: &NodeHealth) -> ProcessStats {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident_size = status_number(&status, "VmRSS:").saturating_mul(1024);
    let cpu_seconds = cpu_seconds(&fs::read_to_string("/proc/self/stat").unwrap_or_default());
    ProcessStats {
        started_ms: health.started_ms,
        resident_size,
        virtual_size: status_number(&status, "VmSize:").saturating_mul(1024),
        allocated_size: resident_size,
        cpu_seconds,
        cpu_percent: cpu_percent(cpu_seconds),
        cpu_throttled_us: cpu_starvation::throttled_us(),
        cpu_wait_us: cpu_starvation::wait_us(),
        open_fds: open_files(reported_open_files(), health),
        fds_max: fds_max(),
        threads: status_number(&status, "Threads:"),
        disk_size: health.disk_size.load(Ordering::Relaxed),
        volume_size: health.volume_size.load(Ordering::Relaxed),
        volume_free: health.volume_free.load(Ordering::Relaxed),
        written_size: status_number(
            &fs::read_to_string("/proc/self/io").unwrap_or_default(),
            "write_bytes:",
        ),
        scrubbed_size: 0,
        corrupt_files: 0,
        scrubbed_at: 0,
        purge_lag_s: 0,
        unindexed_groups: 0,
        fsyncs: LatencyHistogram::default(),
        shared_appends: 0,
        webhooks: health.webhooks.read(),
        plugins: plugin_metrics(&health.plugins),
        hook_failures: health.hook_failures.load(Ordering::Relaxed),
        datasource_failures: health.datasource_failures.load(Ordering::Relaxed),
        io_uring: health.io_uring,
        log_dropped: crate::logging::dropped(),
        certificates: *health.certificates.lock().unwrap_or_else(PoisonError::into_inner),
    }
}

fn plugin_metrics(metrics: &jindou_plugins::PluginCounters) -> PluginStats {
    PluginStats {
        delivered: metrics.delivered.load(Ordering::Relaxed),
        missed: metrics.dropped.load(Ordering::Relaxed),
        waiting_size: metrics.backlog_size.load(Ordering::Relaxed),
        unavailable: metrics.problems().len() as u64,
        calls: metrics.requests.load(Ordering::Relaxed),
        calls_rejected: metrics.requests_rejected.load(Ordering::Relaxed),
    }
}

/// The list of open files. It grows with the connection count, so shards must not read it.
const OPEN_FILES: &str = "/proc/self/fd";

/// The open file count, which the kernel reports as the directory size; 0 before Linux 6.2.
fn reported_open_files() -> u64 {
    fs::metadata(OPEN_FILES).map_or(0, |list| list.len())
}

/// The kernel's count if available, otherwise the last scan.
fn open_files(reported: u64, health: &NodeHealth) -> u64 {
    if reported > 0 { reported } else { health.open_files.load(Ordering::Relaxed) }
}

/// Refreshes the open file count on kernels that do not report it. Must not run on a shard.
pub(super) fn scan_open_files(health: &NodeHealth) {
    if reported_open_files() == 0 {
        health.open_files.store(count_files(), Ordering::Relaxed);
    }
}

/// Counts open files by scanning the directory.
fn count_files() -> u64 {
    fs::read_dir(OPEN_FILES).map_or(0, |list| list.count() as u64)
}

/// Parses a numeric field of /proc/self/status.
fn status_number(status: &str, name: &str) -> u64 {
    let rest = status.lines().find_map(|line| line.strip_prefix(name));
    rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// User and system time of /proc/self/stat.
fn cpu_seconds(stat: &str) -> f64 {
    // The process name may contain anything, so count fields after its closing parenthesis.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks.saturating_mul(1000 / TICKS_PER_SECOND)).as_secs_f64()
}

fn cpu_percent(cpu_seconds: f64) -> f64 {
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    let percent = match *last {
        Some((at, _, percent)) if now.duration_since(at).as_millis() < 500 => return percent,
        Some((at, before, _)) => {
            100.0 * (cpu_seconds - before) / now.duration_since(at).as_secs_f64()
        }
        None => 0.0,
    };
    *last = Some((now, cpu_seconds, percent));
    percent
}

fn fds_max() -> u64 {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn parses_proc_files() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 9 0 1";
        assert!((cpu_seconds(stat) - 3.0).abs() < 1e-9);
        assert!(cpu_seconds("").abs() < 1e-9);
        let status = "Name:\tx\nVmRSS:\t    2048 kB\nThreads:\t9\n";
        assert_eq!(status_number(status, "VmRSS:"), 2048);
        assert_eq!(status_number(status, "Threads:"), 9);
        assert_eq!(status_number(status, "VmSize:"), 0);
    }

    #[test]
    fn this_process_has_memory_and_threads() {
        let process = read(&NodeHealth::new(1, false, 0));
        assert!(process.resident_size > 0 && process.threads > 0);
    }

    #[test]
    fn open_files_falls_back_to_scan() {
        let health = NodeHealth::new(1, false, 0);
        health.open_files.store(7, Ordering::Relaxed);
        assert_eq!((open_files(9, &health), open_files(0, &health)), (9, 7));
        assert!(count_files() > 0);
    }
}
