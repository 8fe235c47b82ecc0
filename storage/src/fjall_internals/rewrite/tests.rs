//! Rewrites of a bare keyspace, compared with a map.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{cell::Cell, collections::BTreeMap, fs, sync::Arc, thread};

use fjall::{KeyspaceCreateOptions, KvSeparationOptions, Readable as _};
use lsm_tree::compaction::MoveDown;
use proptest::{collection::vec, prelude::*};
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::{
    fjall_internals::data_files,
    tests::{deleted_open_files, small_dir},
};

struct Fixture {
    keyspace: Keyspace,
    database: Database,
    rows: BTreeMap<u16, Vec<u8>>,
    write_count: u64,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn open(dir: tempfile::TempDir) -> Self {
        let database = Database::builder(dir.path()).worker_threads(3).open().unwrap();
        let separation = KvSeparationOptions::default().separation_threshold(100);
        let options = || KeyspaceCreateOptions::default().with_kv_separation(Some(separation));
        let keyspace = database.keyspace("rows", options).unwrap();
        Self { keyspace, database, rows: BTreeMap::new(), write_count: 0, dir }
    }

    /// Writes an incompressible value of `size` times 16 bytes; 0 deletes the row.
    fn set(&mut self, key: u16, size: u64) {
        let counts = self.write_count..self.write_count + size;
        self.write_count = counts.end;
        let value: Vec<u8> =
            counts.flat_map(|n| xxh3_128(&n.to_le_bytes()).to_le_bytes()).collect();
        if value.is_empty() {
            self.keyspace.remove(key.to_be_bytes()).unwrap();
            self.rows.remove(&key);
        } else {
            self.keyspace.insert(key.to_be_bytes(), &value).unwrap();
            self.rows.insert(key, value);
        }
    }

    /// Keeps all versions, and starts no compaction.
    fn flush_to(&self, level: u8) {
        self.keyspace.tree.flush_active_memtable(0).unwrap();
        if level > 0 {
            self.keyspace.tree.compact(Arc::new(MoveDown(0, level)), 0).unwrap();
        }
    }

    fn purge(&self, spare_size: &dyn Fn() -> u64) -> Result<()> {
        purge(&self.database, self.dir.path(), &self.keyspace, spare_size)
    }

    fn check_rows(&self) {
        assert_eq!(self.keyspace.len().unwrap(), self.rows.len());
        for (key, value) in &self.rows {
            assert_eq!(self.keyspace.get(key.to_be_bytes()).unwrap().unwrap(), value);
        }
    }

    /// Checks that the files hold the live rows and nothing else, and that they open again.
    fn check_purged(self) {
        self.check_rows();
        let version = self.keyspace.tree.current_version();
        let row_count: u64 = version.iter_tables().map(|table| table.metadata.item_count).sum();
        let blob_count: u64 = version.blob_files.iter().map(|file| file.len()).sum();
        let large = self.rows.values().filter(|value| value.len() >= 100);
        assert_eq!((row_count, blob_count), (self.rows.len() as u64, large.count() as u64));
        let path = self.keyspace.path();
        assert_eq!(deleted_open_files(path), [""; 0]);
        let files = data_files::list(path).unwrap().unwrap();
        let count = |name| fs::read_dir(path.join(name)).unwrap().count();
        assert_eq!(count("tables") + count("blobs"), files.len());
        assert!(files.iter().all(|file| file.verify(&mut |_| Ok(())).unwrap().is_none()));
        let Self { keyspace, database, rows, dir, .. } = self;
        drop((version, keyspace, database));
        let mut reopened = Self::open(dir);
        reopened.rows = rows;
        reopened.check_rows();
    }
}

fn purge(
    database: &Database,
    path: &Path,
    keyspace: &Keyspace,
    spare_size: &dyn Fn() -> u64,
) -> Result<()> {
    rewrite(database, path, keyspace, spare_size, |it| it.drop_garbage(Extent::Everything))
}

