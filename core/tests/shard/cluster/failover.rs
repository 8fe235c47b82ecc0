//! Sends and pushes across nodes during link failures and leader changes.

use crate::{nodes::Nodes, world::api_message};
use jindou_core::{
    model::id::{ChannelId, RaftGroupId, person_channel},
    request::{Reply, Request, Target},
};

/// Three replicas with different shard counts, and a node without replicas.
pub(super) fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

pub(super) fn seqs(recvs: &[(String, u64)]) -> Vec<u64> {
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
    // After 700 ms, the node would count as cut off and disconnect Kim.
    nodes.advance(650);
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
        let message = api_message(ChannelId::new(&*groups[n], 2), "api", number, "hi");
        let send = Request::Send(Box::new(message));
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
