//! The purge thread, which clears removed content out of all files and reclaims its space
//! (docs/internals/storage.md#purge). It also upgrades the tables of earlier releases, and then
//! sleeps until something is removed.

mod open_files;
mod pacer;
mod removals;
mod removed_replicas;
mod retry;
mod upgrade;

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::Arc,
    thread::{self, Builder, JoinHandle},
    time::{Duration, Instant, UNIX_EPOCH},
};

use jindou_core::model::id::RaftGroupId;

pub(crate) use self::{
    pacer::Pacer,
    removals::{Removal, removed_by},
};
pub use self::{removals::Removals, removed_replicas::RemovedReplicas};
use self::{removals::Totals, retry::Retry, upgrade::TableUpgrade};
use crate::{
    DiskLog, PartitionedState, StorageError, Volume,
    fjall_internals::journal::retire::Padding,
    state::purge::{Extent, Held, StatePurge, lower_priority},
};

/// How often the triggers are checked while a removal is unpurged.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Followers get this long to fetch the entries that are about to be purged. It exceeds the outage
/// for which Raft groups retain their logs.
const FOLLOWER_GRACE: Duration = Duration::from_mins(90);
/// The same when the deadline is near, as it is after restarts have repeated the purge.
const FOLLOWER_GRACE_MIN: Duration = Duration::from_mins(10);
const REWRITE_BACKOFF_MAX: Duration = Duration::from_mins(5);
/// Less garbage than this waits for the deadline, unless the disk is low.
const GARBAGE_SIZE_MIN: u64 = 32 << 20;

/// Options for [`Storage::start_purge`](crate::Storage::start_purge).
pub struct PurgeOptions {
    /// The time within which a removal must leave all files. Work starts when half has passed.
    pub deadline: Duration,
    /// Whether any garbage is worth reclaiming at once.
    pub is_disk_low: Box<dyn Fn() -> bool + Send>,
}

