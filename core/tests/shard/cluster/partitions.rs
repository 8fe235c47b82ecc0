//! Partitions and node failures must not lose, duplicate or block messages.

use std::collections::BTreeSet;

use crate::{
    nodes::{Client, Nodes, node_id},
    world::api_message,
};
use jindou_core::{
    effect::{Event, ProbeResult},
    memory_budget::Budget,
    model::{
        channel_info::ChannelInfo,
        id::{ChannelId, RaftGroupId, ShardId, person_channel},
        message::Message,
    },
    peer::envelope::{BatchContent, Envelope},
    request::{Failure, Reply, Request, Target},
};

fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
    recvs.iter().map(|(_, seq)| *seq).collect()
}

/// Ann and Kim in a group channel whose leader cannot reach Kim's presence owner.
fn partitioned() -> (Nodes, Client, Client, String) {
    let mut nodes = Nodes::new(&[1; 4], 3, 8);
    let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
    let group = (0..).map(|n| format!("g{n}"));
    let group =
        group.into_iter().find(|id| nodes.raft_group_of(id) != nodes.raft_group_of("kim")).unwrap();
    nodes.create_group(&group, &["ann", "kim"]);
    nodes.lead(nodes.raft_group_of(&group), 1);
    nodes.lead(nodes.raft_group_of("kim"), 0);
    nodes.advance(1_000);
    nodes.cut(1, 0);
    (nodes, ann, kim, group)
}

/// Messages pending for a dead node's sessions move to the next presence owner. They must not reach
/// a later session that already has newer messages.
#[test]
fn reconnected_client_gets_no_older_messages() {
    for same in [false, true] {
        let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
        let kim = nodes.connect(3, "kim");
        let group = (0..).map(|n| format!("g{n}"));
        let group = group
            .into_iter()
            .find(|id| nodes.raft_group_of(id) != nodes.raft_group_of("kim"))
            .unwrap();
        nodes.connect(0, "ann");
        let ann = nodes.connect(1, "bob");
        nodes.create_group(&group, &["kim", "ann", "bob"]);
        nodes.lead(nodes.raft_group_of(&group), 0);
        nodes.lead(nodes.raft_group_of("kim"), if same { 0 } else { 1 });
        nodes.advance(1_000);
        nodes.send_wait(ann, &group, 2, "1");
        assert_eq!(seqs(&nodes.receive(kim).1), [1]);
        nodes.kill(3);
        nodes.send_wait(ann, &group, 2, "2");
        // The maximum clock skew.
        nodes.tick(1_010);
        let kim = nodes.connect(2, "kim");
        nodes.send_wait(ann, &group, 2, "3");
        assert_eq!(seqs(&nodes.receive(kim).1), [3]);
        nodes.lead(nodes.raft_group_of("kim"), 2);
        nodes.advance(100);
        nodes.send_wait(ann, &group, 2, "4");
        nodes.advance(3_000);
        assert_eq!(seqs(&nodes.receive(kim).1), [4]);
    }
}

/// A push from an old leader that arrives after newer ones closes the session instead of being
/// delivered out of order. The client then reconnects and syncs (G6, G8).
#[test]
fn late_push_closes_session() {
    let mut nodes = Nodes::new(&[1; 4], 3, 8);
    let push = |nodes: &mut Nodes, seq: u64, clients: &[Client]| {
        let message = Message::new(ChannelId::new("g", 2), "ann", &*seq.to_string());
        let message = Message { id: seq.cast_signed(), seq, ..message }.into();
        let conns = clients.iter().map(|client| client.conn).collect();
        let content = BatchContent::Push { message, conns };
        nodes.event(3, 0, Event::Remote(Envelope::DeliveryBatch { receipt: None, content }));
        nodes.run();
    };
    let (kim, tablet) = (nodes.connect(3, "kim"), nodes.connect_as(3, "kim", "tablet"));
    push(&mut nodes, 1, &[kim]);
    push(&mut nodes, 3, &[kim, tablet]);
    assert!(!nodes.is_closed(kim));
    push(&mut nodes, 2, &[kim, tablet]);
    assert_eq!((seqs(&nodes.receive(kim).1), nodes.is_closed(kim)), (vec![1, 3], true));
    // Message 2 precedes this session's first push.
    assert_eq!((seqs(&nodes.receive(tablet).1), nodes.is_closed(tablet)), (vec![3], false));
}

