//! Client guarantees across nodes during link failures and leader changes.

use crate::nodes::{Nodes, node_id};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, RaftGroupId, ShardId, person_channel},
    },
    request::{ApiSend, ClusterWrite, Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};

/// Three replicas with different shard counts, and a node without replicas.
fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
    recvs.iter().map(|(_, seq)| *seq).collect()
}

#[test]
fn clients_chat_across_four_nodes() {
    let mut nodes = four_nodes();
    let names = ["ann", "bob", "eve", "kim"];
    let clients: Vec<_> = (0..4).map(|n| nodes.connect(n, names[n])).collect();
    nodes.create_group("g", &names);
    for (n, client) in clients.iter().enumerate() {
        nodes.send(*client, "g", 2, &format!("{n}"));
        nodes.send(*client, names[(n + 1) % 4], 1, &format!("p{n}"));
        nodes.run();
    }
    for (n, client) in (1..).zip(&clients) {
        let (acks, recvs) = nodes.receive(*client);
        let seqs: Vec<(u64, u64)> = acks.iter().map(|ack| (ack.1, ack.2)).collect();
        assert!(seqs.contains(&(1, n)) && seqs.contains(&(1, 1)), "{acks:?}");
        assert_eq!(recvs.len(), 3 + 1);
    }
    nodes.advance(2_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn pipelined_sends_stay_ordered_through_failover() {
    for kill in [false, true] {
        let mut nodes = Nodes::new(&[2, 2, 2, 2], 3, 8);
        let (ann, bob) = (nodes.connect(3, "ann"), nodes.connect(3, "bob"));
        let channel = ChannelId::new(person_channel("ann", "bob"), 1);
        let raft_group = nodes.raft_group_of(&channel.id);
        nodes.lead(raft_group, 0);
        nodes.run();
        let mut want = Vec::new();
        for n in 0..300u64 {
            nodes.send(ann, "bob", 1, &format!("n{n:03}"));
            want.push(format!("n{n:03}"));
            if n % 7 == 0 {
                nodes.turn(2);
            }
            if n == 100 {
                nodes.lead(raft_group, 1);
            }
            if n == 200 {
                if kill {
                    nodes.kill(1);
                    nodes.turn(1);
                    nodes.transfer_leadership_from(1);
                } else {
                    nodes.lead(raft_group, 2);
                }
            }
        }
        nodes.advance(3_000);
        let (acks, _) = nodes.receive(ann);
        let got: Vec<(String, u64, u64)> =
            (1..).zip(&want).map(|(seq, id)| (id.clone(), 1, seq)).collect();
        assert_eq!(acks, got);
        assert_eq!(nodes.stored(&channel), want);
        let (_, recvs) = nodes.receive(bob);
        assert_eq!(seqs(&recvs), (1..=300).collect::<Vec<u64>>());
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn link_cut_loses_no_messages() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(3, "kim"));
    nodes.send_wait(ann, "kim", 1, "0");
    for other in 0..3 {
        nodes.cut(other, 3);
    }
    for n in 1..20 {
        nodes.send(ann, "kim", 1, &format!("a{n}"));
        nodes.send(kim, "ann", 1, &format!("k{n}"));
        nodes.turn(1);
    }
    nodes.advance(1_000);
    for other in 0..3 {
        nodes.heal(other, 3);
    }
    nodes.advance(1_000);
    for (client, name) in [(ann, "a"), (kim, "k")] {
        let (acks, recvs) = nodes.receive(client);
        let own: Vec<_> = acks.iter().filter(|ack| ack.0.starts_with(name)).collect();
        assert_eq!(own.len(), 19, "{acks:?}");
        assert!(own.iter().all(|ack| ack.1 == 1));
        assert!(own.windows(2).all(|pair| pair[0].2 < pair[1].2));
        assert_eq!(recvs.len(), if name == "a" { 19 } else { 20 });
        assert!(recvs.windows(2).all(|pair| pair[0].1 < pair[1].1), "{recvs:?}");
    }
}

#[test]
fn presence_owner_change_loses_no_push() {
    let mut nodes = four_nodes();
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(3, "kim"));
    let owner = nodes.raft_group_of("kim");
    let mut next = 0;
    for node in [1, 2, 0, 1, 0, 2] {
        for _ in 0..5 {
            next += 1;
            nodes.send(ann, "kim", 1, &format!("{next}"));
            nodes.turn(1);
        }
        nodes.lead(owner, node);
    }
    nodes.advance(3_000);
    let (_, recvs) = nodes.receive(kim);
    assert_eq!(seqs(&recvs), (1..=next).collect::<Vec<u64>>());
    let online = nodes.request_wait(1, "kim", Request::Online { uids: vec!["kim".into()] });
    assert!(matches!(&online, Reply::Online(items) if items.len() == 1), "{online:?}");
}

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
fn second_leader_in_same_term_is_discovered() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.run();
    nodes.lead_in_same_term(raft_group, 1);
    nodes.run();
    for node in 0..4 {
        let members = Request::ReadList { channel: ChannelId::new("g", 2), list: List::Members };
        let reply = nodes.request_wait(node, "g", members);
        assert!(matches!(&reply, Reply::List(items) if items.len() == 1), "{node}: {reply:?}");
    }
}

