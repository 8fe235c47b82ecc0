//! Single-node clusters.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crate::support::{Disk, Meddle, SLOT, TestNode, Toy, entry, liveness, no_meddling, until};
use futures::FutureExt as _;
use jindou_cluster::{AsyncRuntime, CLUSTER_SLOT, LogContent, NoPeers, Node, Options, Runtime};
use jindou_core::{
    id::{LogId, NodeId, ShardId, SlotId},
    row::{Persist, Read},
};
use jindou_storage::{
    CompletionSender, Done, LogStorage, MemoryLog, MemoryState, Outcome, StateStorage,
    StorageError, completions, wait,
};

fn node(log: Arc<dyn LogStorage>, state: Arc<dyn StateStorage>) -> TestNode {
    meddled(log, state, no_meddling())
}

fn meddled(log: Arc<dyn LogStorage>, state: Arc<dyn StateStorage>, meddle: Meddle) -> TestNode {
    TestNode::start(1, Disk::in_memory(log, state), NoPeers, Options::default(), meddle)
}

fn lanes() -> (Arc<MemoryLog>, Arc<MemoryState>) {
    (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()))
}

/// A node whose writes fail while the cell is set.
fn breakable() -> (TestNode, Rc<Cell<bool>>) {
    let broken = Rc::new(Cell::new(false));
    let is_broken = broken.clone();
    let meddle: Meddle = Rc::new(move |answer| match answer {
        Ok(Outcome::Done) if is_broken.get() => {
            Err(StorageError::Poisoned { database: "log", reason: "no space left".into() })
        }
        other => other,
    });
    let (log, state) = lanes();
    (meddled(log, state, meddle), broken)
}

/// The expected count and hash after these proposals.
fn expected(proposals: impl IntoIterator<Item = u64>, size: usize) -> (u64, u64) {
    let mut toy = Toy::default();
    for proposal in proposals {
        toy.step(&entry(proposal, size));
    }
    (toy.count, toy.hash)
}

fn summary(toy: &Toy) -> (u64, u64) {
    (toy.count, toy.hash)
}

#[test]
fn all_groups_of_a_fresh_node_lead_at_once_and_take_entries() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        let slots: Vec<_> = (0..64).map(SlotId).chain([CLUSTER_SLOT]).collect();
        let start = Instant::now();
        node.open_alone(&slots).await;
        until("all lead", || node.leading_count() == 65).await;
        eprintln!("65 groups lead after {:?}", start.elapsed());
        assert_eq!((node.groups.ready(), node.groups.count()), (65, 65));
        assert_eq!((node.router.ready(), node.router.count()), (65, 65));
        for slot in &slots {
            node.groups.propose(*slot, 7, entry(7, 100));
        }
        until("all committed", || node.committed().len() == 65).await;
        assert!(node.failed().is_empty());
        node.groups.shutdown().await;
        until("none leads", || node.leading_count() == 0).await;
    });
}

#[test]
fn entries_are_committed_in_the_order_of_the_proposals() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        for proposal in 0..5_000 {
            node.groups.propose(SLOT, proposal, entry(proposal, 200));
        }
        until("all committed", || node.count(SLOT) == 5_000).await;
        assert_eq!(summary(&node.toy(SLOT)), expected(0..5_000, 200));
    });
}

/// A state store that drops writes beyond an index, like a power loss before fsync.
struct Forgetful {
    inner: MemoryState,
    remembered: AtomicU64,
}

impl StateStorage for Forgetful {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        if persist.applied.index <= self.remembered.load(Ordering::Relaxed) {
            self.inner.persist(persist, from);
        }
    }
    fn read(&self, slot: SlotId, read: Read, done: Done) {
        self.inner.read(slot, read, done);
    }
    fn open_slot(&self, slot: SlotId, done: Done) {
        self.inner.open_slot(slot, done);
    }
    fn snapshot(&self, slot: SlotId, done: Done) {
        self.inner.snapshot(slot, done);
    }
    fn install_begin(&self, slot: SlotId, done: Done) {
        self.inner.install_begin(slot, done);
    }
    fn install_chunk(&self, slot: SlotId, chunk: bytes::Bytes, done: Done) {
        self.inner.install_chunk(slot, chunk, done);
    }
    fn install_end(&self, slot: SlotId, done: Done) {
        self.inner.install_end(slot, done);
    }
    fn hash(&self, slot: SlotId, done: Done) {
        self.inner.hash(slot, done);
    }
    fn sync(&self, done: Done) {
        self.inner.sync(done);
    }
    fn queue_size(&self) -> usize {
        0
    }
}

