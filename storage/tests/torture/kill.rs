//! Repeatedly kills a writing process and checks that acknowledged writes survive.
//!
//! Run `JINDOU_KILL_ROUNDS=25 cargo test -p jindou-storage --test torture kill::` for more than the
//! default 5 rounds.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, LogId, RaftGroupId, ShardId},
    message::Message,
    row::{Persist, Read, Row, Rows},
};
use jindou_storage::{
    Completion, CompletionSender, DiskLog, DiskState, LogOptions, LogStorage, Outcome,
    StateOptions, StateStorage, completions, wait,
};

use crate::workload::load;

const CHILD: &str = "JINDOU_KILL_CHILD";
const GROUP_COUNT: u16 = 8;
const IN_FLIGHT: usize = 4;
/// Messages of one entry.
const BATCH: u64 = 5;

fn rounds() -> u64 {
    std::env::var("JINDOU_KILL_ROUNDS").map_or(5, |text| text.parse().unwrap())
}

/// Runs a test as a child process, kills it `after` its first report, and returns its output.
fn killed_child(test: &str, dir: &Path, after: Duration) -> Vec<String> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("kill::{test}"), "--nocapture"])
        .env(CHILD, dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let (started, first_report) = std::sync::mpsc::channel();
    let killer = std::thread::spawn(move || {
        first_report.recv().unwrap();
        std::thread::sleep(after);
        child.kill().unwrap();
        child.wait().unwrap();
    });
    let lines = output.lines().map_while(Result::ok);
    let lines = lines.inspect(|line| {
        if highest(std::slice::from_ref(line)).len() == 1 {
            let _ = started.send(());
        }
    });
    let lines = lines.collect();
    killer.join().unwrap();
    lines
}

fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    out.write_all(line.as_bytes()).unwrap();
    out.write_all(b"\n").unwrap();
    out.flush().unwrap();
}

/// Parses `<label> <group> <number>` lines into the highest number per label and group.
fn highest(lines: &[String]) -> BTreeMap<(String, u16), u64> {
    let mut reported: BTreeMap<_, u64> = BTreeMap::new();
    for line in lines {
        let parts: Vec<&str> = line.split(' ').collect();
        if let [label, group, number] = parts[..]
            && let (Ok(group), Ok(number)) = (group.parse(), number.parse())
        {
            let known = reported.entry((label.to_owned(), group)).or_insert(number);
            *known = number.max(*known);
        }
    }
    reported
}

pub(crate) fn fatal() -> Arc<dyn Fn(&jindou_storage::StorageError) + Send + Sync> {
    Arc::new(|e| panic!("{e}"))
}

fn open_log(dir: &Path) -> DiskLog {
    let options = LogOptions {
        wal_count: 1,
        batch_delay: Duration::from_millis(5),
        // Small enough that kills hit new, cleared and flushed generations.
        generation_size_max: 200_000,
        memory_size_max: 600_000,
        ..LogOptions::new(dir.join("log"))
    };
    DiskLog::open(&options, fatal()).unwrap()
}

/// The expected contents of an entry.
fn entry(group: u16, index: u64) -> Bytes {
    let size = 20 + usize::try_from(index % 700).unwrap();
    let byte = u8::try_from((index + u64::from(group)) % 251).unwrap();
    let mut bytes = vec![byte; size];
    bytes[..8].copy_from_slice(&index.to_be_bytes());
    bytes.into()
}

fn token(kind: u64, group: u16, number: u64) -> u64 {
    kind << 60 | u64::from(group) << 44 | number
}

