//! Command messages in a cluster: every recipient has a cursor by the time a message is
//! acknowledged, and a fetch on one node can be acknowledged on another.

use crate::{nodes::Nodes, world::api_message};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, Name, person_channel},
        message::flag,
        row::Conversation,
    },
    protocol::reason_code::Code,
    request::{ApiSend, Reply, Request, Target},
};

fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

/// A backend's command message to a stored channel ID.
fn send(channel: &ChannelId, from: &str, number: &str) -> Request {
    Request::Send(Box::new(ApiSend {
        flags: flag::SYNC_ONCE,
        ..api_message(channel.clone(), from, number, "x")
    }))
}

fn command(nodes: &mut Nodes, node: usize, channel: &ChannelId, from: &str, number: &str) -> u64 {
    let request = send(channel, from, number);
    match nodes.request_wait(node, &channel.id, request) {
        Reply::Sent { seq, code: Code::Success, .. } => seq,
        other => panic!("{other:?}"),
    }
}

fn rows(nodes: &mut Nodes, node: usize, uid: &str) -> Vec<(ChannelId, Conversation)> {
    let request = Request::CommandConversations { uid: uid.into() };
    match nodes.request_wait(node, uid, request) {
        Reply::Conversations(rows) => rows,
        other => panic!("{other:?}"),
    }
}

fn positions(nodes: &mut Nodes, node: usize, uid: &str) -> Vec<u64> {
    rows(nodes, node, uid).iter().map(|(_, row)| row.read_to).collect()
}

fn members(nodes: &mut Nodes, change: ListChange, uids: &[&str]) {
    let uids: Vec<Name> = uids.iter().map(|uid| Name::from(*uid)).collect();
    let channel = ChannelId::new("g", 2);
    let request = Request::ChangeList { channel, list: List::Members, change, uids };
    assert_eq!(nodes.request_wait(0, "g", request), Reply::Done);
}