#[test]
fn a_restart_applies_every_committed_entry_exactly_once_from_the_durable_position() {
    for remembered in [0, 1, 57, 250, u64::MAX] {
        let log = Arc::new(MemoryLog::new());
        let state = Arc::new(Forgetful {
            inner: MemoryState::new(),
            remembered: AtomicU64::new(remembered),
        });
        let lanes = (log.clone(), state.clone());
        liveness(async move || {
            let node = node(lanes.0, lanes.1);
            node.open_alone(&[SLOT]).await;
            until("it leads", || node.is_leading(SLOT)).await;
            for proposal in 0..300 {
                node.groups.propose(SLOT, proposal, entry(proposal, 64));
            }
            until("committed", || node.count(SLOT) == 300).await;
        });
        log.crash();
        state.remembered.store(u64::MAX, Ordering::Relaxed);
        for life_number in 1..=2u64 {
            let lanes = (log.clone(), state.clone());
            liveness(async move || {
                let node = node(lanes.0, lanes.1);
                node.open_alone(&[SLOT]).await;
                until("it leads", || node.is_leading(SLOT)).await;
                let last = 300 + (life_number - 1) * 10;
                assert_eq!(summary(&node.toy(SLOT)), expected(0..last, 64));
                for proposal in last..last + 10 {
                    node.groups.propose(SLOT, proposal, entry(proposal, 64));
                }
                until("committed", || node.count(SLOT) == last + 10).await;
            });
            log.crash();
        }
    }
}

#[test]
fn nothing_is_confirmed_before_the_log_is_durable() {
    liveness(async || {
        let log = Arc::new(MemoryLog::held());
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
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        syncs.set(false);
        for proposal in 0..10 {
            node.groups.propose(SLOT, proposal, entry(proposal, 100));
        }
        Runtime::sleep(Duration::from_millis(200)).await;
        assert_eq!(node.committed(), []);
        log.fsync();
        until("committed", || node.count(SLOT) == 10).await;
    });
}

#[test]
fn what_was_not_durable_at_the_crash_was_not_confirmed() {
    let log = Arc::new(MemoryLog::held());
    let state = Arc::new(MemoryState::new());
    let lanes = (log.clone(), state.clone());
    let confirmed = liveness(async move || {
        let node = node(lanes.0.clone(), lanes.1);
        let synced = lanes.0.clone();
        let rounds = Rc::new(Cell::new(0));
        let count = rounds.clone();
        drop(Runtime::spawn(async move {
            while count.get() < 40 {
                synced.fsync();
                count.set(count.get() + 1);
                Runtime::sleep(Duration::from_millis(1)).await;
            }
        }));
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        let mut proposal = 0;
        while rounds.get() < 40 {
            node.groups.propose(SLOT, proposal, entry(proposal, 64));
            proposal += 1;
            Runtime::sleep(Duration::from_millis(1)).await;
        }
        for more in 0..20 {
            node.groups.propose(SLOT, proposal + more, entry(proposal + more, 64));
        }
        Runtime::sleep(Duration::from_millis(50)).await;
        assert!(node.count(SLOT) <= proposal);
        node.count(SLOT)
    });
    log.crash();
    let synced = log.clone();
    liveness(async move || {
        let node = node(synced.clone(), state);
        drop(Runtime::spawn(async move {
            loop {
                synced.fsync();
                Runtime::sleep(Duration::from_millis(1)).await;
            }
        }));
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        let count = node.count(SLOT);
        assert!(count >= confirmed, "{count} of {confirmed} confirmed");
        assert_eq!(summary(&node.toy(SLOT)), expected(0..count, 64));
    });
}

#[test]
fn a_failed_fsync_stops_the_group_and_fails_its_proposals() {
    liveness(async || {
        let (node, broken) = breakable();
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        broken.set(true);
        for proposal in 0..3 {
            node.groups.propose(SLOT, proposal, entry(proposal, 100));
        }
        until("all fail", || node.failed().len() == 3).await;
        until("it has stopped", || node.groups.failed() == 1).await;
        assert!(!node.is_leading(SLOT));
        assert_eq!((node.groups.ready(), node.router.ready()), (0, 0));
        // The group stays failed even after the disk recovers.
        broken.set(false);
        node.groups.propose(SLOT, 3, entry(3, 100));
        until("it fails", || node.failed().len() == 4).await;
        assert_eq!(node.committed(), []);
        assert_eq!(node.failed(), [(SLOT, 0), (SLOT, 1), (SLOT, 2), (SLOT, 3)]);
    });
}

