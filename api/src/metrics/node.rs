//! Metrics of the node's health, storage and manager logins.

use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::{
    auth::AuthAttempts,
    node::{health::HealthError, stats::ProcessStats},
};

pub(super) fn put_health_and_storage(
    page: &Scrape,
    process: &ProcessStats,
    error: Option<HealthError>,
) -> prometheus::Result<()> {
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
    Ok(())
}

pub(super) fn put_manager_logins(page: &Scrape, attempts: &AuthAttempts) -> prometheus::Result<()> {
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
    Ok(())
}
