//! Under any partition, a session never receives a message after missing one. It is closed instead,
//! so that its client reconnects and syncs (G8).

use std::collections::BTreeSet;

use super::multicast::change_members;
use crate::nodes::{Client, Nodes};
use jindou_core::model::{
    channel_info::ListChange,
    id::{ChannelId, RaftGroupId, ShardId},
};
use proptest::prelude::*;

/// The first `REPLICAS` nodes replicate every Raft group.
const REPLICAS: usize = 3;
const NODES: usize = 4;
const RAFT_GROUPS: u16 = 4;

#[derive(Clone, Copy, Debug)]
enum Op {
    Send {
        from: usize,
    },
    Stall {
        a: usize,
        b: usize,
    },
    Cut {
        a: usize,
        b: usize,
    },
    Heal {
        a: usize,
        b: usize,
    },
    Lead {
        raft_group: u16,
        node: usize,
    },
    Kill {
        node: usize,
    },
    Start,
    /// Adds or removes the members who make the group large.
    Resize,
    Time {
        ms: u64,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let pair = || (0..NODES, 0..NODES);
    prop_oneof![
        6 => (0..NODES).prop_map(|from| Op::Send { from }),
        2 => pair().prop_map(|(a, b)| Op::Stall { a, b }),
        3 => pair().prop_map(|(a, b)| Op::Cut { a, b }),
        1 => pair().prop_map(|(a, b)| Op::Heal { a, b }),
        3 => (0..RAFT_GROUPS, 0..REPLICAS).prop_map(|(raft_group, node)| Op::Lead { raft_group, node }),
        1 => (0..REPLICAS).prop_map(|node| Op::Kill { node }),
        1 => Just(Op::Start),
        2 => Just(Op::Resize),
        1 => Just(Op::Time { ms: 5_000 }),
        4 => (1..40u64).prop_map(|count| Op::Time { ms: count * 50 }),
    ]
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    /// The group has member sets, and links have a window of one delivery batch.
    Bulk,
    /// Every replica has several shards, and the group starts large enough.
    Multicast,
}

struct Scenario {
    is_large: bool,
    nodes: Nodes,
    writers: Vec<Client>,
    readers: Vec<Client>,
    seen: Vec<BTreeSet<u64>>,
    killed: Option<usize>,
    count: usize,
}

impl Scenario {
    fn new(mode: Mode) -> Self {
        let shards = if mode == Mode::Multicast { [2, 3, 2, 2] } else { [2, 1, 2, 1] };
        let mut nodes = Nodes::with(&shards, REPLICAS, RAFT_GROUPS, |all| {
            if mode == Mode::Bulk {
                (all.inline_members_max, all.link_window) = (0, 1);
            }
        });
        let names = |kind: &str| (0..NODES).map(|n| format!("{kind}{n}")).collect::<Vec<_>>();
        let (writers, readers) = (names("writer"), names("reader"));
        let all: Vec<&str> = writers.iter().chain(&readers).map(String::as_str).collect();
        nodes.create_group("g", &all);
        let mut connect = |names: &[String]| -> Vec<Client> {
            names.iter().enumerate().map(|(n, name)| nodes.connect(n, name)).collect()
        };
        let (writers, readers) = (connect(&writers), connect(&readers));
        let seen = vec![BTreeSet::new(); NODES];
        let mut this =
            Self { is_large: false, nodes, writers, readers, seen, killed: None, count: 0 };
        if mode == Mode::Multicast {
            this.apply(Op::Resize);
            super::multicast::request_clearance(&mut this.nodes);
        }
        this
    }

    /// Whether a node reaches a majority of replicas and can hold a lease.
    fn has_majority(&self, node: usize) -> bool {
        let reaches =
            |other: &usize| self.killed != Some(*other) && self.nodes.is_reachable(node, *other);
        self.killed != Some(node) && 2 * (0..REPLICAS).filter(reaches).count() > REPLICAS
    }

    fn has_leaders(&self) -> bool {
        (0..REPLICAS).any(|node| self.has_majority(node))
    }

    /// Replaces leaders that have lost their majority.
    fn elect(&mut self) {
        for (raft_group, leader) in self.nodes.leaders.clone() {
            let next = (0..REPLICAS).find(|node| self.has_majority(*node)).expect("a majority");
            if !self.has_majority(leader) {
                self.nodes.lead(raft_group, next);
            }
        }
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Send { from } => {
                self.count += 1;
                if !self.nodes.closed.contains(&self.writers[from]) {
                    self.nodes.send(self.writers[from], "g", 2, &self.count.to_string());
                }
            }
            Op::Stall { a, b } | Op::Cut { a, b } => {
                if matches!(op, Op::Stall { .. }) {
                    self.nodes.stall(a, b);
                } else {
                    self.nodes.cut(a, b);
                }
                if !self.has_leaders() {
                    self.nodes.cut(a, b);
                    self.nodes.heal(a, b);
                }
            }
            Op::Heal { a, b } => self.nodes.heal(a, b),
            Op::Lead { raft_group, node } if self.has_majority(node) => {
                self.nodes.lead(RaftGroupId(raft_group), node);
            }
            Op::Kill { node } if self.killed.is_none() => {
                self.killed = Some(node);
                if self.has_leaders() {
                    self.nodes.kill(node);
                } else {
                    self.killed = None;
                }
            }
            Op::Resize => {
                self.is_large = !self.is_large;
                let change = if self.is_large { ListChange::Add } else { ListChange::Remove };
                change_members(&mut self.nodes, change, 0..40);
            }
            Op::Start => self.start(),
            Op::Time { ms } => self.nodes.advance(ms),
            Op::Lead { .. } | Op::Kill { .. } => {}
        }
        self.elect();
        self.nodes.run();
        self.assert_no_gaps();
    }