#[test]
fn a_read_that_fails_for_want_of_something_is_tried_again() {
    liveness(async || {
        let reads = Rc::new(Cell::new(0));
        let counted = reads.clone();
        let meddle: Meddle = Rc::new(move |answer| {
            if !matches!(answer, Ok(Outcome::Entries(_))) {
                return answer;
            }
            counted.set(counted.get() + 1);
            let is_short = counted.get() % 2 == 1;
            if is_short { Err(StorageError::Read("too many open files".into())) } else { answer }
        });
        let (log, state) = lanes();
        // Disable the log tail cache.
        let options = Options { tail_size_max: 0, ..Options::default() };
        let node = TestNode::start(1, Disk::in_memory(log, state), NoPeers, options, meddle);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        for proposal in 0..10 {
            node.groups.propose(SLOT, proposal, entry(proposal, 100));
        }
        until("committed", || node.count(SLOT) == 10).await;
        assert!(reads.get() > 1);
        assert_eq!(node.groups.failed(), 0);
    });
}

#[test]
fn a_group_that_has_stopped_is_set_back_when_the_disk_has_gone_back() {
    liveness(async || {
        let (node, broken) = breakable();
        node.groups.open(&[SLOT]).await.unwrap();
        let members = [1, 2].map(|id| (NodeId(id), Node::default())).into();
        node.groups.bootstrap(&members).await.unwrap();
        broken.set(true);
        node.groups.distrust().await.unwrap_err();
        until("it has stopped", || node.groups.failed() == 1).await;
        broken.set(false);
        node.groups.distrust().await.unwrap();
        let status = || node.groups.status(SLOT).unwrap();
        until("the group is running and fenced", || status().term >= 1 << 20).await;
        assert!(!status().may_vote && status().voters.len() == 2, "{:?}", status());
        assert_eq!(node.groups.failed(), 0);
    });
}

#[test]
fn a_proposal_for_a_slot_that_is_not_here_fails() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        node.open_alone(&[SLOT]).await;
        node.groups.propose(SlotId(9), 1, entry(1, 10));
        until("it fails", || node.failed() == [(SlotId(9), 1)]).await;
    });
}

#[test]
fn the_log_is_purged_up_to_the_durable_state_and_a_restart_needs_no_more() {
    const SIZES: [usize; 3] = [64, 1_024, 64];
    let (log, state) = lanes();
    let lanes = (log.clone(), state.clone());
    liveness(async move || {
        let node = node(lanes.0, lanes.1);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        // A fast-growing log retains fewer entries.
        for (round, (size, kept)) in (0..).zip(SIZES.into_iter().zip([64, 4, 64])) {
            for proposal in round * 500..(round + 1) * 500 {
                node.groups.propose(SLOT, proposal, entry(proposal, size));
            }
            until("committed", || node.count(SLOT) == (round + 1) * 500).await;
            let Ok(Outcome::Synced(moved)) = wait(|done| node.state.sync(done)) else {
                panic!("no sync");
            };
            node.groups.synced(&moved);
            let durable = moved.first().unwrap().1.index;
            until("purged", || {
                let Ok(Outcome::Log(stored)) = wait(|done| node.log.load(4, 0, done)) else {
                    panic!("no log");
                };
                stored.first == Some(durable + 1 - kept)
            })
            .await;
        }
    });
    liveness(async move || {
        let node = node(log, state);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        let mut toy = Toy::default();
        for (proposal, size) in (0..).zip(SIZES.iter().flat_map(|size| [*size; 500])) {
            toy.step(&entry(proposal, size));
        }
        assert_eq!(summary(&node.toy(SLOT)), summary(&toy));
        node.groups.propose(SLOT, 1_500, entry(1_500, 64));
        until("committed", || node.count(SLOT) == 1_501).await;
    });
}