/// The next leader redelivers a large message and its predecessor (G8).
#[test]
fn large_message_and_predecessor_survive_failover() {
    let (mut nodes, ann, kim, group) = partitioned();
    nodes.send(ann, &group, 2, "1");
    nodes.run();
    nodes.send_large(ann, &group, "2", 300 << 10);
    nodes.run();
    nodes.lead(nodes.raft_group_of(&group), 2);
    nodes.run();
    assert_eq!(seqs(&nodes.receive(kim).1), [1, 2]);
}

/// A node that saw only short outages does not know that others declared it dead. Presence owners
/// that continued without it must report the pushes that its sessions missed (G8).
#[test]
fn node_declared_dead_closes_sessions_that_missed_pushes() {
    for moves_on in [false, true] {
        let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
        let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
        let owner = nodes.raft_group_of("kim");
        nodes.lead(nodes.raft_group_of(&person_channel("ann", "kim")), 2);
        nodes.lead(owner, 0);
        nodes.advance(1_000);
        for other in 0..3 {
            nodes.cut(other, 3);
            nodes.declare_dead(other, 3);
        }
        nodes.run();
        // The current presence owner knows the affected sessions; its successor does not.
        nodes.send_wait(ann, "kim", 1, "1");
        if moves_on {
            nodes.lead(owner, 1);
            nodes.advance(1_000);
            nodes.send_wait(ann, "kim", 1, "2");
            nodes.lead(owner, 2);
        }
        nodes.heal_all();
        nodes.advance(2_000);
        assert_eq!(nodes.receive(kim).1, []);
        assert!(nodes.closed.contains(&kim), "moves_on: {moves_on}");
    }
}

/// The presence owner that skipped a push stays unreachable, and its successor does not know of the
/// push.
#[test]
fn session_is_closed_if_owner_cannot_report_missed_pushes() {
    // With `first == 1`, the session's node never learns of that owner, which was elected while
    // unreachable.
    for first in [0, 1] {
        let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
        let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
        let owner = nodes.raft_group_of("kim");
        nodes.lead(nodes.raft_group_of(&person_channel("ann", "kim")), 2);
        nodes.lead(owner, first);
        nodes.advance(1_000);
        nodes.cut(0, 3);
        nodes.advance(2_000);
        if first != 0 {
            nodes.lead(owner, 0);
            nodes.advance(1_000);
        }
        nodes.send_wait(ann, "kim", 1, "1");
        nodes.lead(owner, 1);
        nodes.advance(1_000);
        nodes.send_wait(ann, "kim", 1, "2");
        assert_eq!(nodes.receive(kim).1, []);
        assert!(nodes.closed.contains(&kim));
    }
}

/// A dead presence owner has skipped no pushes. Sessions on other nodes stay open and miss nothing,
/// however slow or frequent the elections are.
#[test]
fn sessions_survive_slow_elections() {
    for is_back in [false, true] {
        let mut nodes = Nodes::new(&[2, 1, 2, 1], 3, 8);
        let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
        let owner = nodes.raft_group_of("kim");
        nodes.transfer_leadership_from(0);
        nodes.lead(owner, 0);
        nodes.advance(1_000);
        nodes.kill(0);
        let mut got = Vec::new();
        for (round, leader) in (1..).zip([1, 2, 1]) {
            nodes.advance(2_000);
            nodes.fail_election(owner);
            nodes.lead(owner, leader);
            nodes.advance(1_000);
            nodes.send_wait(ann, "kim", 1, &round.to_string());
            nodes.advance(50);
            got.extend(seqs(&nodes.receive(kim).1));
            if is_back && round == 1 {
                nodes.start(0);
            }
        }
        assert_eq!((got, nodes.closed.contains(&kim)), (vec![1, 2, 3], false));
        assert!(!nodes.closed.contains(&ann));
    }
}

