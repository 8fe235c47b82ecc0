//! The backup status, which is the same on every node.

use prometheus::Opts;

use super::scrape::{Kind::Gauge, Scrape};
use crate::backup::{BackupView, Backups};

pub(super) fn put(page: &Scrape, backups: &Backups) -> prometheus::Result<()> {
    let BackupView { interval_s, last_success_ms, error, archive_on, archived_ms, .. } =
        backups.view();
    for (name, value, help) in [
        ("jindou_backup_interval_seconds", interval_s, "Time between scheduled backups, or 0."),
        (
            "jindou_backup_last_success_timestamp_seconds",
            last_success_ms / 1000,
            "Unix time of the cluster's last scheduled or manual backup, or 0.",
        ),
        (
            "jindou_backup_failing",
            (!error.is_empty()).into(),
            "1 while scheduled backups, pruning or archiving fail.",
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