/// Why a purge is incomplete. The data is intact, and the purge can be repeated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PurgeError {
    #[error("stopped")]
    Stopped,
    #[error("panicked, see panic.log")]
    Panicked,
    #[error("not enough disk space")]
    NoSpace,
    #[error("timed out waiting for {0}")]
    TimedOut(&'static str),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Engine(#[from] fjall::Error),
    #[error(transparent)]
    Tree(#[from] lsm_tree::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) type Result<T> = std::result::Result<T, PurgeError>;

/// The space that temporary files may take: half of what is free.
pub(crate) fn spare_size(path: &Path) -> u64 {
    Volume::of(path).map_or(u64::MAX, |volume| volume.free / 2)
}

/// The purge thread. Stops when dropped, which must precede closing the databases.
pub(crate) struct PurgeThread(Option<(flume::Sender<()>, JoinHandle<()>)>);

impl PurgeThread {
    pub(crate) fn start(
        options: PurgeOptions,
        removals: Arc<Removals>,
        log: Arc<DiskLog>,
        state: Arc<PartitionedState>,
    ) -> io::Result<Self> {
        let (stop, pacer) = Pacer::new();
        let thread = Builder::new().name("purge".into()).spawn(move || {
            lower_priority();
            let partitions =
                state.partitions().iter().map(StatePurge::new).collect::<Result<Vec<_>>>();
            // These fail only if the storage has.
            let Ok(partitions) = &partitions else { return };
            let Ok(upgrade) = TableUpgrade::new(partitions) else { return };
            let (reclaimed, base_size, reclaim_retry, upgrade_retry) = Default::default();
            Purger {
                options,
                removals,
                log: &log,
                partitions,
                held: BTreeMap::new(),
                reclaimed,
                base_size,
                reclaim_retry,
                upgrade,
                upgrade_retry,
            }
            .run(&pacer);
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for PurgeThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

struct Purger<'a> {
    options: PurgeOptions,
    removals: Arc<Removals>,
    log: &'a DiskLog,
    partitions: &'a [StatePurge<'a>],
    /// What the last purge could not cover.
    held: BTreeMap<RaftGroupId, Held>,
    /// The removals that the last rewrite covered.
    reclaimed: Totals,
    /// The size of the state at the first removal after them.
    base_size: Option<u64>,
    reclaim_retry: Retry,
    upgrade: TableUpgrade<'a>,
    upgrade_retry: Retry,
}

impl Purger<'_> {
    fn run(mut self, pacer: &Pacer) {
        let mut retry = Retry::default();
        while pacer.sleep(self.scaled(CHECK_INTERVAL)).is_ok() {
            if self.removals.age() >= Some(self.options.deadline / 2) {
                retry = retry.attempt("purge", self.scaled(Duration::MAX), || self.purge(pacer));
            }
            self.reclaim_if_due(pacer);
            self.upgrade_tables(pacer);
            // Channel operations may have consumed the wake-up of a stop.
            if self.upgrade.is_complete() && !pacer.is_stopped() {
                self.removals.park_if_none();
            }
        }
    }

    /// Shortens a delay to fit a short deadline.
    fn scaled(&self, delay: Duration) -> Duration {
        delay.min(self.options.deadline / 8)
    }

    fn purge(&mut self, pacer: &Pacer) -> Result<()> {
        let (begin, log) = (Instant::now(), self.log);
        self.removals.begin_purge();
        let (mut positions, mut journals, mut exports) = (Vec::new(), Vec::new(), Vec::new());
        let mut groups = Vec::new();
        for partition in self.partitions {
            let synced = partition.sync_positions()?;
            positions.extend_from_slice(&synced);
            journals.push(partition.active_journal()?);
            exports.push(partition.watch_exports()?);
            groups.extend(synced.into_iter().map(|(raft_group, _)| (partition, raft_group)));
        }
        log.mark_generations_stale()?;
        let mut previous = std::mem::take(&mut self.held);
        for (partition, raft_group) in groups {
            let held = partition.find_held(raft_group, previous.remove(&raft_group), pacer)?;
            self.held.extend(held.map(|held| (raft_group, held)));
        }
        // One file that is corrupt or does not fit must not keep content in all the logs.
        let rewritten = self.rewrite(Extent::Everything, pacer);
        while begin.elapsed()
            < self.scaled(follower_grace(self.removals.age(), self.options.deadline))
        {
            pacer.sleep(self.scaled(CHECK_INTERVAL))?;
            self.reclaim_if_due(pacer);
            self.upgrade_tables(pacer);
        }
        pacer.pause()?;
        let padding = Padding::for_deadline(self.options.deadline);
        for (partition, journal) in self.partitions.iter().zip(journals) {
            partition.delete_journals(journal, padding, pacer)?;
        }
        log.set_purge_targets(&positions);
        pacer.wait_for("Raft groups to purge their logs", || {
            self.reclaim_if_due(pacer);
            // A group purges its log when its position is reported as durable.
            self.partitions.iter().try_for_each(|state| state.sync_positions().map(drop))?;
            log.has_reached_purge_targets()
        })?;
        log.set_purge_targets(&[]);
        log.delete_purged_entries(padding, pacer)?;
        self.partitions.iter().try_for_each(|partition| partition.await_installs(pacer))?;
        rewritten?;
        pacer.wait_for("exports", || Ok(exports.iter().all(|have_ended| have_ended())))?;
        let databases = self.partitions.iter().map(|partition| partition.path).chain([&*log.path]);
        open_files::await_closed(databases, pacer, || {
            self.partitions.iter().try_for_each(|partition| partition.reclaim_journals(pacer))
        })?;
        let held_ms = self.held.values().map(|held| held.since_ms.max(0).cast_unsigned()).min();
        self.removals.finish_purge(held_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms)))?;
        tracing::info!(elapsed_s = begin.elapsed().as_secs(), "purge completed");
        Ok(())
    }

    fn upgrade_tables(&mut self, pacer: &Pacer) {
        if (self.options.is_disk_low)() {
            return;
        }
        let (retry, backoff_max) = (self.upgrade_retry, self.scaled(REWRITE_BACKOFF_MAX));
        self.upgrade_retry =
            retry.attempt("table upgrade", backoff_max, || self.upgrade.step(pacer));
    }

    fn reclaim_if_due(&mut self, pacer: &Pacer) {
        let totals = self.removals.totals();
        if totals == self.reclaimed || !self.removals.is_enabled() || pacer.is_stopped() {
            return;
        }
        let size = self.partitions.iter().map(StatePurge::size).sum();
        let usage = Usage {
            size,
            base_size: *self.base_size.get_or_insert(size),
            message_count: self.partitions.iter().map(StatePurge::message_count).sum(),
            deleted_count: totals.deleted_messages - self.reclaimed.deleted_messages,
        };
        let is_low = (self.options.is_disk_low)();
        if is_low || usage.has_much_garbage() {
            let extent = if is_low { Extent::Everything } else { Extent::Worthwhile };
            let (retry, backoff_max) = (self.reclaim_retry, self.scaled(REWRITE_BACKOFF_MAX));
            self.reclaim_retry =
                retry.attempt("purge", backoff_max, || self.rewrite(extent, pacer));
        }
    }

    /// Rewrites the tables and blob files of all partitions concurrently.
    fn rewrite(&mut self, extent: Extent, pacer: &Pacer) -> Result<()> {
        let totals = self.removals.totals();
        let prunes_index = totals.deleted_messages > self.reclaimed.deleted_messages;
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for partition in self.partitions {
                let pacer = pacer.clone();
                let work = move || partition.rewrite(extent, prunes_index, &pacer);
                threads.push(Builder::new().name("purge-state".into()).spawn_scoped(scope, work)?);
            }
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().or(Err(PurgeError::Panicked))?)
        })?;
        (self.reclaimed, self.base_size) = (totals, None);
        Ok(())
    }
}

