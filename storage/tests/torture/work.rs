//! The child's workload: appends entries, applies them once durable, and purges them once the state
//! is synced.

use std::{
    collections::BTreeMap, fs, io::Write as _, os::unix::fs::MetadataExt as _, path::Path,
    sync::Arc, time::Duration,
};

use bytes::Bytes;
use jindou_core::{
    id::{ChannelId, LogId, ShardId, SlotId},
    message::Message,
    row::{Persist, Row, SlotRows},
};
use jindou_storage::{
    Completion, CompletionSender, LogLane, LogOptions, LogState, LogStorage, OnFatal, OnSynced,
    OpenError, Outcome, StateLane, StateOptions, StateStorage, completions, wait,
};

use crate::{Told, ahead, dice::Dice};

/// The exit code after a failed write, or a startup on a full disk.
pub(crate) const FATAL: i32 = 17;

const GROUP_COUNT: u16 = 8;
const IN_FLIGHT: usize = 8;
/// The number of repeatedly overwritten rows.
const KEY_COUNT: u64 = 200;
/// Entries per message.
const MESSAGE_EVERY: u64 = 20;
/// Allowed usage of each resource beyond three times the live data.
const MORE: [(&str, u64); 3] = [
    // Journals of both databases, and tables that wait for their compaction.
    ("disk", 640 << 20),
    // Journal contents during replay.
    ("memory", 640 << 20),
    // Journals, twice.
    ("read", 640 << 20),
];

fn tell(word: &str, group: u16, number: u64) {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{word} {group} {number}\n").as_bytes()).unwrap();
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
fn figure(file: &str, word: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/self/{file}")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(word)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// Reinstalls a Raft group's own snapshot several times and verifies its rows.
fn copy_over(state: &StateLane, slot: SlotId) -> Option<()> {
    for _ in 0..3 {
        let Ok(Outcome::Snapshot(mut reader)) = wait(|done| state.snapshot(slot, done)) else {
            return None;
        };
        wait(|done| state.install_begin(slot, done)).ok()?;
        while let Ok(Outcome::Chunk(Some(chunk))) = wait(|done| reader.next(done)) {
            wait(|done| state.install_chunk(slot, chunk, done)).ok()?;
        }
        let Ok(Outcome::Slot(found)) = wait(|done| state.install_end(slot, done)) else {
            return None;
        };
        check_rows(slot.0, &found.rows);
        tell("copied", slot.0, found.rows.applied.map_or(0, |applied| applied.index));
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
fn persist(slot: SlotId, index: u64) -> Persist {
    let mut rows = vec![
        Row::ClusterKey { key: (index % KEY_COUNT).to_string(), value: entry(slot.0, index) },
        Row::Received { source: SlotId(1), index },
    ];
    let target = SlotId(2);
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
            channel: ChannelId::new("g", 2),
            from: "ann".into(),
            client_msg_no: "no".into(),
            flags: 0,
            setting: 0,
            expire: 0,
            timestamp: 1,
            topic: "".into(),
            stream_no: "".into(),
            shown: None,
            payload: entry(slot.0, index).slice(..20),
        })));
    }
    Persist { slot, applied: applied(index), rows }
}

/// Checks that the rows reflect exactly the entries up to the applied position.
fn check_rows(slot: u16, rows: &SlotRows) -> u64 {
    let last = rows.applied.map_or(0, |applied| applied.index);
    let expected =
        (last.saturating_sub(KEY_COUNT) + 1..=last).map(|index| (index % KEY_COUNT, index));
    let expected: BTreeMap<String, Bytes> =
        expected.map(|(key, index)| (key.to_string(), entry(slot, index))).collect();
    let found: BTreeMap<String, Bytes> = rows.cluster.iter().cloned().collect();
    assert!(found == expected, "Raft group {slot} at {last}: rows do not match the applied position");
    assert_eq!(rows.received.first().map_or(0, |(_, index)| *index), last, "Raft group {slot}");
    let outbox: Vec<u64> = rows.outbox.iter().map(|(_, index, _)| *index).collect();
    let expected: Vec<u64> =
        Some(last).filter(|last| *last > 0 && has_outbox(*last)).into_iter().collect();
    assert_eq!(outbox, expected, "Raft group {slot} at {last}");
    last
}