/// Child process: appends, votes and purges, and reports each acknowledgement.
#[test]
fn child_writes_the_log() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let log = open_log(Path::new(&dir));
    let wal_writer = crate::wal_writer::start(&log, None).unwrap();
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let mut next: Vec<u64> =
        (0..GROUP_COUNT).map(|group| load(&log, group).last.map_or(1, |last| last + 1)).collect();
    let append = |next: &mut Vec<u64>, group: u16| {
        let index = next[usize::from(group)];
        next[usize::from(group)] += 1;
        let done = sender.done(token(1, group, index));
        let entries = vec![(index, entry(group, index))];
        if group % 2 == 1 {
            wal_writer.send((group, entries, done)).unwrap();
        } else {
            log.append(group, entries, done).unwrap();
        }
        if index.is_multiple_of(64) {
            let vote = Bytes::from(index.to_be_bytes().to_vec());
            log.save_vote(group, vote, sender.done(token(2, group, index)));
        }
        // Some groups retain many entries, forcing relocation or flushes.
        let keep = match group {
            3 => 5_000,
            4 => 500,
            _ => 100,
        };
        if index.is_multiple_of(50) && index > keep {
            let mark = Bytes::from((index - keep).to_be_bytes().to_vec());
            let done = sender.done(token(3, group, index - keep));
            log.purge_to(group, index - keep, mark, done);
        }
    };
    for _ in 0..IN_FLIGHT {
        for group in 0..GROUP_COUNT {
            append(&mut next, group);
        }
    }
    let (mut appended, mut slow) = (0u64, 0);
    while let Ok(Completion::Response { token, result }) = receiver.recv() {
        assert!(matches!(result.unwrap(), Outcome::Done));
        let group = u16::try_from(token >> 44 & 0xffff).unwrap();
        let number = token & ((1 << 44) - 1);
        let label = ["", "entry", "vote", "purge"][usize::try_from(token >> 60).unwrap()];
        report(&format!("{label} {group} {number}"));
        // Group 7 goes idle, so its entries must outlive all others.
        if label == "entry" && !(group == 7 && number > 20) {
            // Group 4 is slow, and has a few entries in every generation.
            if group != 4 || appended.is_multiple_of(30) {
                append(&mut next, group);
            } else {
                slow += 1;
            }
            appended += 1;
            if slow > 0 && appended.is_multiple_of(30) {
                slow -= 1;
                append(&mut next, 4);
            }
        }
    }
}

#[test]
fn acknowledged_entries_survive_the_kill() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut acked = 0;
    let mut reported = BTreeMap::new();
    for round in 0..rounds() {
        let after = Duration::from_millis(round * 137 % 700);
        let lines = killed_child("child_writes_the_log", dir.path(), after);
        acked += lines.len();
        for (key, number) in highest(&lines) {
            let known = reported.entry(key).or_insert(number);
            *known = number.max(*known);
        }
        let log = open_log(dir.path());
        for group in 0..GROUP_COUNT {
            let state = load(&log, group);
            let reported = |label: &str| reported.get(&(label.to_owned(), group)).copied();
            assert!(state.last >= reported("entry"), "{state:?} is behind {:?}", reported("entry"));
            let purged = state.purged.as_ref().map(|(index, _)| *index);
            assert!(purged >= reported("purge"));
            if let Some((index, mark)) = &state.purged {
                assert_eq!(**mark, index.to_be_bytes());
            }
            let vote = state.vote.map(|vote| u64::from_be_bytes((*vote).try_into().unwrap()));
            assert!(vote >= reported("vote"));
            let first = purged.map_or(1, |purged| purged + 1);
            assert_eq!(state.first.unwrap_or(first), first);
            let expected: Vec<_> = (first..=state.last.unwrap_or(0))
                .map(|index| (index, entry(group, index)))
                .collect();
            assert!(state.tail == expected, "group {group} has lost or changed entries");
        }
    }
    assert!(acked > 0, "the child received no acknowledgement");
    println!("{acked} acknowledgements, none lost");
}

