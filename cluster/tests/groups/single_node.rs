//! Single-node clusters.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::support::{
    Disk, Interceptor, RAFT_GROUP, StateDigest, TestNode, entry, in_virtual_time, pass_through,
    until,
};
use futures::FutureExt as _;
use jindou_cluster::{AsyncRuntime, LogContent, METADATA_GROUP, NoPeers, Node, Options, Runtime};
use jindou_core::model::{
    id::{LogId, NodeId, RaftGroupId, ShardId},
    row::{Persist, Read},
};
use jindou_storage::{
    CompletionSender, Done, LogStorage, MemoryLog, MemoryState, Outcome, StateStorage,
    StorageError, completions, wait,
};

fn node(log: Arc<dyn LogStorage>, state: Arc<dyn StateStorage>) -> TestNode {
    node_with_interceptor(log, state, pass_through())
}

fn node_with_interceptor(
    log: Arc<dyn LogStorage>,
    state: Arc<dyn StateStorage>,
    intercept: Interceptor,
) -> TestNode {
    TestNode::start(1, Disk::in_memory(log, state), NoPeers, Options::default(), intercept)
}

fn memory_stores() -> (Arc<MemoryLog>, Arc<MemoryState>) {
    (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()))
}

/// A node whose writes fail while the cell is set.
fn node_with_faulty_disk() -> (TestNode, Rc<Cell<bool>>) {
    let broken = Rc::new(Cell::new(false));
    let is_broken = broken.clone();
    let intercept: Interceptor = Rc::new(move |response| match response {
        Ok(Outcome::Done) if is_broken.get() => {
            Err(StorageError::Poisoned { database: "log", reason: "no space left".into() })
        }
        other => other,
    });
    let (log, state) = memory_stores();
    (node_with_interceptor(log, state, intercept), broken)
}

/// The expected count and hash after these proposals.
fn expected(proposals: impl IntoIterator<Item = u64>, size: usize) -> (u64, u64) {
    let mut digest = StateDigest::default();
    for proposal in proposals {
        digest.step(&entry(proposal, size));
    }
    (digest.count, digest.hash)
}

fn summary(digest: &StateDigest) -> (u64, u64) {
    (digest.count, digest.hash)
}

#[test]
fn fresh_node_leads_all_groups_and_commits() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        let raft_groups: Vec<_> = (0..64).map(RaftGroupId).chain([METADATA_GROUP]).collect();
        node.open_single_node(&raft_groups).await;
        until("all lead", || node.leading_count() == 65).await;
        assert_eq!((node.groups.ready(), node.groups.count()), (65, 65));
        assert_eq!((node.router.ready(), node.router.count()), (65, 65));
        for raft_group in &raft_groups {
            node.groups.propose(*raft_group, 7, entry(7, 100));
        }
        until("all committed", || node.committed().len() == 65).await;
        assert!(node.failed().is_empty());
        node.groups.shutdown().await;
        until("none leads", || node.leading_count() == 0).await;
    });
}

#[test]
fn entries_commit_in_proposal_order() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        for proposal in 0..5_000 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 200));
        }
        until("all committed", || node.count(RAFT_GROUP) == 5_000).await;
        assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..5_000, 200));
    });
}

/// A state store that drops writes beyond an index, like a power loss before fsync.
struct LossyState {
    inner: MemoryState,
    persisted_upto: AtomicU64,
}

impl StateStorage for LossyState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        if persist.applied.index <= self.persisted_upto.load(Ordering::Relaxed) {
            self.inner.persist(persist, from);
        }
    }
    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done) {
        self.inner.read(raft_group, read, done);
    }
    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done) {
        self.inner.open_raft_group(raft_group, done);
    }
    fn snapshot(&self, raft_group: RaftGroupId, done: Done) {
        self.inner.snapshot(raft_group, done);
    }
    fn install_begin(&self, raft_group: RaftGroupId, done: Done) {
        self.inner.install_begin(raft_group, done);
    }
    fn install_chunk(&self, raft_group: RaftGroupId, chunk: bytes::Bytes, done: Done) {
        self.inner.install_chunk(raft_group, chunk, done);
    }
    fn install_end(&self, raft_group: RaftGroupId, done: Done) {
        self.inner.install_end(raft_group, done);
    }
    fn hash(&self, raft_group: RaftGroupId, done: Done) {
        self.inner.hash(raft_group, done);
    }
    fn sync(&self, done: Done) {
        self.inner.sync(done);
    }
    fn queue_size(&self) -> usize {
        0
    }
}