/// The reply to a removal is lost, another caller reverses the change, and the removal is then
/// retried on the next leader.
#[test]
fn write_retried_on_new_leader_applies_once() {
    let mut nodes = four_nodes();
    let channel = ChannelId::new("g", 2);
    nodes.create_group("g", &["ann", "kim"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.advance(1_000);
    let change = |change| Request::ChangeList {
        channel: channel.clone(),
        list: List::Members,
        change,
        uids: vec!["kim".into()],
    };
    let members = |nodes: &mut Nodes| {
        let request = Request::ReadList { channel: channel.clone(), list: List::Members };
        let reply = nodes.request_wait(1, "g", request);
        let Reply::List(items) = reply else { panic!("{reply:?}") };
        items.len()
    };
    nodes.hold_commits = true;
    let removal = nodes.request(3, Target::Id("g".into()), change(ListChange::Remove));
    nodes.run();
    nodes.cut(0, 3);
    nodes.release_commits();
    nodes.run();
    assert_eq!(members(&mut nodes), 1);
    assert!(nodes.take_reply(removal).is_none());
    assert!(matches!(nodes.request_wait(1, "g", change(ListChange::Add)), Reply::Done));
    nodes.lead(raft_group, 1);
    nodes.advance(1_000);
    assert!(matches!(nodes.take_reply(removal), Some(Reply::Done)));
    assert_eq!(members(&mut nodes), 2);
}

#[test]
fn request_is_retried_until_leader_is_elected() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 1);
    nodes.run();
    nodes.kill(1);
    let change = Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change: ListChange::Add,
        uids: vec!["bob".into()],
    };
    let writes = nodes.request(3, Target::Id("g".into()), change);
    let channel = ChannelId::new("g", 2);
    let reads = nodes.request(3, Target::RaftGroup(raft_group), Request::LastSeq { channel });
    let lost = nodes.request(3, Target::Node(node_id(1), ShardId(0)), Request::Metrics);
    let here = nodes.request(3, Target::Node(node_id(2), ShardId(2)), Request::Metrics);
    nodes.advance(500);
    assert!(nodes.take_reply(writes).is_none() && nodes.take_reply(reads).is_none());
    assert!(matches!(nodes.take_reply(lost), Some(Reply::Failed(Failure::NoLeader))));
    assert!(matches!(nodes.take_reply(here), Some(Reply::Metrics(_))));
    nodes.transfer_leadership_from(1);
    nodes.advance(500);
    assert!(matches!(nodes.take_reply(writes), Some(Reply::Done)));
    assert!(matches!(nodes.take_reply(reads), Some(Reply::LastSeq(0))));
}

#[test]
fn metadata_keys_reach_all_replicas() {
    let mut nodes = four_nodes();
    let write = |key: &str, value: &str, if_absent| ClusterWrite {
        key: key.into(),
        value: value.into(),
        if_absent,
    };
    let entries = vec![write("a/1", "x", true), write("a/1", "y", true), write("a/2", "z", false)];
    let request = Request::WriteClusterKeys { entries };
    let token = nodes.request(3, Target::RaftGroup(METADATA_GROUP), request);
    nodes.run();
    assert!(matches!(nodes.take_reply(token), Some(Reply::Done)));
    let entries = vec![write("a/2", "", false), write("b", "w", false)];
    nodes.request(2, Target::RaftGroup(METADATA_GROUP), Request::WriteClusterKeys { entries });
    nodes.run();
    let prefix = "a/".to_owned();
    let token =
        nodes.request(1, Target::RaftGroup(METADATA_GROUP), Request::ReadClusterKeys { prefix });
    nodes.run();
    let Some(Reply::ClusterKeys(keys)) = nodes.take_reply(token) else { panic!("no keys") };
    assert_eq!(keys, [("a/1".to_owned(), "x".as_bytes().into())]);
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "a/1".to_owned())], "x");
        assert_eq!(nodes.keys[&(node, "a/2".to_owned())], "");
    }
}

