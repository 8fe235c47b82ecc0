//! Tests of our log store and state machine, including openraft's storage test suite.

#![expect(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs::File,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
};

use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use jindou_core::{
    effect::{Committed, Event},
    model::{
        id::{LogId, RaftGroupId, ShardId},
        row::{Persist, Row},
    },
};
use jindou_storage::{
    Completion, CompletionSender, LogStorage, MemoryLog, MemoryState, Outcome, StateStorage,
    Storage, StorageOptions, Wal, completions, wait,
};
use openraft::{
    AsyncRuntime, EntryPayload, RaftLogReader as _, StorageError,
    storage::{RaftLogStorageExt as _, RaftStateMachine as _},
    testing::log::{StoreBuilder, Suite},
};

use crate::{
    Runtime,
    adapter::{
        log_store::{LogCore, LogLimits, LogStore},
        runtime::spawn,
        state_machine::{StateMachine, membership_of},
        storage_client::StorageClient,
        wal::WalWriter,
    },
    codec::log_record::entry_size,
    group::shared::GroupShared,
    types::{EntryBytes, GroupId, RaftEntry, TypeConfig, to_raft},
};

/// Alternates between two nodes, with fresh groups for each test. The snapshot transfer test builds
/// two stores in a row, which must belong to the same group.
struct Builder {
    nodes: [NodeStorage; 2],
    built: AtomicU16,
    /// With a limit of 0, every read goes to storage.
    tail_size_max: usize,
}

type NodeStorage = (Arc<dyn LogStorage>, Arc<dyn StateStorage>);

thread_local! {
    /// The write-ahead log of each node, if it has one.
    static WALS: RefCell<[Option<Rc<WalWriter>>; 2]> = RefCell::default();
}

fn memory() -> NodeStorage {
    (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()))
}

/// A mock shard that stores each applied entry as a row.
fn apply(state: &dyn StateStorage, from: &CompletionSender, shared: &GroupShared, event: Event) {
    let Event::Committed { raft_group, log_id, body } = event else {
        return;
    };
    let row = |value: Bytes| Row::ClusterKey { key: format!("entry {}", log_id.index), value };
    let rows = match body {
        Committed::Blank => vec![row(Bytes::from_static(b"blank"))],
        Committed::Entry(bytes) => vec![row(bytes)],
        Committed::Membership(bytes) => vec![Row::Membership(bytes)],
    };
    state.persist(Persist { raft_group, applied: log_id, time_ms: 0, rows }, from);
    shared.set_applied(log_id);
}

type Built = ((), LogStore, StateMachine);

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<Built, StorageError<TypeConfig>> {
        let built = self.built.fetch_add(1, Ordering::Relaxed);
        let group = GroupId::of(RaftGroupId(built / 2));
        let (log, state) = self.nodes[usize::from(built % 2)].clone();
        let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
        let wal = WALS.with_borrow(|wals| wals[usize::from(built % 2)].clone());
        let storage_client = StorageClient::new(0, log, state.clone(), sender.clone(), wal);
        let pumped = storage_client.clone();
        spawn(async move {
            while let Ok(completion) = receiver.recv_async().await {
                if let Completion::Response { token, result } = completion {
                    pumped.on_completion(token, result);
                }
            }
        });
        let log = storage_client
            .request(|storage_client, done| storage_client.log.load(group.0, 0, done));
        let Ok(Outcome::Log(stored)) = log.await else {
            panic!("the log could not be loaded");
        };
        let raft_group = storage_client.request(|storage_client, done| {
            storage_client.state.open_raft_group(group.raft_group(), done)
        });
        let Ok(Outcome::RaftGroup(opened)) = raft_group.await else {
            panic!("the group could not be opened");
        };
        let core = Rc::new(RefCell::new(LogCore::restore(&stored).unwrap()));
        let membership = membership_of(opened.membership.as_deref()).unwrap();
        let shared = Rc::new_cyclic(|weak: &std::rc::Weak<GroupShared>| {
            let weak = weak.clone();
            let sink = Rc::new(move |event| {
                apply(&*state, &sender, &weak.upgrade().unwrap(), event);
            });
            GroupShared::new(group, 0, sink, opened.rows.applied)
        });
        let limits = LogLimits { tail_size_max: self.tail_size_max, read_size_max: 400 };
        let store = LogStore::new(group, storage_client.clone(), core, limits);
        Ok(((), store.clone(), StateMachine::new(shared, storage_client, store, membership)))
    }
}