    fn start(&mut self) {
        if let Some(node) = self.killed.take() {
            self.nodes.start(node);
        }
    }

    fn assert_no_gaps(&mut self) {
        for (client, seen) in self.readers.iter().zip(&mut self.seen) {
            seen.extend(self.nodes.receive(*client).1.iter().map(|(_, seq)| *seq));
            let whole = (1..).zip(seen.iter()).all(|(seq, seen)| seq == *seen);
            assert!(whole, "{client:?} has a gap: {seen:?}");
        }
    }
}

fn run(ops: impl IntoIterator<Item = Op> + Clone) {
    for mode in [Mode::Plain, Mode::Bulk, Mode::Multicast] {
        run_with(ops.clone(), mode);
    }
}

fn run_with(ops: impl IntoIterator<Item = Op>, mode: Mode) {
    let mut scenario = Scenario::new(mode);
    for op in ops {
        scenario.apply(op);
    }
    scenario.start();
    scenario.nodes.heal_all();
    for (raft_group, leader) in scenario.nodes.leaders.clone() {
        scenario.nodes.lead(raft_group, leader);
    }
    scenario.nodes.advance(8_000);
    scenario.assert_no_gaps();
    let last = scenario.nodes.stored(&ChannelId::new("g", 2)).len();
    for (client, seen) in scenario.readers.iter().zip(&scenario.seen) {
        let is_closed = scenario.nodes.closed.contains(client);
        assert!(is_closed || seen.len() == last, "{client:?} has {seen:?} of {last}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn session_is_closed_before_any_gap(ops in prop::collection::vec(op(), 1..50)) {
        run(ops);
    }
}

/// The next leader redelivers everything since the first message that another client missed.
#[test]
fn caught_up_client_survives_failover() {
    let mut scenario = Scenario::new(Mode::Plain);
    scenario.apply(Op::Cut { a: 2, b: 1 });
    for _ in 0..400 {
        scenario.apply(Op::Send { from: 0 });
        scenario.apply(Op::Time { ms: 100 });
    }
    scenario.apply(Op::Lead { raft_group: 2, node: 0 });
    for index in [0, 2] {
        assert_eq!(scenario.seen[index].len(), 400);
        assert!(
            !scenario.nodes.closed.contains(&scenario.readers[index]),
            "reader {index} is gone"
        );
    }
}

/// The leader fails before delivering, and its successor has restarted since the message was
/// stored.
#[test]
fn g8_restarted_leader_redelivers() {
    run([
        Op::Lead { raft_group: 2, node: 0 },
        Op::Cut { a: 1, b: 3 },
        Op::Send { from: 0 },
        Op::Kill { node: 0 },
        Op::Start,
        Op::Kill { node: 1 },
    ]);
}

/// The leader retains a message while the recipient's presence owner is unreachable, and then
/// fails.
#[test]
fn g8_new_leader_redelivers_after_long_partition() {
    run([
        Op::Cut { a: 2, b: 1 },
        Op::Lead { raft_group: 1, node: 2 },
        Op::Lead { raft_group: 2, node: 1 },
        Op::Send { from: 0 },
        Op::Time { ms: 30_000 },
        Op::Kill { node: 1 },
    ]);
}

#[test]
fn restarted_leader_pushes_older_messages_first() {
    run([
        Op::Cut { a: 1, b: 3 },
        Op::Send { from: 0 },
        Op::Cut { a: 3, b: 0 },
        Op::Kill { node: 1 },
        Op::Start,
        Op::Lead { raft_group: 2, node: 1 },
        Op::Send { from: 2 },
        Op::Send { from: 0 },
    ]);
}

/// A member logs in while message 2 is in transit and message 3 waits for credit. `fault` happens
/// once it has message 2.
fn assert_no_gap_after_login(fault: fn(&mut Nodes)) {
    let cluster = |inline_members_max| {
        Nodes::with(&[1; 3], REPLICAS, 8, |all| {
            (all.inline_members_max, all.link_window) = (inline_members_max, 1);
        })
    };
    for nodes in [cluster(0), cluster(128)] {
        assert_no_gap_in(nodes, fault);
    }
}

fn assert_no_gap_in(mut nodes: Nodes, fault: fn(&mut Nodes)) {
    let (group, owner) = (nodes.raft_group_of("g"), nodes.raft_group_of("kim"));
    assert_ne!(group, owner);
    nodes.lead(group, 0);
    nodes.lead(owner, 1);
    nodes.create_group("g", &["ann", "kim"]);
    let ann = nodes.connect(0, "ann");
    nodes.send_wait(ann, "g", 2, "1");
    nodes.advance(1_000);

    nodes.stall(0, 1);
    assert_eq!(nodes.send_wait(ann, "g", 2, "2"), (1, 2));
    assert_eq!(nodes.send_wait(ann, "g", 2, "3"), (1, 3));
    nodes.advance(100);
    let kim = nodes.connect(1, "kim");
    nodes.resume(0, 1);
    let received = |nodes: &mut Nodes| -> Vec<u64> {
        nodes.receive(kim).1.into_iter().map(|(_, seq)| seq).collect()
    };
    let mut first = Vec::new();
    while first.is_empty() && nodes.turn(1) {
        first = received(&mut nodes);
    }
    assert_eq!(first, [2]);

    fault(&mut nodes);
    nodes.send(ann, "g", 2, "4");
    nodes.advance(2_000);
    assert_eq!(received(&mut nodes), [3, 4]);
    assert!(!nodes.is_closed(kim));
}

#[test]
fn new_session_has_no_gap_after_credit_wait() {
    assert_no_gap_after_login(|_| {});
}

#[test]
fn new_session_has_no_gap_after_retransmission() {
    assert_no_gap_after_login(|nodes| {
        nodes.cut(0, 1);
        nodes.heal(0, 1);
    });
}

#[test]
fn new_session_has_no_gap_after_redelivery() {
    assert_no_gap_after_login(|nodes| {
        nodes.cut(0, 1);
        nodes.lead(nodes.raft_group_of("g"), 2);
    });
}

/// A single node has no push history, so the presence owner must not lower the login cutoff.
#[test]
fn new_session_of_a_single_node_has_no_gap_after_credit_wait() {
    let mut nodes =
        Nodes::with(&[2], 1, 8, |all| (all.inline_members_max, all.link_window) = (0, 1));
    let shard_of = |id: &str| ShardId::of(nodes.raft_group_of(id), 2);
    let owner = shard_of("kim");
    let group = (0..).map(|n| format!("g{n}")).find(|id| shard_of(id) != owner).unwrap();
    nodes.create_group(&group, &["ann", "kim"]);
    let senders = ["phone", "tablet"].map(|device| nodes.connect_as(0, "ann", device));
    let ann = senders.into_iter().find(|client| client.conn.shard() != owner).unwrap();
    nodes.connect(0, "kim");
    nodes.send_wait(ann, &group, 2, "1");
    nodes.advance(1_000);

    nodes.frozen_shard = Some((0, owner));
    let logins = ["phone", "tablet"].map(|device| nodes.begin_connect(0, "kim", device));
    let kim = logins.into_iter().find(|client| client.conn.shard() == owner).unwrap();
    for number in ["2", "3"] {
        nodes.send(ann, &group, 2, number);
        (0..20).for_each(|_| _ = nodes.turn(usize::MAX));
    }
    assert_eq!(nodes.stored(&ChannelId::new(&*group, 2)).len(), 3);
    nodes.tick(100);
    nodes.frozen_shard = None;
    nodes.run();
    nodes.send(ann, &group, 2, "4");
    nodes.advance(2_000);
    assert_eq!(super::failover::seqs(&nodes.receive(kim).1), [2, 3, 4]);
}

/// The new presence owner cannot tell that message 1 committed just before the login.
#[test]
fn g13_repeat_from_before_the_login_does_not_close_the_session() {
    let mut nodes = Nodes::new(&[1; 3], REPLICAS, 8);
    let groups = [nodes.raft_group_of("kim"), nodes.raft_group_of("g")];
    groups.iter().for_each(|group| nodes.lead(*group, 0));
    nodes.create_group("g", &["ann", "bob", "kim"]);
    let (ann, _bob) = (nodes.connect(0, "ann"), nodes.connect(2, "bob"));
    nodes.stall(0, 2);
    nodes.stall(1, 2);
    nodes.send_wait(ann, "g", 2, "1");
    let kim = nodes.connect(0, "kim");
    nodes.send_wait(ann, "g", 2, "2");
    groups.iter().for_each(|group| nodes.lead(*group, 1));
    nodes.resume(0, 2);
    nodes.resume(1, 2);
    nodes.send_wait(ann, "g", 2, "3");
    nodes.advance(2_000);
    assert_eq!(super::failover::seqs(&nodes.receive(kim).1), [2, 3]);
    assert!(!nodes.is_closed(kim));
}
