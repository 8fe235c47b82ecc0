//! The child's workload: appends entries, applies them once durable, and purges them once the state
//! is synced.

use std::{
    collections::BTreeMap, fs, io::Write as _, os::unix::fs::MetadataExt as _, path::Path,
    sync::Arc, time::Duration,
};

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, LogId, RaftGroupId, ShardId},
    message::Message,
    row::{Persist, RaftGroupRows, Row},
};
use jindou_storage::{
    Completion, CompletionSender, DiskLog, DiskState, LogOptions, LogState, LogStorage, OnFatal,
    OnSynced, OpenError, Outcome, StateOptions, StateStorage, completions, wait,
};

use crate::{Reports, channel_index, history, rng::Rng, wal_writer};

/// The exit code after a failed write, or a startup on a full disk.
pub(crate) const FATAL: i32 = 17;

const GROUP_COUNT: u16 = 8;
const IN_FLIGHT: usize = 8;
/// The number of repeatedly overwritten rows.
const KEY_COUNT: u64 = 200;
/// Entries per message.
const MESSAGE_EVERY: u64 = 20;
/// Allowed usage of each resource beyond three times the live data.
const ALLOWANCES: [(&str, u64); 3] = [
    // Journals of both databases, and tables that wait for their compaction.
    ("disk", 640 << 20),
    // Journal contents during replay.
    ("memory", 640 << 20),
    // Journals, twice.
    ("read", 640 << 20),
];

fn report(label: &str, group: u16, number: u64) {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{label} {group} {number}\n").as_bytes()).unwrap();
}

fn fatal() -> OnFatal {
    Arc::new(|e| {
        eprintln!("{e}");
        std::process::exit(FATAL);
    })
}

/// Unwraps an open result. A full disk exits like a failed write.
fn opened<T>(result: Result<T, OpenError>) -> T {
    result.unwrap_or_else(|e| {
        eprintln!("{e}");
        let is_full = ["(os error 28)", "code: 28,", "(os error 27)", "code: 27,"];
        let is_full = is_full.iter().any(|error| e.to_string().contains(error));
        std::process::exit(if is_full { FATAL } else { 1 })
    })
}

