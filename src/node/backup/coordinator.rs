//! The coordinator's role and status. The role follows the leadership of the metadata group. Only
//! the status is handed over, because the next coordinator resumes from the destination.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use jindou_api::{BackupStatus, Backups};
use jindou_backup::repository::Repository;
use jindou_cluster::Router;
use jindou_core::shard::METADATA_GROUP;

use super::{
    jobs::{Job, truncate},
    local::LocalTransport,
    server::LEASE,
};
use crate::{
    config::{Backup, Config},
    node::health::NodeHealth,
};

/// How often idle threads check their role and schedule.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// If only the archive's progress changes, it is published at this interval.
const PUBLISH_INTERVAL_MS: u64 = 10_000;
/// A request that has been retried for this long shows in the status.
const RETRY_NOTICE: Duration = Duration::from_secs(10);
/// After this many failed checks, restarting the archiver has not helped.
const FAILED_CHECKS_MAX: u32 = 3;
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);
const INEXACT: &str = "clocks disagree; recent times cannot be restored with --at";

pub(super) struct Coordinator {
    pub(super) settings: Backup,
    feed_size_max: usize,
    pub(super) data_dir: PathBuf,
    pub(super) transport: LocalTransport,
    pub(super) health: Arc<NodeHealth>,
    pub(super) published: Arc<Backups>,
    /// Held while the destination is opened, so that two jobs do not both initialize it.
    pub(super) opening: Mutex<()>,
    router: Router,
    /// A single node has no leadership to transfer, which leaves time for a last flush.
    flush_timeout: Duration,
    term: Mutex<Option<Arc<Term>>>,
    is_finished: AtomicBool,
}

/// A period in which this node is the coordinator. A job that outlives it changes no later one.
pub(super) struct Term(Mutex<State>);

/// What the jobs of a term share.
#[derive(Default)]
pub(super) struct State {
    pub(super) status: BackupStatus,
    /// The archiver is following the feed, rather than starting, failing or taking a backup.
    pub(super) is_archiving: bool,
    /// Its newest checkpoint with an exact time since then.
    pub(super) checkpoint_ms: Option<u64>,
    /// Counts the times that the archiver has stopped following the feed.
    pub(super) timeline: u64,
    /// A check has found that the archiver continues an intact backup.
    pub(super) is_timeline_intact: bool,
    /// A check has found that it does not.
    pub(super) restarts_archive: bool,
    /// How many checks in a row have found that, since the last backup.
    pub(super) failed_checks: u32,
    pub(super) wants_check: bool,
    /// Stays set until a prune starts.
    pub(super) wants_prune: bool,
    pub(super) is_pruning: bool,
    /// The time after which the shards acknowledged nothing.
    stopped_ms: Option<u64>,
    pub(super) repositories: BTreeMap<Job, Repository>,
}

impl Term {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    pub(super) fn on_archived(&mut self, time_ms: u64, is_exact: bool) {
        (self.status.archived_ms, self.is_archiving) = (time_ms, true);
        if !is_exact {
            INEXACT.clone_into(&mut self.status.archive_error);
            return;
        }
        self.status.archive_error.clear();
        self.checkpoint_ms = Some(time_ms);
        if self.is_timeline_intact {
            self.set_restorable(self.status.restorable_ms.max(time_ms));
        }
    }

    /// The archiver has stopped, or is taking a backup. What it continues next is unchecked.
    pub(super) fn leave_timeline(&mut self) {
        self.wants_check |= self.is_archiving;
        self.timeline += u64::from(self.checkpoint_ms.take().is_some());
        (self.is_archiving, self.is_timeline_intact, self.restarts_archive) = (false, false, false);
    }

    /// Whether the archiver keeps resuming from a point that is not restorable.
    pub(super) fn is_archive_stuck(&self) -> bool {
        self.failed_checks >= FAILED_CHECKS_MAX
    }

    /// Whether the shards have stopped, and their last changes are not archived yet.
    pub(super) fn needs_flush(&self) -> bool {
        self.stopped_ms.is_some_and(|stopped_ms| self.status.archived_ms <= stopped_ms)
    }

