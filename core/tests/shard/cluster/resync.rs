//! A leader that lacks an undelivered message closes the sessions that may have missed it, before
//! they get a later one (G8).

use super::failover::{four_nodes, seqs};
use crate::nodes::{Client, Nodes};
use jindou_core::{
    effect::Event,
    model::{
        id::{ChannelId, RaftGroupId},
        message::Message,
    },
    peer::envelope::Envelope,
    request::Request,
};

/// Node 1 leads the channel "g", and node 2 everything else. Kim is on node 3, and has message 1.
struct Chat {
    nodes: Nodes,
    group: RaftGroupId,
    kim: Client,
    sent: u64,
}

impl Chat {
    fn new() -> Self {
        let mut nodes = four_nodes();
        let group = nodes.raft_group_of("g");
        assert_ne!(group, nodes.raft_group_of("kim"));
        for raft_group in nodes.leaders.clone().into_keys() {
            nodes.lead(raft_group, if raft_group == group { 1 } else { 2 });
        }
        nodes.create_group("g", &["ann", "kim"]);
        let kim = nodes.connect(3, "kim");
        let mut chat = Self { nodes, group, kim, sent: 0 };
        chat.send();
        chat.nodes.advance(2_000);
        assert_eq!(chat.outcome(), (vec![1], false));
        chat
    }

    /// Stores message 2, which does not reach Kim's presence owner.
    fn with_undelivered() -> Self {
        let mut chat = Self::new();
        chat.nodes.stall(1, 2);
        chat.send();
        chat
    }

    fn send(&mut self) {
        self.sent += 1;
        let (channel, number) = (ChannelId::new("g", 2), self.sent.to_string());
        let message = crate::world::api_message(channel.clone(), "ann", &*number, "hi");
        let leader = self.nodes.leaders[&self.group];
        self.nodes.request_wait(leader, "g", Request::Send(message.into()));
        assert_eq!(self.nodes.stored(&channel).last(), Some(&number));
    }

    /// Gives a replica the leader's state, and an empty buffer.
    fn snapshot(&mut self, node: usize) {
        self.nodes.store_of_mut(node).replace(self.group, Default::default());
        self.nodes.open_raft_group(node, self.group);
        self.nodes.install_snapshot(node, self.group, 1);
        self.nodes.run();
    }

    fn fail_over(&mut self, to: usize) {
        self.nodes.kill(self.nodes.leaders[&self.group]);
        self.nodes.lead(self.group, to);
        self.nodes.run();
    }

    /// Kim's new pushes, and whether the session is closed.
    fn outcome(&mut self) -> (Vec<u64>, bool) {
        (seqs(&self.nodes.receive(self.kim).1), self.nodes.is_closed(self.kim))
    }
}

/// `fault` leaves the group with a leader that lacks message 2.
fn assert_closes_before_the_gap(fault: fn(&mut Chat)) {
    let mut chat = Chat::with_undelivered();
    fault(&mut chat);
    chat.send();
    chat.nodes.advance(3_000);
    assert_eq!(chat.outcome(), (vec![], true));
}

#[test]
fn replica_leads_after_a_snapshot() {
    assert_closes_before_the_gap(|chat| {
        chat.snapshot(0);
        chat.fail_over(0);
    });
}

#[test]
fn all_replicas_restart() {
    assert_closes_before_the_gap(|Chat { nodes, .. }| {
        (0..3).for_each(|node| nodes.kill(node));
        (0..3).for_each(|node| nodes.start(node));
        nodes.heal_all();
        nodes.run();
        nodes.leaders.clone().into_keys().for_each(|raft_group| nodes.lead(raft_group, 0));
    });
}

#[test]
fn message_expires_before_the_election() {
    assert_closes_before_the_gap(|Chat { nodes, group, .. }| {
        nodes.kill(1);
        nodes.advance(61_000);
        nodes.lead(*group, 0);
    });
}

#[test]
fn next_leader_repeats_a_lost_close() {
    assert_closes_before_the_gap(|chat| {
        chat.snapshot(0);
        chat.snapshot(2);
        chat.nodes.stall(0, 2);
        chat.fail_over(0);
        chat.nodes.start(1);
        // Long enough for node 0 to report the delivered index, unless the close holds it back.
        chat.nodes.advance(1_200);
        assert_eq!(chat.outcome(), (vec![], false));
        chat.fail_over(2);
    });
}

#[test]
fn close_follows_the_presence_owner() {
    assert_closes_before_the_gap(|chat| {
        chat.snapshot(0);
        chat.nodes.stall(2, 3);
        chat.fail_over(0);
        assert_eq!(chat.outcome(), (vec![], false));
        chat.nodes.lead(chat.nodes.raft_group_of("kim"), 0);
    });
}

#[test]
fn later_sessions_stay_open_and_the_close_is_not_repeated() {
    let mut chat = Chat::with_undelivered();
    chat.snapshot(0);
    chat.nodes.advance(100);
    let tablet = chat.nodes.connect_as(3, "kim", "tablet");
    chat.fail_over(0);
    chat.nodes.advance(2_000);
    assert_eq!(chat.outcome(), (vec![], true));

    chat.nodes.start(1);
    chat.nodes.lead(chat.group, 1);
    chat.send();
    chat.nodes.advance(2_000);
    assert_eq!(seqs(&chat.nodes.receive(tablet).1), [3]);
    assert!(!chat.nodes.is_closed(tablet));
    assert!(chat.nodes.replicas_agree());
}

#[test]
fn gap_ends_when_the_leader_has_delivered() {
    let mut chat = Chat::with_undelivered();
    chat.snapshot(0);
    assert_eq!(chat.nodes.delivery_gaps, [(0, chat.group)].into());
    chat.nodes.resume(1, 2);
    chat.nodes.advance(2_000);
    assert_eq!(chat.nodes.delivery_gaps, [].into());
    chat.fail_over(0);
    chat.send();
    chat.nodes.advance(2_000);
    assert_eq!(chat.outcome(), (vec![2, 3], false));
}

/// A presence owner that restarts behind a broken link does not know that Kim's node exists.
#[test]
fn session_on_a_node_that_the_owner_had_not_reached_is_closed() {
    let mut chat = Chat::new();
    let owner = chat.nodes.raft_group_of("kim");
    chat.nodes.kill(0);
    chat.nodes.start_without(0, &[3]);
    chat.nodes.lead(owner, 0);
    chat.send();
    chat.nodes.advance(2_000);
    chat.nodes.heal_all();
    chat.nodes.advance(100);
    chat.send();
    chat.nodes.advance(1_000);
    assert_eq!(chat.outcome(), (vec![], true));
}

/// The previous release sends these to a restarted node.
#[test]
fn shared_redelivery_buffers_are_ignored() {
    let mut chat = Chat::new();
    let (raft_group, index) = (chat.group, chat.nodes.log_len(chat.group) as u64);
    let message = Message { seq: 3, ..Message::new(ChannelId::new("g", 2), "ann", "3") }.into();
    for envelope in [
        Envelope::Undelivered { raft_group, index, age_ms: 0, message, recipients: None },
        Envelope::UndeliveredOmitted { raft_group, first: 1, last: index },
    ] {
        chat.nodes.raft_group_event(1, raft_group, Event::Remote(envelope));
    }
    chat.send();
    chat.nodes.advance(2_000);
    assert_eq!(chat.outcome(), (vec![2], false));
}
