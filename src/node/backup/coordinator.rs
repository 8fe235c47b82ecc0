//! The coordinator's role and status. The role follows the leadership of the metadata group. No
//! progress is handed over, because the next coordinator resumes from the destination.

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use jindou_api::{BackupStatus, Backups};
use jindou_backup::now_ms;
use jindou_cluster::Router;
use jindou_core::shard::METADATA_GROUP;

use super::{local::LocalTransport, server::LEASE};
use crate::{
    config::{Backup, Config},
    node::health::NodeHealth,
};

/// How often idle threads check their role and schedule.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// If only the archive's progress changes, it is published at this interval.
const PUBLISH_INTERVAL_MS: u64 = 10_000;
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Coordinator {
    pub(super) settings: Backup,
    feed_size_max: usize,
    pub(super) data_dir: PathBuf,
    pub(super) transport: LocalTransport,
    pub(super) health: Arc<NodeHealth>,
    pub(super) published: Arc<Backups>,
    /// Held while the destination is opened, so that two jobs do not both initialize it.
    pub(super) opening: Mutex<()>,
    /// The archiver is following the feed, rather than starting, failing or taking a backup.
    pub(super) is_archiving: AtomicBool,
    router: Router,
    /// A single node has no leadership to transfer, which leaves time for a last flush.
    flush_timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Set while this node is the coordinator.
    status: Option<BackupStatus>,
    /// The time after which the shards acknowledged nothing.
    stopped_ms: Option<u64>,
    is_finished: bool,
}

impl Coordinator {
    pub(super) fn new(
        config: &Config,
        transport: LocalTransport,
        router: &Router,
        health: &Arc<NodeHealth>,
        published: &Arc<Backups>,
    ) -> Self {
        Self {
            settings: config.backup.clone(),
            feed_size_max: config.memory.feed_max,
            data_dir: config.data_dir.clone(),
            transport,
            health: health.clone(),
            published: published.clone(),
            opening: Mutex::default(),
            is_archiving: AtomicBool::default(),
            router: router.clone(),
            flush_timeout: config.limits.drain_time_max / 4,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_role(&self) -> bool {
        let server = &self.transport.server;
        let leads = self.router.leader(METADATA_GROUP) == Some(self.router.node());
        // Otherwise a single node would lose the role when its Raft groups stop.
        let has_no_successor = self.health.is_draining() && server.is_single_node();
        (leads || has_no_successor) && server.cluster_id() != 0 && !self.state().is_finished
    }

    /// Whether the jobs should run.
    pub(super) fn is_active(&self) -> bool {
        self.has_role() && self.state().status.is_some()
    }

    /// Reads or changes the status. Returns the default if this node is not the coordinator.
    pub(super) fn with_status<T: Default>(&self, access: impl FnOnce(&mut BackupStatus) -> T) -> T {
        self.state().status.as_mut().map(access).unwrap_or_default()
    }

    /// With archiving, every node keeps its feed from startup and through destination outages.
    pub(super) fn keep_feed(&self) {
        if self.settings.archive_on {
            // A lapsed lease shows as a gap.
            let _ = self.transport.server.reader.renew(LEASE, self.feed_size_max);
        }
    }

    /// Takes or gives up the role, and publishes a changed status.
    pub(super) fn publish(&self) {
        if !self.has_role() {
            self.state().status = None;
            return;
        }
        let mut published = self.published.status();
        let status = {
            let mut state = self.state();
            let status = state.status.get_or_insert_with(|| self.inherit(published.clone()));
            if status.backup_error.is_empty() && status.archive_error.is_empty() {
                status.failing_since_ms = 0;
            } else if status.failing_since_ms == 0 {
                status.failing_since_ms = now_ms();
            }
            status.clone()
        };
        if status.archived_ms.abs_diff(published.archived_ms) < PUBLISH_INTERVAL_MS {
            published.archived_ms = status.archived_ms;
        }
        if status != published && !self.transport.write(self.published.writes(&status)) {
            tracing::debug!("failed to publish the backup status; retrying");
        }
    }

    /// Errors are inherited, so that a failover does not resolve an alert.
    fn inherit(&self, mut status: BackupStatus) -> BackupStatus {
        tracing::info!(destination = status.destination, "this node now coordinates backups");
        if !self.settings.archive_on {
            (status.archived_ms, status.archive_error) = (0, String::new());
        }
        BackupStatus { coordinator: self.router.node().0, running_since_ms: 0, ..status }
    }

    /// Whether the shards have stopped, and their last changes are not archived yet.
    pub(super) fn needs_flush(&self) -> bool {
        let State { status, stopped_ms, .. } = &*self.state();
        status.as_ref().zip(*stopped_ms).is_some_and(|(status, ms)| status.archived_ms <= ms)
    }

    /// Waits for the last flush, and cancels the jobs. They may hang on the destination, so they
    /// are not joined. In a cluster the other replicas have the feed, and nothing is flushed.
    pub(super) fn finish(&self) {
        if self.transport.server.is_single_node()
            && self.is_archiving.load(SeqCst)
            && self.health.fatal_error().is_none()
        {
            self.state().stopped_ms = Some(now_ms());
            let deadline = Instant::now() + self.flush_timeout;
            while self.needs_flush() && Instant::now() < deadline {
                thread::sleep(FLUSH_POLL_INTERVAL);
            }
            if self.needs_flush() {
                tracing::warn!("timed out archiving the last changes before shutdown");
            }
        }
        self.state().is_finished = true;
    }
}
