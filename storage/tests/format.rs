//! Data directories of every released format open without loss.
//!
//! `JINDOU_MAKE_FIXTURE=1 cargo test -p jindou-storage --test storage every_format_opens` generates
//! the newest fixture. Never regenerate one: each format change adds its own.

use std::{
    fs, os::unix::fs::FileExt as _, path::Path, process::Command, sync::Arc, time::Duration,
};

use bytes::Bytes;
use jindou_core::{
    history::gaps_row,
    model::{
        change::{HistoryState, MemberSummary, Policy, Revision},
        channel_info::{ChannelInfo, List},
        id::{ChannelId, LogId, NodeId, RaftGroupId, ShardId, SlotLayout},
        message::Message,
        row::{
            Conversation, DedupeRecord, Device, MessageSelector, Persist, Read, Row, Rows,
            Timestamps,
        },
        scan::{MessageFilter, Scan, ScanQuery, ScanRows},
        seq_gaps::SeqGaps,
    },
    release::{CURRENT, PREVIOUS},
};
use jindou_storage::{
    DiskLog, DiskState, LogOptions, LogState, LogStorage, Outcome, Partitioning, StateOptions,
    StateStorage, Storage, StorageOptions, completions,
    data_dir::{DataDir, FORMAT_VERSION},
    salvage::{RebuildPlan, Salvage},
    wait,
};

const NODE: NodeId = NodeId(1);
const RAFT_GROUP: RaftGroupId = RaftGroupId(21);
/// The expected state hash of each format's fixture.
const HASHES: [u128; FORMAT_VERSION as usize] = [
    248_821_568_922_727_854_783_515_849_219_345_442_417,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    110_852_929_240_539_051_818_157_204_591_685_581_190,
    30_597_821_853_594_783_765_088_999_915_619_042_882,
    337_313_529_786_983_957_960_265_393_126_614_811_441,
    337_313_529_786_983_957_960_265_393_126_614_811_441,
    337_313_529_786_983_957_960_265_393_126_614_811_441,
];

fn fixture(version: u32) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/format-{version}.tar.gz"))
}

fn group() -> ChannelId {
    ChannelId::new("群组", 2)
}

/// A channel whose only message follows [`gaps`].
fn restored_group() -> ChannelId {
    ChannelId::new("restored", 2)
}

fn gaps() -> SeqGaps {
    SeqGaps::new(vec![(0, 100)]).unwrap()
}

