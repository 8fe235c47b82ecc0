//! Sessions and presence in a cluster.

use crate::nodes::Nodes;
use jindou_core::{
    channel_info::ChannelInfo,
    id::{ChannelId, SlotId},
    notice::WebhookEvent,
    request::{Reply, Request, Target},
};

/// Three replicas with different shard counts, and a node without replicas.
fn four() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
    recvs.iter().map(|(_, seq)| *seq).collect()
}

#[test]
fn a_dead_node_takes_its_sessions_with_it_and_comes_back_empty() {
    let mut nodes = four();
    let ann = nodes.connect(0, "ann");
    nodes.connect(3, "kim");
    let online = |nodes: &mut Nodes| {
        let reply = nodes.ask_wait(0, "kim", Request::Online { uids: vec!["kim".into()] });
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
    assert_eq!(seqs(&nodes.listen(kim).1), [1]);
    nodes.kill(3);
    nodes.start(3);
    nodes.run();
    assert_eq!(online(&mut nodes), 0, "a quick restart has new sessions");
}

#[test]
fn one_device_has_one_session_in_the_cluster() {
    let mut nodes = four();
    let old = nodes.connect_as(0, "ann", "phone");
    let other = nodes.connect_as(1, "ann", "tablet");
    let new = nodes.connect_as(3, "ann", "phone");
    nodes.run();
    assert!(nodes.closed.contains(&old));
    assert!(!nodes.closed.contains(&other) && !nodes.closed.contains(&new));
    // The kick is lost with the link and then retransmitted.
    let home = nodes.leaders[&nodes.slot_of("ann")];
    let away = (home + 1) % 3;
    let far = nodes.connect_as(away, "ann", "watch");
    nodes.cut(home, away);
    nodes.connect_as(home, "ann", "watch");
    nodes.advance(200);
    assert!(!nodes.closed.contains(&far));
    nodes.heal(home, away);
    nodes.advance(200);
    assert!(nodes.closed.contains(&far));
}

#[test]
fn a_login_waits_for_a_home() {
    let mut nodes = four();
    let home = nodes.leaders[&nodes.slot_of("ann")];
    nodes.kill(home);
    let ann = nodes.begin_connect(3, "ann", "d");
    nodes.advance(500);
    assert!(nodes.heard(ann).is_empty());
    nodes.lead_elsewhere(home);
    nodes.advance(500);
    assert_eq!(nodes.heard(ann)[0]["result"]["reasonCode"], 1);
}

/// The login timeout applies even though the request timeout is longer.
#[test]
fn a_login_without_a_home_is_answered_when_its_time_is_over() {
    let mut nodes = four();
    nodes.set(3, |settings| (settings.auth_ms, settings.request_ms) = (4_000, 5_000));
    let home = nodes.leaders[&nodes.slot_of("ann")];
    nodes.kill(home);
    let ann = nodes.begin_connect(3, "ann", "d");
    nodes.advance(3_900);
    assert!(nodes.heard(ann).is_empty());
    nodes.advance(200);
    assert_eq!(nodes.heard(ann)[0]["error"]["code"], 15);
    assert!(nodes.closed.contains(&ann));
}

#[test]
fn a_node_that_drains_serves_until_its_slots_are_elsewhere_and_longer() {
    let mut nodes = four();
    let (ann, kim) = (nodes.connect(1, "ann"), nodes.connect(3, "kim"));
    nodes.drain(1);
    for n in 0..30 {
        nodes.send(ann, "kim", 1, &format!("{n}"));
        nodes.turn(1);
        if n == 10 {
            nodes.lead_elsewhere(1);
        }
    }
    nodes.advance(1_000);
    let (acks, _) = nodes.listen(ann);
    assert_eq!(acks.iter().map(|ack| ack.2).collect::<Vec<_>>(), (1..=30).collect::<Vec<_>>());
    assert_eq!(seqs(&nodes.listen(kim).1), (1..=30).collect::<Vec<u64>>());
    nodes.advance(1_000);
    assert!(nodes.is_idle(1));
}

#[test]
fn clients_of_a_node_that_drains_go_when_they_wait_for_nothing() {
    let mut nodes = four();
    let (ann, kim) = (nodes.connect(1, "ann"), nodes.connect(1, "kim"));
    nodes.lead_elsewhere(1);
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
    assert_eq!(nodes.listen(ann).0.len(), 1, "ann got her SENDACK");
    assert!(nodes.closed.contains(&ann));
    nodes.advance(1_000);
    assert!(nodes.is_idle(1));
}

/// This holds however late the message reaches the presence owner, even in the same step as the
/// login.
#[test]
fn who_connects_after_an_answer_is_not_pushed_what_came_before() {
    let mut nodes = Nodes::new(&[1, 1], 2, 8);
    let ann = nodes.connect(0, "ann");
    let group = nodes.slot_of("g");
    let names = (0..).map(|n| format!("u{n}"));
    let names: Vec<String> = names.filter(|n| nodes.slot_of(n) != group).take(4).collect();
    nodes.lead(group, 0);
    for name in &names {
        nodes.lead(nodes.slot_of(name), 1);
    }
    let members: Vec<&str> = names.iter().map(String::as_str).chain(["ann"]).collect();
    nodes.group("g", &members);
    nodes.send_wait(ann, "g", 2, "first");
    for (turns, name) in names.iter().enumerate() {
        // Warm the cache, so that the next login takes one step.
        nodes.connect(1, name);
        nodes.send(ann, "g", 2, name);
        while nodes.listen(ann).0.is_empty() {
            assert!(nodes.turn(usize::MAX), "no SENDACK");
        }
        for _ in 0..turns {
            nodes.turn(usize::MAX);
        }
        let client = nodes.begin_connect(1, name, "d");
        nodes.run();
        assert!(nodes.listen(client).1.is_empty(), "{turns} turns after the SENDACK");
        let (_, seq) = nodes.send_wait(ann, "g", 2, &format!("{name} is here"));
        assert_eq!(seqs(&nodes.listen(client).1), [seq]);
    }
}

fn quit_of_ann() -> Request {
    Request::QuitDevices { uid: "ann".into(), device_flags: vec![0] }
}

#[test]
fn sessions_end_before_the_call_that_ends_them_is_answered() {
    let (uid, token) = ("ann".into(), "t".to_owned());
    let new_token = Request::SetToken { uid, device_flag: 0, device_level: 1, token };
    for request in [new_token, quit_of_ann()] {
        let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
        nodes.lead(nodes.slot_of("ann"), 0);
        nodes.run();
        let ann = nodes.connect(3, "ann");
        let token = nodes.ask(3, Target::Id("ann".into()), request);
        let mut answer = None;
        while answer.is_none() {
            assert!(nodes.turn(1), "no reply");
            answer = nodes.answer(token);
        }
        assert_eq!(answer, Some(Reply::Done));
        assert!(nodes.closed.contains(&ann));
    }
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    nodes.lead(nodes.slot_of("ann"), 0);
    nodes.run();
    let old = nodes.connect(3, "ann");
    let new = nodes.begin_connect(3, "ann", "d");
    while nodes.heard(new).is_empty() {
        assert!(nodes.turn(1), "no CONNACK");
    }
    assert!(nodes.closed.contains(&old));
}

/// Returns a write in Ann's Raft group that will block, because it adds a member whose Raft group
/// has no leader.
fn ann_and_a_group_with_an_unreachable_member() -> (Nodes, Request) {
    let mut nodes = Nodes::new(&[1, 1, 1, 1], 3, 8);
    let home = nodes.slot_of("ann");
    let find = |prefix: &str, is_home: bool| {
        let ids = (0..).map(|n| format!("{prefix}{n}"));
        ids.into_iter().find(|id| (nodes.slot_of(id) == home) == is_home).unwrap()
    };
    let (group, member) = (find("g", true), find("u", false));
    for slot in (0..8).map(SlotId) {
        nodes.lead(slot, 0);
    }
    nodes.lead(nodes.slot_of(&member), 1);
    nodes.run();
    nodes.kill(1);
    let channel = ChannelId::new(group, 2);
    let members = vec![member.into()];
    (nodes, Request::WriteChannel { channel, info: None, reset: false, members })
}

/// The sessions are closed even though the committing leader becomes unreachable, and its
/// successor, which learns of them in time, transfers leadership before it can reply.
#[test]
fn a_device_that_has_quit_is_gone_when_its_leader_resigns() {
    let (mut nodes, joins) = ann_and_a_group_with_an_unreachable_member();
    let home = nodes.slot_of("ann");
    let ann = nodes.connect(3, "ann");
    nodes.ask(3, Target::Slot(home), joins);
    nodes.run();
    let quit = nodes.ask(3, Target::Slot(home), quit_of_ann());
    nodes.turn(usize::MAX);
    for _ in 0..10 {
        nodes.turn(0);
    }
    nodes.cut(0, 3);
    nodes.lead(home, 2);
    nodes.advance(1_100);
    assert_eq!(nodes.answer(quit), None, "the write waits for another Raft group");
    nodes.lead(home, 0);
    nodes.run();
    assert_eq!(nodes.answer(quit), Some(Reply::Done));
    assert!(nodes.closed.contains(&ann));
}

#[test]
fn a_send_ban_does_not_wait_for_slots_that_others_of_its_entry_wait_for() {
    let (mut nodes, joins) = ann_and_a_group_with_an_unreachable_member();
    let home = nodes.slot_of("ann");
    let ann = nodes.connect(3, "ann");
    let ban = |send_ban| Request::WriteChannel {
        channel: ChannelId::new("ann", 1),
        info: Some(ChannelInfo { send_ban, ..ChannelInfo::default() }),
        reset: false,
        members: Vec::new(),
    };
    // While the first entry is in flight, later commands are batched into the next.
    nodes.hold_commits = true;
    let asked = [ban(false), joins, ban(true)].map(|request| {
        let token = nodes.ask(3, Target::Slot(home), request);
        nodes.run();
        token
    });
    nodes.release_commits();
    nodes.run();
    let answers = asked.map(|token| nodes.answer(token));
    assert_eq!(answers, [Some(Reply::Done), None, Some(Reply::Done)]);
    assert_eq!(nodes.send_wait(ann, "kim", 1, "1").0, 25);
}

#[test]
fn who_came_just_before_another_led_is_told_to_be_online() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    for node in 0..3 {
        nodes.set(node, |settings| settings.tells_status = true);
    }
    let home = nodes.slot_of("kim");
    nodes.lead(home, 0);
    nodes.advance(1_000);
    nodes.hold_commits = true;
    nodes.connect(2, "kim");
    nodes.lead(home, 1);
    nodes.release_commits();
    nodes.advance(2_000);
    let told = nodes.told.iter().filter_map(|told| match &told.what {
        WebhookEvent::Status(item) => Some(item.split('-').take(3).collect::<Vec<_>>().join("-")),
        _ => None,
    });
    assert_eq!(told.collect::<Vec<_>>(), ["kim-0-1"]);
}

#[test]
fn who_left_while_the_link_was_down_is_told_to_be_gone() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    for node in 0..3 {
        nodes.set(node, |settings| settings.tells_status = true);
    }
    let home = nodes.slot_of("kim");
    nodes.lead(home, 0);
    // Wait until the new leader's presence reconciliation has finished.
    nodes.advance(35_000);
    let kim = nodes.connect(2, "kim");
    nodes.run();
    nodes.cut(0, 2);
    nodes.hang_up(kim);
    nodes.run();
    // Before node 2 counts as dead.
    nodes.heal(0, 2);
    nodes.advance(35_000);
    let told = nodes.told.iter().filter_map(|told| match &told.what {
        WebhookEvent::Status(item) => Some(item.split('-').take(3).collect::<Vec<_>>().join("-")),
        _ => None,
    });
    assert_eq!(told.collect::<Vec<_>>(), ["kim-0-1", "kim-0-0"]);
}
