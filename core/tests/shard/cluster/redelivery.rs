//! A new leader delivers the messages that its predecessor may not have delivered (G8).

use super::failover::{four_nodes, seqs};
use crate::{
    nodes::{Client, Nodes},
    world::api_message,
};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, RaftGroupId, person_channel},
    },
    request::{ApiSend, Reply, Request, Target},
};

#[test]
fn new_leader_redelivers_stored_messages() {
    assert_redelivers_after(|_, _| ());
}

/// A replica that has lost its votes is removed, added again and reopened.
#[test]
fn g8_reopened_replica_redelivers_stored_messages() {
    assert_redelivers_after(|nodes, raft_group| {
        nodes.turn(0);
        for node in [0, 2] {
            nodes.open_raft_group(node, raft_group);
        }
    });
}

/// `before_election` runs after the leader has died with an undelivered message.
fn assert_redelivers_after(before_election: fn(&mut Nodes, RaftGroupId)) {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(3, "ann"), nodes.connect(3, "kim"));
    let channel = ChannelId::new(person_channel("ann", "kim"), 1);
    let raft_group = nodes.raft_group_of(&channel.id);
    nodes.lead(raft_group, 1);
    nodes.lead(nodes.raft_group_of("kim"), 1);
    nodes.run();
    nodes.send_wait(ann, "kim", 1, "0");
    nodes.send(ann, "kim", 1, "1");
    // Stop once the message is replicated, before the leader delivers it.
    while nodes.stored(&channel).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    before_election(&mut nodes, raft_group);
    nodes.transfer_leadership_from(1);
    nodes.advance(3_000);
    let (acks, _) = nodes.receive(ann);
    assert_eq!(acks.iter().map(|ack| (ack.1, ack.2)).collect::<Vec<_>>(), [(1, 2)]);
    let (_, recvs) = nodes.receive(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn redelivery_includes_members_removed_later() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(3, "kim"));
    nodes.create_group("g", &["ann", "kim"]);
    for id in ["g", "kim"] {
        nodes.lead(nodes.raft_group_of(id), 1);
    }
    nodes.run();
    nodes.send_wait(ann, "g", 2, "0");
    nodes.cut(1, 3);
    nodes.send_wait(ann, "g", 2, "1");
    let leave = Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change: ListChange::Remove,
        uids: vec!["kim".into()],
    };
    nodes.request_wait(0, "g", leave);
    nodes.kill(1);
    nodes.transfer_leadership_from(1);
    nodes.advance(3_000);
    let (_, recvs) = nodes.receive(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn redelivery_reloads_evicted_members() {
    let mut nodes = four_nodes();
    for node in 0..3 {
        nodes.restart_with(node, |all| all.cache_size_max = 1);
    }
    let (ann, kim) = (nodes.connect(3, "ann"), nodes.connect(3, "kim"));
    nodes.create_group("g", &["ann", "kim"]);
    nodes.lead(nodes.raft_group_of("g"), 1);
    nodes.run();
    nodes.send_wait(ann, "g", 2, "0");
    nodes.send(ann, "g", 2, "1");
    while nodes.stored(&ChannelId::new("g", 2)).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.transfer_leadership_from(1);
    nodes.advance(3_000);
    let (_, recvs) = nodes.receive(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn explicit_recipients_survive_failover() {
    let mut nodes = four_nodes();
    let kim = nodes.connect(3, "kim");
    let channel = ChannelId::new("temp", 8);
    let raft_group = nodes.raft_group_of("temp");
    nodes.lead(raft_group, 1);
    nodes.run();
    let send = |number: &str| {
        Request::Send(Box::new(ApiSend {
            recipients: Some(vec!["kim".into()]),
            ..api_message(channel.clone(), "ann", number, "hi")
        }))
    };
    assert!(matches!(nodes.request_wait(3, "temp", send("0")), Reply::Sent { seq: 1, .. }));
    let token = nodes.request(3, Target::Id("temp".into()), send(""));
    while nodes.stored(&channel).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.transfer_leadership_from(1);
    nodes.advance(3_000);
    let response = nodes.take_reply(token);
    assert!(
        matches!(response, Some(Reply::Sent { seq: 2, .. })),
        "stored once even without a client_msg_no: {response:?}"
    );
    assert_eq!(seqs(&nodes.receive(kim).1), [1, 2]);
}

/// Redelivery never echoes a message to its sender, however much traffic the session has had since.
#[test]
fn sender_never_receives_own_messages() {
    let mut nodes = Nodes::new(&[2, 2, 2, 2], 3, 8);
    let (ann, bob) = (nodes.connect(3, "ann"), nodes.connect(2, "bob"));
    nodes.create_group("g", &["ann", "bob"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 1);
    nodes.run();
    for n in 0..400 {
        nodes.send(ann, "g", 2, &format!("a{n}"));
        nodes.send(bob, "g", 2, &format!("b{n}"));
        nodes.turn(2);
    }
    // The followers do not learn which messages were delivered.
    for other in [0, 2, 3] {
        nodes.cut(1, other);
    }
    nodes.transfer_leadership_from(1);
    nodes.advance(5_000);
    nodes.heal_all();
    nodes.advance(2_000);
    let stored = nodes.stored(&ChannelId::new("g", 2));
    assert_eq!(stored.len(), 800);
    for (client, own) in [(ann, "a"), (bob, "b")] {
        let numbered = (1..).zip(&stored);
        let want: Vec<u64> =
            numbered.filter(|(_, n)| !n.starts_with(own)).map(|(s, _)| s).collect();
        let mut got = seqs(&nodes.receive(client).1);
        let mut seen = std::collections::BTreeSet::new();
        got.retain(|seq| seen.insert(*seq));
        assert_eq!(got, want, "{own}");
    }
    for node in 0..4 {
        assert!(nodes.is_idle(node), "node {node} has pending work");
    }
}

/// Delivery progress is piggybacked on the next entry, and gets its own entry only if none follows.
#[test]
fn delivery_progress_is_piggybacked() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    let (ann, _kim) = (nodes.connect(0, "ann"), nodes.connect(1, "kim"));
    nodes.create_group("g", &["ann", "kim"]);
    nodes.send_wait(ann, "g", 2, "first");
    nodes.advance(2_000);
    let raft_group = nodes.raft_group_of("g");
    let before = nodes.log_len(raft_group);
    for number in 0..10 {
        assert_eq!(nodes.send_wait(ann, "g", 2, &number.to_string()).0, 1);
        nodes.advance(250);
    }
    assert_eq!(nodes.log_len(raft_group) - before, 10);
    nodes.advance(3_000);
    assert_eq!(nodes.log_len(raft_group) - before, 11);
}

/// The snapshot of an idle group records that everything is delivered.
#[test]
fn g13_idle_leader_closes_no_session_after_a_snapshot() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
    nodes.create_group("g", &["ann", "kim"]);
    for id in ["g", "ann", "kim"] {
        nodes.lead(nodes.raft_group_of(id), 1);
    }
    nodes.run();
    nodes.send_wait(ann, "g", 2, "0");
    nodes.advance(1_000);
    nodes.cut(0, 1);
    nodes.send_wait(ann, "g", 2, "1");
    nodes.advance(1_000);
    let raft_group = nodes.raft_group_of("g");
    nodes.install_snapshot(0, raft_group, 2);
    nodes.heal(0, 1);
    nodes.lead(raft_group, 0);
    nodes.advance(3_000);
    assert_eq!(seqs(&nodes.receive(kim).1), [1, 2]);
    assert_eq!(nodes.closed.len(), 0);
}

/// Node 1 leads the group "g". It applies message 2, crashes before any other node learns of it, and
/// restarts before an election. Returns the sender and the recipient, both on node 3.
fn restart_leader_ahead_of_followers(nodes: &mut Nodes) -> (Client, Client) {
    let (ann, kim) = (nodes.connect(3, "ann"), nodes.connect(3, "kim"));
    nodes.create_group("g", &["ann", "kim"]);
    nodes.transfer_leadership_from(1);
    nodes.lead(nodes.raft_group_of("g"), 1);
    nodes.run();
    nodes.send_wait(ann, "g", 2, "0");
    nodes.advance(1_000);
    nodes.hold_commits = true;
    nodes.send(ann, "g", 2, "1");
    nodes.run();
    for other in [0, 2, 3] {
        nodes.cut(1, other);
    }
    nodes.release_commits();
    nodes.run();
    assert_eq!(nodes.stored(&ChannelId::new("g", 2)).len(), 2);
    nodes.kill(1);
    nodes.start(1);
    (ann, kim)
}

/// The restarted node has lost message 2, so message 3 would follow a gap.
#[test]
fn g8_restarted_leader_ahead_of_followers_closes_sessions() {
    let mut nodes = four_nodes();
    let (ann, kim) = restart_leader_ahead_of_followers(&mut nodes);
    nodes.run();
    assert_eq!(nodes.closed.len(), 0);
    nodes.send(ann, "g", 2, "2");
    nodes.lead(nodes.raft_group_of("g"), 1);
    nodes.advance(3_000);
    assert_eq!(seqs(&nodes.receive(kim).1), [1]);
    assert!(nodes.is_closed(kim));
}

/// The successor redelivers message 2, so the restarted node can take the group back.
#[test]
fn g13_restarted_leader_closes_no_session_after_a_successor() {
    let mut nodes = four_nodes();
    let (_, kim) = restart_leader_ahead_of_followers(&mut nodes);
    nodes.run();
    for leader in [0, 1] {
        nodes.lead(nodes.raft_group_of("g"), leader);
        nodes.advance(3_000);
    }
    assert_eq!(seqs(&nodes.receive(kim).1), [1, 2]);
    assert_eq!(nodes.closed.len(), 0);
}
