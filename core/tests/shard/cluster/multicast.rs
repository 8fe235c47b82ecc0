//! Large groups on nodes of many shards: the cost of a multicast, and changes of its route (G6, G8, G9).

use std::ops::Range;

use super::failover::seqs;
use crate::nodes::{Client, Nodes};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, ShardId},
        webhook_event::{WebhookEvent, webhook_flag},
    },
    request::{Reply, Request, Target},
};

/// The node without replicas.
const EDGE: usize = 3;

fn member(number: usize) -> String {
    format!("{number:032}")
}

pub(super) fn change_members(nodes: &mut Nodes, change: ListChange, members: Range<usize>) {
    let (channel, list) = (ChannelId::new("g", 2), List::Members);
    let uids = members.map(|number| member(number).into()).collect();
    let leader = nodes.leaders[&nodes.raft_group_of("g")];
    nodes.request(
        leader,
        Target::Id("g".into()),
        Request::ChangeList { channel, list, change, uids },
    );
    nodes.run();
}

/// Makes the leader of "g" ready to multicast, with a message to another large group.
pub(super) fn request_clearance(nodes: &mut Nodes) {
    let raft_group = nodes.raft_group_of("g");
    let id = (0..).map(|n| format!("g{n}")).find(|id| nodes.raft_group_of(id) == raft_group);
    let (id, uids) = (id.unwrap(), (0..64).map(|n| format!("offline{n}")).collect::<Vec<_>>());
    nodes.create_group(&id, &uids.iter().map(String::as_str).collect::<Vec<_>>());
    let message = crate::world::api_message(ChannelId::new(&*id, 2), "offline0", "", "text");
    let reply = nodes.request_wait(nodes.leaders[&raft_group], &id, Request::Send(message.into()));
    assert!(matches!(reply, Reply::Sent { .. }), "{reply:?}");
    nodes.advance(600);
}

/// The group "g", which node 0 leads.
struct Group {
    nodes: Nodes,
    sent: u64,
    /// The multicasts of the setup, which announced the members.
    setup_multicasts: u64,
}

impl Group {
    fn on(mut nodes: Nodes, member_count: usize) -> Self {
        nodes.lead(nodes.raft_group_of("g"), 0);
        nodes.create_group("g", &["ann", "kim"]);
        change_members(&mut nodes, ListChange::Add, 0..member_count);
        nodes.advance(1_100);
        if nodes.link_bytes > 0 {
            request_clearance(&mut nodes);
        }
        let mut group = Self { nodes, sent: 0, setup_multicasts: 0 };
        group.setup_multicasts = group.paths().0;
        group
    }

    /// Node 1 leads all other Raft groups, and Kim is on the edge node.
    fn with_kim(mut nodes: Nodes, member_count: usize) -> (Self, Client) {
        assert_ne!(nodes.raft_group_of("g"), nodes.raft_group_of("kim"));
        nodes.leaders.clone().into_keys().for_each(|raft_group| nodes.lead(raft_group, 1));
        let mut group = Self::on(nodes, member_count);
        let kim = group.nodes.connect(EDGE, "kim");
        (group, kim)
    }

    fn send(&mut self) {
        self.sent += 1;
        let (channel, number) = (ChannelId::new("g", 2), self.sent.to_string());
        let mut message = crate::world::api_message(channel, "ann", &*number, "");
        message.payload = vec![b'x'; 200].into();
        let leader = self.nodes.leaders[&self.nodes.raft_group_of("g")];
        let reply = self.nodes.request_wait(leader, "g", Request::Send(message.into()));
        assert!(matches!(reply, Reply::Sent { .. }), "{reply:?}");
    }

    fn seqs(&mut self, client: Client) -> Vec<u64> {
        assert!(!self.nodes.is_closed(client));
        seqs(&self.nodes.receive(client).1)
    }

    /// The multicasts and detours of node 0, which has three shards.
    fn paths(&mut self) -> (u64, u64) {
        let shard = Target::Shard(ShardId::of(self.nodes.raft_group_of("g"), 3));
        let token = self.nodes.request(0, shard, Request::Metrics);
        self.nodes.run();
        let Some(Reply::Metrics(metrics)) = self.nodes.take_reply(token) else { panic!() };
        (metrics.flow.multicasts - self.setup_multicasts, metrics.flow.detours)
    }
}