fn open_state(dir: &Path, reports: bool) -> DiskState {
    let options = StateOptions {
        memtable_size_max: 200_000,
        sync_interval: Duration::from_millis(20),
        ..StateOptions::new(dir.join("state"), dir.join("install"))
    };
    let on_synced: jindou_storage::OnSynced = Arc::new(move |advanced| {
        for (raft_group, applied) in advanced.iter().filter(|_| reports) {
            report(&format!("synced {} {}", raft_group.0, applied.index));
        }
    });
    DiskState::open(&options, fatal(), on_synced).unwrap()
}

pub(crate) fn channel() -> ChannelId {
    ChannelId::new("g", 2)
}

/// The rows of entry `index`: messages, and matching rows in other keyspaces.
pub(crate) fn persist(raft_group: RaftGroupId, index: u64) -> Persist {
    let mut rows: Vec<Row> = (1..=BATCH)
        .map(|n| {
            let seq = (index - 1) * BATCH + n;
            Row::Message(Arc::new(Message {
                id: i64::try_from(seq).unwrap(),
                seq,
                timestamp: 1,
                payload: Bytes::from(vec![7; usize::try_from(seq % 900).unwrap()]),
                ..Message::new(channel(), "ann", "no")
            }))
        })
        .collect();
    rows.push(Row::Sent { channel: channel(), uid: "ann".into(), seq: index * BATCH });
    rows.push(Row::Received { source: RaftGroupId(1), index });
    Persist { raft_group, applied: LogId { term: 1, node: 1, index }, time_ms: 0, rows }
}

/// The applied index, last seq, sender's last seq and received index.
fn positions(state: &dyn StateStorage, raft_group: RaftGroupId) -> [u64; 4] {
    let opened = match wait(|done| state.open_raft_group(raft_group, done)).unwrap() {
        Outcome::RaftGroup(opened) => *opened,
        other => panic!("{other:?}"),
    };
    // The first reads the last message, the second the `sent` and head rows.
    let items = [1, 0].map(|count_max| jindou_core::model::row::SummaryQuery {
        channel: channel(),
        after: 0,
        count_max,
        read_to: 0,
    });
    let read = Read::Summaries { uid: "ann".into(), items: items.into() };
    let [with_message, summary] = match wait(|done| state.read(raft_group, read, done)).unwrap() {
        Outcome::Rows(Rows::Summaries(summaries)) => <[_; 2]>::try_from(summaries).unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!(with_message.last_seq, summary.last_seq);
    let received = opened.rows.received.first().map_or(0, |(_, index)| *index);
    [
        opened.rows.applied.map_or(0, |applied| applied.index),
        summary.last_seq,
        summary.own_seq,
        received,
    ]
}

/// Child process: applies entries from each group's position and reports each sync.
#[test]
fn child_writes_the_state() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let state = open_state(Path::new(&dir), true);
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let mut next: Vec<u64> = (0..GROUP_COUNT)
        .map(|raft_group| positions(&state, RaftGroupId(raft_group))[0] + 1)
        .collect();
    let mut in_flight = 0;
    let mut submit = |raft_group: u16, sender: &CompletionSender| {
        let next = &mut next[usize::from(raft_group)];
        let persist = persist(RaftGroupId(raft_group), *next);
        *next += 1;
        let size = jindou_core::effect::Outbox::persist_size(&persist);
        state.persist(persist, sender);
        size
    };
    loop {
        for raft_group in 0..GROUP_COUNT {
            in_flight += submit(raft_group, &sender);
        }
        while in_flight > 100_000 {
            if let Ok(Completion::Persisted { size }) = receiver.recv() {
                in_flight -= size;
            }
        }
    }
}