#[test]
fn restart_replays_committed_entries_exactly_once() {
    for persisted_upto in [0, 1, 57, 250, u64::MAX] {
        let log = Arc::new(MemoryLog::new());
        let state = Arc::new(LossyState {
            inner: MemoryState::new(),
            persisted_upto: AtomicU64::new(persisted_upto),
        });
        let stores = (log.clone(), state.clone());
        in_virtual_time(async move || {
            let node = node(stores.0, stores.1);
            node.open_single_node(&[RAFT_GROUP]).await;
            until("it leads", || node.is_leading(RAFT_GROUP)).await;
            for proposal in 0..300 {
                node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
            }
            until("committed", || node.count(RAFT_GROUP) == 300).await;
        });
        log.crash();
        state.persisted_upto.store(u64::MAX, Ordering::Relaxed);
        for restart in 1..=2u64 {
            let stores = (log.clone(), state.clone());
            in_virtual_time(async move || {
                let node = node(stores.0, stores.1);
                node.open_single_node(&[RAFT_GROUP]).await;
                until("it leads", || node.is_leading(RAFT_GROUP)).await;
                let last = 300 + (restart - 1) * 10;
                assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..last, 64));
                for proposal in last..last + 10 {
                    node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
                }
                until("committed", || node.count(RAFT_GROUP) == last + 10).await;
            });
            log.crash();
        }
    }
}

#[test]
fn nothing_commits_before_fsync() {
    in_virtual_time(async || {
        let log = Arc::new(MemoryLog::with_manual_fsync());
        let node = node(log.clone(), Arc::new(MemoryState::new()));
        let syncs = Rc::new(Cell::new(true));
        let (synced, on) = (log.clone(), syncs.clone());
        drop(Runtime::spawn(async move {
            loop {
                if on.get() {
                    synced.fsync();
                }
                Runtime::sleep(Duration::from_millis(1)).await;
            }
        }));
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        syncs.set(false);
        for proposal in 0..10 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 100));
        }
        Runtime::sleep(Duration::from_millis(200)).await;
        assert_eq!(node.committed(), []);
        log.fsync();
        until("committed", || node.count(RAFT_GROUP) == 10).await;
    });
}

#[test]
fn crash_loses_only_uncommitted_entries() {
    let log = Arc::new(MemoryLog::with_manual_fsync());
    let state = Arc::new(MemoryState::new());
    let stores = (log.clone(), state.clone());
    let confirmed = in_virtual_time(async move || {
        let node = node(stores.0.clone(), stores.1);
        let synced = stores.0.clone();
        let rounds = Rc::new(Cell::new(0));
        let count = rounds.clone();
        drop(Runtime::spawn(async move {
            while count.get() < 40 {
                synced.fsync();
                count.set(count.get() + 1);
                Runtime::sleep(Duration::from_millis(1)).await;
            }
        }));
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        let mut proposal = 0;
        while rounds.get() < 40 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
            proposal += 1;
            Runtime::sleep(Duration::from_millis(1)).await;
        }
        for more in 0..20 {
            node.groups.propose(RAFT_GROUP, proposal + more, entry(proposal + more, 64));
        }
        Runtime::sleep(Duration::from_millis(50)).await;
        assert!(node.count(RAFT_GROUP) <= proposal);
        node.count(RAFT_GROUP)
    });
    log.crash();
    let synced = log.clone();
    in_virtual_time(async move || {
        let node = node(synced.clone(), state);
        drop(Runtime::spawn(async move {
            loop {
                synced.fsync();
                Runtime::sleep(Duration::from_millis(1)).await;
            }
        }));
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        let count = node.count(RAFT_GROUP);
        assert!(count >= confirmed, "{count} of {confirmed} confirmed");
        assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..count, 64));
    });
}