#[test]
fn metadata_list_retains_newest_items() {
    let mut nodes = four_nodes();
    for value in ["a", "b", "c"] {
        let (list, value) = ("list/".to_owned(), value.into());
        let request = Request::AppendClusterKey { list, value, count_max: 2 };
        let token = nodes.request(3, Target::RaftGroup(METADATA_GROUP), request);
        nodes.run();
        assert!(matches!(nodes.take_reply(token), Some(Reply::Done)));
    }
    let numbered =
        |number: u64, value: &str| [number.to_le_bytes().as_slice(), value.as_bytes()].concat();
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "list/0".to_owned())], numbered(2, "b"));
        assert_eq!(nodes.keys[&(node, "list/1".to_owned())], numbered(3, "c"));
    }
}

#[test]
fn reads_require_a_lease() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lease(raft_group, 0);
    let reads = nodes.request(
        3,
        Target::Id("g".into()),
        Request::ReadInfo { channel: ChannelId::new("g", 2) },
    );
    let writes = nodes.request(
        3,
        Target::Id("g".into()),
        Request::Disband { channel: ChannelId::new("g", 2) },
    );
    nodes.advance(300);
    assert!(nodes.take_reply(reads).is_none());
    assert!(matches!(nodes.take_reply(writes), Some(Reply::Done)), "writes need no lease");
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(100);
    assert!(matches!(nodes.take_reply(reads), Some(Reply::Info(Some(info))) if info.disband));
}

/// A deposed leader does not know that the sender has become a member.
#[test]
fn rejections_require_a_lease() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let (bob, raft_group) = (nodes.connect(3, "bob"), nodes.raft_group_of("g"));
    nodes.lease(raft_group, 0);
    nodes.send(bob, "g", 2, "1");
    nodes.advance(300);
    assert_eq!(nodes.receive(bob).0, []);
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(1_000);
    assert_eq!(nodes.receive(bob).0, [("1".to_owned(), 3, 0)]);
}

/// A person channel's first message is acknowledged once both conversations exist. Here one of them
/// is in a Raft group whose leader is elected but not yet serving.
#[test]
fn outbox_row_waits_for_leader_to_serve() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 64);
    let ann = nodes.connect(0, "ann");
    let _kim = nodes.connect(1, "kim");
    let raft_group = nodes.raft_group_of("ann");
    assert_ne!(raft_group, nodes.raft_group_of("kim"));
    let next = (nodes.leaders[&raft_group] + 1) % 3;
    nodes.elect(raft_group, next);
    nodes.run();
    nodes.send(ann, "kim", 1, "hi");
    nodes.advance(50);
    assert!(nodes.receive(ann).0.is_empty(), "the outbox row is not applied yet");
    nodes.serve(raft_group);
    nodes.run();
    assert_eq!(nodes.receive(ann).0.len(), 1);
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
            channel: channel.clone(),
            display_channel_id: None,
            from: "ann".into(),
            client_msg_no: number.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: Some(vec!["kim".into()]),
            payload: b"hi".as_slice().into(),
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