/// Reads a numeric field from a file in /proc/self.
fn proc_field(file: &str, label: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/self/{file}")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(label)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// Reinstalls a Raft group's own snapshot several times and verifies its rows.
fn reinstall_snapshot(state: &DiskState, raft_group: RaftGroupId) -> Option<()> {
    for _ in 0..3 {
        let Ok(Outcome::Snapshot(mut reader)) = wait(|done| state.snapshot(raft_group, done))
        else {
            return None;
        };
        wait(|done| state.install_begin(raft_group, done)).ok()?;
        while let Ok(Outcome::Chunk(Some(chunk))) = wait(|done| reader.next(done)) {
            wait(|done| state.install_chunk(raft_group, chunk, done)).ok()?;
        }
        let Ok(Outcome::RaftGroup(found)) = wait(|done| state.install_end(raft_group, done)) else {
            return None;
        };
        check_rows(raft_group.0, &found.rows);
        report("copied", raft_group.0, found.rows.applied.map_or(0, |applied| applied.index));
    }
    Some(())
}

/// An entry's contents: usually small, sometimes large to fill the journals.
fn entry(group: u16, index: u64) -> Bytes {
    let mix = (index + u64::from(group)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    let size = if mix.is_multiple_of(4) { 60_000 } else { 20 + mix % 1_500 };
    let mut bytes = vec![mix.to_le_bytes()[0]; usize::try_from(size).unwrap()];
    bytes[..8].copy_from_slice(&index.to_be_bytes());
    bytes.into()
}

/// Alternates between outbox churn and long periods without outbox rows.
fn has_outbox(index: u64) -> bool {
    (index / 500).is_multiple_of(3)
}

fn applied(index: u64) -> LogId {
    LogId { term: 1, node: 1, index }
}

/// The rows of entry `index`.
fn persist(raft_group: RaftGroupId, index: u64) -> Persist {
    let mut rows = vec![
        Row::ClusterKey { key: (index % KEY_COUNT).to_string(), value: entry(raft_group.0, index) },
        Row::Received { source: RaftGroupId(1), index },
    ];
    rows.extend(history::rows(index));
    rows.extend(channel_index::rows(index));
    let target = RaftGroupId(2);
    if has_outbox(index) {
        rows.push(Row::Outbox { target, index, changes: Some(Bytes::from_static(b"changes")) });
    }
    if index > 1 && has_outbox(index - 1) {
        rows.push(Row::Outbox { target, index: index - 1, changes: None });
    }
    if index.is_multiple_of(MESSAGE_EVERY) {
        rows.push(Row::Message(Arc::new(Message {
            id: i64::try_from(index).unwrap(),
            seq: index / MESSAGE_EVERY,
            timestamp: 1,
            payload: entry(raft_group.0, index).slice(..20),
            ..Message::new(ChannelId::new("g", 2), "ann", "no")
        })));
    }
    Persist { raft_group, applied: applied(index), time_ms: 0, rows }
}

/// Checks that the rows reflect exactly the entries up to the applied position.
fn check_rows(raft_group: u16, rows: &RaftGroupRows) -> u64 {
    let last = rows.applied.map_or(0, |applied| applied.index);
    let expected =
        (last.saturating_sub(KEY_COUNT) + 1..=last).map(|index| (index % KEY_COUNT, index));
    let expected: BTreeMap<String, Bytes> =
        expected.map(|(key, index)| (key.to_string(), entry(raft_group, index))).collect();
    let found: BTreeMap<String, Bytes> = rows.cluster.iter().cloned().collect();
    assert!(
        found == expected,
        "Raft group {raft_group} at {last}: rows do not match the applied position"
    );
    assert_eq!(
        rows.received.first().map_or(0, |(_, index)| *index),
        last,
        "Raft group {raft_group}"
    );
    let outbox: Vec<u64> = rows.outbox.iter().map(|(_, index, _)| *index).collect();
    let expected: Vec<u64> =
        Some(last).filter(|last| *last > 0 && has_outbox(*last)).into_iter().collect();
    assert_eq!(outbox, expected, "Raft group {raft_group} at {last}");
    last
}

pub(crate) fn load(log: &DiskLog, group: u16) -> LogState {
    match wait(|done| log.load(group, usize::MAX, done)).unwrap() {
        Outcome::Log(state) => *state,
        other => panic!("{other:?}"),
    }
}

fn size_of(path: &Path) -> u64 {
    let size = |entry: std::io::Result<fs::DirEntry>| {
        // fjall deletes files concurrently.
        let Ok(entry) = entry else { return 0 };
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => size_of(&entry.path()),
            Ok(meta) => meta.blocks() * 512,
            Err(_) => 0,
        }
    };
    fs::read_dir(path).map_or(0, |entries| entries.map(size).sum())
}

/// Entries retained before a group's synced position.
fn retained_count(group: u16) -> u64 {
    match group {
        3 => 400,
        4 => 50,
        _ => 0,
    }
}

pub(crate) fn run(dir: &Path, reported: &Reports, mut rng: Rng) {
    // The test harness may have left the first line unfinished.
    println!();
    let (disk, read) = (size_of(dir), proc_field("io", "rchar:"));
    let small = rng.one_in(2);
    let idle_timeout =
        if rng.one_in(2) { Duration::from_millis(30) } else { Duration::from_secs(10) };
    let wal_count = u16::from(rng.one_in(2));
    let mut options = LogOptions { idle_timeout, wal_count, ..LogOptions::new(dir.join("log")) };
    if small {
        (options.generation_size_max, options.memory_size_max) = (1 << 20, 4 << 20);
    }
    let log = Arc::new(opened(DiskLog::open(&options, fatal())));
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let purger = (log.clone(), sender.clone());
    let on_synced: OnSynced = Arc::new(move |advanced| {
        for (raft_group, applied) in advanced {
            report("synced", raft_group.0, applied.index);
            let index = applied.index.saturating_sub(retained_count(raft_group.0));
            if index > 0 {
                let mark = Bytes::from(index.to_be_bytes().to_vec());
                purger.0.purge_to(raft_group.0, index, mark, purger.1.done(0));
            }
        }
    });
    let options = StateOptions {
        memtable_size_max: if small { 2 << 20 } else { 32 << 20 },
        sync_interval: Duration::from_millis(50),
        idle_timeout,
        ..StateOptions::new(dir.join("state"), dir.join("install"))
    };
    let state = Arc::new(opened(DiskState::open(&options, fatal(), on_synced)));
    let wal_writer = wal_writer::start(&log, Some(log.clone()));
    let (next, applied) = (Vec::new(), Vec::new());
    let mut work = Workload { log: &log, wal_writer, state: &state, sender, next, applied };
    let needed: u64 = (0..GROUP_COUNT).map(|group| work.recover(group, reported)).sum();
    let read = proc_field("io", "rchar:") - read;
    let memory = proc_field("status", "VmHWM:") << 10;
    for ((what, more), size) in ALLOWANCES.into_iter().zip([disk, memory, read]) {
        report(what, 0, size);
        assert!(size <= 3 * needed + more, "{what}: {size} bytes, and {needed} are needed");
    }
    // Some groups stay idle, so their entries outlive all others.
    let active_count = u16::try_from(rng.below(u64::from(GROUP_COUNT))).unwrap() + 1;
    if active_count < GROUP_COUNT {
        let state = state.clone();
        std::thread::spawn(move || reinstall_snapshot(&state, RaftGroupId(active_count)));
    }
    for _ in 0..IN_FLIGHT {
        (0..active_count).for_each(|group| work.append(group));
    }
    while let Ok(completion) = receiver.recv() {
        if let Completion::Response { token, result } = completion
            && token > 0
        {
            assert!(matches!(result, Ok(Outcome::Done)), "{result:?}");
            let group = u16::try_from(token >> 48).unwrap();
            report("entry", group, token & ((1 << 48) - 1));
            work.apply(group);
            work.append(group);
        }
    }
}

struct Workload<'a> {
    log: &'a DiskLog,
    /// The WAL writer, if this run has one.
    wal_writer: Option<flume::Sender<wal_writer::Append>>,
    state: &'a DiskState,
    sender: CompletionSender,
    /// By group: the next entry, and the last one that was applied.
    next: Vec<u64>,
    applied: Vec<u64>,
}

