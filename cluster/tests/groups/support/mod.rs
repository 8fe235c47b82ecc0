//! A mock shard that counts entries. It replaces core, net and the wiring in these tests.

pub(crate) mod cluster;
mod virtual_time;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs::File,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use futures::{StreamExt, channel::mpsc};
use jindou_cluster::{
    AsyncRuntime, Groups, Node, Options, Router, Runtime, Setup, Transport, control::DiskPositions,
    simulate,
};
use jindou_core::{
    effect::{Committed, Event},
    model::{
        id::{LogId, NodeId, RaftGroupId, ShardId},
        row::{Persist, Row},
    },
};
use jindou_storage::{
    Completion, CompletionSender, LogStorage, Outcome, StateStorage, Storage, StorageError, Wal,
    completions,
};

use self::virtual_time::VirtualTime;

/// An instant on the test's clock.
pub(crate) type Instant = <Runtime as AsyncRuntime>::Instant;

pub(crate) type StorageResult = Result<Outcome, StorageError>;

/// A group's state in the mock shard: enough to check that replicas applied the same entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateDigest {
    pub(crate) applied: Option<LogId>,
    /// Applied entries, excluding blanks and memberships.
    pub(crate) count: u64,
    /// An order-dependent hash of those entries.
    pub(crate) hash: u64,
}

impl StateDigest {
    fn row(&self) -> Row {
        let mut value = BytesMut::new();
        value.put_u64(self.count);
        value.put_u64(self.hash);
        Row::ClusterKey { key: "toy".into(), value: value.freeze() }
    }

    fn restore(applied: Option<LogId>, rows: &[(String, Bytes)]) -> Self {
        let value = rows.iter().find(|(key, _)| key == "toy");
        let (count, hash) = value.map_or((0, 0), |(_, value)| {
            let (count, hash) = value.split_at(8);
            (
                u64::from_be_bytes(count.try_into().unwrap()),
                u64::from_be_bytes(hash.try_into().unwrap()),
            )
        });
        Self { applied, count, hash }
    }

