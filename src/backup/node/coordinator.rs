//! Connects the schedule to the node's clock, role and threads. Each job has a thread and its own
//! connections, so that none delays another, and a hung destination does not delay the status.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use jindou_backup::{
    Trust,
    repository::Repository,
    schedule::{
        self, Assignment, BackupStatus, Event, Job, Now, Report, Retrying, Schedule, Term, Tick,
    },
};
use jindou_cluster::Router;
use jindou_core::shard::METADATA_GROUP;

use super::{
    jobs,
    local::LocalTransport,
    published::Published,
    server::{LEASE, format_cluster_id},
};
use crate::{
    config::{Backup, Config},
    node::health::NodeHealth,
};

const TICK: Duration = Duration::from_millis(250);
const THREADS: [(Job, &str); 5] = [
    (Job::Archive, "backup-archive"),
    (Job::Backup, "backup-schedule"),
    (Job::Prune, "backup-prune"),
    (Job::Check, "backup-check"),
    (Job::Verify, "backup-verify"),
];

pub(super) struct Coordinator {
    pub(super) settings: Backup,
    feed_size_max: usize,
    pub(super) data_dir: PathBuf,
    pub(super) transport: LocalTransport,
    pub(super) health: Arc<NodeHealth>,
    published: Arc<Published>,
    /// Held while the destination is opened, so that two jobs do not both initialize it.
    pub(super) opening: Mutex<()>,
    /// By term, the handle that each job opened last.
    pub(super) repositories: Mutex<BTreeMap<u64, BTreeMap<Job, Repository>>>,
    router: Router,
    /// A single node has no leadership to transfer, which leaves time for a last flush.
    flush_timeout: Duration,
    schedule: Mutex<Schedule>,
    schedule_changed: Condvar,
    /// Each holds at most one task.
    queues: BTreeMap<Job, flume::Sender<Assignment>>,
    started: Instant,
    is_finished: AtomicBool,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn schedule_settings(backup: &Backup) -> schedule::Settings {
    schedule::Settings {
        interval: backup.interval,
        archive_on: backup.archive_on,
        retention: backup.retention,
        verify_interval: backup.verify_interval,
        is_directory: backup.directory().is_some(),
    }
}

impl Coordinator {
    pub(super) fn start(
        config: &Config,
        transport: LocalTransport,
        router: &Router,
        health: &Arc<NodeHealth>,
        published: &Arc<Published>,
    ) -> anyhow::Result<Arc<Self>> {
        let threads = THREADS.map(|(job, name)| (job, name, flume::unbounded()));
        let this = Arc::new(Self {
            settings: config.backup.clone(),
            feed_size_max: config.memory.feed_max,
            data_dir: config.data_dir.clone(),
            transport,
            health: health.clone(),
            published: published.clone(),
            opening: Mutex::default(),
            repositories: Mutex::default(),
            router: router.clone(),
            flush_timeout: config.limits.drain_time_max / 4,
            schedule: Mutex::new(Schedule::new(schedule_settings(&config.backup), router.node().0)),
            schedule_changed: Condvar::new(),
            queues: threads.iter().map(|(job, _, (queue, _))| (*job, queue.clone())).collect(),
            started: Instant::now(),
            is_finished: AtomicBool::default(),
        });
        this.keep_feed();
        for (job, name, (_, assignments)) in threads {
            this.spawn(name, move |this| {
                for assignment in assignments {
                    this.report(job, Report::Finished(jobs::run(this, &assignment)));
                }
            })?;
        }
        let (publisher, updates) = flume::bounded(0);
        this.spawn("backup-status", move |this| {
            for status in updates {
                if !this.transport.write(this.published.writes(&status)) {
                    tracing::debug!("failed to publish the backup status; retrying");
                }
            }
        })?;
        this.spawn("backup-timer", move |this| {
            loop {
                this.keep_feed();
                // No status is queued behind a slow write. A later tick has a newer one.
                if let Some(status) = this.tick() {
                    drop(publisher.try_send(status));
                }
                thread::sleep(TICK);
            }
        })?;
        Ok(this)
    }