fn rewrite<T>(
    database: &Database,
    path: &Path,
    keyspace: &Keyspace,
    spare_size: &dyn Fn() -> u64,
    work: impl FnOnce(Rewriter<'_>) -> Result<T>,
) -> Result<T> {
    let ((_stop, pacer), alarm, seqno) = (Pacer::new(), FatalAlarm::panicking(), database.seqno());
    work(Rewriter {
        database,
        path,
        keyspace,
        seqno,
        spare_size,
        sealer: &Sealer::default(),
        pacer: &pacer,
        alarm: &alarm,
    })
}

/// Ten tables and blob files of about 32 KB in the last level, half of each deleted.
fn half_deleted() -> Fixture {
    let mut fixture = Fixture::open(small_dir());
    for table in 0..10 {
        (0..100).for_each(|row| fixture.set(100 * table + row, 20));
        fixture.flush_to(6);
    }
    (0..1_000).step_by(2).for_each(|key| fixture.set(key, 0));
    fixture.flush_to(0);
    fixture
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn only_live_rows_remain(
        flushes in vec(vec((0..40_u16, prop_oneof![Just(0), 1..14_u64]), 1..40), 1..7),
    ) {
        let mut fixture = Fixture::open(small_dir());
        for (writes, level) in flushes.into_iter().zip([6, 5, 4, 0, 0, 0]) {
            writes.into_iter().for_each(|(key, size)| fixture.set(key, size));
            fixture.flush_to(level);
        }
        fixture.purge(&|| u64::MAX).unwrap();
        fixture.check_purged();
    }
}

#[test]
fn needs_space_for_only_one_file() {
    let fixture = half_deleted();
    let before = fixture.keyspace.disk_space();
    assert!(matches!(fixture.purge(&|| 0), Err(PurgeError::NoSpace)));
    fixture.check_rows();
    let spare_size = || (before + 20_000).checked_sub(fixture.keyspace.disk_space()).unwrap();
    fixture.purge(&spare_size).unwrap();
    assert!(fixture.keyspace.disk_space() < before * 6 / 10);
    fixture.check_purged();
}

#[test]
fn table_with_a_large_filter_is_partitioned_if_there_is_space() {
    let mut fixture = Fixture::open(small_dir());
    (0..8_000).for_each(|key| fixture.set(key, if key % 100 == 0 { 20 } else { 1 }));
    fixture.flush_to(6);
    fixture.set(8_000, 1);
    fixture.flush_to(0);
    let Fixture { database, keyspace, dir, .. } = &fixture;
    let partition = |spare_size: u64| {
        rewrite(database, dir.path(), keyspace, &|| spare_size, |it| it.partition_table(0))
    };
    assert!(matches!(partition(100_000), Err(PurgeError::NoSpace)));
    assert_eq!(unpartitioned_tables(keyspace), [0]);
    let (cached_size, reader) = (database.cache_size(), database.snapshot());
    assert!(!partition(1_000_000).unwrap(), "the reader keeps the old file");
    assert_eq!((unpartitioned_tables(keyspace), database.cache_size()), (Vec::new(), cached_size));
    drop(reader);
    assert!(partition(0).unwrap());
    fixture.check_purged();
}

#[test]
fn clean_files_are_not_rewritten() {
    let mut fixture = half_deleted();
    fixture.purge(&|| u64::MAX).unwrap();
    let files = |fixture: &Fixture| data_files::list(fixture.keyspace.path()).unwrap().unwrap();
    let before = files(&fixture);
    fixture.set(501, 0);
    fixture.flush_to(0);
    fixture.purge(&|| u64::MAX).unwrap();
    assert_eq!(files(&fixture).iter().filter(|file| !before.contains(file)).count(), 2);
}

#[test]
fn open_snapshot_keeps_its_rows_and_delays_the_purge() {
    let mut fixture = half_deleted();
    let (snapshot, value) = (fixture.database.snapshot(), fixture.rows.get(&1).cloned().unwrap());
    fixture.set(1, 0);
    fixture.flush_to(0);
    let version = || fixture.keyspace.tree.current_version().id();
    let before = version();
    thread::scope(|scope| {
        let purge = scope.spawn(|| fixture.purge(&|| u64::MAX).unwrap());
        while version() == before && !purge.is_finished() {
            thread::yield_now();
        }
        assert_eq!(snapshot.get(&fixture.keyspace, [0, 1]).unwrap().unwrap(), value);
        assert!(!purge.is_finished());
        drop(snapshot);
    });
    fixture.check_purged();
}

#[test]
fn output_is_discarded_if_a_compaction_wins() {
    let (fixture, is_first) = (half_deleted(), Cell::new(true));
    // Called between reading a table and writing its replacement.
    let compact = || {
        if is_first.replace(false) {
            fixture.keyspace.tree.major_compact(u64::MAX, 0).unwrap();
        }
        u64::MAX
    };
    fixture.purge(&compact).unwrap();
    fixture.check_purged();
}

#[test]
fn discarded_blob_files_are_closed() {
    let (fixture, files) = (half_deleted(), BTreeSet::from([0]));
    let Fixture { database, keyspace, dir, .. } = &fixture;
    let output = rewrite(database, dir.path(), keyspace, &|| u64::MAX, |it| {
        it.write(&it.input(0, false).unwrap(), Goal::Relocate(&files))
    });
    assert_eq!(output.map(|output| output.blob_files.len()).unwrap(), 1);
    assert_eq!(deleted_open_files(dir.path()), [""; 0]);
}

#[test]
fn concurrent_writes_flushes_and_compactions_lose_nothing() {
    let mut fixture = half_deleted();
    let (database, keyspace) = (fixture.database.clone(), fixture.keyspace.clone());
    let (path, (stop, stopped)) = (fixture.dir.path().to_owned(), flume::bounded::<()>(0));
    let purges = thread::spawn(move || {
        while !stopped.is_disconnected() {
            purge(&database, &path, &keyspace, &|| u64::MAX).unwrap();
        }
    });
    for round in 0..40 {
        (round..1_000).step_by(23).for_each(|key| fixture.set(key, u64::from(key + round) % 11));
        fixture.keyspace.rotate_memtable_and_wait().unwrap();
        fixture.check_rows();
    }
    drop(stop);
    purges.join().unwrap();
    fixture.purge(&|| u64::MAX).unwrap();
    fixture.check_purged();
}

#[test]
fn corrupt_blob_is_not_copied() {
    let fixture = half_deleted();
    let file = fixture.keyspace.path().join("blobs/0");
    let mut bytes = fs::read(&file).unwrap();
    bytes.iter_mut().skip(5_000).take(1_000).for_each(|byte| *byte ^= 1);
    fs::write(&file, bytes).unwrap();
    assert!(fixture.purge(&|| u64::MAX).unwrap_err().to_string().contains("corrupt blob"));
    assert!(file.exists());
}