#[test]
fn failed_fsync_stops_group_and_fails_proposals() {
    in_virtual_time(async || {
        let (node, broken) = node_with_faulty_disk();
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        broken.set(true);
        for proposal in 0..3 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 100));
        }
        until("all fail", || node.failed().len() == 3).await;
        until("it has stopped", || node.groups.failed() == 1).await;
        assert!(!node.is_leading(RAFT_GROUP));
        assert_eq!((node.groups.ready(), node.router.ready()), (0, 0));
        // The group stays failed even after the disk recovers.
        broken.set(false);
        node.groups.propose(RAFT_GROUP, 3, entry(3, 100));
        until("it fails", || node.failed().len() == 4).await;
        assert_eq!(node.committed(), []);
        assert_eq!(
            node.failed(),
            [(RAFT_GROUP, 0), (RAFT_GROUP, 1), (RAFT_GROUP, 2), (RAFT_GROUP, 3)]
        );
    });
}

#[test]
fn transient_read_error_is_retried() {
    in_virtual_time(async || {
        let reads = Rc::new(Cell::new(0));
        let counted = reads.clone();
        let intercept: Interceptor = Rc::new(move |response| {
            if !matches!(response, Ok(Outcome::Entries(_))) {
                return response;
            }
            counted.set(counted.get() + 1);
            let is_short = counted.get() % 2 == 1;
            if is_short { Err(StorageError::Read("too many open files".into())) } else { response }
        });
        let (log, state) = memory_stores();
        // Disable the log tail cache.
        let options = Options { tail_size_max: 0, ..Options::default() };
        let node = TestNode::start(1, Disk::in_memory(log, state), NoPeers, options, intercept);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        for proposal in 0..10 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 100));
        }
        until("committed", || node.count(RAFT_GROUP) == 10).await;
        assert!(reads.get() > 1);
        assert_eq!(node.groups.failed(), 0);
    });
}

#[test]
fn rollback_reopens_and_fences_a_failed_group() {
    in_virtual_time(async || {
        let (node, broken) = node_with_faulty_disk();
        node.groups.open(&[RAFT_GROUP]).await.unwrap();
        let members = [1, 2].map(|id| (NodeId(id), Node::default())).into();
        node.groups.bootstrap(&members).await.unwrap();
        broken.set(true);
        node.groups.revoke_votes().await.unwrap_err();
        until("it has stopped", || node.groups.failed() == 1).await;
        broken.set(false);
        node.groups.revoke_votes().await.unwrap();
        let status = || node.groups.status(RAFT_GROUP).unwrap();
        until("the group is running and fenced", || status().term >= 1 << 20).await;
        assert!(!status().may_vote && status().voters.len() == 2, "{:?}", status());
        assert_eq!(node.groups.failed(), 0);
    });
}

#[test]
fn proposal_to_unopened_group_fails() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        node.open_single_node(&[RAFT_GROUP]).await;
        node.groups.propose(RaftGroupId(9), 1, entry(1, 10));
        until("it fails", || node.failed() == [(RaftGroupId(9), 1)]).await;
    });
}

#[test]
fn log_is_purged_to_durable_state_and_restart_succeeds() {
    const SIZES: [usize; 3] = [64, 1_024, 64];
    let (log, state) = memory_stores();
    let stores = (log.clone(), state.clone());
    in_virtual_time(async move || {
        let node = node(stores.0, stores.1);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        // A fast-growing log retains fewer entries.
        for (round, (size, retained)) in (0..).zip(SIZES.into_iter().zip([64, 4, 64])) {
            for proposal in round * 500..(round + 1) * 500 {
                node.groups.propose(RAFT_GROUP, proposal, entry(proposal, size));
            }
            until("committed", || node.count(RAFT_GROUP) == (round + 1) * 500).await;
            let Ok(Outcome::Synced(moved)) = wait(|done| node.state.sync(done)) else {
                panic!("no sync");
            };
            node.groups.synced(&moved);
            let durable = moved.first().unwrap().1.index;
            until("purged", || {
                let Ok(Outcome::Log(stored)) = wait(|done| node.log.load(4, 0, done)) else {
                    panic!("no log");
                };
                stored.first == Some(durable + 1 - retained)
            })
            .await;
        }
    });
    in_virtual_time(async move || {
        let node = node(log, state);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        let mut digest = StateDigest::default();
        for (proposal, size) in (0..).zip(SIZES.iter().flat_map(|size| [*size; 500])) {
            digest.step(&entry(proposal, size));
        }
        assert_eq!(summary(&node.digest(RAFT_GROUP)), summary(&digest));
        node.groups.propose(RAFT_GROUP, 1_500, entry(1_500, 64));
        until("committed", || node.count(RAFT_GROUP) == 1_501).await;
    });
}

