//! Client guarantees across nodes during link failures and leader changes.

use crate::nodes::{Nodes, node_id};
use jindou_core::{
    channel_info::{List, ListChange},
    id::{ChannelId, ShardId, person_channel},
    request::{ApiSend, ClusterWrite, Failure, Reply, Request, Target},
    shard::CLUSTER_SLOT,
};

/// Three replicas with different shard counts, and a node without replicas.
fn four() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
    recvs.iter().map(|(_, seq)| *seq).collect()
}

#[test]
fn people_on_four_nodes_chat() {
    let mut nodes = four();
    let names = ["ann", "bob", "eve", "kim"];
    let clients: Vec<_> = (0..4).map(|n| nodes.connect(n, names[n])).collect();
    nodes.group("g", &names);
    for (n, client) in clients.iter().enumerate() {
        nodes.send(*client, "g", 2, &format!("{n}"));
        nodes.send(*client, names[(n + 1) % 4], 1, &format!("p{n}"));
        nodes.run();
    }
    for (n, client) in (1..).zip(&clients) {
        let (acks, recvs) = nodes.listen(*client);
        let seqs: Vec<(u64, u64)> = acks.iter().map(|ack| (ack.1, ack.2)).collect();
        assert!(seqs.contains(&(1, n)) && seqs.contains(&(1, 1)), "{acks:?}");
        assert_eq!(recvs.len(), 3 + 1);
    }
    nodes.advance(2_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn pipelined_sends_keep_their_order_through_changes_of_leader() {
    for kill in [false, true] {
        let mut nodes = Nodes::new(&[2, 2, 2, 2], 3, 8);
        let (ann, bob) = (nodes.connect(3, "ann"), nodes.connect(3, "bob"));
        let channel = ChannelId::new(person_channel("ann", "bob"), 1);
        let slot = nodes.slot_of(&channel.id);
        nodes.lead(slot, 0);
        nodes.run();
        let mut want = Vec::new();
        for n in 0..300u64 {
            nodes.send(ann, "bob", 1, &format!("n{n:03}"));
            want.push(format!("n{n:03}"));
            if n % 7 == 0 {
                nodes.turn(2);
            }
            if n == 100 {
                nodes.lead(slot, 1);
            }
            if n == 200 {
                if kill {
                    nodes.kill(1);
                    nodes.turn(1);
                    nodes.lead_elsewhere(1);
                } else {
                    nodes.lead(slot, 2);
                }
            }
        }
        nodes.advance(3_000);
        let (acks, _) = nodes.listen(ann);
        let got: Vec<(String, u64, u64)> =
            (1..).zip(&want).map(|(seq, id)| (id.clone(), 1, seq)).collect();
        assert_eq!(acks, got);
        assert_eq!(nodes.stored(&channel), want);
        let (_, recvs) = nodes.listen(bob);
        assert_eq!(seqs(&recvs), (1..=300).collect::<Vec<u64>>());
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn a_cut_link_delays_and_loses_nothing() {
    let mut nodes = four();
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
        let (acks, recvs) = nodes.listen(client);
        let own: Vec<_> = acks.iter().filter(|ack| ack.0.starts_with(name)).collect();
        assert_eq!(own.len(), 19, "{acks:?}");
        assert!(own.iter().all(|ack| ack.1 == 1));
        assert!(own.windows(2).all(|pair| pair[0].2 < pair[1].2));
        assert_eq!(recvs.len(), if name == "a" { 19 } else { 20 });
        assert!(recvs.windows(2).all(|pair| pair[0].1 < pair[1].1), "{recvs:?}");
    }
}

#[test]
fn no_push_is_lost_when_a_home_moves() {
    let mut nodes = four();
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(3, "kim"));
    let home = nodes.slot_of("kim");
    let mut next = 0;
    for node in [1, 2, 0, 1, 0, 2] {
        for _ in 0..5 {
            next += 1;
            nodes.send(ann, "kim", 1, &format!("{next}"));
            nodes.turn(1);
        }
        nodes.lead(home, node);
    }
    nodes.advance(3_000);
    let (_, recvs) = nodes.listen(kim);
    assert_eq!(seqs(&recvs), (1..=next).collect::<Vec<u64>>());
    let online = nodes.ask_wait(1, "kim", Request::Online { uids: vec!["kim".into()] });
    assert!(matches!(&online, Reply::Online(items) if items.len() == 1), "{online:?}");
}

#[test]
fn what_a_dead_leader_has_stored_is_delivered_by_the_next() {
    let mut nodes = four();
    let (ann, kim) = (nodes.connect(3, "ann"), nodes.connect(3, "kim"));
    let channel = ChannelId::new(person_channel("ann", "kim"), 1);
    let slot = nodes.slot_of(&channel.id);
    nodes.lead(slot, 1);
    nodes.lead(nodes.slot_of("kim"), 1);
    nodes.run();
    nodes.send_wait(ann, "kim", 1, "0");
    nodes.send(ann, "kim", 1, "1");
    // Stop once the message is replicated, before the leader delivers it.
    while nodes.stored(&channel).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.lead_elsewhere(1);
    nodes.advance(3_000);
    let (acks, _) = nodes.listen(ann);
    assert_eq!(acks.iter().map(|ack| (ack.1, ack.2)).collect::<Vec<_>>(), [(1, 2)]);
    let (_, recvs) = nodes.listen(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn who_left_since_gets_what_was_sent_before_also_from_the_next_leader() {
    let mut nodes = four();
    let (ann, kim) = (nodes.connect(0, "ann"), nodes.connect(3, "kim"));
    nodes.group("g", &["ann", "kim"]);
    for id in ["g", "kim"] {
        nodes.lead(nodes.slot_of(id), 1);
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
    nodes.ask_wait(0, "g", leave);
    nodes.kill(1);
    nodes.lead_elsewhere(1);
    nodes.advance(3_000);
    let (_, recvs) = nodes.listen(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn members_who_have_left_memory_get_what_a_dead_leader_has_stored() {
    let mut nodes = four();
    for node in 0..3 {
        nodes.set(node, |all| all.cache_size_max = 1);
    }
    let (ann, kim) = (nodes.connect(3, "ann"), nodes.connect(3, "kim"));
    nodes.group("g", &["ann", "kim"]);
    nodes.lead(nodes.slot_of("g"), 1);
    nodes.run();
    nodes.send_wait(ann, "g", 2, "0");
    nodes.send(ann, "g", 2, "1");
    while nodes.stored(&ChannelId::new("g", 2)).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.lead_elsewhere(1);
    nodes.advance(3_000);
    let (_, recvs) = nodes.listen(kim);
    assert_eq!(seqs(&recvs), [1, 2]);
}

#[test]
fn the_second_leader_of_a_term_is_found_by_those_who_heard_of_the_first() {
    let mut nodes = four();
    nodes.group("g", &["ann"]);
    let slot = nodes.slot_of("g");
    nodes.lead(slot, 0);
    nodes.run();
    nodes.outbid(slot, 1);
    nodes.run();
    for node in 0..4 {
        let members = Request::ReadList { channel: ChannelId::new("g", 2), list: List::Members };
        let reply = nodes.ask_wait(node, "g", members);
        assert!(matches!(&reply, Reply::List(items) if items.len() == 1), "{node}: {reply:?}");
    }
}

/// The reply to a removal is lost, another caller reverses the change, and the removal is then
/// retried on the next leader.
#[test]
fn a_change_that_is_asked_of_two_leaders_is_made_once() {
    let mut nodes = four();
    let channel = ChannelId::new("g", 2);
    nodes.group("g", &["ann", "kim"]);
    let slot = nodes.slot_of("g");
    nodes.lead(slot, 0);
    nodes.advance(1_000);
    let change = |change| Request::ChangeList {
        channel: channel.clone(),
        list: List::Members,
        change,
        uids: vec!["kim".into()],
    };
    let members = |nodes: &mut Nodes| {
        let request = Request::ReadList { channel: channel.clone(), list: List::Members };
        let reply = nodes.ask_wait(1, "g", request);
        let Reply::List(items) = reply else { panic!("{reply:?}") };
        items.len()
    };
    nodes.hold_commits = true;
    let removal = nodes.ask(3, Target::Id("g".into()), change(ListChange::Remove));
    nodes.run();
    nodes.cut(0, 3);
    nodes.release_commits();
    nodes.run();
    assert_eq!(members(&mut nodes), 1);
    assert!(nodes.answer(removal).is_none());
    assert!(matches!(nodes.ask_wait(1, "g", change(ListChange::Add)), Reply::Done));
    nodes.lead(slot, 1);
    nodes.advance(1_000);
    assert!(matches!(nodes.answer(removal), Some(Reply::Done)));
    assert_eq!(members(&mut nodes), 2);
}

#[test]
fn a_request_is_repeated_until_the_slot_has_a_leader_again() {
    let mut nodes = four();
    nodes.group("g", &["ann"]);
    let slot = nodes.slot_of("g");
    nodes.lead(slot, 1);
    nodes.run();
    nodes.kill(1);
    let change = Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change: ListChange::Add,
        uids: vec!["bob".into()],
    };
    let writes = nodes.ask(3, Target::Id("g".into()), change);
    let channel = ChannelId::new("g", 2);
    let reads = nodes.ask(3, Target::Slot(slot), Request::LastSeq { channel });
    let lost = nodes.ask(3, Target::Node(node_id(1), ShardId(0)), Request::Vars);
    let here = nodes.ask(3, Target::Node(node_id(2), ShardId(2)), Request::Vars);
    nodes.advance(500);
    assert!(nodes.answer(writes).is_none() && nodes.answer(reads).is_none());
    assert!(matches!(nodes.answer(lost), Some(Reply::Failed(Failure::NoLeader))));
    assert!(matches!(nodes.answer(here), Some(Reply::Vars(_))));
    nodes.lead_elsewhere(1);
    nodes.advance(500);
    assert!(matches!(nodes.answer(writes), Some(Reply::Done)));
    assert!(matches!(nodes.answer(reads), Some(Reply::LastSeq(0))));
}

#[test]
fn the_clusters_keys_are_known_everywhere() {
    let mut nodes = four();
    let write = |key: &str, value: &str, if_absent| ClusterWrite {
        key: key.into(),
        value: value.into(),
        if_absent,
    };
    let entries = vec![write("a/1", "x", true), write("a/1", "y", true), write("a/2", "z", false)];
    let request = Request::WriteClusterKeys { entries };
    let token = nodes.ask(3, Target::Slot(CLUSTER_SLOT), request);
    nodes.run();
    assert!(matches!(nodes.answer(token), Some(Reply::Done)));
    let entries = vec![write("a/2", "", false), write("b", "w", false)];
    nodes.ask(2, Target::Slot(CLUSTER_SLOT), Request::WriteClusterKeys { entries });
    nodes.run();
    let prefix = "a/".to_owned();
    let token = nodes.ask(1, Target::Slot(CLUSTER_SLOT), Request::ReadClusterKeys { prefix });
    nodes.run();
    let Some(Reply::ClusterKeys(keys)) = nodes.answer(token) else { panic!("no keys") };
    assert_eq!(keys, [("a/1".to_owned(), "x".as_bytes().into())]);
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "a/1".to_owned())], "x");
        assert_eq!(nodes.keys[&(node, "a/2".to_owned())], "");
    }
}

#[test]
fn a_list_of_the_cluster_keeps_the_newest() {
    let mut nodes = four();
    for value in ["a", "b", "c"] {
        let (list, value) = ("list/".to_owned(), value.into());
        let request = Request::AppendClusterKey { list, value, count_max: 2 };
        let token = nodes.ask(3, Target::Slot(CLUSTER_SLOT), request);
        nodes.run();
        assert!(matches!(nodes.answer(token), Some(Reply::Done)));
    }
    let numbered =
        |number: u64, value: &str| [number.to_le_bytes().as_slice(), value.as_bytes()].concat();
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "list/0".to_owned())], numbered(2, "b"));
        assert_eq!(nodes.keys[&(node, "list/1".to_owned())], numbered(3, "c"));
    }
}