/// A presence owner skips pushes to an unreachable node, and a third node relays that fact. Only
/// that owner's sessions are closed, immediately (G8).
#[test]
fn missed_pushes_are_relayed_by_third_node() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let lou = (0..).map(|n| format!("lou{n}"));
    let lou =
        lou.into_iter().find(|uid| nodes.raft_group_of(uid) != nodes.raft_group_of("kim")).unwrap();
    let (kim, lou) = (nodes.connect(3, "kim"), nodes.connect(3, &lou));
    nodes.transfer_leadership_from(0);
    nodes.lead(nodes.raft_group_of("kim"), 0);
    nodes.advance(1_000);
    nodes.cut(0, 3);
    nodes.advance(2_000);
    assert!(nodes.closed.contains(&kim));
    let kim = nodes.connect(1, "kim");
    nodes.heal_all();
    nodes.advance(2_000);
    assert!(!nodes.closed.contains(&kim) && !nodes.closed.contains(&lou));
}

/// The order to close a session can take another path than later messages, and arrive after them.
#[test]
fn messages_after_a_partition_do_not_overtake_a_dropped_one() {
    // It is dropped by node 0, the former presence owner, or when no owner is reached for a minute.
    for (leader, has_resigned, duration_ms) in
        [(0, false, 0), (1, false, 0), (0, true, 0), (1, true, 0), (0, false, 61_000)]
    {
        let mut nodes = Nodes::new(&[1, 1, 2, 1], 3, 8);
        let mut names = (0..).map(|n| format!("n{n}"));
        let uid = names.find(|uid| ShardId::of(nodes.raft_group_of(uid), 2).0 == 1).unwrap();
        let owner = nodes.raft_group_of(&uid);
        let group = names.find(|id| nodes.raft_group_of(id) != owner).unwrap();
        let member = nodes.connect(3, &uid);
        let send = |nodes: &mut Nodes, number: &str| {
            let message = api_message(ChannelId::new(&*group, 2), "ann", number, "hi");
            nodes.request_wait(leader, &group, Request::Send(message.into()));
        };
        nodes.create_group(&group, &["ann", &uid]);
        nodes.lead(nodes.raft_group_of(&group), leader);
        nodes.lead(owner, if duration_ms == 0 { 0 } else { 2 });
        nodes.advance(1_000);
        for (a, b) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
            nodes.cut(a, b);
        }
        send(&mut nodes, "1");
        nodes.lead(owner, 2);
        if has_resigned {
            nodes.event(0, 0, Event::Leading { raft_group: owner, leading: false });
        }
        nodes.advance(3_000 + duration_ms);
        send(&mut nodes, "2");
        // This shard relays the order.
        nodes.frozen_shard = Some((2, ShardId(0)));
        nodes.heal(leader, 2);
        nodes.advance(500);
        let outcome = (seqs(&nodes.receive(member).1), nodes.closed.contains(&member));
        let expected = if duration_ms == 0 { (vec![1, 2], false) } else { (vec![], true) };
        assert_eq!(outcome, expected, "{leader}, {has_resigned}, {duration_ms}");
    }
}

/// A new presence owner serves before all sessions are announced. Until those sessions are closed,
/// a message counts as undelivered, so the next owner pushes it to them in order (G8).
#[test]
fn unannounced_sessions_get_message_from_next_owner() {
    // The channel's leader may also be that presence owner.
    for leader in [0, 2] {
        let (mut nodes, ann, kim, group) = partitioned();
        let owner = nodes.raft_group_of("kim");
        nodes.heal_all();
        nodes.lead(owner, 1);
        nodes.lead(nodes.raft_group_of(&group), leader);
        nodes.advance(1_000);
        nodes.stall(0, 3);
        nodes.lead(owner, 0);
        nodes.send_wait(ann, &group, 2, "1");
        nodes.advance(1_200);
        assert!(nodes.receive(kim).1.is_empty());
        nodes.lead(owner, 1);
        nodes.send_wait(ann, &group, 2, "2");
        nodes.advance(100);
        assert_eq!(seqs(&nodes.receive(kim).1), [1, 2], "led by {leader}");
        assert!(!nodes.closed.contains(&kim));
    }
}