/// Each node leads one channel and owns the presence of a user connected to the other node. Pushes
/// therefore queue behind the other channel's delivery batches, which themselves wait for pushes.
#[test]
fn presence_owners_do_not_deadlock() {
    let mut nodes = Nodes::new(&[1, 1], 2, 8);
    let names = ["ann", "bob"];
    let clients = [nodes.connect(0, "ann"), nodes.connect(1, "bob")];
    let groups: Vec<String> = (0..2)
        .map(|n| {
            let mut ids = (0..).map(|k| format!("g{n}-{k}"));
            ids.find(|id| {
                !names.iter().any(|uid| nodes.raft_group_of(uid) == nodes.raft_group_of(id))
            })
            .unwrap()
        })
        .collect();
    nodes.create_group(&groups[0], &["ann"]);
    nodes.create_group(&groups[1], &["bob"]);
    for n in 0..2 {
        nodes.lead(nodes.raft_group_of(&groups[n]), n);
        nodes.lead(nodes.raft_group_of(names[n]), 1 - n);
    }
    nodes.advance(1_000);
    let send = |nodes: &mut Nodes, n: usize, number: &str| {
        let send = Request::Send(Box::new(ApiSend {
            channel: ChannelId::new(&*groups[n], 2),
            display_channel_id: None,
            from: "api".into(),
            client_msg_no: number.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: None,
            payload: b"hi".as_slice().into(),
        }));
        nodes.request(n, Target::Id(groups[n].as_str().into()), send)
    };
    for number in 0..20 {
        for n in 0..2 {
            send(&mut nodes, n, &format!("{number}"));
        }
        nodes.turn(1);
    }
    nodes.advance(1_000);
    assert!(nodes.is_idle(0) && nodes.is_idle(1), "delivery batches are deadlocked");
    for client in clients {
        assert_eq!(seqs(&nodes.receive(client).1), (1..=20).collect::<Vec<u64>>());
    }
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

/// Each node is killed and restarted from its store while all clients send.
#[test]
fn rolling_kills_leave_no_pending_work() {
    let mut nodes = Nodes::new(&[2, 2, 2], 3, 16);
    let names: Vec<String> = (0..9).map(|n| format!("w{n}")).collect();
    let mut clients: Vec<_> =
        names.iter().enumerate().map(|(n, name)| nodes.connect(n % 3, name)).collect();
    let members: Vec<&str> = names.iter().map(String::as_str).collect();
    let groups: Vec<String> = (0..8).map(|n| format!("g{n}")).collect();
    for group in &groups {
        nodes.create_group(group, &members);
    }
    let mut number = 0;
    let mut send = |nodes: &mut Nodes, clients: &[crate::nodes::Client], rounds: usize| {
        for _ in 0..rounds {
            for (n, client) in clients.iter().enumerate() {
                if !nodes.closed.contains(client) {
                    number += 1;
                    nodes.send(
                        *client,
                        &groups[(number + n) % groups.len()],
                        2,
                        &format!("{number}"),
                    );
                }
            }
            nodes.turn(2);
            nodes.tick(20);
        }
    };
    for victim in 0..3 {
        send(&mut nodes, &clients, 20);
        nodes.kill(victim);
        send(&mut nodes, &clients, 10);
        nodes.transfer_leadership_from(victim);
        // One node restarts before it is declared dead.
        if victim == 1 {
            send(&mut nodes, &clients, 10);
        } else {
            send(&mut nodes, &clients, 100);
            // Shorter than the retransmission timeout.
            nodes.advance(2_000);
            for node in (0..3).filter(|node| *node != victim) {
                assert!(nodes.is_idle(node), "node {node} has pending work");
            }
        }
        nodes.start(victim);
        for (n, name) in names.iter().enumerate().filter(|(n, _)| n % 3 == victim) {
            clients[n] = nodes.connect(victim, name);
        }
        send(&mut nodes, &clients, 20);
        for raft_group in 0..16 {
            if raft_group % 3 == u16::try_from(victim).unwrap() {
                nodes.lead(RaftGroupId(raft_group), victim);
            }
        }
    }
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
    for node in 0..3 {
        assert!(nodes.is_idle(node), "node {node} has pending work");
    }
    // Every client gets each new message once, and the next leaders have nothing to redeliver.
    for (n, client) in clients.iter_mut().enumerate() {
        nodes.receive(*client);
        // The session was closed because it missed pushes while its presence owner could not reach
        // it.
        if nodes.closed.contains(client) {
            *client = nodes.connect(n % 3, &names[n]);
        }
    }
    for (n, client) in clients.iter().enumerate() {
        nodes.send(*client, &groups[n % 8], 2, &format!("last{n}"));
    }
    nodes.advance(4_000);
    for raft_group in 0..16 {
        let raft_group = RaftGroupId(raft_group);
        nodes.lead(raft_group, (nodes.leaders[&raft_group] + 1) % 3);
    }
    nodes.advance(4_000);
    for client in &clients {
        let (acks, recvs) = nodes.receive(*client);
        assert_eq!((acks.len(), recvs.len()), (1, 8), "{acks:?} {recvs:?}");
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
