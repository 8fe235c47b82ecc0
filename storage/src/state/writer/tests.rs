#![expect(clippy::unwrap_used, reason = "tests")]

use std::{fs, path::Path, sync::Arc};

use jindou_core::{
    id::{ChannelId, ShardId},
    row::{Conversation, Persist, Read, Row, Rows},
};

use rustix::process::{Pid, getpriority_process};

use super::*;
use crate::{
    Completion, StateLane, StateStorage, completions,
    keyspace::{self, message},
    state::{chunk::ChunkWriter, pending::Handed},
    wait,
};

const REPLACED: SlotId = SlotId(2);
const OTHER: SlotId = SlotId(3);

fn at(index: u64) -> LogId {
    LogId { term: 1, node: 1, index }
}

/// A manually driven writer with its request and completion queues.
struct Desk {
    writer: Writer,
    queue: flume::Sender<Request>,
    sender: CompletionSender,
    answers: flume::Receiver<Completion>,
}

impl Desk {
    fn open(path: &Path) -> Self {
        let (queue, requests) = flume::unbounded();
        let inbox = Inbox { requests, size: Arc::default(), hurry: Arc::default() };
        let options = StateOptions::new(path.join("state"), path.join("install"));
        let on_fatal: OnFatal = Arc::new(|e| panic!("{e}"));
        let writer = Writer::open(&options, inbox, on_fatal, Arc::new(|_| {})).unwrap();
        let (sender, answers) = completions(ShardId(0), Arc::new(|| {}));
        Self { writer, queue, sender, answers }
    }

    fn persist(&self, slot: SlotId, rows: Vec<Row>) {
        let rows = Handed::new(Persist { slot, applied: at(1), rows });
        self.queue.send(Request::Persist { rows, size: 0, from: self.sender.clone() }).unwrap();
    }

    fn open_slot(&self, slot: SlotId) {
        let done = self.sender.done(slot.0.into());
        self.queue.send(Request::Query(Query::Open, slot, done)).unwrap();
    }

    /// The next opened Raft group and its applied index.
    fn found(&self) -> (u64, u64) {
        loop {
            if let Completion::Response { token, result } = self.answers.recv().unwrap()
                && let Outcome::Slot(slot) = result.unwrap()
            {
                return (token, slot.rows.applied.map_or(0, |applied| applied.index));
            }
        }
    }

    /// Checks that the other group is served between install steps.
    fn check_order(&mut self) {
        assert!(self.writer.turn());
        assert_eq!(self.found(), (OTHER.0.into(), 1));
        assert_eq!(self.writer.held.keys().collect::<Vec<_>>(), [&REPLACED]);
        assert!(self.answers.is_empty());
    }
}

#[test]
fn only_the_slot_waits_whose_rows_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let mut desk = Desk::open(dir.path());
    for slot in [REPLACED, OTHER] {
        let rows = vec![Row::ClusterKey { key: "key".into(), value: "old".into() }];
        desk.persist(slot, rows);
    }
    let position = keyspace::encode_applied(REPLACED, at(9));
    let mut chunk = ChunkWriter::new(REPLACED);
    chunk.add(position.table, &position.key, &position.value.unwrap());
    let install = |step| Request::Install(step, REPLACED, desk.sender.done(REPLACED.0.into()));
    for step in [Install::Begin, Install::Chunk(chunk.finish()), Install::End] {
        desk.queue.send(install(step)).unwrap();
    }
    desk.open_slot(OTHER);
    desk.check_order();
    // The install must resume after a restart here.
    drop(desk);
    let mut desk = Desk::open(dir.path());
    desk.open_slot(REPLACED);
    desk.open_slot(OTHER);
    desk.check_order();
    while !desk.writer.held.is_empty() {
        assert!(desk.writer.turn());
    }
    assert_eq!(desk.found(), (REPLACED.0.into(), 9));
}