/// However many messages wait for the close, the next owner must not skip one.
#[test]
fn g8_long_wait_for_a_close_loses_no_push() {
    const COUNT: u64 = 17_000;
    let (mut nodes, ann, kim, group) = partitioned();
    let owner = nodes.raft_group_of("kim");
    nodes.heal_all();
    nodes.lead(owner, 1);
    nodes.lead(nodes.raft_group_of(&group), 0);
    nodes.advance(1_000);
    nodes.stall(0, 3);
    nodes.lead(owner, 0);
    nodes.advance(1_200);
    nodes.skips_invariants = true;
    for number in 1..=COUNT {
        assert_eq!(nodes.send_wait(ann, &group, 2, &number.to_string()), (1, number));
    }
    nodes.skips_invariants = false;
    nodes.advance(10);
    nodes.skips_invariants = true;
    nodes.lead(owner, 1);
    nodes.advance(100);
    nodes.send_wait(ann, &group, 2, "last");
    nodes.advance(100);
    let received = seqs(&nodes.receive(kim).1);
    assert!(received.iter().copied().eq(1..=COUNT + 1), "{} pushes", received.len());
}

#[test]
fn only_a_minority_disconnects_its_clients() {
    for (count, cut, is_closed) in [(2, 1, true), (3, 1, false), (4, 2, false), (5, 3, true)] {
        let mut nodes = Nodes::new(&vec![1; count], count.min(3), 8);
        let ann = nodes.connect(0, "ann");
        (1..=cut).for_each(|other| nodes.cut(0, other));
        nodes.advance(3_000);
        assert_eq!(nodes.is_closed(ann), is_closed, "{cut} of {count} nodes are unreachable");
    }
}

/// Reports that the node's health probes fail for the groups that `is_unavailable` selects.
fn fail_probes(nodes: &mut Nodes, node: usize, is_unavailable: impl Fn(&RaftGroupId) -> bool) {
    let all = (0..nodes.raft_group_count).map(RaftGroupId);
    let unavailable = all.filter(is_unavailable).collect();
    report_probes(nodes, node, &ProbeResult { unavailable, ..ProbeResult::default() });
}

fn report_probes(nodes: &mut Nodes, node: usize, result: &ProbeResult) {
    nodes.broadcast(node, || Event::Probed(Box::new(result.clone())));
}

#[test]
fn healed_nodes_cut_no_node_off() {
    for (first_cut, is_closed) in [(2, false), (1, true)] {
        let mut nodes = Nodes::new(&[1; 5], 3, 8);
        let ann = nodes.connect(0, "ann");
        let [members, healed] = [[1, 2], [3, 4]].map(|ids| ids.map(node_id).into());
        report_probes(&mut nodes, 0, &ProbeResult { unavailable: Vec::new(), members, healed });
        (first_cut..5).for_each(|other| nodes.cut(0, other));
        nodes.advance(3_000);
        assert_eq!(nodes.is_closed(ann), is_closed, "nodes from {first_cut} are unreachable");
    }
}

#[test]
fn joining_nodes_cut_no_node_off() {
    let mut nodes = Nodes::new(&[1], 1, 8);
    let ann = nodes.connect(0, "ann");
    let members = [1, 2].map(node_id).into();
    report_probes(&mut nodes, 0, &ProbeResult { members, ..ProbeResult::default() });
    nodes.advance(3_000);
    assert!(!nodes.is_closed(ann));
}

#[test]
fn node_that_starts_inside_a_partition_fails_requests() {
    for request in backend_requests() {
        let mut nodes = Nodes::new(&[1; 3], 3, 8);
        nodes.transfer_leadership_from(0);
        (0..3).for_each(|node| nodes.kill(node));
        nodes.start(0);
        let (unavailable, members) =
            ((0..8).map(RaftGroupId).collect(), [1, 2].map(node_id).into());
        report_probes(&mut nodes, 0, &ProbeResult { unavailable, members, healed: Vec::new() });
        nodes.advance(800);
        let pending = nodes.request(0, Target::Id("g".into()), request.clone());
        nodes.advance(600);
        assert!(matches!(nodes.take_reply(pending), Some(Reply::Failed(_))), "{request:?}");
    }
}

/// A majority serves nothing if it is one large zone.
#[test]
fn half_or_majority_disconnects_its_clients_only_if_it_serves_nothing() {
    let cases = [(2, 0, true), (2, 1, false), (1, 0, false), (0, 0, false)];
    for (count, (cut, served_count, is_closed)) in
        cases.into_iter().flat_map(|it| [(4, it), (5, it)])
    {
        let mut nodes = Nodes::new(&[2, 1, 1, 1, 1][..count], 3, 8);
        let ann = nodes.connect(0, "ann");
        (1..=cut).for_each(|other| nodes.cut(0, other));
        nodes.advance(3_000);
        fail_probes(&mut nodes, 0, |raft_group| raft_group.0 >= served_count);
        nodes.advance(800);
        assert_eq!(nodes.is_closed(ann), is_closed, "{cut} of {count} cut, {served_count} served");
    }
}