/// `age` is that of the oldest removal.
fn follower_grace(age: Option<Duration>, deadline: Duration) -> Duration {
    if age < Some(deadline / 4 * 3) { FOLLOWER_GRACE } else { FOLLOWER_GRACE_MIN }
}

/// The state since its last rewrite. The size of removed rows is unknown until they are read.
struct Usage {
    size: u64,
    base_size: u64,
    /// Includes the deleted messages.
    message_count: u64,
    deleted_count: u64,
}

impl Usage {
    /// Whether a fifth may be garbage: that share of the messages was deleted or, in case they were
    /// the large ones, is new data. Both keep the cost of rewrites proportional to the writes.
    fn has_much_garbage(&self) -> bool {
        let message_size = self.size / self.message_count.max(1);
        let deleted = self.deleted_count.saturating_mul(message_size).min(self.size);
        let grown = self.size.saturating_sub(self.base_size);
        deleted.max(grown) >= GARBAGE_SIZE_MIN.max(self.size / 5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_get_over_an_hour_unless_the_deadline_is_near() {
        let grace = |age| follower_grace(Some(Duration::from_hours(age)), Duration::from_hours(12));
        assert_eq!([6, 8, 9].map(grace), [90, 90, 10].map(Duration::from_mins));
    }

    #[test]
    fn reclaiming_starts_at_a_fifth_of_a_large_enough_state() {
        let is_due = |base_mib: u64, mib: u64, deleted_count| {
            Usage { size: mib << 20, base_size: base_mib << 20, message_count: 100, deleted_count }
                .has_much_garbage()
        };
        assert_eq!([19, 20].map(|deleted| is_due(1_000, 1_000, deleted)), [false, true]);
        assert_eq!([1_249, 1_250].map(|mib| is_due(1_000, mib, 1)), [false, true]);
        assert!(!is_due(0, 31, u64::MAX));
    }
}
