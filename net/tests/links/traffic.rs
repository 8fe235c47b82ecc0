//! Delivery of envelopes, requests and pings.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::Bytes;
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, RaftGroupId, ShardId},
};
use jindou_model::link_contract as contract;
use jindou_net::{Counters, LinkError};

use super::cluster::{LinkEvent, Node, NodeBuilder, Proxy, numbers, send};
use crate::common::{TIMEOUT, drivers};

fn two(driver: jindou_net::DriverKind) -> (Node, Node) {
    let (a, b) = (NodeBuilder::new(driver, 1, 2).start(), NodeBuilder::new(driver, 2, 3).start());
    a.dial(2, b.address);
    b.dial(1, a.address);
    (a, b)
}

#[test]
fn all_shard_pairs_deliver_in_order() {
    for driver in drivers() {
        let (a, b) = two(driver);
        a.wait_for_peer(2, |s| s == PeerState::Up { incarnation: 200, shard_count: 3 });
        b.wait_for_peer(1, |s| s == PeerState::Up { incarnation: 100, shard_count: 2 });
        const COUNT: u64 = 30_000;
        for round in 0..30 {
            let range = round * COUNT / 30..(round + 1) * COUNT / 30;
            for from in 0..2 {
                let range = range.clone();
                a.post(from, move |links| {
                    for number in range {
                        for to in 0..3 {
                            assert!(send(links, 2, to, number..number + 1));
                        }
                    }
                });
            }
        }
        let mut got: BTreeMap<(u16, u16), u64> = BTreeMap::new();
        while got.values().sum::<u64>() < COUNT * 6 {
            b.wait_for(|seen| match seen {
                LinkEvent::Envelopes { shard, from, body } => {
                    assert_eq!(from.node, NodeId(1));
                    let next = got.entry((from.shard.0, shard)).or_default();
                    for number in numbers(&body) {
                        assert_eq!(number, *next);
                        *next += 1;
                    }
                    Some(())
                }
                _ => None,
            });
        }
        assert_eq!(got.len(), 6);
    }
}

#[test]
fn request_is_routed_by_raft_group() {
    for driver in drivers() {
        let (a, b) = two(driver);
        a.wait_for_up(2);
        b.wait_for_up(1);
        for raft_group in 0..7 {
            let place = RemoteTarget::RaftGroup(RaftGroupId(raft_group));
            let request = move |links: &jindou_net::Links| {
                links.call(NodeId(2), raft_group, place, Bytes::from_static(b"body"))
            };
            let response = a.wait_on(1, request).unwrap();
            assert_eq!(response, format!("1 {} {raft_group} body", raft_group % 3));
        }
        let big = Bytes::from(vec![7; 5 << 20]);
        let sent = big.clone();
        let place = RemoteTarget::Shard(ShardId(1));
        let response = b.wait_on(2, move |links| links.call(NodeId(1), 9, place, sent)).unwrap();
        assert_eq!(response.slice(response.len() - big.len()..), big);
        // Traffic includes incoming links, which carried the large request.
        let status = a.on(1, |links| links.status());
        let size = big.len() as u64;
        assert!(status[0].bytes_in > size && status[0].bytes_out > size, "{status:?}");
        let sum = |value: fn(&Counters) -> u64| a.counters().iter().map(|c| value(c)).sum::<u64>();
        assert_eq!(sum(|c| c.link_raft_frames_in.get()), 8);
        assert_eq!(sum(|c| c.link_raft_frames_out.get()), 8);
        assert!(sum(|c| c.link_raft_bytes_in.get()) > size);
        assert!(sum(|c| c.link_frames_in.get()) > 8);
        let huge = Bytes::from(vec![7; 16 << 20]);
        let outcome = b.wait_on(0, move |links| links.call(NodeId(1), 9, place, huge));
        assert!(matches!(outcome, Err(LinkError::TooLarge { .. })));
        let large = b.on(0, move |links| {
            links.send(NodeId(1), place, |out| out.resize(out.len() + (16 << 20), 1))
        });
        assert!(matches!(large, Err(LinkError::TooLarge { .. })));
        assert!(b.send(0, 1, 1, 0..1));
        let body = a.wait_for(|seen| match seen {
            LinkEvent::Envelopes { body, .. } => Some(body),
            _ => None,
        });
        assert_eq!(numbers(&body), [0]);
        let outcome = a.wait_on(0, move |links| links.call(NodeId(3), 0, place, Bytes::new()));
        assert!(matches!(outcome, Err(LinkError::Unreachable(NodeId(3)))));
        assert!(!a.send(0, 3, 0, 0..1));
    }
}