    pub(super) fn set_restorable(&mut self, time_ms: u64) {
        let limit_ms = self.status.integrity.restorable_ms_max;
        self.status.restorable_ms = time_ms.min(limit_ms.unwrap_or(u64::MAX));
    }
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
            router: router.clone(),
            flush_timeout: config.limits.drain_time_max / 4,
            term: Mutex::default(),
            is_finished: AtomicBool::default(),
        }
    }

    fn term_slot(&self) -> MutexGuard<'_, Option<Arc<Term>>> {
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_role(&self) -> bool {
        let server = &self.transport.server;
        let leads = self.router.leader(METADATA_GROUP) == Some(self.router.node());
        // Otherwise a single node would lose the role when its Raft groups stop.
        let has_no_successor = self.health.is_draining() && server.is_single_node();
        (leads || has_no_successor) && server.cluster_id() != 0 && !self.is_finished.load(SeqCst)
    }

    /// The current term. Whichever thread notices the loss of the role ends it.
    pub(super) fn term(&self) -> Option<Arc<Term>> {
        if !self.has_role() {
            *self.term_slot() = None;
        }
        self.term_slot().clone()
    }

    pub(super) fn is_current(&self, term: &Arc<Term>) -> bool {
        self.term().is_some_and(|current| Arc::ptr_eq(&current, term))
    }

    /// The cluster's time, which no single clock decides. It is known before any term begins.
    pub(super) fn now_ms(&self) -> u64 {
        self.transport.server.time().map_or(0, |time| time.ms)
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
        let mut published = self.published.status();
        if self.has_role() && self.now_ms() > 0 {
            self.term_slot().get_or_insert_with(|| self.inherit(published.clone()));
        }
        let Some(term) = self.term() else { return };
        let status = {
            let State { status, repositories, .. } = &mut *term.state();
            let retried = repositories.values().filter_map(Repository::retrying);
            let longest = retried.filter(|(duration, _)| *duration >= RETRY_NOTICE).max();
            status.retry_error = longest.map(|(_, error)| truncate(&error)).unwrap_or_default();
            if status.error().is_none() {
                status.failing_since_ms = 0;
            } else if status.failing_since_ms == 0 {
                status.failing_since_ms = self.now_ms();
            }
            status.clone()
        };
        for (old_ms, new_ms) in [
            (&mut published.archived_ms, status.archived_ms),
            (&mut published.restorable_ms, status.restorable_ms),
        ] {
            // A fall is published at once.
            if new_ms.checked_sub(*old_ms).is_some_and(|rise| rise < PUBLISH_INTERVAL_MS) {
                *old_ms = new_ms;
            }
        }
        if status != published && !self.transport.write(self.published.writes(&status)) {
            tracing::debug!("failed to publish the backup status; retrying");
        }
    }

    /// Errors and findings are inherited, so that a failover does not resolve an alert.
    fn inherit(&self, mut status: BackupStatus) -> Arc<Term> {
        tracing::info!(destination = status.destination, "this node now coordinates backups");
        if !self.settings.archive_on {
            (status.archived_ms, status.archive_error) = (0, String::new());
        }
        (status.coordinator, status.running_since_ms) = (self.router.node().0, 0);
        Arc::new(Term(Mutex::new(State { status, wants_prune: true, ..State::default() })))
    }

    /// Waits for the last flush, and cancels the jobs. They may hang on the destination, so they
    /// are not joined. In a cluster the other replicas have the feed, and nothing is flushed.
    pub(super) fn finish(&self) {
        if self.transport.server.is_single_node()
            && self.health.fatal_error().is_none()
            && let Some(term) = self.term()
            && term.state().is_archiving
        {
            term.state().stopped_ms = Some(self.now_ms());
            let deadline = Instant::now() + self.flush_timeout;
            let is_pending =
                |state: &State| state.needs_flush() && state.status.retry_error.is_empty();
            while is_pending(&term.state()) && Instant::now() < deadline {
                thread::sleep(FLUSH_POLL_INTERVAL);
            }
            if term.state().needs_flush() {
                tracing::warn!("timed out archiving the last changes before shutdown");
            }
        }
        self.is_finished.store(true, SeqCst);
    }
}
