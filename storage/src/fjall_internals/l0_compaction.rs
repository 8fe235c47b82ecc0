//! Intra-L0 compaction: merges a keyspace's small new tables with each other to reduce write
//! amplification.
//!
//! Every four flushes, however small, fjall merges L0 with all overlapping tables of the next
//! level, up to 256 MiB. Most flushes are small, because they hold blob pointers or were made to
//! release a journal. They also overlap everything, because each channel grows at its own key. So
//! three L0 tables are merged before the fourth arrives, as long as that is cheaper.
//!
//! lsm-tree accepts no custom strategy, and provides `PullDown` only for its tests. Review it and
//! `Leveled` on every upgrade.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::{Builder, JoinHandle},
};

use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};
use lsm_tree::compaction::PullDown;

use crate::disk::fatal_error::FatalAlarm;

/// Must be below fjall's L0 trigger, so that fjall leaves the tables alone unless they are
/// disjoint. `PullDown` does not check for concurrent compactions.
const TABLE_COUNT: usize = 3;
/// Maximum input size. A merge blocks flushes of its keyspace.
const SIZE_MAX: u64 = 16 << 20;

/// Compacts one keyspace at a time on a temporary thread, which is joined on drop.
pub(crate) struct L0Compactor {
    database: Database,
    /// A failed merge is fatal, like a failed fjall compaction.
    alarm: FatalAlarm,
    running: Option<JoinHandle<()>>,
}

impl L0Compactor {
    pub(crate) const fn new(database: Database, alarm: FatalAlarm) -> Self {
        Self { database, alarm, running: None }
    }