fn load(log: &LogLane, group: u16) -> LogState {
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
fn kept(group: u16) -> u64 {
    match group {
        3 => 400,
        4 => 50,
        _ => 0,
    }
}

pub(crate) fn run(dir: &Path, told: &Told, mut dice: Dice) {
    // The test harness may have left the first line unfinished.
    println!();
    let (disk, read) = (size_of(dir), figure("io", "rchar:"));
    let small = dice.one_in(2);
    let rest = if dice.one_in(2) { Duration::from_millis(30) } else { Duration::from_secs(10) };
    let wal_count = u16::from(dice.one_in(2));
    let mut options = LogOptions { rest, wal_count, ..LogOptions::new(dir.join("log")) };
    if small {
        (options.generation_size_max, options.memory_size_max) = (1 << 20, 4 << 20);
    }
    let log = Arc::new(opened(LogLane::open(&options, fatal())));
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let purger = (log.clone(), sender.clone());
    let on_synced: OnSynced = Arc::new(move |moved| {
        for (slot, applied) in moved {
            tell("synced", slot.0, applied.index);
            let index = applied.index.saturating_sub(kept(slot.0));
            if index > 0 {
                let mark = Bytes::from(index.to_be_bytes().to_vec());
                purger.0.purge_to(slot.0, index, mark, purger.1.done(0));
            }
        }
    });
    let options = StateOptions {
        memtable_size_max: if small { 2 << 20 } else { 32 << 20 },
        sync_interval: Duration::from_millis(50),
        rest,
        ..StateOptions::new(dir.join("state"), dir.join("install"))
    };
    let state = Arc::new(opened(StateLane::open(&options, fatal(), on_synced)));
    let ahead = ahead::start(&log);
    let (next, applied) = (Vec::new(), Vec::new());
    let mut work = Work { log: &log, ahead, state: &state, sender, next, applied };
    let needed: u64 = (0..GROUP_COUNT).map(|group| work.take_up(group, told)).sum();
    let read = figure("io", "rchar:") - read;
    let memory = figure("status", "VmHWM:") << 10;
    for ((what, more), size) in MORE.into_iter().zip([disk, memory, read]) {
        tell(what, 0, size);
        assert!(size <= 3 * needed + more, "{what}: {size} bytes, and {needed} are needed");
    }
    // Some groups stay idle, so their entries outlive all others.
    let awake = u16::try_from(dice.below(u64::from(GROUP_COUNT))).unwrap() + 1;
    if awake < GROUP_COUNT {
        let state = state.clone();
        std::thread::spawn(move || copy_over(&state, SlotId(awake)));
    }
    for _ in 0..IN_FLIGHT {
        (0..awake).for_each(|group| work.append(group));
    }
    while let Ok(completion) = receiver.recv() {
        if let Completion::Response { token, result } = completion
            && token > 0
        {
            assert!(matches!(result, Ok(Outcome::Done)), "{result:?}");
            let group = u16::try_from(token >> 48).unwrap();
            tell("entry", group, token & ((1 << 48) - 1));
            work.apply(group);
            work.append(group);
        }
    }
}

struct Work<'a> {
    log: &'a LogLane,
    /// The WAL writer, if this run has one.
    ahead: Option<flume::Sender<ahead::Append>>,
    state: &'a StateLane,
    sender: CompletionSender,
    /// By group: the next entry, and the last one that was applied.
    next: Vec<u64>,
    applied: Vec<u64>,
}

impl Work<'_> {
    /// Verifies a group and applies its remaining entries. Returns its live data size.
    fn take_up(&mut self, group: u16, told: &Told) -> u64 {
        let told = |word: &str| told.get(&format!("{word} {group}")).copied().unwrap_or(0);
        let log = load(self.log, group);
        let rows = match wait(|done| self.state.open_slot(SlotId(group), done)).unwrap() {
            Outcome::Slot(slot) => slot.rows,
            other => panic!("{other:?}"),
        };
        let applied = check_rows(group, &rows);
        assert!(applied >= told("synced"), "{applied} applied, {} reported durable", told("synced"));
        let purged = log.purged.as_ref().map_or(0, |(index, _)| *index);
        let last = log.last.unwrap_or(purged);
        assert!(
            purged <= applied && applied <= last,
            "{purged} purged, {applied} applied, {last} last"
        );
        assert!(last >= told("entry"), "group {group} ends at {last}, {} was acknowledged", told("entry"));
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
        match &self.ahead {
            Some(ahead) if !group.is_multiple_of(4) => ahead.send((group, entries, done)).unwrap(),
            _ => self.log.append(group, entries, done).unwrap(),
        }
    }

    /// Applies the next entry.
    fn apply(&mut self, group: u16) {
        let applied = &mut self.applied[usize::from(group)];
        *applied += 1;
        let persist = persist(SlotId(group), *applied);
        // A node applies backpressure at this queue size.
        while self.state.queue_size() > 32 << 20 {
            std::thread::yield_now();
        }
        self.state.persist(persist, &self.sender);
    }
}
