//! Simulated links satisfy the contract of real links.

use jindou_model::link_contract as contract;

use std::{cell::RefCell, collections::VecDeque, ops::Range, rc::Rc, time::Duration};

use bytes::Bytes;
use jindou_cluster::{GroupId, Node, Transport};
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, RaftGroupId, ShardId},
};
use jindou_sim::{
    link::{
        Capacity, Handling, Inbound, Links, Network, Responder,
        fabric::{Fabric, NetworkPath},
    },
    runtime::{Clock, Executor, ProcessId, SimRng, WORLD, sleep, spawn},
};

use self::contract::Pair as _;

/// Carries 1,000 of the tests' envelopes per second and buffers 2,000.
const NARROW: Capacity = Capacity { bandwidth: 24_000, buffer_size: 48_000 };

/// Records a shard's link events.
#[derive(Default)]
struct Recorder {
    shard: u16,
    states: RefCell<VecDeque<PeerState>>,
    numbers: Rc<RefCell<VecDeque<(u16, u64)>>>,
}

impl Inbound for Recorder {
    fn raft(&self, _: NodeId, group: GroupId, frame: Bytes, respond: Responder) {
        if frame != "nothing" {
            let head = format!("{} {} ", self.shard, group.raft_group().0);
            respond([head.as_bytes(), &frame].concat().into());
        }
    }

    fn control(&self, _: NodeId, _: bool, _: Bytes, _: Responder) {}

    fn envelope(&self, body: Bytes) {
        let number = u64::from_le_bytes(body[..].try_into().unwrap());
        self.numbers.borrow_mut().push_back((self.shard, number));
    }

    fn peer(&self, _: NodeId, state: PeerState) {
        self.states.borrow_mut().push_back(state);
    }

    fn on_heartbeat(&self, _: NodeId, _: u64) {}

    fn on_heartbeat_ack(&self, _: NodeId, _: u64) {}
}

struct Pair {
    executor: Executor,
    fabric: Rc<Fabric>,
    process: ProcessId,
    links: Links,
    recorder: Rc<Recorder>,
    numbers: Rc<RefCell<VecDeque<(u16, u64)>>>,
}

impl Pair {
    fn start(seed: u64, capacity: Option<Capacity>) -> Self {
        let executor = Executor::new(SimRng::new(seed, "executor"));
        let fabric = Rc::new(Fabric::new(SimRng::new(seed, "wires")));
        let network = Network::new(fabric.clone(), capacity, SimRng::new(seed, "network"), None);
        let numbers = Rc::default();
        let mut begun = Vec::new();
        for (node, shard_count) in [(1, 1), (2, 2)] {
            let process = executor.start(Clock::default());
            let begin = async {
                executor.enter(process, || {
                    let start = |shard| {
                        let (states, numbers) = (RefCell::default(), Rc::clone(&numbers));
                        let recorder = Rc::new(Recorder { shard, states, numbers });
                        let links = Links::new(
                            &network,
                            NodeId(node),
                            ShardId(shard),
                            node * 100,
                            None,
                            recorder.clone(),
                        );
                        (links, recorder)
                    };
                    let all: Vec<_> = (0..shard_count).map(start).collect();
                    let links: Vec<_> = all.iter().map(|(links, _)| links.clone()).collect();
                    let other = format!("h{}", 3 - node);
                    links.iter().for_each(|l| l.set_peer(NodeId(3 - node), vec![other.clone()]));
                    network.open(&format!("h{node}"), NodeId(node), node * 100, &links);
                    all
                })
            };
            begun.push((process, executor.block_on(begin)));
        }
        let (process, all) = begun.remove(0);
        let (links, recorder) = all[0].clone();
        Self { executor, fabric, process, links, recorder, numbers }
    }

    /// Advances time until the closure returns a value.
    fn until<T>(&self, mut look: impl FnMut() -> Option<T>) -> T {
        self.executor.block_on(async {
            loop {
                if let Some(found) = look() {
                    return found;
                }
                sleep(Duration::from_millis(1)).await;
            }
        })
    }

    fn at_first<T>(&self, work: impl FnOnce() -> T) -> T {
        self.executor.block_on(async { self.executor.enter(self.process, work) })
    }
}

impl contract::Pair for Pair {
    fn wait_for(&self, is_up: bool) {
        self.until(|| match self.recorder.states.borrow_mut().pop_front()? {
            PeerState::Up { .. } => is_up.then_some(()),
            PeerState::Down => (!is_up).then_some(()),
            PeerState::Dead | PeerState::Removed => None,
        });
    }

    fn send(&self, shard: u16, numbers: Range<u64>) {
        self.at_first(|| {
            for number in numbers {
                let encode = |out: &mut Vec<u8>| out.extend_from_slice(&number.to_le_bytes());
                self.links.send(
                    NodeId(2),
                    RemoteTarget::Shard(ShardId(shard)),
                    Handling::Normal,
                    encode,
                );
            }
        });
    }

    fn next(&self) -> (u16, u64) {
        self.until(|| self.numbers.borrow_mut().pop_front())
    }

    fn request(&self, raft_group: u16, text: &str) -> contract::PendingResponse {
        let (group, text) = (GroupId::of(RaftGroupId(raft_group)), Bytes::from(text.to_owned()));
        let node = Node::default();
        let response = self.at_first(|| self.links.call(NodeId(2), &node, group, text));
        let executor = self.executor.clone();
        Box::new(move || {
            let response = executor.block_on(response).ok()?;
            Some(String::from_utf8(response.to_vec()).unwrap())
        })
    }

    /// Partitions the nodes for longer than the ping timeout.
    fn cut(&self) {
        let fabric = self.fabric.clone();
        for (from, to) in [(1, 2), (2, 1)] {
            fabric.set(
                NodeId(from),
                NodeId(to),
                NetworkPath { is_partitioned: true, ..NetworkPath::default() },
            );
        }
        self.executor.block_on(async {
            self.executor.enter(WORLD, || {
                spawn(async move {
                    sleep(Duration::from_secs(2)).await;
                    fabric.heal();
                });
            });
        });
    }
}

#[test]
fn pings_and_raft_overtake_buffered_envelopes() {
    let pair = Pair::start(0, Some(NARROW));
    pair.wait_for(true);
    pair.send(0, 0..2_000);
    assert!(pair.request(0, "urgent")().is_some());
    assert!(pair.numbers.borrow().len() < 10);
    pair.until(|| {
        assert!(pair.recorder.states.borrow().is_empty(), "the links were reset");
        (pair.numbers.borrow().len() == 2_000).then_some(())
    });
    assert!(pair.executor.now_ns() >= 2_000_000_000);
}

#[test]
fn overflow_resets_the_link_and_drops_its_buffer() {
    let pair = Pair::start(0, Some(NARROW));
    pair.wait_for(true);
    pair.send(0, 0..2_100);
    assert_eq!(pair.request(0, "lost")(), None);
    pair.wait_for(true);
    assert!(pair.numbers.take().len() <= 1);
    pair.send(0, 5_000..5_001);
    assert_eq!(pair.next(), (0, 5_000));
}

#[test]
fn simulated_links_satisfy_contract() {
    for seed in 0..20 {
        let capacity = (seed % 2 == 1).then_some(NARROW);
        contract::check_ordering(&Pair::start(seed, capacity));
        contract::check_no_gaps(&Pair::start(seed, capacity));
        contract::check_requests(&Pair::start(seed, capacity));
    }
}