#[test]
fn rows_gather_on_until_a_read_asks_for_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut desk = Desk::open(dir.path());
    let conversation = Some(Conversation::default());
    let channel = ChannelId::new("g", 2);
    desk.persist(OTHER, vec![Row::Conversation { uid: "ann".into(), channel, conversation }]);
    // Independent of machine speed.
    desk.writer.commit_at = Some(Instant::now() + Duration::from_hours(1));
    for (uid, count, still_gather) in [("bob", 0, true), ("ann", 1, false)] {
        let read = Query::Read(Read::User(uid.into()));
        desk.queue.send(Request::Query(read, OTHER, desk.sender.done(0))).unwrap();
        desk.writer.inbox.hurry.store(true, Ordering::Release);
        assert!(desk.writer.turn());
        let found = desk.answers.iter().find_map(|answer| {
            let Completion::Response { result, .. } = answer else { return None };
            let Ok(Outcome::Rows(Rows::User(user))) = result else { panic!("{result:?}") };
            Some(user.conversations.len())
        });
        assert_eq!((found, !desk.writer.pending.is_empty()), (Some(count), still_gather), "{uid}");
    }
}

#[test]
fn rows_go_to_the_disk_ahead_of_their_sync_unless_the_lane_is_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut desk = Desk::open(dir.path());
    // Independent of machine speed.
    desk.writer.sync_interval = Duration::from_hours(1);
    for (waiting, stays_dirty) in [(GATHER_SIZE_MAX, true), (0, false)] {
        desk.writer.inbox.size.store(waiting, Ordering::Relaxed);
        let value = vec![7; 1 << 20].into();
        desk.persist(OTHER, vec![Row::ClusterKey { key: "key".into(), value }]);
        desk.writer.commit_at = Some(Instant::now());
        assert!(desk.writer.turn());
        assert_eq!(desk.writer.store.dirty_size() >= 1 << 20, stays_dirty);
        assert!(!desk.writer.unsynced.is_empty(), "the log must retain the entries");
    }
}

/// The log retains them uncompressed until a sync.
#[test]
fn compressed_runs_count_at_their_full_size_for_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let mut desk = Desk::open(dir.path());
    // Independent of machine speed.
    desk.writer.sync_interval = Duration::from_hours(1);
    let (channel, value) = (ChannelId::new("g", 2), [&[1][..], &[0; 1_000]].concat());
    let row = |seq| Row::Message(message::decode(&channel, seq, &value).unwrap());
    desk.persist(OTHER, (1..=100).map(row).collect());
    desk.writer.commit_at = Some(Instant::now());
    assert!(desk.writer.turn());
    let store = &desk.writer.store;
    assert!(store.dirty_size() < 10_000, "{}", store.dirty_size());
    assert!(store.unsynced_size() > 100_000, "{}", store.unsynced_size());
}

/// The name and nice value of each thread in this process.
fn threads() -> Vec<(String, i32)> {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let of = |task: fs::DirEntry| {
        let id = Pid::from_raw(task.file_name().to_str()?.parse().ok()?)?;
        // Other tests' threads may exit concurrently.
        let name = fs::read_to_string(task.path().join("comm")).ok()?;
        Some((name.trim_end().to_owned(), getpriority_process(Some(id)).ok()?))
    };
    tasks.filter_map(|task| of(task.ok()?)).collect()
}

#[test]
fn the_threads_of_the_state_stand_back() {
    let dir = tempfile::tempdir().unwrap();
    let options = StateOptions::new(dir.path().join("state"), dir.path().join("install"));
    let lane = StateLane::open(&options, Arc::new(|e| panic!("{e}")), Arc::new(|_| {})).unwrap();
    // After this, the state thread and one reader have set their names.
    wait(|done| lane.open_slot(OTHER, done)).unwrap();
    let (own, threads) = (getpriority_process(None).unwrap(), threads());
    let back = (own + NICENESS).min(19);
    for name in ["state-lane", "state-reader", "fjall"] {
        let mut named = threads.iter().filter(|(other, _)| other.starts_with(name));
        assert!(named.any(|(_, nice)| *nice == back), "{name} in {threads:?}");
    }
}