#[test]
fn control_messages_go_to_peers_and_to_addresses() {
    for driver in drivers() {
        let (a, b) = two(driver);
        a.wait_for_up(2);
        let response = a.wait_on(0, |links| {
            links.control(NodeId(2), RemoteTarget::Shard(ShardId(0)), Bytes::from_static(b"leader"))
        });
        assert_eq!(response.unwrap(), "1 leader");
        // A response may take longer than the idle timeout of member links.
        let at = b.address.to_string();
        let slow = Bytes::from_static(b"slow");
        let response = a.wait_on(1, move |links| links.control_at(at, slow));
        assert_eq!(response.unwrap().1, "1 slow");
        // A non-member that knows only an address.
        let mut plan = NodeBuilder::new(driver, 10, 1);
        plan.cluster_id = 0;
        let fresh = plan.start();
        let at = format!("localhost:{}", b.address.port());
        let response =
            fresh.wait_on(0, move |links| links.control_at(at, Bytes::from_static(b"let me in")));
        assert_eq!(response.unwrap(), (NodeId(2), Bytes::from_static(b"10 let me in")));
        let closed_port = "127.0.0.1:1".to_owned();
        let response = fresh.wait_on(0, move |links| links.control_at(closed_port, Bytes::new()));
        assert!(matches!(response, Err(LinkError::Broken(_))));
        let at = "no.such.host.invalid:5".to_owned();
        let response = fresh.wait_on(0, move |links| links.control_at(at, Bytes::new()));
        assert!(matches!(response, Err(LinkError::Broken(_))));
    }
}

#[test]
fn pings_report_liveness_on_both_sides() {
    for driver in drivers() {
        let (a, b) = two(driver);
        let mut sent: Vec<u64> = Vec::new();
        while sent.len() < 5 {
            let time = a.wait_for(|seen| match seen {
                LinkEvent::HeartbeatAck { shard: 0, node: 2, sent_ms } => Some(sent_ms),
                _ => None,
            });
            sent.push(time);
        }
        assert!(sent.is_sorted_by(|a, b| a < b), "{sent:?}");
        // From both shards of the other node, on each.
        let mut count = 0;
        while count < 20 {
            count += b.wait_for(|seen| match seen {
                LinkEvent::Heartbeat { node: 1, shard } => {
                    assert!(shard < 3);
                    Some(1)
                }
                _ => None,
            });
        }
        let status = a.on(0, |links| links.status());
        let status = &status[0];
        assert!(status.is_up && status.node == NodeId(2) && status.rtt_us.is_some());
        assert!(status.bytes_in > 0 && status.bytes_out > 0 && status.frames_out > 0);
        assert!(status.silent_ms.unwrap() < 600);
    }
}

/// Two nodes connected through a proxy.
struct Pair {
    a: Node,
    b: Node,
    proxy: Proxy,
    /// Numbers received by `b` but not yet consumed.
    received: RefCell<VecDeque<(u16, u64)>>,
}

impl Pair {
    /// With two shards, the sender reaches shard 1 through a relay.
    fn start(driver: jindou_net::DriverKind, shard_count: u16) -> Self {
        let (a, b) = (
            NodeBuilder::new(driver, 1, shard_count).start(),
            NodeBuilder::new(driver, 2, 2).start(),
        );
        let proxy = Proxy::new(b.address);
        let address = proxy.address.to_string();
        a.on(0, |links| links.set_peer(NodeId(2), Some(address)));
        b.dial(1, a.address);
        Self { a, b, proxy, received: RefCell::default() }
    }
}

impl contract::Pair for Pair {
    fn wait_for(&self, is_up: bool) {
        // Reconnect only when the test waits for it, not while it is still sending.
        if is_up {
            self.proxy.set_open(true);
        }
        self.a.wait_for(|seen| match seen {
            LinkEvent::Peer { state: PeerState::Up { .. }, .. } => is_up.then_some(()),
            LinkEvent::Peer { state: PeerState::Down, .. } => (!is_up).then_some(()),
            _ => None,
        });
    }

    fn send(&self, shard: u16, numbers: Range<u64>) {
        self.a.post(0, move |links| {
            send(links, 2, shard, numbers);
        });
    }

    fn next(&self) -> (u16, u64) {
        if let Some(number) = self.received.borrow_mut().pop_front() {
            return number;
        }
        let (shard, body) = self.b.wait_for(|seen| match seen {
            LinkEvent::Envelopes { shard, body, .. } => Some((shard, body)),
            _ => None,
        });
        self.received.borrow_mut().extend(numbers(&body).into_iter().map(|number| (shard, number)));
        self.next()
    }

    fn request(&self, raft_group: u16, text: &str) -> contract::PendingResponse {
        let (place, text) =
            (RemoteTarget::RaftGroup(RaftGroupId(raft_group)), Bytes::from(text.to_owned()));
        let response =
            self.a.spawn_on(0, move |links| links.call(NodeId(2), raft_group, place, text));
        Box::new(move || {
            let response = response.recv_timeout(TIMEOUT).unwrap().ok()?;
            let text = String::from_utf8(response.to_vec()).unwrap();
            text.strip_prefix("1 ").map(str::to_owned)
        })
    }

    fn cut(&self) {
        self.proxy.set_open(false);
        self.proxy.cut(usize::MAX);
    }
}

#[test]
fn real_links_satisfy_contract() {
    for driver in drivers() {
        contract::check_ordering(&Pair::start(driver, 1));
        contract::check_no_gaps(&Pair::start(driver, 1));
        contract::check_requests(&Pair::start(driver, 1));
    }
}

#[test]
fn relayed_links_satisfy_contract() {
    for driver in drivers() {
        contract::check_ordering(&Pair::start(driver, 2));
        contract::check_no_gaps(&Pair::start(driver, 2));
    }
}
