#![expect(clippy::unwrap_used, reason = "tests")]

use std::{fs, path::Path, sync::Arc};

use jindou_core::model::{
    change::{self, ChangeTime, Page},
    id::{ChannelId, ShardId},
    row::{Conversation, Persist, Read, Row, Rows},
    search::{Search, SearchFilter, SearchRange},
    stream::{StreamKey, StreamPart},
};

use rustix::process::{Pid, getpriority_process};

use super::*;
use crate::{
    Completion, DiskState, StateStorage, completions,
    keyspace::{self, message},
    state::{pending::PreparedRows, snapshot::chunk::ChunkWriter},
    wait,
};

const REPLACED: RaftGroupId = RaftGroupId(2);
const OTHER: RaftGroupId = RaftGroupId(3);

fn at(index: u64) -> LogId {
    LogId { term: 1, node: 1, index }
}

/// A manually driven writer with its request and completion queues.
struct Harness {
    writer: StateWriter,
    queue: flume::Sender<Request>,
    sender: CompletionSender,
    responses: flume::Receiver<Completion>,
}

impl Harness {
    fn open(path: &Path) -> Self {
        let (queue, requests) = flume::unbounded();
        let inbox = Inbox { requests, size: Arc::default(), is_urgent: Arc::default() };
        let options = StateOptions::new(path.join("state"), path.join("install"));
        let on_fatal: OnFatal = Arc::new(|e| panic!("{e}"));
        let writer = StateWriter::open(&options, inbox, on_fatal, Arc::new(|_| {})).unwrap();
        let (sender, responses) = completions(ShardId(0), Arc::new(|| {}));
        Self { writer, queue, sender, responses }
    }

    fn persist(&self, raft_group: RaftGroupId, rows: Vec<Row>) {
        let rows = PreparedRows::new(Persist { raft_group, applied: at(1), time_ms: 0, rows });
        self.queue
            .send(Request::Persist { rows, removed: None, size: 0, from: self.sender.clone() })
            .unwrap();
    }

    fn open_raft_group(&self, raft_group: RaftGroupId) {
        let done = self.sender.done(raft_group.0.into());
        self.queue.send(Request::Query(Query::Open, raft_group, done)).unwrap();
    }

    /// The next opened Raft group and its applied index.
    fn next_opened(&self) -> (u64, u64) {
        loop {
            if let Completion::Response { token, result } = self.responses.recv().unwrap()
                && let Outcome::RaftGroup(raft_group) = result.unwrap()
            {
                return (token, raft_group.rows.applied.map_or(0, |applied| applied.index));
            }
        }
    }

    /// Checks that the other group is served between install steps.
    fn check_order(&mut self) {
        assert!(self.writer.turn());
        assert_eq!(self.next_opened(), (OTHER.0.into(), 1));
        assert_eq!(self.writer.deferred.keys().collect::<Vec<_>>(), [&REPLACED]);
        assert!(self.responses.is_empty());
    }
}

#[test]
fn install_blocks_only_its_own_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Harness::open(dir.path());
    for raft_group in [REPLACED, OTHER] {
        let rows = vec![Row::ClusterKey { key: "key".into(), value: "old".into() }];
        harness.persist(raft_group, rows);
    }
    let position = keyspace::encode_applied(REPLACED, at(9));
    let mut chunk = ChunkWriter::new(REPLACED);
    chunk.add(position.table, &position.key, &position.value.unwrap());
    let install = |step| Request::Install(step, REPLACED, harness.sender.done(REPLACED.0.into()));
    for step in [Install::Begin, Install::Chunk(chunk.finish()), Install::End] {
        harness.queue.send(install(step)).unwrap();
    }
    harness.open_raft_group(OTHER);
    harness.check_order();
    // The install must resume after a restart here.
    drop(harness);
    let mut harness = Harness::open(dir.path());
    harness.open_raft_group(REPLACED);
    harness.open_raft_group(OTHER);
    harness.check_order();
    while !harness.writer.deferred.is_empty() {
        assert!(harness.writer.turn());
    }
    assert_eq!(harness.next_opened(), (REPLACED.0.into(), 9));
}

#[test]
fn only_dependent_reads_force_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Harness::open(dir.path());
    let conversation = Some(Conversation::default());
    let channel = ChannelId::new("g", 2);
    harness.persist(OTHER, vec![Row::Conversation { uid: "ann".into(), channel, conversation }]);
    // Independent of machine speed.
    harness.writer.commit_at = Some(Instant::now() + Duration::from_hours(1));
    for (uid, count, still_pending) in [("bob", 0, true), ("ann", 1, false)] {
        let read = Query::Read(Read::User(uid.into()));
        harness.queue.send(Request::Query(read, OTHER, harness.sender.done(0))).unwrap();
        harness.writer.inbox.is_urgent.store(true, Ordering::Release);
        assert!(harness.writer.turn());
        let found = harness.responses.iter().find_map(|response| {
            let Completion::Response { result, .. } = response else { return None };
            let Ok(Outcome::Rows(Rows::User(user))) = result else { panic!("{result:?}") };
            Some(user.conversations.len())
        });
        assert_eq!(
            (found, !harness.writer.pending.is_empty()),
            (Some(count), still_pending),
            "{uid}"
        );
    }
}