fn four_nodes() -> Nodes {
    Nodes::new(&[3, 2, 1, 4], 3, 8)
}

/// Link bytes and envelopes for one message on three nodes, with at most 1,000 members online.
fn cost(shard_count: u16, raft_group_count: u16, member_count: usize) -> (usize, usize) {
    let mut nodes = Nodes::new(&[shard_count; 3], 3, raft_group_count);
    nodes.skips_invariants = true;
    let mut group = Group::on(nodes, member_count);
    let connect = |n| group.nodes.begin_connect(n * 3 / member_count.min(1_000), &member(n), "d");
    let clients: Vec<Client> = (0..member_count.min(1_000)).map(connect).collect();
    group.nodes.advance(200);
    clients.iter().for_each(|client| drop(group.nodes.take_output(*client)));
    for _ in 0..2 {
        (group.nodes.link_bytes, group.nodes.envelope_count) = (0, 0);
        group.send();
        group.nodes.advance(500);
    }
    assert!(clients.into_iter().all(|client| group.seqs(client) == [1, 2]));
    (group.nodes.link_bytes, group.nodes.envelope_count)
}

#[test]
fn message_crosses_to_each_node_once_and_envelopes_are_linear_in_shards() {
    for case in
        [(16, 64, 1_000), (32, 128, 1_000), (47, 192, 1_000), (16, 64, 100), (16, 64, 10_000)]
    {
        let (bytes, envelopes) = cost(case.0, case.1, case.2);
        assert!(bytes <= 12_000, "{case:?}: {bytes} bytes");
        // A batch and a receipt for each shard, and the request with its response.
        assert!(envelopes <= 6 * usize::from(case.0) + 2, "{case:?}: {envelopes} envelopes");
    }
}

#[test]
fn small_groups_use_the_presence_owners() {
    for (member_count, multicasts) in [(30, 0), (31, 4)] {
        let (mut group, kim) = Group::with_kim(four_nodes(), member_count);
        group.send();
        assert_eq!((group.seqs(kim), group.paths()), (vec![1], (multicasts, 0)));
    }
}

#[test]
fn g9_recipients_follow_logins_and_membership() {
    for (shards, member_count) in [(&[3][..], 300), (&[3, 2], 300), (&[3, 2], 60)] {
        let (mut group, node) =
            (Group::on(Nodes::new(shards, 1, 8), member_count), shards.len() - 1);
        let stay: Vec<Client> = (10..60).map(|n| group.nodes.connect(node, &member(n))).collect();
        let [removed, added] = [0, 900].map(|n| group.nodes.connect(node, &member(n)));
        group.send();
        let [late, outsider] = [1, 901].map(|n| group.nodes.connect(node, &member(n)));
        group.send();
        change_members(&mut group.nodes, ListChange::Remove, 0..1);
        change_members(&mut group.nodes, ListChange::Add, 900..901);
        assert_eq!(group.seqs(late), [2]);
        assert_eq!(group.nodes.send_wait(late, "g", 2, "own"), (1, 3));
        let received = [removed, added, outsider].map(|client| group.seqs(client));
        assert_eq!(received, [vec![1, 2], vec![3], vec![]]);
        assert!(stay.into_iter().all(|client| group.seqs(client) == [1, 2, 3]));
        // Three messages, and the first of two merged events about the members.
        assert_eq!(group.paths(), (4 * shards.len() as u64, 0));
    }
}

#[test]
fn g6_first_multicast_repeats_what_it_overtakes() {
    let (mut group, kim) = Group::with_kim(four_nodes(), 1);
    group.nodes.stall(1, EDGE);
    group.send();
    change_members(&mut group.nodes, ListChange::Add, 0..300);
    group.send();
    assert_eq!(group.seqs(kim), [1, 2]);
    group.nodes.resume(1, EDGE);
    group.send();
    assert_eq!(group.seqs(kim), [3]);
}

