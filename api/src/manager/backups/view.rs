//! The backup status as the API shows it. The node replaces it whenever the coordinator publishes
//! one. Times are in Unix ms, and 0 means none.

use std::sync::{Mutex, MutexGuard, PoisonError};

use schemars::JsonSchema;
use serde::Serialize;

use super::sessions::Sessions;

/// An intact backup in the destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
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
pub struct BackupView {
    pub destination: String,
    pub interval_s: u64,
    pub retention_s: u64,
    pub archive_on: bool,
    pub encrypted: bool,
    pub coordinator: u64,
    pub running_since_ms: u64,
    pub last_success_ms: u64,
    pub archived_ms: u64,
    pub restorable_ms: u64,
    pub checked_ms: u64,
    pub verified_ms: u64,
    pub loss: String,
    pub loss_found_ms: u64,
    pub error: String,
    pub failing_since_ms: u64,
    pub backups: Vec<BackupSummary>,
}

/// The API's backup state on a node, shared by all its threads.
#[derive(Debug, Default)]
pub struct Backups {
    pub(super) sessions: Sessions,
    view: Mutex<BackupView>,
}

impl Backups {
    pub fn set_view(&self, view: BackupView) {
        *self.lock() = view;
    }

    pub fn view(&self) -> BackupView {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BackupView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