fn check(nodes: [NodeStorage; 2], wals: [Option<(Wal, File)>; 2], tail_size_max: usize) {
    let builder = Builder { nodes, built: AtomicU16::new(0), tail_size_max };
    Runtime::new(1).block_on(async move {
        WALS.set(wals.map(|wal| wal.map(|(wal, file)| WalWriter::new(wal, file).unwrap())));
        Suite::test_all(builder).await.expect("the suite passes");
    });
}

#[test]
fn entries_that_wait_to_be_applied_are_limited_in_bytes() {
    let nodes = [memory(), memory()];
    let builder = Builder { nodes, built: AtomicU16::new(0), tail_size_max: 0 };
    let payload = |index: u64| Bytes::from(index.to_be_bytes().repeat(32 << 10));
    Runtime::new(1).block_on(async {
        let ((), mut store, mut machine) = builder.build().await.unwrap();
        let entries = (0..40).map(|index| RaftEntry {
            log_id: to_raft(LogId { term: 1, node: 1, index }),
            payload: EntryPayload::Normal(EntryBytes::new(payload(index))),
        });
        store.blocking_append(entries).await.unwrap();
        for range in [0..20, 20..40] {
            let waiting: Vec<_> = store.entries_stream(range).await.try_collect().await.unwrap();
            let size: usize = waiting.iter().map(entry_size).sum();
            assert!((1 << 20..2 << 20).contains(&size), "{size}");
            let waiting = waiting.into_iter().map(|entry| Ok((entry, None)));
            machine.apply(stream::iter(waiting)).await.unwrap();
        }
        let opened = wait(|done| builder.nodes[0].1.open_raft_group(RaftGroupId(0), done));
        let Ok(Outcome::RaftGroup(opened)) = opened else {
            panic!("the group could not be opened")
        };
        let applied: BTreeMap<_, _> = opened.rows.cluster.into_iter().collect();
        assert!((0..40).all(|index| applied[&format!("entry {index}")] == payload(index)));
    });
}

#[test]
fn forced_commit_drops_only_a_tail_that_no_other_node_has_continued() {
    // Node 1 committed entry 0 in term 1. Then come these terms and nodes, and whether each is blank.
    let cases: [(&[_], u64); 6] = [
        (&[(1, 1, false)], 0),
        (&[(1, 1, false), (2, 1, true), (3, 1, true)], 0),
        (&[(1, 1, false), (2, 2, true)], 2),
        (&[(2, 2, true), (2, 2, false)], 2),
        (&[(2, 2, true), (2, 2, false), (3, 1, true)], 3),
        (&[(2, 1, true), (2, 1, false)], 2),
    ];
    for (tail, committed) in cases {
        let nodes = [memory(), memory()];
        let builder = Builder { nodes, built: AtomicU16::new(0), tail_size_max: 0 };
        Runtime::new(1).block_on(async {
            let ((), mut store, _) = builder.build().await.unwrap();
            let log = [(1, 1, true)].iter().chain(tail).zip(0..);
            let entries = log.map(|(&(term, node, is_blank), index)| {
                let normal = EntryPayload::Normal(EntryBytes::new(Bytes::from_static(b"send")));
                let payload = if is_blank { EntryPayload::Blank } else { normal };
                RaftEntry { log_id: to_raft(LogId { term, node, index }), payload }
            });
            store.blocking_append(entries).await.unwrap();
            store.force_commit(Some(to_raft(LogId { term: 1, node: 1, index: 0 }))).await.unwrap();
            assert_eq!(store.core().borrow().committed().unwrap().index, committed, "{tail:?}");
        });
    }
}

#[test]
fn suite_passes_in_memory() {
    check([memory(), memory()], [None, None], 1 << 20);
}

#[test]
fn suite_passes_without_tail_cache() {
    check([memory(), memory()], [None, None], 0);
}

#[test]
fn suite_passes_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = ["one", "two"]
        .map(|name| Storage::open(&StorageOptions::for_tests(dir.path().join(name))).unwrap());
    let wals = nodes.each_ref().map(Storage::take_wal);
    assert!(wals.iter().all(Option::is_some));
    check(nodes.each_ref().map(|node| (node.log(), node.state())), wals, 1_000);
    for node in nodes {
        node.close();
    }
}