/// Sample rows of each kind.
fn rows(index: u64) -> Vec<Row> {
    let message = |seq: u64, size: usize| {
        Row::Message(Arc::new(Message {
            id: 1_000_000 + i64::try_from(seq).unwrap(),
            seq,
            channel: group(),
            from: "ann".into(),
            client_msg_no: format!("no-{seq}").into(),
            flags: 3,
            setting: 8,
            expire: 60,
            timestamp: 1_700_000_000,
            topic: "topic".into(),
            stream_no: "stream".into(),
            display_channel_id: None,
            revision: None,
            payload: Bytes::from(vec![u8::try_from(seq).unwrap(); size]),
        }))
    };
    let uid = format!("user-{index}");
    let mut rows = vec![
        message(index * 2 - 1, 20),
        message(index * 2, 1000),
        Row::Sent { channel: group(), uid: "ann".into(), seq: index * 2 },
        Row::Info {
            channel: group(),
            info: ChannelInfo { large: true, send_ban: true, ..ChannelInfo::default() },
            times: Timestamps::default(),
        },
        Row::ListItem {
            channel: group(),
            list: List::Members,
            uid: uid.as_str().into(),
            added_ms: Some(5),
        },
        Row::ListItem {
            channel: group(),
            list: List::Deny,
            uid: "eve".into(),
            added_ms: (index % 2 == 1).then_some(6),
        },
        Row::Device {
            uid: uid.as_str().into(),
            device_flag: 1,
            device: Device { level: 1, token: "token".into(), ..Device::default() },
        },
        Row::Conversation {
            uid: uid.as_str().into(),
            channel: group(),
            conversation: Some(Conversation {
                read_to: index,
                deleted_to: 1,
                created_ms: 2,
                updated_ms: 3,
                fetched_to: 0,
            }),
        },
        Row::Dedupe {
            index,
            records: Some(vec![DedupeRecord { digest: 1 << 100, id: 7, seq: index, time_ms: 9 }]),
        },
        Row::Outbox {
            target: RaftGroupId(3),
            index,
            changes: Some(Bytes::from_static(b"changes")),
        },
        Row::Received { source: RaftGroupId(4), index },
        Row::ClusterKey { key: "jwt_secret".into(), value: Bytes::from_static(b"secret") },
        Row::Membership(Bytes::from_static(b"members")),
    ];
    if index == LAST
        && let Row::Message(old) = message(7, 30)
        && let Row::Message(after_gap) = message(101, 30)
    {
        let after_gap = Message { channel: restored_group(), ..Message::clone(&after_gap) };
        let state = HistoryState { has_gaps: true, ..HistoryState::default() };
        let (key, value) = gaps_row(&gaps());
        let new = Message { revision: Some(revision()), ..Message::clone(&old) };
        rows.extend([
            Row::ReplaceMessage(new.into()),
            Row::HistoryState { channel: group(), state: HISTORY },
            Row::DeleteMessages { channel: group(), after: 0, through: HISTORY.swept },
            Row::Extra { channel: group(), key: "key".into(), value: Some("value".into()) },
            Row::Message(after_gap.into()),
            Row::Sent { channel: restored_group(), uid: "ann".into(), seq: 101 },
            Row::HistoryState { channel: restored_group(), state },
            Row::Extra { channel: restored_group(), key, value: Some(value) },
        ]);
    }
    rows
}

fn revision() -> Box<Revision> {
    Box::new(Revision { version: 2, updated_ms: 3, revoker: Some("bob".into()), is_deleted: true })
}

const HISTORY: HistoryState = HistoryState {
    counter: 9,
    floor: 5,
    swept: 3,
    policy: Some(Policy { max_age: 60, max_count: 100 }),
    has_user_views: true,
    has_gaps: false,
    members: MemberSummary { version: 0, count: 0 },
};

const LAST: u64 = 30;
/// Entries that only the write-ahead log has.
const WAL_ONLY_COUNT: u64 = 5;

fn entry(index: u64) -> (u64, Bytes) {
    (index, Bytes::from(vec![u8::try_from(index).unwrap(); 100]))
}

