//! The backup status as keys of the metadata group, which every node follows and shows in its API.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jindou_api::{BackupView, Backups, MANUAL_BACKUP_KEY};
use jindou_backup::schedule::{BackupIntegrity, BackupStatus, BackupSummary};
use jindou_core::request::ClusterWrite;
use serde::{Serialize, de::DeserializeOwned};

use crate::config::{Backup, redact_url};

const STATUS_KEY: &str = "backup/status";
/// Separate from the status, which is written far more often.
const LIST_KEY: &str = "backup/list";
const INTEGRITY_KEY: &str = "backup/integrity";

/// This node's copy of the published status, shared by all its threads.
pub(super) struct Published {
    /// The part of the view that comes from this node's settings. It is empty without a schedule.
    configured: BackupView,
    replicated: Mutex<Replicated>,
    api: Arc<Backups>,
}

/// The value of each key.
#[derive(Default)]
struct Replicated {
    status: BackupStatus,
    list: Vec<BackupSummary>,
    integrity: BackupIntegrity,
    manual_ms: u64,
}

impl Published {
    pub(super) fn new(settings: &Backup, api: Arc<Backups>) -> Self {
        let configured = match settings.is_scheduled() {
            true => BackupView {
                destination: redact_url(&settings.repository.destination),
                interval_s: settings.interval.as_secs(),
                retention_s: settings.retention.as_secs(),
                archive_on: settings.archive_on,
                encrypted: !settings.repository.secret().is_empty(),
                ..BackupView::default()
            },
            false => BackupView::default(),
        };
        api.set_view(configured.clone());
        Self { configured, replicated: Mutex::default(), api }
    }

    /// A key of the metadata group has a new value.
    pub(super) fn on_cluster_key(&self, key: &str, value: &[u8]) {
        match key {
            STATUS_KEY => self.update(|replicated| replicated.status = decode(value)),
            LIST_KEY => self.update(|replicated| replicated.list = decode(value)),
            INTEGRITY_KEY => self.update(|replicated| replicated.integrity = decode(value)),
            MANUAL_BACKUP_KEY => self.update(|replicated| replicated.manual_ms = decode(value)),
            _ => {}
        }
    }

    /// The published status, unless it is about another destination than this node's.
    pub(super) fn status(&self) -> BackupStatus {
        self.replicated().status_of(&self.configured.destination)
    }

    /// The time of the last successful `jindou backup create`, to any destination.
    pub(super) fn last_manual_ms(&self) -> u64 {
        self.replicated().manual_ms
    }

    /// The metadata writes that publish `status`.
    pub(super) fn writes(&self, status: &BackupStatus) -> Vec<ClusterWrite> {
        let replicated = self.replicated();
        let list = (replicated.list != status.backups).then(|| write(LIST_KEY, &status.backups));
        let integrity = (replicated.integrity != status.integrity)
            .then(|| write(INTEGRITY_KEY, &status.integrity));
        list.into_iter().chain(integrity).chain([write(STATUS_KEY, status)]).collect()
    }

    fn update(&self, change: impl FnOnce(&mut Replicated)) {
        let mut replicated = self.replicated();
        change(&mut replicated);
        self.api.set_view(self.view(&replicated));
    }

    fn view(&self, replicated: &Replicated) -> BackupView {
        let mut status = replicated.status_of(&self.configured.destination);
        // The list is written only after a check, but the archive grows in between.
        if let Some(newest) = status.backups.first_mut() {
            newest.restorable_until_ms = newest.restorable_until_ms.max(status.restorable_ms);
        }
        BackupView {
            coordinator: status.coordinator,
            running_since_ms: status.running_since_ms,
            last_success_ms: status.last_success_ms.max(replicated.manual_ms),
            archived_ms: status.archived_ms,
            restorable_ms: status.restorable_ms,
            checked_ms: status.checked_ms,
            verified_ms: status.integrity.verified_ms,
            error: status.error().unwrap_or_default().to_owned(),
            loss: status.integrity.loss,
            loss_found_ms: status.integrity.loss_found_ms,
            failing_since_ms: status.failing_since_ms,
            backups: status.backups.into_iter().map(summary_view).collect(),
            ..self.configured.clone()
        }
    }

    fn replicated(&self) -> MutexGuard<'_, Replicated> {
        self.replicated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replicated {
    fn status_of(&self, destination: &str) -> BackupStatus {
        if self.status.destination == destination {
            let (backups, integrity) = (self.list.clone(), self.integrity.clone());
            BackupStatus { backups, integrity, ..self.status.clone() }
        } else {
            BackupStatus { destination: destination.to_owned(), ..BackupStatus::default() }
        }
    }
}

fn summary_view(summary: BackupSummary) -> jindou_api::BackupSummary {
    let BackupSummary { id, time_ms, incremental, size, restorable_until_ms } = summary;
    jindou_api::BackupSummary { id, time_ms, incremental, size, restorable_until_ms }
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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::config::tests::config;

    fn published(settings: &str) -> Published {
        Published::new(&config(settings, &[]).backup, Arc::default())
    }

    fn manual_success(unix_ms: u64) -> ClusterWrite {
        write(MANUAL_BACKUP_KEY, &unix_ms)
    }

    #[test]
    fn published_status_applies_only_to_its_destination() {
        let status = BackupStatus {
            destination: "/b".to_owned(),
            last_success_ms: 7,
            backup_error: "unreachable".to_owned(),
            backups: vec![BackupSummary::default()],
            ..BackupStatus::default()
        };
        for (settings, expected) in
            [("backup: {destination: /b}", (7, 1, "unreachable")), ("", (5, 0, ""))]
        {
            let published = published(settings);
            for write in published.writes(&status).into_iter().chain([manual_success(5)]) {
                published.on_cluster_key(&write.key, &write.value);
            }
            let view = published.api.view();
            assert_eq!((view.last_success_ms, view.backups.len(), &*view.error), expected);
            assert_eq!(published.writes(&status).len(), 1, "an unchanged list is not written");
        }
    }

    #[test]
    fn only_the_coordinator_advances_the_restorable_time() {
        let published = published("");
        let apply = |writes: Vec<ClusterWrite>| {
            writes.iter().for_each(|write| published.on_cluster_key(&write.key, &write.value));
            let view = published.api.view();
            (
                view.restorable_ms,
                view.backups.first().unwrap().restorable_until_ms,
                view.loss_found_ms,
            )
        };
        let status = BackupStatus {
            archived_ms: 9,
            restorable_ms: 4,
            backups: vec![BackupSummary::default()],
            integrity: BackupIntegrity { loss_found_ms: 8, ..BackupIntegrity::default() },
            ..BackupStatus::default()
        };
        assert_eq!(apply(published.writes(&status)), (4, 4, 8));
        assert_eq!(apply(vec![manual_success(10)]), (4, 4, 8));
        // A status that release 0.3.0 stored has no restorable time.
        published.on_cluster_key("backup/status", br#"{"archived_ms":11}"#);
        assert_eq!(apply(Vec::new()), (0, 0, 8));
    }
}
