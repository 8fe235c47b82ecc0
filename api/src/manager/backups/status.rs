//! The backup status. The coordinator publishes it in the metadata group, so every node reports it
//! and the next coordinator inherits it. Times are in Unix ms, and 0 means none.

use std::sync::{Mutex, MutexGuard, PoisonError};

use jindou_core::request::ClusterWrite;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::sessions::Sessions;

const STATUS_KEY: &str = "backup/status";
/// Separate from the status, which is written far more often.
const LIST_KEY: &str = "backup/list";
const INTEGRITY_KEY: &str = "backup/integrity";
/// The time of the last successful `jindou backup create`.
const MANUAL_KEY: &str = "backup/manual";

/// This node's `backup.*` settings. The default means that there is no schedule.
#[derive(Clone, Debug, Default)]
pub struct BackupSchedule {
    /// Without credentials.
    pub destination: String,
    pub interval_s: u64,
    pub retention_s: u64,
    pub archive_on: bool,
    pub encrypted: bool,
}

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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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

/// The response of GET /manager/backups.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "BackupStatus")]
pub(crate) struct BackupView {
    pub(crate) destination: String,
    pub(crate) interval_s: u64,
    pub(crate) retention_s: u64,
    pub(crate) archive_on: bool,
    pub(crate) encrypted: bool,
    pub(crate) coordinator: u64,
    pub(crate) running_since_ms: u64,
    pub(crate) last_success_ms: u64,
    pub(crate) archived_ms: u64,
    pub(crate) restorable_ms: u64,
    pub(crate) checked_ms: u64,
    pub(crate) verified_ms: u64,
    pub(crate) loss: String,
    pub(crate) loss_found_ms: u64,
    pub(crate) error: String,
    pub(crate) failing_since_ms: u64,
    pub(crate) backups: Vec<BackupSummary>,
}

/// A node's backup state, shared by all its threads.
#[derive(Debug, Default)]
pub struct Backups {
    schedule: BackupSchedule,
    pub(super) sessions: Sessions,
    replicated: Mutex<Replicated>,
}

#[derive(Debug, Default)]
struct Replicated {
    status: BackupStatus,
    list: Vec<BackupSummary>,
    integrity: BackupIntegrity,
    manual_ms: u64,
}

impl Backups {
    pub fn new(schedule: BackupSchedule) -> Self {
        Self { schedule, ..Self::default() }
    }

    /// A key of the metadata group has a new value.
    pub fn on_cluster_key(&self, key: &str, value: &[u8]) {
        match key {
            STATUS_KEY => self.replicated().status = decode(value),
            LIST_KEY => self.replicated().list = decode(value),
            INTEGRITY_KEY => self.replicated().integrity = decode(value),
            MANUAL_KEY => self.replicated().manual_ms = decode(value),
            _ => {}
        }
    }

    /// The published status, unless it is about another destination than this node's.
    pub fn status(&self) -> BackupStatus {
        let (replicated, destination) = (self.replicated(), &self.schedule.destination);
        if replicated.status.destination == *destination {
            let (backups, integrity) = (replicated.list.clone(), replicated.integrity.clone());
            BackupStatus { backups, integrity, ..replicated.status.clone() }
        } else {
            BackupStatus { destination: destination.clone(), ..BackupStatus::default() }
        }
    }

    /// The time of the last successful `jindou backup create`, to any destination.
    pub fn last_manual_ms(&self) -> u64 {
        self.replicated().manual_ms
    }

    /// The metadata writes that publish `status`.
    pub fn writes(&self, status: &BackupStatus) -> Vec<ClusterWrite> {
        let replicated = self.replicated();
        let list = (replicated.list != status.backups).then(|| write(LIST_KEY, &status.backups));
        let integrity = (replicated.integrity != status.integrity)
            .then(|| write(INTEGRITY_KEY, &status.integrity));
        list.into_iter().chain(integrity).chain([write(STATUS_KEY, status)]).collect()
    }

    pub(crate) fn view(&self) -> BackupView {
        let BackupSchedule { destination, interval_s, retention_s, archive_on, encrypted } =
            self.schedule.clone();
        let mut status = self.status();
        if let Some(newest) = status.backups.first_mut() {
            newest.restorable_until_ms = newest.restorable_until_ms.max(status.restorable_ms);
        }
        BackupView {
            destination,
            interval_s,
            retention_s,
            archive_on,
            encrypted,
            coordinator: status.coordinator,
            running_since_ms: status.running_since_ms,
            last_success_ms: status.last_success_ms.max(self.last_manual_ms()),
            archived_ms: status.archived_ms,
            restorable_ms: status.restorable_ms,
            checked_ms: status.checked_ms,
            verified_ms: status.integrity.verified_ms,
            error: status.error().unwrap_or_default().to_owned(),
            loss: status.integrity.loss,
            loss_found_ms: status.integrity.loss_found_ms,
            failing_since_ms: status.failing_since_ms,
            backups: status.backups,
        }
    }

    fn replicated(&self) -> MutexGuard<'_, Replicated> {
        self.replicated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn manual_success(unix_ms: i64) -> ClusterWrite {
    write(MANUAL_KEY, &unix_ms)
}

fn write(key: &str, value: &impl Serialize) -> ClusterWrite {
    // Serializing these types cannot fail.
    let value = serde_json::to_vec(value).unwrap_or_default();
    ClusterWrite { key: key.to_owned(), value, if_absent: false }
}

/// An empty value means that the key was deleted.
fn decode<T: DeserializeOwned + Default>(value: &[u8]) -> T {
    serde_json::from_slice(value).unwrap_or_default()
}
