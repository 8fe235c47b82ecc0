//! Sessions and presence in a cluster.

use crate::nodes::Nodes;
use jindou_core::{
    model::{
        channel_info::ChannelInfo,
        id::{ChannelId, RaftGroupId},
        webhook_event::WebhookEvent,
    },
    request::{Reply, Request, Target},
};

/// Three replicas with different shard counts, and a node without replicas.
fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
    recvs.iter().map(|(_, seq)| *seq).collect()
}

#[test]
fn dead_node_sessions_are_removed() {
    let mut nodes = four_nodes();
    let ann = nodes.connect(0, "ann");
    nodes.connect(3, "kim");
    let online = |nodes: &mut Nodes| {
        let reply = nodes.request_wait(0, "kim", Request::Online { uids: vec!["kim".into()] });
        let Reply::Online(items) = reply else { panic!("{reply:?}") };
        items.len()
    };
    assert_eq!(online(&mut nodes), 1);
    nodes.kill(3);
    nodes.advance(1_000);
    assert_eq!(online(&mut nodes), 1, "the node is not declared dead yet");
    nodes.advance(1_000);
    assert_eq!(online(&mut nodes), 0);
    nodes.start(3);
    nodes.run();
    assert_eq!(online(&mut nodes), 0);
    let kim = nodes.connect(3, "kim");
    nodes.send_wait(ann, "kim", 1, "1");
    assert_eq!(seqs(&nodes.receive(kim).1), [1]);
    nodes.kill(3);
    nodes.start(3);
    nodes.run();
    assert_eq!(online(&mut nodes), 0, "a quick restart has new sessions");
}

#[test]
fn device_has_one_session_cluster_wide() {
    let mut nodes = four_nodes();
    let old = nodes.connect_as(0, "ann", "phone");
    let other = nodes.connect_as(1, "ann", "tablet");
    let new = nodes.connect_as(3, "ann", "phone");
    nodes.run();
    assert!(nodes.closed.contains(&old));
    assert!(!nodes.closed.contains(&other) && !nodes.closed.contains(&new));
    // The kick is lost with the link and then retransmitted.
    let owner = nodes.leaders[&nodes.raft_group_of("ann")];
    let remote = (owner + 1) % 3;
    let far = nodes.connect_as(remote, "ann", "watch");
    nodes.cut(owner, remote);
    nodes.connect_as(owner, "ann", "watch");
    nodes.advance(200);
    assert!(!nodes.closed.contains(&far));
    nodes.heal(owner, remote);
    nodes.advance(200);
    assert!(nodes.closed.contains(&far));
}

#[test]
fn login_waits_for_presence_owner() {
    let mut nodes = four_nodes();
    let owner = nodes.leaders[&nodes.raft_group_of("ann")];
    nodes.kill(owner);
    let ann = nodes.begin_connect(3, "ann", "d");
    nodes.advance(500);
    assert!(nodes.take_output(ann).is_empty());
    nodes.transfer_leadership_from(owner);
    nodes.advance(500);
    assert_eq!(nodes.take_output(ann)[0]["result"]["reasonCode"], 1);
}

/// The login timeout applies even though the request timeout is longer.
#[test]
fn login_times_out_without_presence_owner() {
    let mut nodes = four_nodes();
    nodes.restart_with(3, |settings| (settings.auth_ms, settings.request_ms) = (4_000, 5_000));
    let owner = nodes.leaders[&nodes.raft_group_of("ann")];
    nodes.kill(owner);
    let ann = nodes.begin_connect(3, "ann", "d");
    nodes.advance(3_900);
    assert!(nodes.take_output(ann).is_empty());
    nodes.advance(200);
    assert_eq!(nodes.take_output(ann)[0]["error"]["code"], 15);
    assert!(nodes.closed.contains(&ann));
}

#[test]
fn draining_node_serves_through_leadership_transfer() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(1, "ann"), nodes.connect(3, "kim"));
    nodes.drain(1);
    for n in 0..30 {
        nodes.send(ann, "kim", 1, &format!("{n}"));
        nodes.turn(1);
        if n == 10 {
            nodes.transfer_leadership_from(1);
        }
    }
    nodes.advance(1_000);
    let (acks, _) = nodes.receive(ann);
    assert_eq!(acks.iter().map(|ack| ack.2).collect::<Vec<_>>(), (1..=30).collect::<Vec<_>>());
    assert_eq!(seqs(&nodes.receive(kim).1), (1..=30).collect::<Vec<u64>>());
    nodes.advance(1_000);
    assert!(nodes.is_idle(1));
}