#[test]
fn cut_off_half_closes_logins_until_it_serves_again() {
    let mut nodes = Nodes::new(&[1; 4], 3, 8);
    let near = nodes.raft_group_of("ann");
    nodes.lead(near, 1);
    nodes.advance(1_000);
    (2..4).for_each(|other| nodes.cut(0, other));
    fail_probes(&mut nodes, 0, |_| true);
    nodes.advance(800);
    let ann = nodes.begin_connect(0, "ann", "d");
    nodes.run();
    assert!(nodes.is_closed(ann), "the leader is reachable, but has no quorum");
    fail_probes(&mut nodes, 0, |raft_group| *raft_group != near);
    nodes.run();
    let ann = nodes.connect(0, "ann");
    nodes.advance(3_000);
    assert!(!nodes.is_closed(ann));
}

/// A send to the group channel "g", and a write to it.
fn backend_requests() -> [Request; 2] {
    let channel = ChannelId::new("g", 2);
    let send = api_message(channel.clone(), "ann", "", vec![0]);
    let info = Some(ChannelInfo::default());
    let write = Request::WriteChannel { channel, info, reset: false, members: Vec::new() };
    [Request::Send(Box::new(send)), write]
}

/// Five nodes, of which node 0 has just lost all but node 1. `leader` leads the group channel "g".
fn minority(leader: usize) -> Nodes {
    let mut nodes = Nodes::new(&[1; 5], 3, 8);
    nodes.create_group("g", &["ann"]);
    nodes.lead(nodes.raft_group_of("g"), leader);
    nodes.advance(1_000);
    (2..5).for_each(|other| nodes.cut(0, other));
    nodes
}

/// The backend must get to another node in time (G12).
#[test]
fn cut_off_node_fails_requests_to_an_unreachable_leader() {
    for request in backend_requests() {
        let mut nodes = minority(2);
        let pending = nodes.request(0, Target::Id("g".into()), request.clone());
        nodes.advance(600);
        assert_eq!(nodes.take_reply(pending), None, "the links may still return");
        nodes.advance(800);
        assert!(matches!(nodes.take_reply(pending), Some(Reply::Failed(_))), "{request:?}");
        let later = nodes.request(0, Target::Id("g".into()), request.clone());
        nodes.advance(600);
        assert!(matches!(nodes.take_reply(later), Some(Reply::Failed(_))), "{request:?}");
        nodes.heal_all();
        nodes.run();
        let reply = nodes.request_wait(0, "g", request);
        assert!(matches!(reply, Reply::Sent { seq: 1, .. } | Reply::Done), "{reply:?}");
    }
}

#[test]
fn cut_off_node_waits_for_a_reachable_leader_until_its_probes_fail() {
    for leader in [0, 1] {
        for request in backend_requests() {
            let mut nodes = minority(leader);
            nodes.advance(800);
            nodes.hold_commits = true;
            let token = nodes.request(0, Target::Id("g".into()), request.clone());
            nodes.advance(2_000);
            assert_eq!(nodes.take_reply(token), None, "{request:?}");
            let raft_group = nodes.raft_group_of("g");
            fail_probes(&mut nodes, 0, |other| *other == raft_group);
            nodes.advance(600);
            if matches!(request, Request::WriteChannel { .. }) {
                // The leader may accept it until its deadline, and so undo the caller's next write.
                assert_eq!(nodes.take_reply(token), None);
                nodes.advance(3_000);
            }
            // The outcome is unknown, so the failure must not be a rejection (G5).
            assert_eq!(nodes.take_reply(token), Some(Reply::Failed(Failure::Timeout)));
        }
    }
}

#[test]
fn starved_node_gets_time_to_reconnect() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    let ann = nodes.connect(0, "ann");
    (1..3).for_each(|other| nodes.cut(0, other));
    nodes.run();
    nodes.tick(1_100);
    nodes.advance(300);
    nodes.heal_all();
    nodes.advance(3_000);
    assert!(!nodes.is_closed(ann));
}