    /// Starts compacting the first eligible keyspace, unless a merge is running.
    pub(crate) fn poll<'a>(&mut self, mut keyspaces: impl Iterator<Item = &'a Keyspace>) {
        let is_free = self.running.as_ref().is_none_or(JoinHandle::is_finished);
        if is_free
            && self.alarm.raised().is_none()
            && let Some(keyspace) = keyspaces.find(|keyspace| is_due(keyspace))
        {
            let (database, alarm, keyspace) =
                (self.database.clone(), self.alarm.clone(), keyspace.clone());
            let work = move || {
                let reason = match catch_unwind(AssertUnwindSafe(|| merge(&database, &keyspace))) {
                    Ok(Ok(())) => return,
                    Ok(Err(e)) => e.to_string(),
                    Err(_) => "panicked, see panic.log".to_owned(),
                };
                alarm.raise(&format!("L0 compaction of {} failed: {reason}", &**keyspace.name()));
            };
            // If spawning fails, the next poll retries.
            self.running = Builder::new().name("state-merger".into()).spawn(work).ok();
        }
    }

    /// Reports a failed flush or compaction, which an idle state thread would not notice.
    pub(crate) fn check_workers(&self) {
        if let Err(e) = self.database.persist(PersistMode::Buffer) {
            self.alarm.raise(&e.to_string());
        }
    }

    fn wait(&mut self) {
        if let Some(thread) = self.running.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for L0Compactor {
    fn drop(&mut self) {
        self.wait();
    }
}

/// The output uses last-level settings: compressed, with its index and filter in the block cache.
fn merge(database: &Database, keyspace: &Keyspace) -> lsm_tree::Result<()> {
    // The output is inserted as the newest table, so it would shadow a concurrent flush with older
    // values.
    let _no_flush = keyspace.tree.get_flush_lock();
    if !is_due(keyspace) {
        return Ok(());
    }
    let gc_watermark = database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
    keyspace.tree.compact(Arc::new(PullDown(0, 0)), gc_watermark)
}

fn is_due(keyspace: &Keyspace) -> bool {
    let version = keyspace.tree.current_version();
    let new = version.l0();
    if new.table_count() != TABLE_COUNT || new.is_disjoint() {
        return false;
    }
    let range = new.aggregate_key_range();
    let next = version.iter_levels().skip(1).find(|level| !level.is_empty());
    let runs = next.into_iter().flat_map(|level| level.iter());
    let overlapped = runs.flat_map(|run| run.get_overlapping(&range));
    let sizes = new.iter().flat_map(|run| run.iter()).map(|table| table.metadata.file_size);
    is_worthwhile(
        new.size(),
        sizes.max().unwrap_or(0),
        overlapped.map(|table| table.metadata.file_size).sum(),
    )
}

/// Repeated merges that each add `added` bytes have written `size² / (2 × added)` so far. Continue
/// until that reaches half the cost of merging into the next level.
fn is_worthwhile(size: u64, largest_size: u64, next_size: u64) -> bool {
    let added = size - largest_size;
    size <= SIZE_MAX && size * size <= added.saturating_mul(next_size)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::{collections::BTreeMap, fs, path::Path, thread, time::Duration};

    use fjall::{KeyspaceCreateOptions, KvSeparationOptions, Readable as _};

    use super::*;
    use crate::{
        error::StorageError,
        fjall_internals::flush_scheduler::{FlushScheduler, WatchedKeyspace},
    };

    const KEY_COUNT: u32 = 20_000;

    /// Modelled write amplification for the given flush and next-level sizes.
    fn amplification(flush_size: u64, next_size: u64) -> u64 {
        let (mut merged, mut written) = (flush_size, 0);
        while is_worthwhile(merged + 2 * flush_size, merged, next_size) {
            merged += 2 * flush_size;
            written += merged;
        }
        let flushed = merged + 3 * flush_size;
        (written + flushed + next_size) / flushed
    }

    #[test]
    fn write_amplification_never_increases() {
        // Without merges: 257, 17, 9 and 2.
        let cases = [(1, 1024), (1, 64), (32, 1024), (1, 4)];
        let found = cases.map(|(flush, next)| amplification(flush << 18, next << 18));
        assert_eq!(found, [33, 8, 9, 2]);
    }

    /// A keyspace with many old rows, some in blob files, and its expected contents.
    struct Fixture {
        database: Database,
        keyspace: Keyspace,
        rows: BTreeMap<u32, Vec<u8>>,
    }

    impl Fixture {
        fn open(path: &Path) -> (Database, Keyspace) {
            let database = Database::builder(path).worker_threads(3).open().unwrap();
            let separation = KvSeparationOptions::default().separation_threshold(100);
            let options = || KeyspaceCreateOptions::default().with_kv_separation(Some(separation));
            let keyspace = database.keyspace("rows", options).unwrap();
            (database, keyspace)
        }

        fn new(path: &Path) -> Self {
            let (database, keyspace) = Self::open(path);
            let mut this = Self { database, keyspace, rows: BTreeMap::new() };
            (0..KEY_COUNT).for_each(|key| this.insert(key, vec![0; 50]));
            this.keyspace.rotate_memtable_and_wait().unwrap();
            this.keyspace.major_compact().unwrap();
            this
        }

        fn insert(&mut self, key: u32, value: Vec<u8>) {
            self.keyspace.insert(key.to_be_bytes(), &value).unwrap();
            self.rows.insert(key, value);
        }

        /// Replaces the first and the last row, and removes one between them.
        fn change(&mut self, round: u8) {
            self.insert(0, vec![round; 10]);
            self.insert(KEY_COUNT - 1, vec![round; 500]);
            let removed = u32::from(round) * 50;
            self.keyspace.remove(removed.to_be_bytes()).unwrap();
            self.rows.remove(&removed);
        }

        fn flush(&mut self, round: u8) {
            self.change(round);
            self.keyspace.rotate_memtable_and_wait().unwrap();
        }

        /// A compactor and the fatal errors it reports.
        fn compactor(&self) -> (L0Compactor, flume::Receiver<String>) {
            let (sender, failures) = flume::unbounded();
            let on_fatal = Arc::new(move |e: &StorageError| sender.send(format!("{e}")).unwrap());
            let alarm = FatalAlarm::new("state", self.keyspace.path(), on_fatal);
            (L0Compactor::new(self.database.clone(), alarm), failures)
        }

        fn check(&self) {
            for key in (0..KEY_COUNT).step_by(50).chain([KEY_COUNT - 1]) {
                let found = self.keyspace.get(key.to_be_bytes()).unwrap();
                assert_eq!(found.as_deref(), self.rows.get(&key).map(Vec::as_slice), "{key}");
            }
        }
    }

    #[test]
    fn merge_preserves_rows_snapshots_and_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(dir.path());
        let mut compactor = L0Compactor::new(fixture.database.clone(), FatalAlarm::panicking());
        fixture.flush(1);
        let snapshot = fixture.database.snapshot();
        for (round, table_count) in (2..).zip([2, 1, 2, 1, 2, 1]) {
            fixture.flush(round);
            compactor.poll([&fixture.keyspace].into_iter());
            compactor.wait();
            assert_eq!(fixture.keyspace.tree.level_table_count(0), Some(table_count), "{round}");
            fixture.check();
        }
        assert_eq!(snapshot.get(&fixture.keyspace, [0; 4]).unwrap().unwrap(), [1; 10]);
        assert_eq!(fixture.keyspace.len().unwrap(), fixture.rows.len());

        let Fixture { database, keyspace, rows } = fixture;
        drop((compactor, snapshot, keyspace, database));
        let (database, keyspace) = Fixture::open(dir.path());
        Fixture { database, keyspace, rows }.check();
    }

    #[test]
    fn concurrent_flush_stays_newest() {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(dir.path());
        let mut compactor = L0Compactor::new(fixture.database.clone(), FatalAlarm::panicking());
        for round in 1..=3 {
            // Enough rows that the merge outlasts the next flush.
            (0..KEY_COUNT).step_by(8).for_each(|key| fixture.insert(key, vec![round]));
            fixture.flush(round);
        }
        let tables = fixture.keyspace.path().join("tables");
        let last_id = || {
            let names = fs::read_dir(&tables).unwrap().map(|file| file.unwrap().file_name());
            names.map(|name| name.to_str().unwrap().parse::<u64>().unwrap()).max()
        };
        let before = last_id();
        fixture.change(4);
        compactor.poll([&fixture.keyspace].into_iter());
        while last_id() == before && !compactor.running.as_ref().unwrap().is_finished() {
            thread::yield_now();
        }
        fixture.keyspace.rotate_memtable_and_wait().unwrap();
        compactor.wait();
        assert_eq!(fixture.keyspace.tree.level_table_count(0), Some(2));
        fixture.check();
    }

    #[test]
    fn scheduled_merge_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(dir.path());
        (1..=3).for_each(|round| fixture.flush(round));
        fs::remove_dir_all(fixture.keyspace.path().join("tables")).unwrap();
        let (compactor, failures) = fixture.compactor();
        let watched =
            vec![WatchedKeyspace { keyspace: fixture.keyspace, memtable_size_max: u64::MAX }];
        let scheduler =
            FlushScheduler::start("test", dir.path(), watched, compactor, Duration::ZERO).unwrap();
        scheduler.record_write(1 << 20);
        let failure = failures.recv_timeout(Duration::from_secs(20)).unwrap();
        assert!(failure.contains("L0 compaction of rows"), "{failure}");
    }

    #[test]
    fn merge_panic_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(dir.path());
        (1..=3).for_each(|round| fixture.flush(round));
        let (mut compactor, failures) = fixture.compactor();
        // lsm-tree panics at a poisoned lock.
        catch_unwind(AssertUnwindSafe(|| {
            let _lock = fixture.keyspace.tree.get_flush_lock();
            panic!("with the lock held");
        }))
        .unwrap_err();
        compactor.poll([&fixture.keyspace].into_iter());
        compactor.wait();
        let failure = failures.try_recv().unwrap();
        assert!(failure.contains("L0 compaction of rows failed: panicked"), "{failure}");
    }
}