#[test]
fn g6_single_node_keeps_its_path_while_a_message_is_in_flight() {
    let mut group = Group::on(Nodes::new(&[3], 1, 8), 12);
    let clients: Vec<Client> = (0..12).map(|n| group.nodes.connect(0, &member(n))).collect();
    let leader = ShardId::of(group.nodes.raft_group_of("g"), 3);
    group.nodes.frozen_shard = Some((0, ShardId(if leader.0 == 1 { 2 } else { 1 })));
    group.send();
    change_members(&mut group.nodes, ListChange::Add, 0..300);
    group.send();
    group.nodes.frozen_shard = None;
    group.nodes.advance(500);
    group.send();
    assert!(clients.into_iter().all(|client| group.seqs(client) == [1, 2, 3]));
    assert_eq!(group.paths(), (1, 0));
}

#[test]
fn multicast_waits_while_sessions_would_not_recognize_its_repeats() {
    let (mut group, kim) = Group::with_kim(four_nodes(), 1);
    let (ann, _slow) = (group.nodes.connect(0, "ann"), group.nodes.connect(2, &member(0)));
    (0..2).for_each(|node| group.nodes.stall(node, 2));
    (0..300).for_each(|number| group.nodes.send_unstored(ann, "g", &number.to_string()));
    group.nodes.run();
    change_members(&mut group.nodes, ListChange::Add, 0..40);
    group.send();
    (0..2).for_each(|node| group.nodes.resume(node, 2));
    group.nodes.advance(500);
    group.send();
    assert_eq!((group.seqs(kim).len(), group.paths()), (302, (4, 0)));
}

#[test]
fn g6_shrinking_group_does_not_overtake_its_multicast() {
    let (mut group, kim) = Group::with_kim(four_nodes(), 300);
    group.nodes.stall(0, EDGE);
    group.send();
    change_members(&mut group.nodes, ListChange::Remove, 0..300);
    group.send();
    group.nodes.resume(0, EDGE);
    group.nodes.run();
    assert_eq!(group.seqs(kim), [1, 2]);
}

#[test]
fn g8_dead_node_is_served_by_the_presence_owners_until_it_reconnects() {
    let (mut group, kim) = Group::with_kim(four_nodes(), 300);
    group.nodes.stall(0, EDGE);
    group.send();
    group.nodes.cut(0, EDGE);
    group.nodes.advance(4_000);
    assert_eq!((group.seqs(kim), group.paths()), (vec![1], (4, 1)));
    group.nodes.heal(0, EDGE);
    group.nodes.run();
    group.send();
    assert_eq!((group.seqs(kim), group.paths()), (vec![2], (4, 1)));
    group.nodes.advance(600);
    group.send();
    assert_eq!((group.seqs(kim), group.paths()), (vec![3], (8, 1)));
}

#[test]
fn g8_node_that_the_leader_has_never_reached_is_not_omitted() {
    let (mut group, kim) = Group::with_kim(four_nodes(), 300);
    let raft_group = group.nodes.raft_group_of("g");
    group.nodes.kill(0);
    group.nodes.lead(raft_group, 1);
    group.nodes.start_without(0, &[EDGE]);
    group.nodes.lead(raft_group, 0);
    group.nodes.advance(6_000);
    request_clearance(&mut group.nodes);
    group.send();
    group.send();
    assert_eq!((group.seqs(kim), group.paths()), (vec![1, 2], (6, 2)));
}

/// Kim misses message 1, and nobody can close the session.
fn after_a_miss() -> (Group, Client) {
    let (mut group, kim) = Group::with_kim(Nodes::new(&[3; 4], 3, 8), 1);
    let raft_group = group.nodes.raft_group_of("g");
    group.nodes.kill(1);
    group.nodes.start_without(1, &[EDGE]);
    for other in group.nodes.leaders.clone().into_keys().filter(|other| *other != raft_group) {
        group.nodes.lead(other, 1);
    }
    group.nodes.advance(6_000);
    group.send();
    group.nodes.advance(6_000);
    assert!(group.seqs(kim).is_empty());
    (group, kim)
}