/// Writes the fixture: rows in tables and in the journal, a log of several generations, and its end in a write-ahead log.
fn write_fixture(path: &Path) {
    let dir = DataDir::open(path, NODE, SlotLayout::one_to_one(64)).unwrap();
    dir.raise_format(CURRENT.entry_format).unwrap();
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    for part in [1..=LAST / 2, LAST / 2 + 1..=LAST] {
        let options = StateOptions {
            memtable_size_max: 8_000,
            index_buffer_max: 1,
            ..StateOptions::new(dir.state(), dir.install())
        };
        let state =
            DiskState::open(&options, Arc::new(|e| panic!("{e}")), Arc::new(|_| {})).unwrap();
        let options = LogOptions {
            generation_size_max: 2_000,
            memory_size_max: 4_000,
            ..LogOptions::new(dir.log())
        };
        let log = DiskLog::open(&options, Arc::new(|e| panic!("{e}"))).unwrap();
        for index in part {
            let persist = Persist {
                raft_group: RAFT_GROUP,
                applied: LogId { term: 2, node: 1, index },
                time_ms: 0,
                rows: rows(index),
            };
            state.persist(persist, &sender);
            if index <= LAST - WAL_ONLY_COUNT {
                wait(|done| log.append(RAFT_GROUP.0, vec![entry(index)], done).unwrap()).unwrap();
            }
            log.save_committed(RAFT_GROUP.0, Bytes::from_static(b"committed"));
            wait(|done| log.save_vote(RAFT_GROUP.0, Bytes::from_static(b"vote"), done)).unwrap();
            if index > 20 {
                let mark = Bytes::from_static(b"mark");
                wait(|done| log.purge_to(RAFT_GROUP.0, index - 20, mark, done)).unwrap();
            }
        }
        std::thread::sleep(Duration::from_millis(300));
    }
    let log = dir.log();
    drop((dir, receiver));
    // This also trims the journals.
    repartition(path);
    complete_channel_index(path);
    let options =
        LogOptions { wal_count: 1, batch_delay: Duration::from_hours(1), ..LogOptions::new(log) };
    let log = DiskLog::open(&options, Arc::new(|e| panic!("{e}"))).unwrap();
    let (mut wal, file) = log.take_wal().unwrap();
    for index in LAST - WAL_ONLY_COUNT + 1..=LAST {
        wal.append(RAFT_GROUP.0, vec![entry(index)]);
        let write = wal.next_write().unwrap().unwrap();
        let written = file.write_at(write.buffer.get(write.range.clone()).unwrap(), write.offset);
        wal.complete_write(write, written).unwrap();
    }
    // As if the process were killed.
    std::mem::forget(log);
    strip_padding(path);
}

/// Repartitioning discards the index.
fn complete_channel_index(path: &Path) {
    let storage = open(path);
    let backfill = storage.index_backfill();
    backfill.set_free_min(1);
    let deadline = std::time::Instant::now() + Duration::from_secs(120);
    while backfill.raft_group_count() > 0 {
        assert!(std::time::Instant::now() < deadline, "the channel index was not completed");
        std::thread::sleep(Duration::from_millis(10));
    }
    storage.close();
}

/// Strips preallocated space from journals and WALs.
fn strip_padding(path: &Path) {
    let log = fs::read_dir(path.join("log")).unwrap();
    for file in fs::read_dir(path).unwrap().chain(log).map(|entry| entry.unwrap().path()) {
        if file.extension().is_some_and(|kind| kind == "jnl" || kind == "wal") {
            let mut bytes = fs::read(&file).unwrap();
            let filler = if bytes.last() == Some(&0xff) { 0xff } else { 0 };
            bytes.truncate(
                bytes.iter().rposition(|byte| *byte != filler).map_or(0, |last| last + 1),
            );
            fs::write(file, bytes).unwrap();
        }
    }
}

fn options(path: &Path) -> StorageOptions {
    StorageOptions { node: NODE, wal_count: 0, ..StorageOptions::for_tests(path) }
}

fn open(path: &Path) -> Storage {
    Storage::open(&options(path)).unwrap()
}

fn repartition(path: &Path) {
    let options = StorageOptions { partitioning: Partitioning::AtLeast(2), ..options(path) };
    assert_eq!(Storage::open(&options).unwrap().partition_count(), 2);
}

fn tar(mode: &str, version: u32, dir: &Path) {
    let mut tar = Command::new("tar");
    tar.arg(mode).arg(fixture(version)).args(["--no-same-owner", "."]).current_dir(dir);
    assert!(tar.status().unwrap().success(), "{tar:?}");
}

fn unpack(version: u32, to: &Path) {
    tar("-xzf", version, to);
    restore_omitted(to);
}

/// Recreates what the archives omit: WAL padding and empty `tables` directories.
fn restore_omitted(dir: &Path) {
    if dir.join("current").exists() {
        fs::create_dir_all(dir.join("tables")).unwrap();
    }
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            restore_omitted(&path);
        } else if path.extension().is_some_and(|kind| kind == "wal") {
            // Undo `strip_padding`. Trailing zeros remain only if the filler was non-zero.
            let bytes = fs::read(&path).unwrap();
            let filler = if bytes.last() == Some(&0) { 0xff } else { 0 };
            let rest = vec![filler; (16 << 20) - bytes.len()];
            fs::write(path, [bytes, rest].concat()).unwrap();
        }
    }
}

