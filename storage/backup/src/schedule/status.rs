//! The backup status. The coordinator publishes it, so every node reports it and the next
//! coordinator inherits it. Its JSON is a stored format. Times are in Unix ms, and 0 means none.

use serde::{Deserialize, Serialize};

use crate::Listing;

/// These two limit the size of the published status.
const LISTED_MAX: usize = 100;
const ERROR_CHARS_MAX: usize = 500;

/// The state of scheduled backups and archiving for one destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub destination: String,
    /// The ID of the node that published this.
    pub coordinator: u64,
    pub running_since_ms: u64,
    pub last_success_ms: u64,
    /// Everything acknowledged before this time is in the destination.
    pub archived_ms: u64,
    /// The newest time that is known to be restorable. It falls when a check finds a loss.
    pub restorable_ms: u64,
    pub checked_ms: u64,
    /// Each job's error is empty unless its last attempt failed.
    pub backup_error: String,
    pub archive_error: String,
    pub check_error: String,
    pub prune_error: String,
    pub verify_error: String,
    /// The error of a request that is still being retried.
    pub retry_error: String,
    pub failing_since_ms: u64,
    /// Newest first.
    #[serde(skip)]
    pub backups: Vec<BackupSummary>,
    #[serde(skip)]
    pub integrity: BackupIntegrity,
}

impl BackupStatus {
    /// The most important error, if anything is failing.
    pub fn error(&self) -> Option<&str> {
        let errors = [
            &self.archive_error,
            &self.backup_error,
            &self.check_error,
            &self.retry_error,
            &self.prune_error,
            &self.verify_error,
        ];
        errors.into_iter().map(String::as_str).find(|error| !error.is_empty())
    }
}

/// The progress of verification, and what it and the checks have found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupIntegrity {
    pub verified_ms: u64,
    /// Where an unfinished verification resumes.
    pub cursor: String,
    /// The last finding. It outlasts the backup that follows it.
    pub loss: String,
    pub loss_found_ms: u64,
    /// The IDs of the backups and runs whose problems have been reported.
    pub damaged: Vec<String>,
    /// Limits the restorable time until the next backup, because the destination failed to record
    /// a finding.
    pub restorable_ms_max: Option<u64>,
}

/// An intact backup in the destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSummary {
    pub id: String,
    pub time_ms: u64,
    pub incremental: bool,
    /// The bytes that it added to the destination.
    pub size: u64,
    /// The end of the archive that follows it, up to the next backup.
    pub restorable_until_ms: u64,
}

/// The intact backups, newest first.
pub(super) fn summarize(listing: &Listing) -> Vec<BackupSummary> {
    let intact = listing.backups.iter().filter(|backup| !listing.unrestorable.contains(&backup.id));
    let mut summaries = Vec::new();
    let mut next_backup_ms = u64::MAX;
    for backup in intact.rev().take(LISTED_MAX) {
        let time_ms = backup.finished_ms;
        let started = listing.windows.iter().filter(|window| window.from_ms <= time_ms);
        let window_end_ms = started.map(|window| window.to_ms).max().unwrap_or(0);
        summaries.push(BackupSummary {
            id: backup.id.clone(),
            time_ms,
            incremental: backup.parent.is_some(),
            size: backup.stored_bytes,
            restorable_until_ms: window_end_ms.min(next_backup_ms).max(time_ms),
        });
        next_backup_ms = time_ms;
    }
    summaries
}

/// Shortens an error for the published status.
pub(super) fn truncate(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}