#[test]
fn drain_closes_sessions_without_pending_sends() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(1, "ann"), nodes.connect(1, "kim"));
    nodes.transfer_leadership_from(1);
    nodes.run();
    nodes.hold_commits = true;
    nodes.send(ann, "kim", 1, "hi");
    nodes.run();
    nodes.drain(1);
    nodes.advance(40);
    assert!(nodes.closed.contains(&kim), "kim has no pending send");
    assert!(!nodes.closed.contains(&ann) && !nodes.is_idle(1));
    nodes.release_commits();
    nodes.run();
    nodes.advance(40);
    assert_eq!(nodes.receive(ann).0.len(), 1, "ann got her SENDACK");
    assert!(nodes.closed.contains(&ann));
    nodes.advance(1_000);
    assert!(nodes.is_idle(1));
}

/// This holds however late the message reaches the presence owner, even in the same step as the
/// login.
#[test]
fn new_session_gets_no_push_acknowledged_before_login() {
    let mut nodes = Nodes::new(&[1, 1], 2, 8);
    let ann = nodes.connect(0, "ann");
    let group = nodes.raft_group_of("g");
    let names = (0..).map(|n| format!("u{n}"));
    let names: Vec<String> = names.filter(|n| nodes.raft_group_of(n) != group).take(4).collect();
    nodes.lead(group, 0);
    for name in &names {
        nodes.lead(nodes.raft_group_of(name), 1);
    }
    let members: Vec<&str> = names.iter().map(String::as_str).chain(["ann"]).collect();
    nodes.create_group("g", &members);
    nodes.send_wait(ann, "g", 2, "first");
    for (turns, name) in names.iter().enumerate() {
        // Warm the cache, so that the next login takes one step.
        nodes.connect(1, name);
        nodes.send(ann, "g", 2, name);
        while nodes.receive(ann).0.is_empty() {
            assert!(nodes.turn(usize::MAX), "no SENDACK");
        }
        for _ in 0..turns {
            nodes.turn(usize::MAX);
        }
        let client = nodes.begin_connect(1, name, "d");
        nodes.run();
        assert!(nodes.receive(client).1.is_empty(), "{turns} turns after the SENDACK");
        let (_, seq) = nodes.send_wait(ann, "g", 2, &format!("{name} is here"));
        assert_eq!(seqs(&nodes.receive(client).1), [seq]);
    }
}

fn logout_ann() -> Request {
    Request::QuitDevices { uid: "ann".into(), device_flags: vec![0] }
}

#[test]
fn sessions_are_closed_before_reply() {
    let (uid, token) = ("ann".into(), "t".to_owned());
    let new_token = Request::SetToken { uid, device_flag: 0, device_level: 1, token };
    for request in [new_token, logout_ann()] {
        let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
        nodes.lead(nodes.raft_group_of("ann"), 0);
        nodes.run();
        let ann = nodes.connect(3, "ann");
        let token = nodes.request(3, Target::Id("ann".into()), request);
        let mut response = None;
        while response.is_none() {
            assert!(nodes.turn(1), "no reply");
            response = nodes.take_reply(token);
        }
        assert_eq!(response, Some(Reply::Done));
        assert!(nodes.closed.contains(&ann));
    }
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    nodes.lead(nodes.raft_group_of("ann"), 0);
    nodes.run();
    let old = nodes.connect(3, "ann");
    let new = nodes.begin_connect(3, "ann", "d");
    while nodes.take_output(new).is_empty() {
        assert!(nodes.turn(1), "no CONNACK");
    }
    assert!(nodes.closed.contains(&old));
}

/// Returns a write in Ann's Raft group that will block, because it adds a member whose Raft group
/// has no leader.
fn cluster_with_blocking_write() -> (Nodes, Request) {
    let mut nodes = Nodes::with(&[1, 1, 1, 1], 3, 8, |s| s.pipeline_latency_percent_max = 0);
    let owner = nodes.raft_group_of("ann");
    let find = |prefix: &str, is_same_group: bool| {
        let ids = (0..).map(|n| format!("{prefix}{n}"));
        ids.into_iter().find(|id| (nodes.raft_group_of(id) == owner) == is_same_group).unwrap()
    };
    let (group, member) = (find("g", true), find("u", false));
    for raft_group in (0..8).map(RaftGroupId) {
        nodes.lead(raft_group, 0);
    }
    nodes.lead(nodes.raft_group_of(&member), 1);
    nodes.run();
    nodes.kill(1);
    let channel = ChannelId::new(group, 2);
    let members = vec![member.into()];
    (nodes, Request::WriteChannel { channel, info: None, reset: false, members })
}