/// Neither opening, repartitioning nor a rebuild locks out the previous release.
fn assert_opened_format(path: &Path, version: u32) {
    let text = fs::read_to_string(path.join("FORMAT")).unwrap();
    assert!(text.contains(&format!("\nformat: {}\n", version.max(PREVIOUS.data_format))), "{text}");
}

/// Older builds ignore staged journals, and would mistake the directory for a new one.
#[test]
fn failed_upgrade_locks_out_older_builds() {
    let dir = tempfile::tempdir().unwrap();
    unpack(2, dir.path());
    // Make opening the database fail.
    let lock = fs::File::open(dir.path().join("log/lock")).unwrap();
    lock.lock().unwrap();
    assert!(Storage::open(&options(dir.path())).is_err());
    assert!(dir.path().join("log/aside/0.jnl").exists());
    assert_opened_format(dir.path(), 2);
    lock.unlock().unwrap();
    check(dir.path(), 2);
}

#[test]
fn every_format_opens_without_loss() {
    if std::env::var("JINDOU_MAKE_FIXTURE").is_ok() {
        assert!(!fixture(FORMAT_VERSION).exists(), "a released fixture must not change");
        let dir = tempfile::tempdir().unwrap();
        write_fixture(dir.path());
        tar("-czf", FORMAT_VERSION, dir.path());
    }
    for version in 1..=FORMAT_VERSION {
        let dir = tempfile::tempdir().unwrap();
        unpack(version, dir.path());
        check(dir.path(), version);
    }
}

#[test]
fn format_8_is_repartitioned() {
    let dir = tempfile::tempdir().unwrap();
    unpack(8, dir.path());
    repartition(dir.path());
    check(dir.path(), 8);
}

#[test]
fn every_format_verifies_and_a_rebuild_keeps_everything() {
    for version in 1..=FORMAT_VERSION {
        let dir = tempfile::tempdir().unwrap();
        unpack(version, dir.path());
        let salvage = Salvage::open(dir.path()).unwrap();
        let findings = [&salvage.log_findings, salvage.state_findings()].concat();
        assert!(findings.is_empty(), "format {version}: {findings:?}");
        assert_eq!(salvage.inventory.lost_messages, [], "format {version}");
        if ![1, PREVIOUS.data_format, FORMAT_VERSION].contains(&version) {
            continue;
        }
        let state = salvage.inventory.raft_groups.get(&RAFT_GROUP).unwrap().clone();
        let mut log = salvage.logs.get(&RAFT_GROUP.0).unwrap().clone();
        log.entries = log.entries.split_off(&(log.purged.as_ref().unwrap().0 + 1));
        let positions = [(RAFT_GROUP, (state.applied.unwrap(), state.membership.unwrap()))].into();
        let plan =
            RebuildPlan { positions, logs: [(RAFT_GROUP.0, log)].into(), ..RebuildPlan::default() };
        salvage.replace(Some(&plan)).unwrap();
        check(dir.path(), version);
    }
}

/// Uses the channel index, if it is complete.
fn newest_seqs_of_sender(state: &dyn StateStorage) -> Vec<u64> {
    let filter = MessageFilter { from: Some("ann".into()), ..MessageFilter::default() };
    let query =
        ScanQuery::Messages { above: 1_000_059, below: i64::MAX, newest_first: true, filter };
    let (mut seqs, mut after) = (Vec::new(), None);
    loop {
        let scan = Scan { raft_group: RAFT_GROUP, query: query.clone(), after, count_max: 10 };
        let Outcome::Rows(Rows::Scanned(page)) =
            wait(|done| state.read(RAFT_GROUP, Read::Scan(Box::new(scan)), done)).unwrap()
        else {
            panic!("no page");
        };
        let ScanRows::Messages(messages) = page.rows else { panic!("no messages") };
        seqs.extend(messages.iter().map(|message| message.seq));
        after = page.next;
        if after.is_none() {
            seqs.sort_unstable();
            return seqs;
        }
    }
}