#[test]
fn every_member_has_cursor_when_send_is_acknowledged() {
    let mut nodes = four_nodes();
    let names: Vec<String> = (0..40).map(|n| format!("u{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    nodes.create_group("g", &names);
    let channel = ChannelId::new("g____cmd", 2);
    assert_eq!(command(&mut nodes, 3, &channel, "u0", "1"), 1);
    for (n, name) in names.iter().enumerate() {
        let own = u64::from(n == 0);
        assert_eq!(positions(&mut nodes, n % 4, name), [own], "{name}");
    }
    assert_eq!(positions(&mut nodes, 0, "stranger"), [0; 0]);
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn recipients_are_members_at_send_time() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob"]);
    let channel = ChannelId::new("g____cmd", 2);
    let mut last = 0;
    let mut next = |nodes: &mut Nodes| {
        last = command(nodes, 0, &channel, "____system", &format!("{last}"));
        last
    };
    assert_eq!((next(&mut nodes), next(&mut nodes)), (1, 2));
    members(&mut nodes, ListChange::Add, &["late"]);
    assert_eq!(next(&mut nodes), 3);
    assert_eq!(
        (positions(&mut nodes, 0, "bob"), positions(&mut nodes, 0, "late")),
        (vec![0], vec![2])
    );

    members(&mut nodes, ListChange::Remove, &["bob"]);
    assert_eq!(positions(&mut nodes, 0, "bob"), [0; 0]);
    assert_eq!(next(&mut nodes), 4);
    assert_eq!(positions(&mut nodes, 0, "bob"), [0; 0]);
    members(&mut nodes, ListChange::Add, &["bob"]);
    assert_eq!(next(&mut nodes), 5);
    assert_eq!(positions(&mut nodes, 0, "bob"), [4]);

    for (change, named) in [(ListChange::Set, "ann"), (ListChange::Clear, "")] {
        members(&mut nodes, ListChange::Add, &["bob", "late"]);
        next(&mut nodes);
        let named: &[&str] = if named.is_empty() { &[] } else { &[named] };
        members(&mut nodes, change, named);
        next(&mut nodes);
        for uid in ["bob", "late"] {
            assert_eq!(positions(&mut nodes, 0, uid), [0; 0], "{uid} after {change:?}");
        }
    }
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn cursor_is_recreated_after_concurrent_rejoin() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob"]);
    let channel = ChannelId::new("g____cmd", 2);
    nodes.hold_commits = true;
    let first = nodes.request(0, Target::Id(channel.id.clone()), send(&channel, "ann", "1"));
    nodes.run();
    let list = |change| Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change,
        uids: vec!["bob".into()],
    };
    let changes = [ListChange::Remove, ListChange::Add]
        .map(|change| nodes.request(0, Target::Id("g".into()), list(change)));
    nodes.run();
    nodes.release_commits();
    nodes.run();
    assert!(matches!(nodes.take_reply(first), Some(Reply::Sent { seq: 1, .. })));
    assert_eq!(
        changes.map(|token| nodes.take_reply(token)),
        [Some(Reply::Done), Some(Reply::Done)]
    );
    assert_eq!(command(&mut nodes, 0, &channel, "ann", "2"), 2);
    let [read_to] = positions(&mut nodes, 0, "bob")[..] else { panic!("bob has no row") };
    assert!(read_to < 2, "the second command is for bob");
}

#[test]
fn cursors_are_rewritten_only_by_new_leader() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob", "eve"]);
    let (base, channel) = (ChannelId::new("g", 2), ChannelId::new("g____cmd", 2));
    let raft_group = nodes.raft_group_of(&base.id);
    assert_eq!(command(&mut nodes, 0, &channel, "ann", "a1"), 1);
    // The sender's second message ensures its own cursor. After that, no cursor is written.
    assert_eq!(command(&mut nodes, 0, &channel, "ann", "a2"), 2);
    nodes.advance(2_000);
    let written = nodes.log_len(raft_group);
    for n in 3..20 {
        assert_eq!(command(&mut nodes, 0, &channel, ["ann", "bob"][n % 2], &format!("{n}")), {
            u64::try_from(n).unwrap()
        });
    }
    if nodes.raft_group_of(&channel.id) != raft_group {
        nodes.advance(2_000);
        assert_eq!(nodes.log_len(raft_group), written, "no entry for the rows");
    }
    for next in [1, 2, 0] {
        nodes.lead(raft_group, next);
        nodes.run();
        members(&mut nodes, ListChange::Remove, &["eve"]);
        members(&mut nodes, ListChange::Add, &["eve", "kim"]);
        let seq = command(&mut nodes, next, &channel, "eve", &format!("e{next}"));
        assert!(seq > 19);
        assert_eq!(positions(&mut nodes, 3, "kim"), [19]);
        assert_eq!(positions(&mut nodes, 3, "eve"), [seq]);
        assert_eq!(positions(&mut nodes, 3, "ann"), [1], "the first command was its own");
    }
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn concurrent_sends_share_cursor_creation() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob"]);
    let channel = ChannelId::new("g____cmd", 2);
    let tokens: Vec<_> = (0..20)
        .map(|n| {
            let request = send(&channel, "ann", &format!("{n}"));
            nodes.request(n % 4, Target::Id(channel.id.clone()), request)
        })
        .collect();
    nodes.run();
    for token in tokens {
        let response = nodes.take_reply(token);
        assert!(matches!(response, Some(Reply::Sent { code: Code::Success, .. })), "{response:?}");
    }
    assert_eq!(positions(&mut nodes, 1, "bob"), [0]);
}