#[test]
fn cut_off_node_closes_only_the_logins_that_it_cannot_route() {
    let mut nodes = Nodes::new(&[1; 5], 3, 8);
    let (near, far) = (nodes.raft_group_of("ann"), nodes.raft_group_of("kim"));
    assert_ne!(near, far);
    nodes.lead(near, 1);
    nodes.lead(far, 2);
    nodes.advance(1_000);
    (2..5).for_each(|other| nodes.cut(0, other));
    nodes.advance(800);
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.begin_connect(0, "kim", "d"));
    nodes.run();
    assert!(nodes.is_closed(kim));
    nodes.advance(3_000);
    assert!(!nodes.is_closed(ann));
    nodes.heal_all();
    nodes.connect(0, "kim");
}

#[test]
fn cut_off_node_disconnects_again_if_it_loses_another_peer() {
    let mut nodes = Nodes::new(&[1; 5], 3, 8);
    let near = nodes.raft_group_of("ann");
    nodes.lead(near, 1);
    nodes.advance(1_000);
    (2..5).for_each(|other| nodes.cut(0, other));
    nodes.advance(800);
    let ann = nodes.connect(0, "ann");
    nodes.cut(0, 1);
    nodes.advance(300);
    nodes.heal(0, 1);
    nodes.advance(3_000);
    assert!(!nodes.is_closed(ann), "the link returned in time");
    nodes.cut(0, 1);
    nodes.advance(800);
    assert!(nodes.is_closed(ann));
}

/// A node can be removed while it is running with sessions. It is then never declared dead and
/// never returns.
#[test]
fn removed_node_blocks_nothing() {
    let (mut nodes, ann, _kim, group) = partitioned();
    nodes.heal_all();
    nodes.send_wait(ann, &group, 2, "1");
    nodes.remove(3);
    nodes.lead(nodes.raft_group_of("kim"), 2);
    nodes.advance(1_500);
    nodes.send_wait(ann, &group, 2, "2");
    nodes.advance(3_000);
    assert!((0..3).all(|node| nodes.is_idle(node)));
}

/// An isolated node served nothing, so on its return it must not close sessions that others have
/// served.
#[test]
fn sessions_survive_return_of_former_owner() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
    let owner = nodes.raft_group_of("kim");
    nodes.transfer_leadership_from(0);
    nodes.lead(owner, 0);
    nodes.advance(1_000);
    for other in 1..4 {
        nodes.cut(0, other);
    }
    nodes.lead(owner, 1);
    nodes.advance(3_000);
    nodes.send_wait(ann, "kim", 1, "1");
    nodes.heal_all();
    nodes.advance(2_000);
    nodes.send_wait(ann, "kim", 1, "2");
    nodes.advance(50);
    assert_eq!(seqs(&nodes.receive(kim).1), [1, 2]);
    assert!(!nodes.closed.contains(&kim));
}

/// Redelivery skips sessions that logged in after the commit. The message would arrive after newer
/// ones and close them.
#[test]
fn new_session_survives_redelivery() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let group = (0..).map(|n| format!("g{n}"));
    let group =
        group.into_iter().find(|id| nodes.raft_group_of(id) != nodes.raft_group_of("kim")).unwrap();
    let (ann, bob) = (nodes.connect(3, "ann"), nodes.connect(2, "bob"));
    nodes.create_group(&group, &["ann", "bob", "kim"]);
    for raft_group in 0..nodes.raft_group_count {
        nodes.lead(RaftGroupId(raft_group), 1);
    }
    nodes.lead(nodes.raft_group_of(&group), 0);
    nodes.advance(1_000);
    // Bob is unreachable, so the message stays undelivered.
    nodes.cut(1, 2);
    nodes.send_wait(ann, &group, 2, "1");
    nodes.advance(200);
    let kim = nodes.connect(3, "kim");
    nodes.send_wait(ann, &group, 2, "2");
    nodes.kill(0);
    nodes.heal_all();
    nodes.lead(nodes.raft_group_of(&group), 1);
    nodes.advance(1_000);
    assert_eq!((seqs(&nodes.receive(bob).1), seqs(&nodes.receive(kim).1)), (vec![1, 2], vec![2]));
    assert!(!nodes.closed.contains(&kim));
}