/// A single node bypasses openraft, which must catch up with the log before a membership change.
#[test]
fn membership_change_follows_direct_writes() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        let term = || node.groups.status(RAFT_GROUP).unwrap().term;
        for round in 0..20 {
            for proposal in round * 100..(round + 1) * 100 {
                node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
            }
            // Half of the changes start with proposals in flight.
            if round % 2 == 0 {
                until("committed", || node.count(RAFT_GROUP) == (round + 1) * 100).await;
            }
            let before = term();
            node.groups.set_learners(RAFT_GROUP, &[]).await.unwrap();
            assert!(node.is_leading(RAFT_GROUP) && (round % 2 == 1 || term() == before + 1));
        }
        until("committed", || node.count(RAFT_GROUP) == 2_000).await;
        assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..2_000, 64));
        assert_eq!(node.failed(), []);
    });
}

/// The caller may be cancelled at any point, and the change may still complete.
#[test]
fn cancelled_membership_change_loses_no_entry() {
    in_virtual_time(async || {
        for polls in 1..=25 {
            let (log, state) = memory_stores();
            let node = node(log, state);
            node.open_single_node(&[RAFT_GROUP]).await;
            until("it leads", || node.is_leading(RAFT_GROUP)).await;
            node.groups.propose(RAFT_GROUP, 0, entry(0, 64));
            until("committed", || node.count(RAFT_GROUP) == 1).await;
            let learner = [(NodeId(2), Node::default())];
            let mut change = Box::pin(node.groups.set_learners(RAFT_GROUP, &learner).fuse());
            for proposal in 1..=polls {
                let _ = change.as_mut().now_or_never();
                node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
                Runtime::sleep(Duration::from_micros(1)).await;
            }
            drop(change);
            node.groups.propose(RAFT_GROUP, polls + 1, entry(polls + 1, 64));
            until("committed", || node.count(RAFT_GROUP) == polls + 2).await;
            assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..polls + 2, 64));
            // The log matches the applied state.
            let log = node.groups.log_page(RAFT_GROUP, 0..1_000).await.unwrap();
            let entries = log.iter().filter(|item| matches!(item.content, LogContent::Entry(_)));
            let changes = log.iter().filter(|item| item.content == LogContent::Membership);
            let learners = node.groups.status(RAFT_GROUP).unwrap().learners;
            assert_eq!(entries.count() as u64, polls + 2);
            assert_eq!(changes.count(), 1 + learners.len());
        }
    });
}

#[test]
fn group_closes_during_membership_change() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        for round in 0..10 {
            node.open_single_node(&[RAFT_GROUP]).await;
            until("it leads", || node.is_leading(RAFT_GROUP)).await;
            for proposal in round * 10..(round + 1) * 10 {
                node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
            }
            until("committed", || node.count(RAFT_GROUP) == (round + 1) * 10).await;
            // Cancel the request after one poll.
            let request = Box::pin(node.groups.set_learners(RAFT_GROUP, &[])).now_or_never();
            assert!(request.is_none());
            Runtime::sleep(Duration::from_micros(100 * round)).await;
            node.groups.close(RAFT_GROUP).await;
        }
        assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..100, 64));
    });
}

#[test]
fn group_without_membership_fails_to_open() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        let applied = LogId { term: 1, node: 1, index: 5 };
        state.persist(
            Persist { raft_group: RAFT_GROUP, applied, time_ms: 0, rows: Vec::new() },
            &sender,
        );
        let node = node(log, state);
        let rejected = node.groups.open(&[RAFT_GROUP]).await.unwrap_err();
        assert!(rejected.to_string().contains("membership is missing"), "{rejected}");
    });
}

#[test]
fn slow_shard_applies_every_entry() {
    in_virtual_time(async || {
        let (log, state) = memory_stores();
        let node = node(log, state);
        node.open_single_node(&[RAFT_GROUP]).await;
        until("it leads", || node.is_leading(RAFT_GROUP)).await;
        node.paused.set(true);
        for proposal in 0..2_000 {
            node.groups.propose(RAFT_GROUP, proposal, entry(proposal, 64));
        }
        Runtime::sleep(Duration::from_millis(50)).await;
        node.paused.set(false);
        until("committed", || node.count(RAFT_GROUP) == 2_000).await;
        assert_eq!(summary(&node.digest(RAFT_GROUP)), expected(0..2_000, 64));
    });
}
