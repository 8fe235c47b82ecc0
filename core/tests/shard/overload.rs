//! Sends under overload: who waits, for how long, and who is rejected (G6, G18).

use std::collections::BTreeMap;

use jindou_core::{
    model::id::{ChannelId, RaftGroupId, ShardId},
    request::{Overload, Reply, Request, ShardMetrics, Target},
};
use serde_json::json;

use crate::nodes::{Client, Nodes};

const SUCCESS: u64 = 1;
const RATE_LIMIT: u64 = 22;
/// Each Raft group commits once in this time, at its own moment. Together they store the smallest window.
const ROUND_MS: u64 = 200;
const RAFT_GROUP_COUNT: u16 = 4;
/// With its overhead, a send takes 4 KiB, and 64 of them fill the smallest window.
const PAYLOAD_SIZE: usize = 4_096 - 256;
const WINDOW_COUNT: usize = 64;
const COMMIT_SIZE: usize = WINDOW_COUNT * 4_096 / RAFT_GROUP_COUNT as usize;

/// A user who sends to a group of their own.
struct Sender {
    uid: String,
    client: Client,
    sent_count: usize,
    /// The round in which each unanswered request was written.
    pending: BTreeMap<String, u64>,
    accepted: Vec<String>,
    rejected_count: usize,
    longest_wait_ms: u64,
}

struct Shard {
    nodes: Nodes,
    senders: Vec<Sender>,
    round: u64,
    /// A Raft group that commits nothing.
    stalled: Option<RaftGroupId>,
    /// The bytes that each Raft group may still commit.
    credits: BTreeMap<RaftGroupId, usize>,
}

impl Shard {
    fn new(sender_count: usize) -> Self {
        let mut nodes = Nodes::new(&[1], 1, RAFT_GROUP_COUNT);
        let sender = |number| {
            let uid = format!("u{number}");
            nodes.create_group(&format!("of-{uid}"), &[&uid]);
            Sender {
                client: nodes.connect(0, &uid),
                uid,
                sent_count: 0,
                pending: BTreeMap::new(),
                accepted: Vec::new(),
                rejected_count: 0,
                longest_wait_ms: 0,
            }
        };
        let senders = (0..sender_count).map(sender).collect();
        // The logins are stored by entries of their own.
        nodes.advance(1_000);
        nodes.hold_commits = true;
        Self { nodes, senders, round: 0, stalled: None, credits: BTreeMap::new() }
    }

    fn send(&mut self, index: usize, size: usize) {
        let sender = &mut self.senders[index];
        sender.sent_count += 1;
        let number = sender.sent_count.to_string();
        self.nodes.send_large(sender.client, &format!("of-{}", sender.uid), &number, size);
        sender.pending.insert(number, self.round);
    }

    fn ping(&mut self, index: usize) {
        let sender = &mut self.senders[index];
        self.nodes.write(sender.client, &json!({"method": "ping", "id": "ping"}));
        sender.pending.insert("ping".to_owned(), self.round);
    }

    /// Commits what a Raft group can in one round. A large entry takes several.
    fn commit(&mut self, raft_group: RaftGroupId) {
        let mut credit = self.credits.remove(&raft_group).unwrap_or(0) + COMMIT_SIZE;
        while let Some(size) = self.nodes.oldest_held_size(raft_group) {
            if size > credit {
                self.credits.insert(raft_group, credit);
                return;
            }
            credit -= size;
            self.nodes.commit_oldest(raft_group);
        }
    }

    /// Lets a round pass, and reads the responses.
    fn finish_round(&mut self) {
        self.nodes.run();
        for raft_group in (0..RAFT_GROUP_COUNT).map(RaftGroupId) {
            self.nodes.tick(ROUND_MS / u64::from(RAFT_GROUP_COUNT));
            if self.stalled != Some(raft_group) {
                self.commit(raft_group);
            }
            self.nodes.run();
        }
        self.round += 1;
        for sender in &mut self.senders {
            for response in self.nodes.take_output(sender.client) {
                let id = response["id"].as_str().unwrap();
                let waited_ms = (self.round - sender.pending.remove(id).unwrap()) * ROUND_MS;
                sender.longest_wait_ms = sender.longest_wait_ms.max(waited_ms);
                match response["result"]["reasonCode"].as_u64() {
                    Some(SUCCESS) => sender.accepted.push(id.to_owned()),
                    Some(RATE_LIMIT) => sender.rejected_count += 1,
                    _ => assert_eq!(id, "ping", "{response}"),
                }
            }
        }
    }

    /// The first `count` senders send once in each round.
    fn load(&mut self, count: usize, round_count: usize) {
        for _ in 0..round_count {
            (0..count).for_each(|index| self.send(index, PAYLOAD_SIZE));
            self.finish_round();
        }
    }

