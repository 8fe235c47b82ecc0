//! System accounts in a cluster: an acknowledged change is in effect on every node.

use crate::nodes::Nodes;
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, Name},
    },
    request::{Failure, Reply, Request, Target},
    shard::{METADATA_GROUP, SYSTEM_UID_PREFIX},
};

fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn change(nodes: &mut Nodes, node: usize, add: bool, uids: &[&str]) -> Option<Reply> {
    let uids: Vec<Name> = uids.iter().map(|uid| Name::from(*uid)).collect();
    let request = Request::ChangeSystemAccounts { add, uids };
    let token = nodes.request(node, Target::RaftGroup(METADATA_GROUP), request);
    nodes.run();
    nodes.take_reply(token)
}

fn listed(nodes: &mut Nodes, node: usize) -> Vec<String> {
    let request = Request::ReadClusterKeys { prefix: SYSTEM_UID_PREFIX.to_owned() };
    let token = nodes.request(node, Target::RaftGroup(METADATA_GROUP), request);
    nodes.run();
    let Some(Reply::ClusterKeys(keys)) = nodes.take_reply(token) else { panic!("no list") };
    keys.into_iter().map(|(key, _)| key[SYSTEM_UID_PREFIX.len()..].to_owned()).collect()
}

#[test]
fn acknowledged_change_applies_on_every_node() {
    let mut nodes = four_nodes();
    let boss = nodes.connect(3, "boss");
    let groups: Vec<String> = (0..16).map(|n| format!("g{n}")).collect();
    for group in &groups {
        nodes.create_group(group, &["ann"]);
        assert_eq!(nodes.send_wait(boss, group, 2, "a").0, 3);
    }
    for (add, reason) in [(true, 1), (false, 3), (true, 1)] {
        assert_eq!(change(&mut nodes, 1, add, &["boss"]), Some(Reply::Done));
        for group in &groups {
            let number = format!("{add}");
            let number = if reason == 3 { format!("{number} refused") } else { number };
            assert_eq!(nodes.send_wait(boss, group, 2, &number).0, reason, "{group}");
        }
    }
    assert_eq!(listed(&mut nodes, 2), ["boss"]);
}

#[test]
fn system_account_deny_list_is_ignored() {
    let mut nodes = four_nodes();
    let ann = nodes.connect(0, "ann");
    let deny = Request::ChangeList {
        channel: ChannelId::new("boss", 1),
        list: List::Deny,
        change: ListChange::Add,
        uids: vec!["ann".into()],
    };
    assert_eq!(nodes.request_wait(0, "boss", deny), Reply::Done);
    assert_eq!(nodes.send_wait(ann, "boss", 1, "1").0, 4);
    assert_eq!(change(&mut nodes, 2, true, &["boss", "other"]), Some(Reply::Done));
    assert_eq!(nodes.send_wait(ann, "boss", 1, "2").0, 1);
    assert_eq!(change(&mut nodes, 2, false, &["boss"]), Some(Reply::Done));
    assert_eq!(nodes.send_wait(ann, "boss", 1, "3").0, 4);
}

#[test]
fn unreachable_node_delays_reply_until_declared_dead() {
    let mut nodes = four_nodes();
    nodes.lead(METADATA_GROUP, 0);
    nodes.run();
    nodes.cut(0, 3);
    assert_eq!(change(&mut nodes, 0, true, &["boss"]), None, "node 3 may not know");
    nodes.advance(1_600);
    // The leader has declared the node dead, and updates it as soon as it returns.
    nodes.heal_all();
    nodes.run();
    assert_eq!(change(&mut nodes, 0, true, &["boss"]), Some(Reply::Done));
    let boss = nodes.connect(3, "boss");
    nodes.create_group("g", &["ann"]);
    assert_eq!(nodes.send_wait(boss, "g", 2, "a").0, 1);
}

#[test]
fn list_survives_restart_and_failover() {
    let mut nodes = four_nodes();
    assert_eq!(change(&mut nodes, 0, true, &["boss"]), Some(Reply::Done));
    for node in 0..3 {
        nodes.kill(node);
        nodes.transfer_leadership_from(node);
        nodes.run();
        nodes.start(node);
        nodes.heal_all();
        nodes.advance(3_000);
        let boss = nodes.connect(node, "boss");
        for n in 0..8 {
            let group = format!("g{n}");
            nodes.create_group(&group, &["ann"]);
            assert_eq!(nodes.send_wait(boss, &group, 2, &format!("{node} {n}")).0, 1);
        }
    }
    assert!(nodes.replicas_agree());
}

#[test]
fn account_count_is_limited() {
    let mut nodes = four_nodes();
    let uids: Vec<String> = (0..10_000).map(|n| format!("u{n:05}")).collect();
    let uids: Vec<&str> = uids.iter().map(String::as_str).collect();
    assert_eq!(change(&mut nodes, 0, true, &uids), Some(Reply::Done));
    let reply = change(&mut nodes, 0, true, &["one more"]);
    assert_eq!(reply, Some(Reply::Failed(Failure::TooLarge)));
    assert_eq!(change(&mut nodes, 0, false, &uids), Some(Reply::Done));
    assert_eq!(change(&mut nodes, 0, true, &["one more"]), Some(Reply::Done));
}
