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

use crate::alarm::Alarm;

/// Must be below fjall's L0 trigger, so that fjall leaves the tables alone unless they are
/// disjoint. `PullDown` does not check for concurrent compactions.
const TABLE_COUNT: usize = 3;
/// Maximum input size. A merge blocks flushes of its keyspace.
const SIZE_MAX: u64 = 16 << 20;

/// Compacts one keyspace at a time on a temporary thread, which is joined on drop.
pub(crate) struct Merger {
    database: Database,
    /// A failed merge is fatal, like a failed fjall compaction.
    alarm: Alarm,
    running: Option<JoinHandle<()>>,
}

impl Merger {
    pub(crate) const fn new(database: Database, alarm: Alarm) -> Self {
        Self { database, alarm, running: None }
    }

    /// Starts compacting the first eligible keyspace, unless a merge is running.
    pub(crate) fn look<'a>(&mut self, mut keyspaces: impl Iterator<Item = &'a Keyspace>) {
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

impl Drop for Merger {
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
    pays(
        new.size(),
        sizes.max().unwrap_or(0),
        overlapped.map(|table| table.metadata.file_size).sum(),
    )
}

/// Repeated merges that each add `added` bytes have written `size² / (2 × added)` so far. Continue
/// until that reaches half the cost of merging into the next level.
fn pays(size: u64, largest_size: u64, next_size: u64) -> bool {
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
        janitor::{Janitor, Watched},
    };

    const KEY_COUNT: u32 = 20_000;

    /// Modelled write amplification for the given flush and next-level sizes.
    fn amplification(flush_size: u64, next_size: u64) -> u64 {
        let (mut merged, mut written) = (flush_size, 0);
        while pays(merged + 2 * flush_size, merged, next_size) {
            merged += 2 * flush_size;
            written += merged;
        }
        let flushed = merged + 3 * flush_size;
        (written + flushed + next_size) / flushed
    }

    #[test]
    fn by_calculation_small_flushes_cost_less_and_large_ones_no_more() {
        // Without merges: 257, 17, 9 and 2.
        let cases = [(1, 1024), (1, 64), (32, 1024), (1, 4)];
        let found = cases.map(|(flush, next)| amplification(flush << 18, next << 18));
        assert_eq!(found, [33, 8, 9, 2]);
    }

    /// A keyspace with many old rows, some in blob files, and its expected contents.
    struct Grown {
        database: Database,
        keyspace: Keyspace,
        rows: BTreeMap<u32, Vec<u8>>,
    }

    impl Grown {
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
            let gone = u32::from(round) * 50;
            self.keyspace.remove(gone.to_be_bytes()).unwrap();
            self.rows.remove(&gone);
        }

        fn flush(&mut self, round: u8) {
            self.change(round);
            self.keyspace.rotate_memtable_and_wait().unwrap();
        }

        /// A compactor and the fatal errors it reports.
        fn merger(&self) -> (Merger, flume::Receiver<String>) {
            let (told, failures) = flume::unbounded();
            let on_fatal = Arc::new(move |e: &StorageError| told.send(format!("{e}")).unwrap());
            let alarm = Alarm::new("state", self.keyspace.path(), on_fatal);
            (Merger::new(self.database.clone(), alarm), failures)
        }

        fn check(&self) {
            for key in (0..KEY_COUNT).step_by(50).chain([KEY_COUNT - 1]) {
                let found = self.keyspace.get(key.to_be_bytes()).unwrap();
                assert_eq!(found.as_deref(), self.rows.get(&key).map(Vec::as_slice), "{key}");
            }
        }
    }

    #[test]
    fn three_tables_become_one_with_the_same_rows_also_for_a_snapshot_and_after_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut grown = Grown::new(dir.path());
        let mut merger = Merger::new(grown.database.clone(), Alarm::panicking());
        grown.flush(1);
        let snapshot = grown.database.snapshot();
        for (round, table_count) in (2..).zip([2, 1, 2, 1, 2, 1]) {
            grown.flush(round);
            merger.look([&grown.keyspace].into_iter());
            merger.wait();
            assert_eq!(grown.keyspace.tree.level_table_count(0), Some(table_count), "{round}");
            grown.check();
        }
        assert_eq!(snapshot.get(&grown.keyspace, [0; 4]).unwrap().unwrap(), [1; 10]);
        assert_eq!(grown.keyspace.len().unwrap(), grown.rows.len());

        let Grown { database, keyspace, rows } = grown;
        drop((merger, snapshot, keyspace, database));
        let (database, keyspace) = Grown::open(dir.path());
        Grown { database, keyspace, rows }.check();
    }

    #[test]
    fn a_flush_beside_a_merge_stays_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let mut grown = Grown::new(dir.path());
        let mut merger = Merger::new(grown.database.clone(), Alarm::panicking());
        for round in 1..=3 {
            // Enough rows that the merge outlasts the next flush.
            (0..KEY_COUNT).step_by(8).for_each(|key| grown.insert(key, vec![round]));
            grown.flush(round);
        }
        let tables = grown.keyspace.path().join("tables");
        let last_id = || {
            let names = fs::read_dir(&tables).unwrap().map(|file| file.unwrap().file_name());
            names.map(|name| name.to_str().unwrap().parse::<u64>().unwrap()).max()
        };
        let before = last_id();
        grown.change(4);
        merger.look([&grown.keyspace].into_iter());
        while last_id() == before && !merger.running.as_ref().unwrap().is_finished() {
            thread::yield_now();
        }
        grown.keyspace.rotate_memtable_and_wait().unwrap();
        merger.wait();
        assert_eq!(grown.keyspace.tree.level_table_count(0), Some(2));
        grown.check();
    }

    #[test]
    fn the_janitor_has_it_merge_and_a_failure_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let mut grown = Grown::new(dir.path());
        (1..=3).for_each(|round| grown.flush(round));
        fs::remove_dir_all(grown.keyspace.path().join("tables")).unwrap();
        let (merger, failures) = grown.merger();
        let watched = vec![Watched { keyspace: grown.keyspace, memtable_size_max: u64::MAX }];
        let janitor = Janitor::start("test", dir.path(), watched, merger, Duration::ZERO).unwrap();
        janitor.wrote(1 << 20);
        let failure = failures.recv_timeout(Duration::from_secs(20)).unwrap();
        assert!(failure.contains("L0 compaction of rows"), "{failure}");
    }

    #[test]
    fn a_merge_that_panics_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let mut grown = Grown::new(dir.path());
        (1..=3).for_each(|round| grown.flush(round));
        let (mut merger, failures) = grown.merger();
        // lsm-tree panics at a poisoned lock.
        catch_unwind(AssertUnwindSafe(|| {
            let _lock = grown.keyspace.tree.get_flush_lock();
            panic!("with the lock held");
        }))
        .unwrap_err();
        merger.look([&grown.keyspace].into_iter());
        merger.wait();
        let failure = failures.try_recv().unwrap();
        assert!(failure.contains("L0 compaction of rows failed: panicked"), "{failure}");
    }
}