    fn accepted_count(&self) -> usize {
        self.senders.iter().map(|sender| sender.accepted.len()).sum()
    }

    /// Waits for all responses, and checks that exactly the accepted sends are stored, in order.
    fn drain(&mut self) {
        let end = self.round + 100;
        while self.senders.iter().any(|sender| !sender.pending.is_empty()) {
            assert!(self.round < end, "a request was never answered");
            self.finish_round();
        }
        for Sender { uid, accepted, .. } in &self.senders {
            assert_eq!(self.nodes.stored(&ChannelId::new(format!("of-{uid}"), 2)), *accepted);
            assert!(accepted.is_sorted_by_key(|number| number.parse::<usize>().unwrap()), "{uid}");
        }
    }

    fn ask(&mut self, request: Request) -> Reply {
        let token = self.nodes.request(0, Target::Shard(ShardId(0)), request);
        self.nodes.turn(0);
        self.nodes.take_reply(token).unwrap()
    }

    fn metrics(&mut self) -> ShardMetrics {
        let Reply::Metrics(metrics) = self.ask(Request::Metrics) else { panic!("no metrics") };
        *metrics
    }

    fn overload(&mut self) -> Option<Box<Overload>> {
        let Reply::Overload(overload) = self.ask(Request::Overload) else { panic!("no report") };
        overload
    }
}

#[test]
fn g18_busy_senders_take_turns_and_hear_back_in_time_while_a_calm_one_never_waits() {
    const BUSY_COUNT: usize = 3 * WINDOW_COUNT;
    const ROUND_COUNT: u64 = 30;
    const CALM: usize = BUSY_COUNT;
    let mut shard = Shard::new(BUSY_COUNT + 1);
    for round in 0..ROUND_COUNT {
        (0..BUSY_COUNT).for_each(|index| shard.send(index, PAYLOAD_SIZE));
        if round % 10 == 9 {
            shard.send(CALM, PAYLOAD_SIZE);
        }
        if round == 15 {
            (0..BUSY_COUNT).for_each(|index| shard.ping(index));
        }
        shard.finish_round();
        let in_flight = shard.metrics().sends_waiting;
        assert!(round < 10 || in_flight <= 2 * WINDOW_COUNT as u64, "{in_flight} in round {round}");
    }
    let overload = shard.overload().unwrap();
    assert_eq!((overload.busy_count, overload.senders.len()), (BUSY_COUNT as u64, 10));
    assert!(overload.wait_ms >= 500 && !overload.senders.contains(&shard.senders[CALM].uid));
    shard.drain();

    let metrics = shard.metrics();
    let (busy, calm) = (&shard.senders[..BUSY_COUNT], &shard.senders[CALM]);
    // A send waits for the entry that its Raft group has in flight, and then for its own.
    assert_eq!((calm.accepted.len(), calm.longest_wait_ms), (3, 2 * ROUND_MS));
    for Sender { uid, accepted, rejected_count, longest_wait_ms, .. } in busy {
        // A fair share is a third of its sends.
        assert!(accepted.len() >= 7 && *rejected_count > 0, "{uid}: {accepted:?}");
        assert!(*longest_wait_ms <= 2_000, "{uid} waited {longest_wait_ms} ms");
    }
    let rejected_count: usize = busy.iter().map(|sender| sender.rejected_count).sum();
    assert_eq!([metrics.flow.rejected_by_wait, metrics.sends_rejected], [rejected_count as u64; 2]);
    assert_eq!(metrics.acks.total(), ROUND_COUNT * BUSY_COUNT as u64 + 3);
    assert!(metrics.acks.sum_us() / metrics.acks.total() > 800_000, "the wait is not included");
    shard.nodes.advance(5_000);
    assert_eq!(shard.overload(), None);
}

#[test]
fn g18_a_sender_without_competitors_is_slowed_and_never_rejected() {
    let mut shard = Shard::new(1);
    (0..15 * WINDOW_COUNT).for_each(|_| shard.send(0, PAYLOAD_SIZE));
    shard.nodes.run();
    assert_eq!(shard.nodes.paused, [shard.senders[0].client].into());
    shard.drain();
    assert!(shard.senders[0].longest_wait_ms > 2_000 && shard.nodes.paused.is_empty());
    assert_eq!((shard.senders[0].rejected_count, shard.overload()), (0, None));
}

#[test]
fn sends_that_wait_for_an_outage_to_end_are_not_rejected() {
    let mut shard = Shard::new(WINDOW_COUNT);
    (0..3 * WINDOW_COUNT).for_each(|index| shard.send(index % WINDOW_COUNT, PAYLOAD_SIZE));
    shard.nodes.advance(3_000);
    assert!(shard.metrics().sends_waiting < 2 * WINDOW_COUNT as u64);
    shard.drain();
    assert!(shard.senders.iter().all(|sender| sender.accepted.len() == 3));
}