#[test]
fn without_a_lease_nothing_is_read() {
    let mut nodes = four();
    nodes.group("g", &["ann"]);
    let slot = nodes.slot_of("g");
    nodes.lease(slot, 0);
    let reads =
        nodes.ask(3, Target::Id("g".into()), Request::ReadInfo { channel: ChannelId::new("g", 2) });
    let writes =
        nodes.ask(3, Target::Id("g".into()), Request::Disband { channel: ChannelId::new("g", 2) });
    nodes.advance(300);
    assert!(nodes.answer(reads).is_none());
    assert!(matches!(nodes.answer(writes), Some(Reply::Done)), "writes need no lease");
    nodes.lease(slot, u64::MAX);
    nodes.advance(100);
    assert!(matches!(nodes.answer(reads), Some(Reply::Info(Some(info))) if info.disband));
}

/// A person channel's first message is acknowledged once both conversations exist. Here one of them
/// is in a Raft group whose leader is elected but not yet serving.
#[test]
fn a_row_for_a_leader_that_does_not_lead_yet_is_taken_when_it_does() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 64);
    let ann = nodes.connect(0, "ann");
    let _kim = nodes.connect(1, "kim");
    let slot = nodes.slot_of("ann");
    assert_ne!(slot, nodes.slot_of("kim"));
    let next = (nodes.leaders[&slot] + 1) % 3;
    nodes.elect(slot, next);
    nodes.run();
    nodes.send(ann, "kim", 1, "hi");
    nodes.advance(50);
    assert!(nodes.listen(ann).0.is_empty(), "the outbox row is not applied yet");
    nodes.serve(slot);
    nodes.run();
    assert_eq!(nodes.listen(ann).0.len(), 1);
}