/// A single node bypasses openraft, which must catch up with the log before a membership change.
#[test]
fn a_change_of_members_goes_on_where_a_lone_node_has_written() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        let term = || node.groups.status(SLOT).unwrap().term;
        for round in 0..20 {
            for proposal in round * 100..(round + 1) * 100 {
                node.groups.propose(SLOT, proposal, entry(proposal, 64));
            }
            // Half of the changes start with proposals in flight.
            if round % 2 == 0 {
                until("committed", || node.count(SLOT) == (round + 1) * 100).await;
            }
            let before = term();
            node.groups.set_learners(SLOT, &[]).await.unwrap();
            assert!(node.is_leading(SLOT) && (round % 2 == 1 || term() == before + 1));
        }
        until("committed", || node.count(SLOT) == 2_000).await;
        assert_eq!(summary(&node.toy(SLOT)), expected(0..2_000, 64));
        assert_eq!(node.failed(), []);
    });
}

/// The caller may be cancelled at any point, and the change may still complete.
#[test]
fn a_change_that_nobody_waits_for_any_more_loses_no_entry() {
    liveness(async || {
        for polls in 1..=25 {
            let (log, state) = lanes();
            let node = node(log, state);
            node.open_alone(&[SLOT]).await;
            until("it leads", || node.is_leading(SLOT)).await;
            node.groups.propose(SLOT, 0, entry(0, 64));
            until("committed", || node.count(SLOT) == 1).await;
            let learner = [(NodeId(2), Node::default())];
            let mut change = Box::pin(node.groups.set_learners(SLOT, &learner).fuse());
            for proposal in 1..=polls {
                let _ = change.as_mut().now_or_never();
                node.groups.propose(SLOT, proposal, entry(proposal, 64));
                Runtime::sleep(Duration::from_micros(1)).await;
            }
            drop(change);
            node.groups.propose(SLOT, polls + 1, entry(polls + 1, 64));
            until("committed", || node.count(SLOT) == polls + 2).await;
            assert_eq!(summary(&node.toy(SLOT)), expected(0..polls + 2, 64));
            // The log matches the applied state.
            let log = node.groups.log_page(SLOT, 0..1_000).await.unwrap();
            let entries = log.iter().filter(|item| matches!(item.content, LogContent::Entry(_)));
            let changes = log.iter().filter(|item| item.content == LogContent::Members);
            let learners = node.groups.status(SLOT).unwrap().learners;
            assert_eq!(entries.count() as u64, polls + 2);
            assert_eq!(changes.count(), 1 + learners.len());
        }
    });
}

#[test]
fn a_slot_is_closed_while_its_members_were_to_change() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        for round in 0..10 {
            node.open_alone(&[SLOT]).await;
            until("it leads", || node.is_leading(SLOT)).await;
            for proposal in round * 10..(round + 1) * 10 {
                node.groups.propose(SLOT, proposal, entry(proposal, 64));
            }
            until("committed", || node.count(SLOT) == (round + 1) * 10).await;
            // Cancel the request after one poll.
            let asked = Box::pin(node.groups.set_learners(SLOT, &[])).now_or_never();
            assert!(asked.is_none());
            Runtime::sleep(Duration::from_micros(100 * round)).await;
            node.groups.close(SLOT).await;
        }
        assert_eq!(summary(&node.toy(SLOT)), expected(0..100, 64));
    });
}

#[test]
fn a_slot_without_a_membership_is_refused() {
    liveness(async || {
        let (log, state) = lanes();
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        let applied = LogId { term: 1, node: 1, index: 5 };
        state.persist(Persist { slot: SLOT, applied, rows: Vec::new() }, &sender);
        let node = node(log, state);
        let refused = node.groups.open(&[SLOT]).await.unwrap_err();
        assert!(refused.to_string().contains("membership is missing"), "{refused}");
    });
}

#[test]
fn a_shard_that_applies_late_is_waited_for() {
    liveness(async || {
        let (log, state) = lanes();
        let node = node(log, state);
        node.open_alone(&[SLOT]).await;
        until("it leads", || node.is_leading(SLOT)).await;
        node.paused.set(true);
        for proposal in 0..2_000 {
            node.groups.propose(SLOT, proposal, entry(proposal, 64));
        }
        Runtime::sleep(Duration::from_millis(50)).await;
        node.paused.set(false);
        until("committed", || node.count(SLOT) == 2_000).await;
        assert_eq!(summary(&node.toy(SLOT)), expected(0..2_000, 64));
    });
}