#[test]
fn timeouts_of_a_long_outage_are_not_overload() {
    let mut shard = Shard::new(WINDOW_COUNT);
    for index in 0..WINDOW_COUNT {
        (0..WINDOW_COUNT + 4).for_each(|_| shard.send(index, PAYLOAD_SIZE));
        shard.nodes.advance(ROUND_MS);
    }
    let metrics = shard.metrics();
    assert!(metrics.sends_rejected > 0, "no send has timed out");
    assert_eq!((metrics.flow.rejected_by_wait, shard.overload()), (0, None));
}

#[test]
fn g18_closing_a_connection_overtakes_nobody_and_loses_only_sends() {
    const BUSY_COUNT: usize = 3 * WINDOW_COUNT;
    let mut shard = Shard::new(BUSY_COUNT);
    shard.load(BUSY_COUNT, 10);
    let before = shard.metrics();
    (0..50).for_each(|_| shard.send(0, PAYLOAD_SIZE));
    shard.ping(0);
    shard.nodes.disconnect(shard.senders[0].client);
    let after = shard.metrics();
    assert!(after.sends_waiting <= before.sends_waiting + 1);
    assert_eq!(after.pings, before.pings + 1);
}

/// Each busy connection is served less often than the calm one sends.
#[test]
fn g18_rejected_senders_stay_behind_a_user_who_sends_once_a_second() {
    const BUSY_COUNT: usize = 20 * WINDOW_COUNT;
    const CALM: usize = BUSY_COUNT;
    let mut shard = Shard::new(BUSY_COUNT + 1);
    shard.load(BUSY_COUNT, 40);
    for _ in 0..8 {
        shard.send(CALM, PAYLOAD_SIZE);
        shard.load(BUSY_COUNT, 5);
    }
    let calm = &shard.senders[CALM];
    assert_eq!((calm.accepted.len(), calm.rejected_count), (8, 0));
    assert!(calm.longest_wait_ms <= 3 * ROUND_MS, "{} ms", calm.longest_wait_ms);
}

#[test]
fn g18_stuck_sends_do_not_hold_up_other_busy_senders() {
    const BUSY_COUNT: usize = 8 * WINDOW_COUNT;
    let mut shard = Shard::new(BUSY_COUNT);
    shard.load(BUSY_COUNT, 30);
    shard.stalled = Some(RaftGroupId(0));
    shard.load(BUSY_COUNT, 12);
    let before = shard.accepted_count();
    shard.load(BUSY_COUNT, 6);
    let accepted = shard.accepted_count() - before;
    assert!(accepted >= 2 * WINDOW_COUNT, "{accepted} sends");
}

/// Twice the capacity, from connections that send too rarely to be busy.
#[test]
fn g18_a_crowd_of_calm_senders_does_not_time_out() {
    const ROUNDS_PER_SEND: usize = 20;
    const SENDER_COUNT: usize = 2 * WINDOW_COUNT * ROUNDS_PER_SEND;
    let mut shard = Shard::new(SENDER_COUNT);
    for round in 0..4 * ROUNDS_PER_SEND {
        let due = (round % ROUNDS_PER_SEND..SENDER_COUNT).step_by(ROUNDS_PER_SEND);
        due.for_each(|index| shard.send(index, PAYLOAD_SIZE));
        shard.finish_round();
    }
    let in_flight = shard.metrics().sends_waiting;
    assert!(in_flight <= 3 * WINDOW_COUNT as u64, "{in_flight} sends");
    assert!(shard.accepted_count() >= 3 * SENDER_COUNT / 2, "{} sends", shard.accepted_count());
    shard.drain();
}

#[test]
fn g18_a_window_of_stuck_sends_is_noticed_without_other_traffic() {
    let mut shard = Shard::new(8 * WINDOW_COUNT);
    let group_of = |sender: &Sender| shard.nodes.raft_group_of(&format!("of-{}", sender.uid));
    let (stuck, healthy): (Vec<usize>, Vec<usize>) = (0..shard.senders.len())
        .partition(|index| group_of(&shard.senders[*index]) == RaftGroupId(0));
    for _ in 0..7 {
        stuck
            .iter()
            .take(WINDOW_COUNT + 8)
            .chain(&healthy[..1])
            .for_each(|index| shard.send(*index, 3));
        shard.send(healthy[0], 3);
        shard.finish_round();
    }
    shard.drain();
    shard.stalled = Some(RaftGroupId(0));
    stuck.iter().take(WINDOW_COUNT + 8).for_each(|index| shard.send(*index, PAYLOAD_SIZE));
    shard.send(healthy[0], 3);
    let before = shard.senders[healthy[0]].accepted.len();
    (0..8).for_each(|_| shard.finish_round());
    assert_eq!(shard.senders[healthy[0]].accepted.len(), before + 1);
}