    fn spawn<F>(self: &Arc<Self>, name: &str, work: F) -> anyhow::Result<()>
    where
        F: FnOnce(&Arc<Self>) + Send + 'static,
    {
        let this = self.clone();
        let spawned = thread::Builder::new().name(name.into()).spawn(move || {
            jindou_net::make_background_thread(&jindou_net::allowed_cpus().unwrap_or_default());
            work(&this);
        });
        spawned.map(drop).with_context(|| format!("failed to spawn thread {name}"))
    }

    /// The role follows the leadership of the metadata group.
    fn has_role(&self) -> bool {
        let server = &self.transport.server;
        let leads = self.router.leader(METADATA_GROUP) == Some(self.router.node());
        // Otherwise a single node would lose the role when its Raft groups stop.
        let has_no_successor = self.health.is_draining() && server.is_single_node();
        let is_complete = !self.health.pauses.contains(jindou_api::Pause::Conversion);
        (leads || has_no_successor)
            && is_complete
            && server.cluster_id() != 0
            && !self.is_finished.load(SeqCst)
    }

    /// Locks the schedule. Whichever thread notices the loss of the role ends the term.
    pub(super) fn schedule(&self) -> MutexGuard<'_, Schedule> {
        let mut schedule = lock(&self.schedule);
        if schedule.term().is_some() && !self.has_role() {
            self.handle(&mut schedule, Event::RoleLost);
        }
        schedule
    }

    pub(super) fn report(&self, job: Job, report: Report) {
        self.handle(&mut self.schedule(), Event::Report(job, report));
    }

    fn handle(&self, schedule: &mut Schedule, event: Event<'_>) {
        let time = self.transport.server.time();
        let now = Now {
            mono: self.started.elapsed(),
            ms: time.map_or(0, |time| time.ms),
            is_disputed: time.is_none_or(|time| time.trust == Trust::Disputed),
        };
        for assignment in schedule.handle(event, now) {
            // The threads never exit.
            drop(self.queues.get(&assignment.job).map(|queue| queue.send(assignment)));
        }
        self.schedule_changed.notify_all();
    }

    /// Returns the status to publish, if any.
    fn tick(&self) -> Option<BackupStatus> {
        let (mut schedule, mut repositories) = (self.schedule(), lock(&self.repositories));
        repositories.retain(|term, _| schedule.is_current(*term));
        let opened = repositories.values().flat_map(BTreeMap::values);
        let published = self.has_role().then(|| self.published.status())?;
        let oldest_retry = opened.filter_map(Repository::retrying).max();
        let tick = Tick {
            cluster_id: &format_cluster_id(self.transport.server.cluster_id()),
            published: &published,
            manual_ms: self.published.last_manual_ms(),
            is_disk_low: self.health.disk_space.is_near_reserve(),
            retrying: oldest_retry.map(|(age, last_error)| Retrying { age, last_error }),
        };
        self.handle(&mut schedule, Event::Tick(tick));
        schedule.term()?.status_update(published)
    }

    /// With archiving, every node keeps its feed from startup and through destination outages.
    fn keep_feed(&self) {
        if self.settings.archive_on {
            // A lapsed lease shows as a gap.
            let _ = self.transport.server.reader.renew(LEASE, self.feed_size_max);
        }
    }

    /// Waits for the last flush, and cancels the jobs. They may hang on the destination, so they
    /// are not joined. In a cluster the other replicas have the feed, and nothing is flushed.
    pub(super) fn finish(&self) {
        if self.transport.server.is_single_node() && self.health.fatal_error().is_none() {
            let mut schedule = self.schedule();
            self.handle(&mut schedule, Event::ShardsStopped);
            let waits =
                |schedule: &mut Schedule| schedule.term().is_some_and(Term::delays_shutdown);
            let woken =
                self.schedule_changed.wait_timeout_while(schedule, self.flush_timeout, waits);
            let (schedule, _) = woken.unwrap_or_else(PoisonError::into_inner);
            if schedule.term().is_some_and(Term::needs_flush) {
                tracing::warn!("timed out archiving the last changes before shutdown");
            }
        }
        self.is_finished.store(true, SeqCst);
    }
}
