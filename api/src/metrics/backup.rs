//! The backup status, which is the same on every node.

use prometheus::Opts;

use super::scrape::{Kind::Gauge, Scrape};
use crate::manager::backups::{BackupView, Backups};

pub(super) fn put(page: &Scrape, backups: &Backups) -> prometheus::Result<()> {
    let view = backups.view();
    let BackupView { interval_s, last_success_ms, archive_on, archived_ms, .. } = view;
    for (name, value, help) in [
        (
            "jindou_backup_restorable_timestamp_seconds",
            view.restorable_ms / 1000,
            "Newest Unix time known to be restorable from backup.destination, or 0. Alert on this.",
        ),
        (
            "jindou_backup_checked_timestamp_seconds",
            view.checked_ms / 1000,
            "Unix time of the last check for missing objects, or 0.",
        ),
        (
            "jindou_backup_verified_timestamp_seconds",
            view.verified_ms / 1000,
            "Unix time at which the last full verification ended, or 0.",
        ),
        (
            "jindou_backup_loss_timestamp_seconds",
            view.loss_found_ms / 1000,
            "Unix time at which lost or corrupt backup data was last found, or 0.",
        ),
        ("jindou_backup_interval_seconds", interval_s, "Time between scheduled backups, or 0."),
        (
            "jindou_backup_last_success_timestamp_seconds",
            last_success_ms / 1000,
            "Unix time of the cluster's last scheduled or manual backup, or 0.",
        ),
        (
            "jindou_backup_failing",
            (!view.error.is_empty()).into(),
            "1 while scheduled backups, archiving, checks, verification or pruning fail.",
        ),
        ("jindou_backup_archive_enabled", archive_on.into(), "1 if archiving is enabled."),
        (
            "jindou_backup_archived_timestamp_seconds",
            archived_ms / 1000,
            "Unix time up to which changes are archived, or 0. Updated every 10 s.",
        ),
    ] {
        page.put(Opts::new(name, help), Gauge, value)?;
    }
    Ok(())
}