#[test]
fn g8_multicast_waits_until_a_session_that_missed_a_push_is_closed() {
    let (mut group, kim) = after_a_miss();
    change_members(&mut group.nodes, ListChange::Add, 0..300);
    (0..2).for_each(|_| group.send());
    assert!(group.seqs(kim).is_empty());
    // The link is up, but the announcement has not arrived.
    group.nodes.heal(1, EDGE);
    group.nodes.stall(1, EDGE);
    group.nodes.advance(600);
    group.send();
    assert!(group.seqs(kim).is_empty());
    group.nodes.resume(1, EDGE);
    group.nodes.advance(1_100);
    assert!(group.nodes.is_closed(kim));
    let (kim, (multicasts, detours)) = (group.nodes.connect(EDGE, "kim"), group.paths());
    group.send();
    assert_eq!((group.seqs(kim), group.paths()), (vec![5], (multicasts + 4, detours)));
}

/// The owner's revocation reaches the leader in time, is late for a new leader, or is lost.
#[test]
fn g8_multicast_does_not_start_on_an_outdated_clearance() {
    for case in ["revoked", "late", "lost"] {
        let (mut group, _) = Group::with_kim(four_nodes(), 300);
        if case != "revoked" {
            group.nodes.stall(0, 1);
        }
        group.nodes.cut(1, EDGE);
        group.nodes.declare_dead(1, EDGE);
        group.nodes.run();
        if case == "late" {
            group.nodes.lead(group.nodes.raft_group_of("g"), 0);
        } else if case == "lost" {
            group.nodes.cut(0, 1);
            group.nodes.heal(0, 1);
            group.nodes.run();
        }
        group.send();
        assert_eq!(group.paths(), if case == "revoked" { (3, 1) } else { (0, 0) }, "{case}");
    }
}

#[test]
fn g8_multicast_of_an_earlier_term_does_not_continue() {
    let (mut group, _) = Group::with_kim(four_nodes(), 300);
    let raft_group = group.nodes.raft_group_of("g");
    group.nodes.stall(0, EDGE);
    group.send();
    [1, 0].into_iter().for_each(|node| group.nodes.lead(raft_group, node));
    group.send();
    assert_eq!(group.paths(), (4, 0));
}

#[test]
fn g8_multicast_does_not_overtake_an_order_to_close() {
    let (mut group, kim) = Group::with_kim(Nodes::new(&[3; 4], 3, 8), 300);
    let raft_group = group.nodes.raft_group_of("g");
    group.nodes.stall(0, EDGE);
    group.send();
    group.nodes.store_of_mut(2).replace(raft_group, Default::default());
    group.nodes.open_raft_group(2, raft_group);
    group.nodes.install_snapshot(2, raft_group, 0);
    group.nodes.run();
    group.nodes.stall(1, EDGE);
    group.nodes.kill(0);
    group.nodes.declare_dead(2, 0);
    group.nodes.lead(raft_group, 2);
    (0..2).for_each(|_| group.send());
    group.nodes.resume(1, EDGE);
    group.nodes.advance(500);
    assert!(group.nodes.is_closed(kim));
    assert_eq!(group.nodes.receive(kim).1, []);
}

/// Either the multicast or the news of the disconnect is delayed.
#[test]
fn disconnect_during_a_multicast_raises_msg_offline_once() {
    for slow_node in [0, 1] {
        let nodes = Nodes::with(&[3; 4], 3, 8, |all| all.webhook_flags = webhook_flag::OFFLINE);
        let (mut group, _) = Group::with_kim(nodes, 300);
        group.nodes.restart_with(EDGE, |all| (all.jwt_on, all.token_auth) = (true, true));
        request_clearance(&mut group.nodes);
        group.send();
        let kim = group.nodes.begin_connect_with_token(EDGE, ("kim", "d"), "eyJh.eyJi.c");
        group.nodes.advance(100);
        group.nodes.stall(slow_node, EDGE);
        group.send();
        group.nodes.disconnect(kim);
        group.nodes.advance(100);
        group.send();
        group.nodes.resume(slow_node, EDGE);
        group.nodes.advance(100);
        group.send();
        group.nodes.advance(500);
        let reported = group.nodes.dispatched.iter().filter_map(|it| match &it.event {
            WebhookEvent::Offline { message, uids } if uids.contains(&"kim".into()) => {
                Some(message.seq)
            }
            _ => None,
        });
        let mut reported: Vec<u64> = reported.collect();
        reported.sort_unstable();
        assert_eq!((reported, group.paths()), (vec![1, 2, 3, 4], (16, 0)), "node {slow_node}");
    }
}