#[test]
fn only_api_reads_expire() {
    let dir = tempfile::tempdir().unwrap();
    let Harness { writer, .. } = Harness::open(dir.path());
    let load = Read::Find { channel: ChannelId::new("g", 2), selectors: Vec::new() };
    let api = Read::Viewed { reader: "".into(), read: Box::new(load.clone()) };
    for (read, waited_s, expires) in [(&api, 0, false), (&api, 5, true), (&load, 5, false)] {
        let since = Instant::now().checked_sub(Duration::from_secs(waited_s)).unwrap();
        let (view, read) = (Arc::new(writer.new_view()), Some(read.clone()));
        let job = |done| ReadJob { view, raft_group: OTHER, read, done };
        let outcome = wait(|done| writer.readers.read(since, job(done))).unwrap();
        assert_eq!(matches!(outcome, Outcome::Rows(Rows::Expired)), expires, "{outcome:?}");
    }
}

#[test]
fn overdue_search_ends_early() {
    let dir = tempfile::tempdir().unwrap();
    let Harness { writer, .. } = Harness::open(dir.path());
    let channel = ChannelId::new("g", 2);
    let ranges =
        vec![SearchRange { channel, last: 1, count_max: 1, size_max: 1, matches_max: 1 }; 9];
    let search =
        Search { raft_group: OTHER, reader: "u".into(), filter: SearchFilter::default(), ranges };
    let query = change::Query::Search(Box::new(search));
    let read = Read::Query(Box::new(query), ChangeTime { now_ms: 0, quorum_ms: 0 });
    // Independent of machine speed.
    let early = Instant::now() + Duration::from_hours(1);
    let late = Instant::now().checked_sub(Duration::from_secs(1)).unwrap();
    for (since, count) in [(late, 4), (early, 9)] {
        let (view, read) = (Arc::new(writer.new_view()), Some(read.clone()));
        let job = |done| ReadJob { view, raft_group: OTHER, read, done };
        let outcome = wait(|done| writer.readers.read(since, job(done))).unwrap();
        let Outcome::Rows(Rows::Page(page)) = outcome else { panic!("{outcome:?}") };
        assert!(matches!(*page, Ok(Page::Search(results)) if results.len() == count));
    }
}

#[test]
fn early_fsync_is_skipped_under_backlog() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Harness::open(dir.path());
    // Independent of machine speed.
    harness.writer.sync_interval = Duration::from_hours(1);
    for (waiting, stays_dirty) in [(COMMIT_TRIGGER_SIZE, true), (0, false)] {
        harness.writer.inbox.size.store(waiting, Ordering::Relaxed);
        let value = vec![7; 1 << 20].into();
        harness.persist(OTHER, vec![Row::ClusterKey { key: "key".into(), value }]);
        harness.writer.commit_at = Some(Instant::now());
        assert!(harness.writer.turn());
        assert_eq!(harness.writer.store.dirty_size() >= 1 << 20, stays_dirty);
        assert!(!harness.writer.unsynced.is_empty(), "the log must retain the entries");
    }
}

#[test]
fn rewritten_stream_rows_share_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Harness::open(dir.path());
    // Independent of machine speed.
    harness.writer.sync_interval = Duration::from_hours(1);
    harness.writer.commit_at = Some(Instant::now() + Duration::from_hours(1));
    let (stream, text) = (StreamKey::new(ChannelId::new("g", 2), "answer"), "x".repeat(1 << 10));
    let part = StreamPart::Text { key: "main".into(), number: 0, events: Vec::new(), text };
    let rows = vec![Row::Stream { stream, part }; 2_000];
    let size = rows.iter().map(Row::size).sum();
    assert!(size > COMMIT_TRIGGER_SIZE);
    harness.writer.inbox.size.store(size, Ordering::Relaxed);
    let rows = PreparedRows::new(Persist { raft_group: OTHER, applied: at(1), time_ms: 0, rows });
    let from = harness.sender.clone();
    harness.queue.send(Request::Persist { rows, removed: None, size, from }).unwrap();
    assert!(harness.writer.turn());
    assert!(!harness.writer.pending.is_empty(), "they must wait for later versions");
    // Otherwise the shard would reject sends meanwhile.
    let report = harness.responses.try_recv();
    assert!(
        matches!(report, Ok(Completion::Persisted { size: freed }) if freed == size),
        "{report:?}"
    );
    assert_eq!(harness.writer.inbox.size.load(Ordering::Relaxed), 0);
    harness.writer.commit();
    assert!((1 << 10..4 << 10).contains(&harness.writer.store.dirty_size()));
}

/// The log retains them uncompressed until a sync.
#[test]
fn sync_threshold_counts_uncompressed_size() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Harness::open(dir.path());
    // Independent of machine speed.
    harness.writer.sync_interval = Duration::from_hours(1);
    let (channel, value) = (ChannelId::new("g", 2), [&[1][..], &[0; 1_000]].concat());
    let row = |seq| Row::Message(message::decode(&channel, seq, &value).unwrap());
    harness.persist(OTHER, (1..=100).map(row).collect());
    harness.writer.commit_at = Some(Instant::now());
    assert!(harness.writer.turn());
    let store = &harness.writer.store;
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
fn state_threads_run_at_lower_priority() {
    let dir = tempfile::tempdir().unwrap();
    let options = StateOptions::new(dir.path().join("state"), dir.path().join("install"));
    let store = DiskState::open(&options, Arc::new(|e| panic!("{e}")), Arc::new(|_| {})).unwrap();
    // After this, the state thread and one reader have set their names.
    wait(|done| store.open_raft_group(OTHER, done)).unwrap();
    let (own, threads) = (getpriority_process(None).unwrap(), threads());
    let back = (own + NICENESS).min(19);
    for name in ["state-lane", "state-reader", "fjall"] {
        let mut named = threads.iter().filter(|(other, _)| other.starts_with(name));
        assert!(named.any(|(_, nice)| *nice == back), "{name} in {threads:?}");
    }
}