#[test]
fn rows_and_position_survive_the_kill_together() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut reported = BTreeMap::new();
    for round in 0..rounds() {
        let after = Duration::from_millis(round * 211 % 700);
        let lines = killed_child("child_writes_the_state", dir.path(), after);
        reported.extend(highest(&lines));
        let state = open_state(dir.path(), false);
        for raft_group in 0..GROUP_COUNT {
            let [applied, last_seq, own_seq, received] = positions(&state, RaftGroupId(raft_group));
            let synced = reported.get(&("synced".to_owned(), raft_group)).copied().unwrap_or(0);
            assert!(applied >= synced, "{applied} applied, {synced} reported durable");
            let expected = [applied * BATCH, applied * BATCH, applied];
            assert_eq!([last_seq, own_seq, received], expected, "Raft group {raft_group}");
        }
    }
    assert!(!reported.is_empty(), "the child never synced");
}

/// Writes a short and a long snapshot of a Raft group to files.
fn make_snapshots(dir: &Path) {
    let source = open_state(&dir.join("source"), false);
    let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
    let mut index = 0;
    for (name, count) in [("0", 300), ("1", 1_000)] {
        while index < count {
            index += 1;
            source.persist(persist(RaftGroupId(0), index), &sender);
        }
        let Outcome::Snapshot(mut reader) =
            wait(|done| source.snapshot(RaftGroupId(0), done)).unwrap()
        else {
            panic!("no snapshot");
        };
        let chunks = dir.join("snapshot").join(name);
        std::fs::create_dir_all(&chunks).unwrap();
        for number in 0.. {
            match wait(|done| reader.next(done)).unwrap() {
                Outcome::Chunk(Some(chunk)) => {
                    std::fs::write(chunks.join(format!("{number:03}")), chunk).unwrap();
                }
                _ => break,
            }
        }
    }
}

fn snapshot_chunks(dir: &Path, name: &str) -> Vec<Bytes> {
    let files = std::fs::read_dir(dir.join("snapshot").join(name)).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files.iter().map(|file| std::fs::read(file).unwrap().into()).collect()
}

/// Child process: installs the two snapshots alternately.
#[test]
fn child_installs() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let dir = Path::new(&dir);
    let state = open_state(dir, false);
    let chunk_lists = ["0", "1"].map(|name| snapshot_chunks(dir, name));
    for count in 1..=u64::MAX {
        wait(|done| state.install_begin(RaftGroupId(0), done)).unwrap();
        for chunk in &chunk_lists[usize::try_from(count % 2).unwrap()] {
            wait(|done| state.install_chunk(RaftGroupId(0), chunk.clone(), done)).unwrap();
        }
        wait(|done| state.install_end(RaftGroupId(0), done)).unwrap();
        report(&format!("installed 0 {count}"));
    }
}

#[test]
fn install_is_atomic() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    make_snapshots(dir.path());
    let mut installs = 0;
    let mut seen_applied = std::collections::BTreeSet::new();
    for round in 0..rounds() {
        let after = Duration::from_millis(round * 331 % 800);
        let lines = killed_child("child_installs", dir.path(), after);
        installs += lines.iter().filter(|l| l.starts_with("installed")).count();
        let state = open_state(dir.path(), false);
        let [applied, last_seq, own_seq, received] = positions(&state, RaftGroupId(0));
        assert!([0, 300, 1_000].contains(&applied), "{applied}");
        assert!(installs == 0 || applied > 0);
        seen_applied.insert(applied);
        let expected = [applied * BATCH, applied * BATCH, applied];
        assert_eq!([last_seq, own_seq, received], expected);
        let read = Read::Messages {
            channel: channel(),
            first: 1,
            last: u64::MAX,
            count_max: usize::MAX,
            from_start: true,
        };
        match wait(|done| state.read(RaftGroupId(0), read, done)).unwrap() {
            Outcome::Rows(Rows::Messages(messages)) => {
                let seqs = messages.iter().map(|message| message.seq);
                assert!(seqs.eq(1..=applied * BATCH), "messages are missing");
            }
            other => panic!("{other:?}"),
        }
        let left = std::fs::read_dir(dir.path().join("install")).unwrap().count();
        assert_eq!(left, 0);
    }
    assert!(installs > 0, "no install completed");
    println!("{installs} installs, found at {seen_applied:?}");
}