/// Replicas evict the same records, because they all use the leader's window (G3, G16).
#[test]
fn replicas_with_different_dedupe_windows_stay_equal() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    nodes.restart_with(1, |all| (all.dedupe_ms, all.request_ms) = (1_000, 500));
    let ann = nodes.connect(3, "ann");
    let channel = ChannelId::new(person_channel("ann", "kim"), 1);
    let raft_group = nodes.raft_group_of(&channel.id);
    for leader in [0, 1, 2] {
        nodes.lead(raft_group, leader);
        nodes.advance(1_000);
        for number in ["1", "2", "3", "1"] {
            nodes.send_wait(ann, "kim", 1, number);
            nodes.advance(2_000);
        }
    }
    nodes.advance(1_000);
    assert!(nodes.replicas_agree());
    // The second leader evicted all three records; the other leaders evicted none.
    assert!(nodes.stored(&channel).len() > 3);
}

/// A request that exceeds the link frame size is rejected without affecting its Raft group (G17).
#[test]
fn oversized_request_is_rejected() {
    let mut nodes = Nodes::new(&[2, 1, 3, 2], 3, 8);
    let send = |size: usize| {
        Request::Send(Box::new(api_message(ChannelId::new("g", 2), "ann", "", vec![0; size])))
    };
    nodes.create_group("g", &["ann"]);
    let reply = nodes.request_wait(3, "g", send(17 << 20));
    assert_eq!(reply, Reply::Failed(Failure::TooLarge));
    let reply = nodes.request_wait(3, "g", send(7 << 20));
    assert!(matches!(reply, Reply::Sent { seq: 1, .. }), "{reply:?}");
}

/// A channel's first message is acknowledged only once its conversations exist, even across a
/// failover (G7).
#[test]
fn first_message_ack_waits_for_conversations() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    let kim = (0..).map(|n| format!("kim{n}"));
    let channel = |kim: &str| person_channel("ann", kim);
    let is_apart = |kim: &String| nodes.raft_group_of(&channel(kim)) != nodes.raft_group_of("ann");
    let kim = kim.into_iter().find(is_apart).unwrap();
    let raft_group = nodes.raft_group_of(&channel(&kim));
    let ann = nodes.connect(2, "ann");
    nodes.lead(raft_group, 0);
    nodes.lead(nodes.raft_group_of("ann"), 1);
    nodes.advance(1_000);
    nodes.cut(0, 1);
    nodes.send(ann, &kim, 1, "1");
    nodes.advance(200);
    assert_eq!(nodes.receive(ann).0, []);
    nodes.cut(2, 1);
    nodes.lead(raft_group, 2);
    nodes.advance(200);
    assert_eq!(nodes.receive(ann).0, []);
    nodes.heal_all();
    nodes.advance(500);
    assert_eq!(nodes.receive(ann).0.len(), 1);
    let request = Request::Conversations { uid: "ann".into() };
    let Reply::Conversations(rows) = nodes.request_wait(0, "ann", request) else { panic!() };
    assert_eq!(rows.len(), 1);
}

/// Kim's leader has a backlog of pushes, and must still open a conversation for another group.
#[test]
fn g13_delivery_backlog_does_not_stall_an_outbox() {
    let mut nodes = Nodes::with(&[1; 4], 3, 8, |settings| settings.budget = Budget(1 << 20));
    let chat = person_channel("ann", "kim");
    let leaders_with = |group: &str| ["kim", group, &chat].map(|id| nodes.raft_group_of(id));
    let is_apart = |group: &String| BTreeSet::from(leaders_with(group)).len() == 3;
    let group = (0..20).map(|n| format!("g{n}")).find(is_apart).unwrap();
    let leaders = leaders_with(&group);
    leaders.into_iter().zip(0..).for_each(|(raft_group, node)| nodes.lead(raft_group, node));
    nodes.advance(2_000);
    nodes.connect(3, "kim");
    nodes.stall(0, 3);
    let channel = ChannelId::new(chat, 1);
    // Together they exceed the budget of the backlog.
    for number in 0..3 {
        let message = api_message(channel.clone(), "ann", &*number.to_string(), "x".repeat(12_000));
        nodes.request(2, Target::Id(channel.id.clone()), Request::Send(message.into()));
    }
    nodes.run();
    let write = Request::Disband { channel: ChannelId::new("kim", 2) };
    assert_eq!(nodes.request_wait(1, "kim", write), Reply::Failed(Failure::Busy));
    let (channel, members) = (ChannelId::new(&*group, 2), vec!["kim".into()]);
    let create = Request::WriteChannel { channel, info: None, reset: false, members };
    assert_eq!(nodes.request_wait(1, &group, create), Reply::Done);
}