/// Opens a fixture and verifies its contents.
fn check(path: &Path, version: u32) {
    let storage = open(path);
    let (log, state) = (storage.log(), storage.state());
    let Outcome::Log(found) = wait(|done| log.load(RAFT_GROUP.0, usize::MAX, done)).unwrap() else {
        panic!("no log");
    };
    let expected = LogState {
        vote: Some(Bytes::from_static(b"vote")),
        committed: Some(Bytes::from_static(b"committed")),
        purged: Some((10, Bytes::from_static(b"mark"))),
        first: Some(11),
        last: Some(LAST),
        tail: (11..=LAST).map(entry).collect(),
    };
    assert_eq!(*found, expected);
    let Outcome::RaftGroup(raft_group) =
        wait(|done| state.open_raft_group(RAFT_GROUP, done)).unwrap()
    else {
        panic!("expected an opened Raft group");
    };
    assert_eq!(raft_group.rows.applied.unwrap().index, LAST);
    assert_eq!(raft_group.membership, Some(Bytes::from_static(b"members")));
    assert_eq!(raft_group.rows.dedupe.len(), 30);
    assert_eq!(raft_group.rows.outbox.len(), 30);
    assert_eq!(raft_group.rows.received, [(RaftGroupId(4), LAST)]);
    assert_eq!(raft_group.rows.cluster, [("jwt_secret".into(), Bytes::from_static(b"secret"))]);
    let Outcome::Rows(Rows::Channel(channel)) =
        wait(|done| state.read(RAFT_GROUP, Read::Channel(group()), done)).unwrap()
    else {
        panic!("no channel");
    };
    assert_eq!(channel.last_seq, 2 * LAST);
    assert_eq!((channel.members.len(), channel.deny.len()), (30, 0));
    let Outcome::Rows(Rows::User(user)) =
        wait(|done| state.read(RAFT_GROUP, Read::User("user-7".into()), done)).unwrap()
    else {
        panic!("no user");
    };
    assert_eq!((user.devices.len(), user.conversations.len()), (1, 1));
    // Format 1 was written before messages could be looked up.
    let selectors = vec![MessageSelector::Id(1_000_007), MessageSelector::Newest("no-60".into())];
    let Outcome::Rows(Rows::Found(found)) =
        wait(|done| state.read(RAFT_GROUP, Read::Find { channel: group(), selectors }, done))
            .unwrap()
    else {
        panic!("nothing found");
    };
    let seqs: Vec<u64> = found.iter().flatten().map(|message| message.seq).collect();
    assert_eq!(seqs, [7, 60]);
    assert_eq!(channel.history, if version >= 10 { HISTORY } else { HistoryState::default() });
    assert_eq!(found.iter().flatten().next().unwrap().revision, (version >= 10).then(revision));
    let Outcome::Rows(Rows::Channel(restored)) =
        wait(|done| state.read(RAFT_GROUP, Read::Channel(restored_group()), done)).unwrap()
    else {
        panic!("no channel");
    };
    assert_eq!(restored.gaps, if version >= 11 { gaps() } else { SeqGaps::NONE });
    let expected: &[u64] = if version >= 11 { &[60, 101] } else { &[60] };
    assert_eq!(newest_seqs_of_sender(state.as_ref()), expected, "format {version}");
    let Outcome::Hash(hash) = wait(|done| state.hash(RAFT_GROUP, done)).unwrap() else {
        panic!("no hash");
    };
    assert_eq!(Some(&hash), HASHES.get(version as usize - 1), "format {version}");
    assert_opened_format(path, version);
}
