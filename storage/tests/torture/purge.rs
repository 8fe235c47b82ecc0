//! Kills a process at its fsyncs while it writes, edits, trims, purges and upgrades the tables of an
//! earlier release. Each restart checks the log, the messages and their index.
//!
//! `JINDOU_KILL_ROUNDS` adds rounds.

use std::{
    os::unix::{fs::FileExt as _, process::ExitStatusExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use fjall::{AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions};
use jindou_core::model::{
    id::{ChannelId, LogId, RaftGroupId, ShardId, SlotLayout},
    row::{MessageSelector, Persist, Read, Rows},
};
use jindou_storage::{Outcome, PurgeOptions, Storage, StorageOptions, Volume, completions, wait};

use crate::{disk::Disk, history, rng::Rng};

const DIR: &str = "JINDOU_PURGE_DIR";
const ACKED: &str = "JINDOU_PURGE_ACKED";
const LOW_DISK: &str = "JINDOU_PURGE_LOW_DISK";
const RAFT_GROUP: RaftGroupId = RaftGroupId(0);
const LOG: u16 = 1;
/// Upper limits for the fatal fsync. Tables are rewritten early, and journals and WALs late.
const SYNC_COUNTS: [u64; 6] = [1_000, 300, 300, 600, 600, 2_500];
/// The same for the first children, which upgrade the keyspace options and then the tables.
const UPGRADE_SYNC_COUNTS: [u64; 6] = [8, 12, 20, 150, 250, 400];
/// A child that writes this many entries exits at once. On a busy machine, the low-priority purge
/// falls ever further behind the writer, and the fatal fsync would never come.
const ENTRY_COUNT_MAX: u64 = 1_000;
const OLD_TABLE_COUNT: u16 = 4;
/// Enough for an oversized index.
const OLD_ROWS_PER_TABLE: u16 = 100;

fn open(path: &Path) -> Storage {
    Storage::open(&StorageOptions {
        layout: SlotLayout::one_to_one(1),
        state_sync_interval: Duration::from_secs(1),
        ..StorageOptions::for_tests(path)
    })
    .unwrap()
}

/// Opens a keyspace with fjall's default layout, which releases up to 0.3.0 used.
fn old_keyspace(path: &Path) -> (Keyspace, Database) {
    let database = Database::builder(path.join("state")).worker_threads(2).open().unwrap();
    (database.keyspace("old", KeyspaceCreateOptions::default).unwrap(), database)
}

fn old_key(number: u16) -> Vec<u8> {
    number.to_be_bytes().repeat(1_000)
}

/// Returns the paths of the tables.
fn write_old_tables(path: &Path) -> Vec<PathBuf> {
    let (keyspace, _database) = old_keyspace(path);
    for first in (0..OLD_TABLE_COUNT).map(|table| table * OLD_ROWS_PER_TABLE) {
        let mut table = keyspace.start_ingestion().unwrap();
        (first..first + OLD_ROWS_PER_TABLE).for_each(|n| table.write(old_key(n), "").unwrap());
        table.finish().unwrap();
    }
    keyspace.tree.current_version().iter_tables().map(|table| table.path.to_path_buf()).collect()
}

/// Completes the upgrade, and checks its result.
fn check_upgrade(storage: Storage, path: &Path, old_tables: &[PathBuf]) {
    let (deadline, begin) = (Duration::from_hours(1), Instant::now());
    storage.start_purge(PurgeOptions { deadline, is_disk_low: Box::new(|| false) }).unwrap();
    while old_tables.iter().any(|table| table.exists()) {
        assert!(begin.elapsed() < Duration::from_mins(1), "old tables remain");
        thread::sleep(Duration::from_millis(10));
    }
    drop(storage);
    let (keyspace, _database) = old_keyspace(path);
    assert_eq!(*keyspace.config.index_block_partitioning_policy, [true]);
    assert!(keyspace.tree.current_version().iter_tables().all(|it| it.regions.index.is_some()));
    let keys = keyspace.iter().map(|row| row.key().unwrap().to_vec());
    assert!(keys.eq((0..OLD_TABLE_COUNT * OLD_ROWS_PER_TABLE).map(old_key)));
}

fn entry(index: u64) -> (u64, Bytes) {
    (index, index.to_string().into())
}

/// Returns the applied position and the end of the log.
fn check(storage: &Storage, acked: u64) -> (u64, u64) {
    let state = storage.state();
    let opened = wait(|done| state.open_raft_group(RAFT_GROUP, done)).unwrap();
    let loaded = wait(|done| storage.log().load(LOG, usize::MAX, done)).unwrap();
    let (Outcome::RaftGroup(opened), Outcome::Log(log)) = (opened, loaded) else { panic!() };
    let applied = opened.rows.applied.map_or(0, |at| at.index);
    let purged = log.purged.map_or(0, |(index, _)| index);
    let last = log.last.unwrap_or(purged);
    assert!(purged <= applied && acked.max(applied) <= last, "{purged} {applied} {acked} {last}");
    assert!(log.tail.into_iter().eq((purged + 1..=last).map(entry)));
    history::check(&*state, RAFT_GROUP, applied);
    let ids = (1..=applied).rev().take(50).map(|seq| MessageSelector::Id(-seq.cast_signed()));
    let find = Read::Find { channel: ChannelId::new("changed", 2), selectors: ids.collect() };
    match wait(|done| state.read(RAFT_GROUP, find, done)).unwrap() {
        Outcome::Rows(Rows::Found(found)) => {
            assert!(found.iter().all(Option::is_some), "at {applied}")
        }
        other => panic!("{other:?}"),
    }
    (applied, last)
}

/// Child process.
#[test]
fn child_purges() {
    let (Ok(dir), Ok(acked)) = (std::env::var(DIR), std::env::var(ACKED)) else { return };
    let storage = open(Path::new(&dir));
    let (applied, last) = check(&storage, acked.parse().unwrap());
    let deadline = Duration::from_millis(80);
    // Only a low disk reclaims space early, and only a healthy one upgrades tables.
    let is_low = std::env::var(LOW_DISK).is_ok_and(|text| text == "true");
    let is_disk_low = Box::new(move || is_low);
    storage.start_purge(PurgeOptions { deadline, is_disk_low }).unwrap();
    let (log, (mut wal, file)) = (storage.log(), storage.take_wal().unwrap());
    let (from, _) = completions(ShardId(0), Arc::new(|| {}));
    let mut purged = None;
    for index in applied + 1..=applied + ENTRY_COUNT_MAX {
        if index > last {
            wal.append(LOG, vec![entry(index)]);
        }
        wal.allow_wipe_step();
        while !wal.is_empty() {
            let Some(write) = wal.next_write().unwrap() else { continue };
            let written = file.write_at(&write.buffer[write.range.clone()], write.offset);
            wal.complete_write(write, written).unwrap();
        }
        println!("{index}");
        let (applied, rows) = (LogId { term: 1, node: 1, index }, history::rows(index).into());
        storage
            .state()
            .persist(Persist { raft_group: RAFT_GROUP, applied, time_ms: 0, rows }, &from);
        if let Some(target) = log.purge_target(LOG).filter(|target| Some(*target) > purged) {
            log.purge_to(LOG, *purged.insert(target), Bytes::new(), from.done(0));
        }
        // At this rate, messages live long enough to be relocated.
        thread::sleep(Duration::from_millis(10));
    }
    std::process::exit(0);
}

#[test]
fn purging_survives_kills() {
    let has_room = Volume::of(Path::new("/dev/shm")).is_ok_and(|volume| volume.free > 4 << 30);
    let parent = if has_room { "/dev/shm" } else { env!("CARGO_TARGET_TMPDIR") };
    let dir = tempfile::tempdir_in(parent).unwrap();
    drop(open(dir.path()));
    let old_tables = write_old_tables(dir.path());
    let (mut rng, mut acked, mut kills) = (Rng::new(Some(0x9e37_79b9_7f4a_7c15)), 0, 0);
    let rounds = std::env::var("JINDOU_KILL_ROUNDS").map_or(1, |text| text.parse().unwrap());
    let upgrades = UPGRADE_SYNC_COUNTS.into_iter().map(|count| (count, false));
    let purges = SYNC_COUNTS.repeat(rounds).into_iter().map(|count| (count, true));
    for (count, is_disk_low) in upgrades.chain(purges) {
        let output = Disk::KillAtSync(count - rng.below(count * 2 / 3))
            .command(&std::env::current_exe().unwrap())
            .args(["--exact", "purge::child_purges", "--nocapture"])
            .env(DIR, dir.path())
            .env(ACKED, acked.to_string())
            .env(LOW_DISK, is_disk_low.to_string())
            .output()
            .unwrap();
        let is_killed = output.status.signal() == Some(9);
        assert!((is_killed || output.status.success()) && output.stderr.is_empty(), "{output:?}");
        kills += u32::from(is_killed && is_disk_low);
        let printed = String::from_utf8_lossy(&output.stdout);
        acked = printed.lines().filter_map(|line| line.parse().ok()).fold(acked, u64::max);
    }
    assert!(kills > 0, "no child reached its fatal fsync");
    let storage = open(dir.path());
    assert!(check(&storage, acked).0 > 0, "nothing was applied");
    check_upgrade(storage, dir.path(), &old_tables);
}