    pub(crate) fn step(&mut self, entry: &[u8]) {
        self.count += 1;
        for byte in entry {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

/// The events that the mock shard has received.
#[derive(Debug, Default)]
pub(crate) struct ShardRecord {
    pub(crate) digests: BTreeMap<RaftGroupId, StateDigest>,
    /// Own proposals that were committed since the start, in order.
    pub(crate) committed: Vec<(RaftGroupId, u64)>,
    pub(crate) failed: Vec<(RaftGroupId, u64)>,
    pub(crate) leading: BTreeMap<RaftGroupId, bool>,
    /// The last reported lease of each group that it leads.
    pub(crate) leases: BTreeMap<RaftGroupId, u64>,
    /// The last reported leaders and terms.
    pub(crate) leaders: BTreeMap<RaftGroupId, (Option<NodeId>, u64)>,
    pub(crate) opened: BTreeMap<RaftGroupId, usize>,
    /// Event descriptions, for checking their order.
    pub(crate) events: Vec<String>,
}

/// A node's storage handles.
pub(crate) struct Disk {
    log: Arc<dyn LogStorage>,
    state: Arc<dyn StateStorage>,
    wal: Option<(Wal, File)>,
}

impl Disk {
    pub(crate) fn in_memory(log: Arc<dyn LogStorage>, state: Arc<dyn StateStorage>) -> Self {
        Self { log, state, wal: None }
    }

    pub(crate) fn of(storage: &Storage) -> Self {
        Self { log: storage.log(), state: storage.state(), wal: storage.take_wal() }
    }
}

/// Rewrites storage results to inject errors.
pub(crate) type Interceptor = Rc<dyn Fn(StorageResult) -> StorageResult>;

/// A node with one shard.
pub(crate) struct TestNode {
    pub(crate) groups: Groups,
    pub(crate) seen: Rc<RefCell<ShardRecord>>,
    pub(crate) alive: Rc<Cell<bool>>,
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) state: Arc<dyn StateStorage>,
    pub(crate) router: Router,
    pub(crate) positions: Arc<DiskPositions>,
    /// Events wait while this is set.
    pub(crate) paused: Rc<Cell<bool>>,
    /// Storage completions wait until then.
    pub(crate) stalled_until: Rc<Cell<Option<Instant>>>,
    /// Extra rows persisted with each applied entry.
    pub(crate) padding_rows: Rc<Cell<usize>>,
    pub(crate) id: NodeId,
}

pub(crate) fn pass_through() -> Interceptor {
    Rc::new(|response| response)
}

pub(crate) fn entry(proposal: u64, size: usize) -> Bytes {
    let mut bytes = BytesMut::zeroed(size.max(8));
    bytes[..8].copy_from_slice(&proposal.to_be_bytes());
    bytes.freeze()
}

impl TestNode {
    pub(crate) fn start(
        id: u64,
        disk: Disk,
        transport: impl Transport,
        options: Options,
        intercept: Interceptor,
    ) -> Self {
        Self::start_watched(id, disk, transport, options, intercept, Rc::new(|_| ()))
    }

    /// `on_leading` is called when the shard becomes a group's leader.
    pub(crate) fn start_watched(
        id: u64,
        disk: Disk,
        transport: impl Transport,
        options: Options,
        intercept: Interceptor,
        on_leading: Rc<dyn Fn(RaftGroupId)>,
    ) -> Self {
        let id = NodeId(id);
        let Disk { log, state, wal } = disk;
        let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
        let (inbox, events) = mpsc::unbounded();
        let router = Router::new(id, 1, 64);
        let positions = Arc::new(DiskPositions::new(log.clone()));
        let groups = Groups::new(Setup {
            node: id,
            log: log.clone(),
            state: state.clone(),
            wal,
            completions: sender.clone(),
            sink: Rc::new(move |event| {
                let _ = inbox.unbounded_send(event);
            }),
            transport: Rc::new(transport),
            router: router.clone(),
            positions: positions.clone(),
            options,
        })
        .unwrap();
        let node = Self {
            groups,
            seen: Rc::default(),
            alive: Rc::new(Cell::new(true)),
            log,
            state,
            router,
            positions,
            paused: Rc::default(),
            stalled_until: Rc::default(),
            padding_rows: Rc::default(),
            id,
        };
        let (groups, stalled_until) = (node.groups.clone(), node.stalled_until.clone());
        drop(Runtime::spawn(async move {
            while let Ok(completion) = receiver.recv_async().await {
                if let Some(until) = stalled_until.take() {
                    Runtime::sleep_until(until).await;
                }
                if let Completion::Response { token, result } = completion {
                    assert!(Groups::owns(token));
                    groups.on_completion(token, intercept(result));
                }
            }
        }));
        drop(Runtime::spawn(node.shard(events, sender, on_leading)));
        node
    }

    fn shard(
        &self,
        mut events: mpsc::UnboundedReceiver<Event>,
        sender: CompletionSender,
        on_leading: Rc<dyn Fn(RaftGroupId)>,
    ) -> impl Future<Output = ()> + use<> {
        let (groups, seen) = (self.groups.clone(), self.seen.clone());
        let (state, paused) = (self.state.clone(), self.paused.clone());
        let (padding_rows, id) = (self.padding_rows.clone(), self.id);
        async move {
            while let Some(event) = events.next().await {
                while paused.get() {
                    Runtime::sleep(Duration::from_millis(1)).await;
                }
                let seen = &mut *seen.borrow_mut();
                match event {
                    Event::RaftGroupOpened { raft_group, rows } => {
                        seen.events.push(format!("{raft_group} opened"));
                        *seen.opened.entry(raft_group).or_default() += 1;
                        let digest = StateDigest::restore(rows.applied, &rows.cluster);
                        seen.digests.insert(raft_group, digest);
                    }
                    Event::Committed { raft_group, log_id, body } => {
                        let leads = seen.leading.get(&raft_group) == Some(&true);
                        assert!(!leads || log_id.node == id.0, "a leader got {log_id:?}");
                        let digest = seen.digests.get_mut(&raft_group).unwrap();
                        let expected = digest.applied.map_or(0, |applied| applied.index + 1);
                        assert_eq!(
                            log_id.index, expected,
                            "{raft_group}: each entry once, in order"
                        );
                        digest.applied = Some(log_id);
                        let mut rows = Vec::new();
                        match body {
                            Committed::Blank => {}
                            Committed::Membership(bytes) => rows.push(Row::Membership(bytes)),
                            Committed::Entry(bytes) => {
                                digest.step(&bytes);
                                let proposal = bytes.first_chunk::<8>().unwrap();
                                let proposal = u64::from_be_bytes(*proposal);
                                seen.committed.push((raft_group, proposal));
                                for n in 0..padding_rows.get() {
                                    rows.push(Row::ClusterKey {
                                        key: format!("ballast {proposal} {n}"),
                                        value: bytes.clone(),
                                    });
                                }
                                rows.push(digest.row());
                            }
                        }
                        let persist = Persist { raft_group, applied: log_id, time_ms: 0, rows };
                        state.persist(persist, &sender);
                        groups.applied(raft_group, log_id);
                    }
                    Event::Leading { raft_group, leading } => {
                        seen.events.push(format!("{raft_group} leading {leading}"));
                        seen.leading.insert(raft_group, leading);
                        seen.leases.remove(&raft_group);
                        if leading {
                            on_leading(raft_group);
                        }
                    }
                    Event::ProposeFailed { raft_group, proposal } => {
                        seen.events.push(format!("{raft_group} failed {proposal}"));
                        seen.failed.push((raft_group, proposal));
                    }
                    Event::Leases(leases) => seen.leases.extend(leases),
                    Event::Leader { raft_group, leader, term } => {
                        let before = seen.leaders.insert(raft_group, (leader, term));
                        assert!(before.is_none_or(|(_, before)| before <= term), "{raft_group}");
                    }
                    Event::RaftGroupClosed { .. } => {}
                    other => panic!("unexpected event: {other:?}"),
                }
            }
        }
    }

    /// Opens groups and bootstraps the new ones with this node as the only member.
    pub(crate) async fn open_single_node(&self, raft_groups: &[RaftGroupId]) {
        self.groups.open(raft_groups).await.unwrap();
        let members = BTreeMap::from([(self.id, Node::default())]);
        self.groups.bootstrap(&members).await.unwrap();
    }

    pub(crate) fn is_leading(&self, raft_group: RaftGroupId) -> bool {
        self.seen.borrow().leading.get(&raft_group) == Some(&true)
    }

    pub(crate) fn leading_count(&self) -> usize {
        let seen = self.seen.borrow();
        seen.leading.values().filter(|leading| **leading).count()
    }

    pub(crate) fn digest(&self, raft_group: RaftGroupId) -> StateDigest {
        let seen = self.seen.borrow();
        seen.digests.get(&raft_group).cloned().unwrap_or_default()
    }

    pub(crate) fn count(&self, raft_group: RaftGroupId) -> u64 {
        self.digest(raft_group).count
    }

    pub(crate) fn committed(&self) -> Vec<(RaftGroupId, u64)> {
        self.seen.borrow().committed.clone()
    }

    pub(crate) fn failed(&self) -> Vec<(RaftGroupId, u64)> {
        self.seen.borrow().failed.clone()
    }
}

/// Waits for a condition, and panics after ten seconds.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        Runtime::sleep(Duration::from_millis(1)).await;
    }
    panic!("timed out after ten seconds: {what}");
}

/// Runs a test in a fresh runtime. On return, its tasks and timers are dropped abruptly, as in a
/// process exit. Storage must be in memory, because the clock does not wait for other threads.
pub(crate) fn in_virtual_time<O: Send + 'static>(
    test: impl AsyncFnOnce() -> O + Send + 'static,
) -> O {
    let thread = std::thread::spawn(move || {
        simulate(&VirtualTime);
        Runtime::new(1).block_on(test())
    });
    thread.join().unwrap()
}

/// The same on monoio, for tests with storage on disk.
pub(crate) fn in_real_time<O: Send + 'static>(test: impl AsyncFnOnce() -> O + Send + 'static) -> O {
    std::thread::spawn(move || Runtime::new(1).block_on(test())).join().unwrap()
}

pub(crate) const RAFT_GROUP: RaftGroupId = RaftGroupId(3);