impl Workload<'_> {
    /// Verifies a group and applies its remaining entries. Returns its live data size.
    fn recover(&mut self, group: u16, reported: &Reports) -> u64 {
        let reported =
            |label: &str| reported.get(&format!("{label} {group}")).copied().unwrap_or(0);
        let log = load(self.log, group);
        let rows = match wait(|done| self.state.open_raft_group(RaftGroupId(group), done)).unwrap()
        {
            Outcome::RaftGroup(raft_group) => raft_group.rows,
            other => panic!("{other:?}"),
        };
        let applied = check_rows(group, &rows);
        history::check(self.state, RaftGroupId(group), applied);
        channel_index::check(self.state, RaftGroupId(group), applied);
        assert!(
            applied >= reported("synced"),
            "{applied} applied, {} reported durable",
            reported("synced")
        );
        let purged = log.purged.as_ref().map_or(0, |(index, _)| *index);
        let last = log.last.unwrap_or(purged);
        assert!(
            purged <= applied && applied <= last,
            "{purged} purged, {applied} applied, {last} last"
        );
        assert!(
            last >= reported("entry"),
            "group {group} ends at {last}, {} was acknowledged",
            reported("entry")
        );
        let expected = (purged + 1..=last).map(|index| (index, entry(group, index)));
        assert!(
            log.tail.iter().cloned().eq(expected),
            "group {group} lacks entries, or has others"
        );
        let sizes =
            log.tail.iter().map(|(_, entry)| entry).chain(rows.cluster.iter().map(|(_, v)| v));
        let needed = sizes.map(|bytes| bytes.len() as u64).sum();
        self.next.push(last + 1);
        self.applied.push(applied);
        while self.applied[usize::from(group)] < last {
            self.apply(group);
        }
        needed
    }

    fn append(&mut self, group: u16) {
        let next = &mut self.next[usize::from(group)];
        let index = *next;
        *next += 1;
        let done = self.sender.done(u64::from(group) << 48 | index);
        let entries = vec![(index, entry(group, index))];
        match &self.wal_writer {
            Some(wal_writer) if !group.is_multiple_of(4) => {
                wal_writer.send((group, entries, done)).unwrap()
            }
            _ => self.log.append(group, entries, done).unwrap(),
        }
    }

    /// Applies the next entry.
    fn apply(&mut self, group: u16) {
        let applied = &mut self.applied[usize::from(group)];
        *applied += 1;
        let persist = persist(RaftGroupId(group), *applied);
        // A node applies backpressure at this queue size.
        while self.state.queue_size() > 32 << 20 {
            std::thread::yield_now();
        }
        self.state.persist(persist, &self.sender);
    }
}