#[test]
fn permissions_and_cursors_depend_on_channel_type() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let (ann, eve) = (nodes.connect(0, "ann"), nodes.connect(1, "eve"));
    assert_eq!(nodes.send_wait(eve, "g____cmd", 2, "1").0, 3);
    assert_eq!(nodes.send_wait(ann, "g____cmd", 2, "2"), (1, 1));
    let pair = ChannelId::new(format!("{}____cmd", person_channel("ann", "eve")), 1);
    assert_eq!(command(&mut nodes, 2, &pair, "eve", "3"), 1);
    assert_eq!(positions(&mut nodes, 0, "eve"), [1]);
    assert_eq!(rows(&mut nodes, 0, "ann").len(), 2);
    for kind in [7, 8, 9] {
        let channel = ChannelId::new("x____cmd", kind);
        assert_eq!(command(&mut nodes, 2, &channel, "eve", "4"), 1);
    }
    assert_eq!(rows(&mut nodes, 0, "eve").len(), 1);
}

#[test]
fn fetch_is_acknowledged_across_nodes_and_failover() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob"]);
    nodes.create_group("h", &["ann", "bob"]);
    let (g, h) = (ChannelId::new("g____cmd", 2), ChannelId::new("h____cmd", 2));
    for n in 1..=3 {
        command(&mut nodes, 0, &g, "ann", &format!("g{n}"));
        command(&mut nodes, 0, &h, "ann", &format!("h{n}"));
    }
    let uid: Name = "bob".into();
    let mark_fetched = |nodes: &mut Nodes, node, positions| {
        let request = Request::MarkFetched { uid: uid.clone(), positions };
        assert_eq!(nodes.request_wait(node, &uid, request), Reply::Done);
    };
    let take = |nodes: &mut Nodes, node| {
        let request = Request::AckFetched { uid: uid.clone() };
        assert_eq!(nodes.request_wait(node, &uid, request), Reply::Done);
    };
    take(&mut nodes, 3);
    assert_eq!(positions(&mut nodes, 1, "bob"), [0, 0]);
    mark_fetched(&mut nodes, 0, vec![(g.clone(), 2), (h.clone(), 3)]);
    // Each fetch replaces the previous one.
    mark_fetched(&mut nodes, 1, vec![(g.clone(), 1)]);
    let raft_group = nodes.raft_group_of("bob");
    let next = (nodes.leaders[&raft_group] + 1) % 3;
    nodes.lead(raft_group, next);
    nodes.run();
    take(&mut nodes, 2);
    assert_eq!(positions(&mut nodes, 3, "bob"), [1, 0]);
    take(&mut nodes, 0);
    assert_eq!(positions(&mut nodes, 3, "bob"), [1, 0]);
    // A master device's RECVACK only advances an existing cursor, and skips no message.
    let unknown = ChannelId::new("x____cmd", 2);
    for (channel, seq, expected) in
        [(&h, 2, [1, 0]), (&h, 1, [1, 1]), (&h, 2, [1, 2]), (&h, 1, [1, 2]), (&unknown, 1, [1, 2])]
    {
        let request = Request::AckNextCommand { uid: uid.clone(), channel: channel.clone(), seq };
        assert_eq!(nodes.request_wait(1, &uid, request), Reply::Done);
        assert_eq!(positions(&mut nodes, 0, "bob"), expected);
    }
    // A sync skips expired messages.
    let skip = Request::AckCommand { uid: uid.clone(), channel: g.clone(), seq: 3 };
    assert_eq!(nodes.request_wait(1, &uid, skip), Reply::Done);
    assert_eq!(positions(&mut nodes, 0, "bob"), [3, 2]);
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn ack_waits_for_member_cursors() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob"]);
    let channel = ChannelId::new("g____cmd", 2);
    nodes.hold_commits = true;
    let token = nodes.request(0, Target::Id(channel.id.clone()), send(&channel, "ann", "1"));
    nodes.run();
    assert_eq!(nodes.take_reply(token), None);
    nodes.release_commits();
    nodes.run();
    assert!(matches!(nodes.take_reply(token), Some(Reply::Sent { seq: 1, .. })));
    assert_eq!(positions(&mut nodes, 2, "bob"), [0]);
}