/// The sessions are closed even though the committing leader becomes unreachable, and its
/// successor, which learns of them in time, transfers leadership before it can reply.
#[test]
fn device_quit_survives_leader_changes() {
    let (mut nodes, joins) = cluster_with_blocking_write();
    let owner = nodes.raft_group_of("ann");
    let ann = nodes.connect(3, "ann");
    nodes.request(3, Target::RaftGroup(owner), joins);
    nodes.run();
    let quit = nodes.request(3, Target::RaftGroup(owner), logout_ann());
    nodes.turn(usize::MAX);
    for _ in 0..10 {
        nodes.turn(0);
    }
    nodes.cut(0, 3);
    nodes.lead(owner, 2);
    nodes.advance(1_100);
    assert_eq!(nodes.take_reply(quit), None, "the write waits for another Raft group");
    nodes.lead(owner, 0);
    nodes.run();
    assert_eq!(nodes.take_reply(quit), Some(Reply::Done));
    assert!(nodes.closed.contains(&ann));
}

#[test]
fn send_ban_is_not_blocked_by_other_commands_in_entry() {
    let (mut nodes, joins) = cluster_with_blocking_write();
    let owner = nodes.raft_group_of("ann");
    let ann = nodes.connect(3, "ann");
    let ban = |send_ban| Request::WriteChannel {
        channel: ChannelId::new("ann", 1),
        info: Some(ChannelInfo { send_ban, ..ChannelInfo::default() }),
        reset: false,
        members: Vec::new(),
    };
    // While the first entry is in flight, later commands are batched into the next.
    nodes.hold_commits = true;
    let tokens = [ban(false), joins, ban(true)].map(|request| {
        let token = nodes.request(3, Target::RaftGroup(owner), request);
        nodes.run();
        token
    });
    nodes.release_commits();
    nodes.run();
    let responses = tokens.map(|token| nodes.take_reply(token));
    assert_eq!(responses, [Some(Reply::Done), None, Some(Reply::Done)]);
    assert_eq!(nodes.send_wait(ann, "kim", 1, "1").0, 25);
}

#[test]
fn login_just_before_failover_is_reported_online() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    for node in 0..3 {
        nodes.restart_with(node, |settings| settings.status_webhook_on = true);
    }
    let owner = nodes.raft_group_of("kim");
    nodes.lead(owner, 0);
    nodes.advance(1_000);
    nodes.hold_commits = true;
    nodes.connect(2, "kim");
    nodes.lead(owner, 1);
    nodes.release_commits();
    nodes.advance(2_000);
    let events = nodes.dispatched.iter().filter_map(|events| match &events.event {
        WebhookEvent::Status(item) => Some(item.split('-').take(3).collect::<Vec<_>>().join("-")),
        _ => None,
    });
    assert_eq!(events.collect::<Vec<_>>(), ["kim-0-1"]);
}

#[test]
fn disconnect_during_partition_is_reported_offline() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    for node in 0..3 {
        nodes.restart_with(node, |settings| settings.status_webhook_on = true);
    }
    let owner = nodes.raft_group_of("kim");
    nodes.lead(owner, 0);
    // Wait until the new leader's presence reconciliation has finished.
    nodes.advance(35_000);
    let kim = nodes.connect(2, "kim");
    nodes.run();
    nodes.cut(0, 2);
    nodes.disconnect(kim);
    nodes.run();
    // Before node 2 counts as dead.
    nodes.heal(0, 2);
    // A flapping link does not postpone the event.
    for _ in 0..35 {
        nodes.advance(1_000);
        nodes.cut(0, 2);
        nodes.heal(0, 2);
    }
    let events = nodes.dispatched.iter().filter_map(|events| match &events.event {
        WebhookEvent::Status(item) => Some(item.split('-').take(3).collect::<Vec<_>>().join("-")),
        _ => None,
    });
    assert_eq!(events.collect::<Vec<_>>(), ["kim-0-1", "kim-0-0"]);
}