/// A leaderless Raft group has a limited backlog and does not block other groups (G12, G18).
#[test]
fn leaderless_group_does_not_block_others() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let group = (0..).map(|n| format!("g{n}"));
    let group =
        group.into_iter().find(|id| nodes.raft_group_of(id) != nodes.raft_group_of("kim")).unwrap();
    let (ann, kim) = (nodes.connect(2, "ann"), nodes.connect(3, "kim"));
    nodes.create_group(&group, &["ann", "kim"]);
    nodes.lead(nodes.raft_group_of(&group), 0);
    nodes.lead(nodes.raft_group_of("ann"), 0);
    nodes.lead(nodes.raft_group_of("kim"), 1);
    nodes.advance(1_000);
    nodes.kill(1);
    nodes.advance(2_000);
    for number in 0..70_000_u64 {
        nodes.send(ann, &group, 2, &number.to_string());
        if number % 1_000 == 0 {
            nodes.run();
            nodes.receive(ann);
        }
    }
    assert_eq!(nodes.send_wait(ann, &group, 2, "last"), (1, 70_001));
    nodes.lead(nodes.raft_group_of("kim"), 2);
    nodes.advance(2_000);
    // The backlog overflowed, so the client must reconnect and sync.
    assert!(nodes.closed.contains(&kim));
}

/// The last nodes in a cluster shutdown have no quorum. They must fail pending requests and exit
/// too.
#[test]
fn drain_completes_without_quorum() {
    let mut nodes = Nodes::new(&[2, 1, 1], 3, 8);
    let ann = nodes.connect(0, "ann");
    nodes.create_group("g", &["ann", "kim"]);
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(1_000);
    nodes.hold_commits = true;
    nodes.send(ann, "g", 2, "1");
    nodes.run();
    nodes.drain(0);
    nodes.advance(500);
    assert!(!nodes.is_idle(0));
    nodes.kill(1);
    nodes.kill(2);
    nodes.advance(2_500);
    assert!(nodes.is_idle(0));
}

/// A change to a user's flags is acknowledged once all the user's sessions have it, so it applies
/// to the next SEND (G7).
#[test]
fn send_ban_reply_waits_for_sessions() {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let ann = nodes.connect(3, "ann");
    nodes.lead(nodes.raft_group_of("ann"), 0);
    nodes.advance(1_000);
    for (send_ban, reason) in [(true, 25), (false, 1)] {
        nodes.cut(0, 3);
        let info = ChannelInfo { send_ban, ..ChannelInfo::default() };
        let channel = ChannelId::new("ann", 1);
        let request =
            Request::WriteChannel { channel, info: Some(info), reset: false, members: Vec::new() };
        let token = nodes.request(1, Target::Id("ann".into()), request);
        nodes.advance(500);
        assert_eq!(nodes.take_reply(token), None);
        nodes.heal(0, 3);
        nodes.advance(500);
        assert_eq!(nodes.take_reply(token), Some(Reply::Done));
        assert_eq!(nodes.send_wait(ann, "kim", 1, &reason.to_string()).0, reason);
    }
}

/// Unacknowledged deliveries are resent to the next presence owner. They must fit in a session's
/// deduplication window.
#[test]
fn g8_owner_change_duplicates_no_unstored_message() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(2, "kim"));
    let owner = nodes.raft_group_of("kim");
    let group = (0..).map(|n| format!("g{n}")).find(|id| nodes.raft_group_of(id) != owner).unwrap();
    nodes.create_group(&group, &["ann", "kim"]);
    nodes.lead(nodes.raft_group_of(&group), 0);
    nodes.lead(nodes.raft_group_of("ann"), 0);
    nodes.lead(owner, 1);
    nodes.advance(2_000);
    let mut count = 0;
    for number in 0..600 {
        nodes.send_unstored(ann, &group, &number.to_string());
        nodes.run();
        count += nodes.receive(kim).1.len();
    }
    assert_eq!(count, 600);
    nodes.lead(owner, 0);
    nodes.advance(2_000);
    assert_eq!(nodes.receive(kim).1.len(), 0);
    assert!(!nodes.closed.contains(&kim));
}
