//! Under any partition, a session never receives a message after missing one. It is closed instead,
//! so that its client reconnects and syncs (G8).

use std::collections::BTreeSet;

use crate::nodes::{Client, Nodes};
use jindou_core::id::{ChannelId, SlotId};
use proptest::prelude::*;

/// The first `REPLICAS` nodes replicate every Raft group.
const REPLICAS: usize = 3;
const NODES: usize = 4;
const SLOTS: u16 = 4;

#[derive(Clone, Copy, Debug)]
enum Op {
    Send { from: usize },
    Stall { a: usize, b: usize },
    Cut { a: usize, b: usize },
    Heal { a: usize, b: usize },
    Lead { slot: u16, node: usize },
    Kill { node: usize },
    Start,
    Time { ms: u64 },
}

fn op() -> impl Strategy<Value = Op> {
    let pair = || (0..NODES, 0..NODES);
    prop_oneof![
        6 => (0..NODES).prop_map(|from| Op::Send { from }),
        2 => pair().prop_map(|(a, b)| Op::Stall { a, b }),
        3 => pair().prop_map(|(a, b)| Op::Cut { a, b }),
        1 => pair().prop_map(|(a, b)| Op::Heal { a, b }),
        3 => (0..SLOTS, 0..REPLICAS).prop_map(|(slot, node)| Op::Lead { slot, node }),
        1 => (0..REPLICAS).prop_map(|node| Op::Kill { node }),
        1 => Just(Op::Start),
        4 => (1..40u64).prop_map(|count| Op::Time { ms: count * 50 }),
    ]
}

struct Story {
    nodes: Nodes,
    writers: Vec<Client>,
    readers: Vec<Client>,
    seen: Vec<BTreeSet<u64>>,
    killed: Option<usize>,
    count: usize,
}

impl Story {
    /// `is_bulk`: the small group is delivered like a large one, over links with a window of one
    /// delivery batch.
    fn new(is_bulk: bool) -> Self {
        let mut nodes = Nodes::with(&[2, 1, 2, 1], REPLICAS, SLOTS, |all| {
            if is_bulk {
                (all.inline_members_max, all.link_window) = (0, 1);
            }
        });
        let names = |kind: &str| (0..NODES).map(|n| format!("{kind}{n}")).collect::<Vec<_>>();
        let (writers, readers) = (names("writer"), names("reader"));
        let all: Vec<&str> = writers.iter().chain(&readers).map(String::as_str).collect();
        nodes.group("g", &all);
        let mut connect = |names: &[String]| -> Vec<Client> {
            names.iter().enumerate().map(|(n, name)| nodes.connect(n, name)).collect()
        };
        let (writers, readers) = (connect(&writers), connect(&readers));
        Self { nodes, writers, readers, seen: vec![BTreeSet::new(); NODES], killed: None, count: 0 }
    }

    /// Whether a node reaches a majority of replicas and can hold a lease.
    fn has_majority(&self, node: usize) -> bool {
        let reaches =
            |other: &usize| self.killed != Some(*other) && self.nodes.is_heard(node, *other);
        self.killed != Some(node) && 2 * (0..REPLICAS).filter(reaches).count() > REPLICAS
    }

    fn has_leaders(&self) -> bool {
        (0..REPLICAS).any(|node| self.has_majority(node))
    }

    /// Replaces leaders that have lost their majority.
    fn elect(&mut self) {
        for (slot, leader) in self.nodes.leaders.clone() {
            let next = (0..REPLICAS).find(|node| self.has_majority(*node)).expect("a majority");
            if !self.has_majority(leader) {
                self.nodes.lead(slot, next);
            }
        }
    }

    fn carry_out(&mut self, op: Op) {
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
            Op::Lead { slot, node } if self.has_majority(node) => {
                self.nodes.lead(SlotId(slot), node);
            }
            Op::Kill { node } if self.killed.is_none() => {
                self.killed = Some(node);
                if self.has_leaders() {
                    self.nodes.kill(node);
                } else {
                    self.killed = None;
                }
            }
            Op::Start => self.start(),
            Op::Time { ms } => self.nodes.advance(ms),
            Op::Lead { .. } | Op::Kill { .. } => {}
        }
        self.elect();
        self.nodes.run();
        self.listen();
    }

    fn start(&mut self) {
        if let Some(node) = self.killed.take() {
            self.nodes.start(node);
        }
    }

    fn listen(&mut self) {
        for (client, seen) in self.readers.iter().zip(&mut self.seen) {
            seen.extend(self.nodes.listen(*client).1.iter().map(|(_, seq)| *seq));
            let whole = (1..).zip(seen.iter()).all(|(seq, seen)| seq == *seen);
            assert!(whole, "{client:?} has a gap: {seen:?}");
        }
    }
}

fn play(ops: impl IntoIterator<Item = Op> + Clone) {
    play_with(ops.clone(), false);
    play_with(ops, true);
}

fn play_with(ops: impl IntoIterator<Item = Op>, is_bulk: bool) {
    let mut story = Story::new(is_bulk);
    for op in ops {
        story.carry_out(op);
    }
    story.start();
    story.nodes.heal_all();
    for (slot, leader) in story.nodes.leaders.clone() {
        story.nodes.lead(slot, leader);
    }
    story.nodes.advance(8_000);
    story.listen();
    let last = story.nodes.stored(&ChannelId::new("g", 2)).len();
    for (client, seen) in story.readers.iter().zip(&story.seen) {
        let is_over = story.nodes.closed.contains(client);
        assert!(is_over || seen.len() == last, "{client:?} has {seen:?} of {last}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_session_ends_before_it_has_a_gap(ops in prop::collection::vec(op(), 1..50)) {
        play(ops);
    }
}

/// The next leader redelivers everything since the first message that another client missed.
#[test]
fn who_has_everything_stays_when_another_leads() {
    let mut story = Story::new(false);
    story.carry_out(Op::Cut { a: 2, b: 1 });
    for _ in 0..400 {
        story.carry_out(Op::Send { from: 0 });
        story.carry_out(Op::Time { ms: 100 });
    }
    story.carry_out(Op::Lead { slot: 2, node: 0 });
    for place in [0, 2] {
        assert_eq!(story.seen[place].len(), 400);
        assert!(!story.nodes.closed.contains(&story.readers[place]), "reader {place} is gone");
    }
}

/// The leader fails before delivering, and its successor has restarted since the message was
/// stored.
#[test]
fn g8_what_a_leader_forgot_when_it_ran_anew_is_delivered() {
    play([
        Op::Lead { slot: 2, node: 0 },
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
fn g8_what_could_not_be_delivered_for_long_is_delivered_by_the_next_leader() {
    play([
        Op::Cut { a: 2, b: 1 },
        Op::Lead { slot: 1, node: 2 },
        Op::Lead { slot: 2, node: 1 },
        Op::Send { from: 0 },
        Op::Time { ms: 30_000 },
        Op::Kill { node: 1 },
    ]);
}

#[test]
fn a_new_leader_that_ran_anew_pushes_what_came_before_first() {
    play([
        Op::Cut { a: 1, b: 3 },
        Op::Send { from: 0 },
        Op::Cut { a: 3, b: 0 },
        Op::Kill { node: 1 },
        Op::Start,
        Op::Lead { slot: 2, node: 1 },
        Op::Send { from: 2 },
        Op::Send { from: 0 },
    ]);
}