#[test]
fn recipients_that_came_with_a_send_are_known_to_the_next_leader() {
    let mut nodes = four();
    let kim = nodes.connect(3, "kim");
    let channel = ChannelId::new("temp", 8);
    let slot = nodes.slot_of("temp");
    nodes.lead(slot, 1);
    nodes.run();
    let send = |number: &str| {
        Request::Send(Box::new(ApiSend {
            channel: channel.clone(),
            shown: None,
            from: "ann".into(),
            client_msg_no: number.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: Some(vec!["kim".into()]),
            payload: b"hi".as_slice().into(),
        }))
    };
    assert!(matches!(nodes.ask_wait(3, "temp", send("0")), Reply::Sent { seq: 1, .. }));
    let token = nodes.ask(3, Target::Id("temp".into()), send(""));
    while nodes.stored(&channel).len() < 2 {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.lead_elsewhere(1);
    nodes.advance(3_000);
    let answer = nodes.answer(token);
    assert!(
        matches!(answer, Some(Reply::Sent { seq: 2, .. })),
        "stored once even without a client_msg_no: {answer:?}"
    );
    assert_eq!(seqs(&nodes.listen(kim).1), [1, 2]);
}

/// Each node leads one channel and owns the presence of a user connected to the other node. Pushes
/// therefore queue behind the other channel's delivery batches, which themselves wait for pushes.
#[test]
fn two_homes_do_not_wait_for_each_other() {
    let mut nodes = Nodes::new(&[1, 1], 2, 8);
    let names = ["ann", "bob"];
    let clients = [nodes.connect(0, "ann"), nodes.connect(1, "bob")];
    let groups: Vec<String> = (0..2)
        .map(|n| {
            let mut ids = (0..).map(|k| format!("g{n}-{k}"));
            ids.find(|id| !names.iter().any(|uid| nodes.slot_of(uid) == nodes.slot_of(id))).unwrap()
        })
        .collect();
    nodes.group(&groups[0], &["ann"]);
    nodes.group(&groups[1], &["bob"]);
    for n in 0..2 {
        nodes.lead(nodes.slot_of(&groups[n]), n);
        nodes.lead(nodes.slot_of(names[n]), 1 - n);
    }
    nodes.advance(1_000);
    let send = |nodes: &mut Nodes, n: usize, number: &str| {
        let send = Request::Send(Box::new(ApiSend {
            channel: ChannelId::new(&*groups[n], 2),
            shown: None,
            from: "api".into(),
            client_msg_no: number.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: None,
            payload: b"hi".as_slice().into(),
        }));
        nodes.ask(n, Target::Id(groups[n].as_str().into()), send)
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
        assert_eq!(seqs(&nodes.listen(client).1), (1..=20).collect::<Vec<u64>>());
    }
}

/// Redelivery never echoes a message to its sender, however much traffic the session has had since.
#[test]
fn a_sender_never_gets_its_own_messages() {
    let mut nodes = Nodes::new(&[2, 2, 2, 2], 3, 8);
    let (ann, bob) = (nodes.connect(3, "ann"), nodes.connect(2, "bob"));
    nodes.group("g", &["ann", "bob"]);
    let slot = nodes.slot_of("g");
    nodes.lead(slot, 1);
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
    nodes.lead_elsewhere(1);
    nodes.advance(5_000);
    nodes.heal_all();
    nodes.advance(2_000);
    let stored = nodes.stored(&ChannelId::new("g", 2));
    assert_eq!(stored.len(), 800);
    for (client, own) in [(ann, "a"), (bob, "b")] {
        let numbered = (1..).zip(&stored);
        let want: Vec<u64> =
            numbered.filter(|(_, n)| !n.starts_with(own)).map(|(s, _)| s).collect();
        let mut got = seqs(&nodes.listen(client).1);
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
fn killed_nodes_leave_nothing_undone() {
    let mut nodes = Nodes::new(&[2, 2, 2], 3, 16);
    let names: Vec<String> = (0..9).map(|n| format!("w{n}")).collect();
    let mut clients: Vec<_> =
        names.iter().enumerate().map(|(n, name)| nodes.connect(n % 3, name)).collect();
    let members: Vec<&str> = names.iter().map(String::as_str).collect();
    let groups: Vec<String> = (0..8).map(|n| format!("g{n}")).collect();
    for group in &groups {
        nodes.group(group, &members);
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
        nodes.lead_elsewhere(victim);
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
        for slot in 0..16 {
            if slot % 3 == u16::try_from(victim).unwrap() {
                nodes.lead(jindou_core::id::SlotId(slot), victim);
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
        nodes.listen(*client);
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
    for slot in 0..16 {
        let slot = jindou_core::id::SlotId(slot);
        nodes.lead(slot, (nodes.leaders[&slot] + 1) % 3);
    }
    nodes.advance(4_000);
    for client in &clients {
        let (acks, recvs) = nodes.listen(*client);
        assert_eq!((acks.len(), recvs.len()), (1, 8), "{acks:?} {recvs:?}");
    }
}

/// Delivery progress is piggybacked on the next entry, and gets its own entry only if none follows.
#[test]
fn a_slow_chat_takes_an_entry_for_each_message_and_one_at_its_end() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    let (ann, _kim) = (nodes.connect(0, "ann"), nodes.connect(1, "kim"));
    nodes.group("g", &["ann", "kim"]);
    nodes.send_wait(ann, "g", 2, "first");
    nodes.advance(2_000);
    let slot = nodes.slot_of("g");
    let before = nodes.entry_count(slot);
    for number in 0..10 {
        assert_eq!(nodes.send_wait(ann, "g", 2, &number.to_string()).0, 1);
        nodes.advance(250);
    }
    assert_eq!(nodes.entry_count(slot) - before, 10);
    nodes.advance(3_000);
    assert_eq!(nodes.entry_count(slot) - before, 11);
}
