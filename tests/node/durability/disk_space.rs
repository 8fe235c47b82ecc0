//! The disk reserve (docs/operate/disk-space.md), on real file systems.

use std::thread;

use jindou_core::protocol::frame::Flags;
use jindou_testkit::{
    SeededRng,
    api::Api,
    client::{Channel, Client, DISK_FULL, SUCCESS, Transport},
    cluster::Nodes,
    eventually,
    node::Node,
    volume::Volume,
};
use serde_json::json;

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 64 * MIB;

/// The volumes come first, so that they are unmounted before the nodes remove their directories.
struct Cluster {
    volumes: Vec<Volume>,
    nodes: Nodes,
}

impl Cluster {
    fn start(count: usize) -> Self {
        let settings = [("WK_STORAGE_DISKRESERVE", "64MiB"), ("WK_SHARDS", "2")];
        let nodes: Vec<Node> = (0..count).map(|_| Node::prepare(&settings)).collect();
        let volumes = nodes.iter().map(|node| Volume::mount(&node.data(), 512 * MIB));
        Self { volumes: volumes.collect(), nodes: Nodes::start_prepared(nodes) }
    }

    fn await_blocked(&self, value: u64) {
        self.nodes.iter().for_each(|node| await_metric(&node, "jindou_disk_writes_blocked", value));
    }
}

fn await_metric(node: &Node, name: &str, value: u64) {
    eventually(&format!("{name} = {value}"), || (node.metric(name) == value).then_some(()));
}

/// Returns the body of `/readyz`. The Raft groups are polled, so the checks may still report an outage that has just ended.
fn await_healthy(node: &Node) -> String {
    eventually("a healthy node", || {
        node.api().try_get_json("/health").ok()?;
        let ready = node.api().try_get_json("/readyz").ok()?;
        (ready["status"] == "ok").then(|| ready.to_string())
    })
}

/// Writes that add data are rejected, and everything else works.
fn assert_rejects_only_new_data(node: &Node, room: &Channel) {
    let api = node.api();
    await_healthy(node);
    let members =
        json!({"channel_id": room.id, "channel_type": 2, "subscribers": ["eve"], "uids": ["eve"]});
    for (path, body) in [
        ("/message/send", &Api::message("ann", room, "rejected", b"no")),
        (
            "/message/sendbatch",
            &json!({"from_uid": "ann", "subscribers": ["bob"], "payload": "bm8="}),
        ),
        ("/channel/subscriber_add", &members),
        ("/channel/whitelist_add", &members),
    ] {
        let reply = api.try_post(path, body).unwrap();
        assert_eq!(
            (reply.status, &reply.json()["msg"]),
            (507, &json!("insufficient disk space")),
            "{path}"
        );
    }
    api.post("/channel/subscriber_remove", &members);
    api.post("/channel/blacklist_add", &members);
    api.post(
        "/conversations/clearUnread",
        &json!({"uid": "bob", "channel_id": room.id, "channel_type": 2}),
    );
    api.token("kim", "secret", 0, 1);
    let [mut ann, mut bob] = ["ann", "bob"].map(|uid| Client::connect(node, uid, Transport::Tcp));
    let seq = ann.send(room, "rejected", b"no").unwrap();
    assert_eq!(ann.ack(seq).reason, DISK_FULL);
    let (_, transient) =
        ann.frame_with_flags(Flags { no_persist: true, ..Flags::default() }, room, "", b"typing");
    ann.write(&[transient]).unwrap();
    assert_eq!(bob.receive().payload, b"typing");
    assert_eq!(api.history("bob", room).len(), 1);
    let ready = await_healthy(node);
    assert!(ready.contains("writes that add data are rejected"), "{ready}");
    assert!(node.metric("jindou_disk_rejected_total") >= 5);
}

/// An explicit trim and a policy each remove one of three messages.
fn assert_trims(api: &Api, archive: &Channel) {
    let body = json!({"channel_id": archive.id, "channel_type": 2, "through_seq": 1});
    api.post_with_retries("/messages/retention", &body);
    assert_eq!(api.history("ann", archive).len(), 2);
    api.post_with_retries("/cluster/retention", &json!({"max_age": 3_600}));
    let body = json!({"channel_id": archive.id, "channel_type": 2, "max_count": 1});
    api.post_with_retries("/channel/retention", &body);
    eventually("the policy", || (api.history("ann", archive).len() == 1).then_some(()));
}

fn room_with_one_message(node: &Node) -> Channel {
    let room = node.api().group("room", &["ann", "bob"]);
    node.api().send("ann", &room, "first", b"first");
    room
}

/// Sends incompressible messages until one is rejected. Returns how many were acknowledged.
fn write_until_rejected(node: &Node, uid: &str) -> usize {
    let mut client = Client::connect(node, uid, Transport::Tcp);
    let (mut rng, mut count) = (SeededRng::seeded(node.pid().into()), 0);
    loop {
        let seq = client
            .send(&Channel::person("reader"), &count.to_string(), &rng.bytes(32 << 10))
            .unwrap();
        match client.ack(seq).reason {
            SUCCESS => count += 1,
            DISK_FULL => return count,
            reason => panic!("reason {reason}"),
        }
    }
}

#[test]
fn full_cluster_serves_restarts_and_resumes_as_root() {
    let cluster = Cluster::start(3);
    let Cluster { nodes, volumes } = &cluster;
    let room = room_with_one_message(&nodes.node(0));
    let archive = nodes.node(0).api().group("archive", &["ann"]);
    for number in ["1", "2", "3"] {
        nodes.node(0).api().send("ann", &archive, number, b"old");
    }
    volumes.iter().for_each(|volume| volume.fill(RESERVE + 4 * MIB));
    let acknowledged = thread::scope(|scope| {
        let write =
            |n| scope.spawn(move || write_until_rejected(&nodes.node(n), &format!("writer{n}")));
        [0, 1, 2].map(write).map(|writer| writer.join().unwrap())
    });
    // Far enough below the reserve that deleted journals cannot end the state.
    volumes.iter().for_each(|volume| volume.fill(RESERVE * 3 / 4));
    cluster.await_blocked(1);
    for node in nodes.iter() {
        assert_rejects_only_new_data(&node, &room);
        eventually("the log line", || {
            node.log().contains("rejecting writes that add data").then_some(())
        });
    }

    assert_trims(&nodes.node(0).api(), &archive);

    // Another process takes everything while the nodes are down.
    (0..3).for_each(|n| nodes.node_mut(n).kill());
    volumes.iter().for_each(|volume| volume.fill(0));
    (0..3).for_each(|n| nodes.node_mut(n).launch());
    for n in 0..3 {
        nodes.node_mut(n).wait_ready();
    }
    cluster.await_blocked(1);
    assert_rejects_only_new_data(&nodes.node(1), &room);

    volumes.iter().for_each(Volume::free);
    cluster.await_blocked(0);
    for (n, node) in nodes.iter().enumerate() {
        let stored = node.api().history("reader", &Channel::person(&format!("writer{n}")));
        assert_eq!(stored.len(), acknowledged[n]);
        node.api().send("ann", &room, &format!("after{n}"), b"after");
        eventually("a new ballast", || node.data().join("data/.reserve").exists().then_some(()));
    }
    assert_eq!(nodes.node(0).api().history("bob", &room).len(), 4);
}

#[test]
fn one_full_disk_of_three_stops_no_writes_as_root() {
    let cluster = Cluster::start(3);
    let Cluster { nodes, volumes } = &cluster;
    let room = room_with_one_message(&nodes.node(0));
    volumes[0].fill(RESERVE / 4);
    eventually("the ballast's release", || (volumes[0].available() > RESERVE / 2).then_some(()));
    volumes[0].fill(6 * MIB);
    await_metric(&nodes.node(0), "jindou_disk_replication_paused", 1);
    // It may keep the metadata group.
    eventually("the leadership transfer", || {
        (nodes.node(0).metric("jindou_groups_leading") <= 1).then_some(())
    });

    // More than its disk holds goes through the full node, before and after a restart.
    let mut rng = SeededRng::seeded(1);
    let chats: Vec<Channel> = (0..64).map(|n| Channel::person(&format!("u{n}"))).collect();
    let mut send_to_all = |number: &str, size| {
        await_metric(&nodes.node(0), "jindou_disk_writes_blocked", 0);
        for chat in &chats {
            nodes.node(0).api().send("ann", chat, number, &rng.bytes(size));
        }
        await_healthy(&nodes.node(0));
    };
    send_to_all("1", 128 << 10);
    nodes.restart(0, std::time::Duration::ZERO);
    volumes[0].fill(6 * MIB);
    send_to_all("2", 100);

    // It spends its reserve on catching up only when the quorum needs it.
    volumes[0].fill(RESERVE);
    volumes[1].fill(RESERVE * 3 / 4);
    cluster.await_blocked(1);
    assert_eq!(nodes.node(0).metric("jindou_disk_replication_paused"), 1);
    nodes.node_mut(1).kill();
    await_metric(&nodes.node(0), "jindou_disk_replication_paused", 0);
    for chat in &chats {
        let history = eventually("a read", || nodes.node(0).api().try_history("ann", chat, 1).ok());
        assert_eq!(history.len(), 2);
    }
    nodes.node_mut(2).wait_ready();
    assert_rejects_only_new_data(&nodes.node(2), &room);
    volumes[0].free();
    send_to_all("3", 100);
}

/// A member that paused any later could receive a backlog first. A single node shows the order without that race.
#[test]
fn full_node_starts_paused_until_it_knows_its_members_as_root() {
    let cluster = Cluster::start(1);
    let volume = &cluster.volumes[0];
    volume.fill(RESERVE / 4);
    eventually("the ballast's release", || (volume.available() > RESERVE / 2).then_some(()));
    cluster.nodes.node_mut(0).terminate();
    volume.fill(RESERVE / 4);
    cluster.nodes.node_mut(0).restart();
    let node = cluster.nodes.node(0);
    eventually("the end of a pause", || node.log().contains("resuming replication").then_some(()));
    await_metric(&node, "jindou_disk_replication_paused", 0);
}

#[test]
fn single_node_resumes_well_above_reserve_as_root() {
    let cluster = Cluster::start(1);
    let (node, volume) = (cluster.nodes.node(0), &cluster.volumes[0]);
    let room = room_with_one_message(&node);
    volume.fill(RESERVE - MIB);
    cluster.await_blocked(1);
    volume.fill(RESERVE + 8 * MIB);
    eventually("a poll", || (node.metric("jindou_disk_free_bytes") > RESERVE).then_some(()));
    assert_rejects_only_new_data(&node, &room);
    volume.fill(RESERVE + 20 * MIB);
    cluster.await_blocked(0);
    node.api().send("ann", &room, "after", b"after");
}

/// Nothing here waits for the retention interval of ten minutes.
#[test]
fn new_retention_policy_unblocks_writes_as_root() {
    let cluster = Cluster::start(1);
    let (chat, mut rng) = (Channel::person("bob"), SeededRng::seeded(1));
    for number in 0..128 {
        cluster.nodes.node(0).api().send("ann", &chat, &number.to_string(), &rng.bytes(256 << 10));
    }
    // A shutdown flushes the messages from the journal to blob files.
    cluster.nodes.node_mut(0).terminate();
    cluster.nodes.node_mut(0).restart();
    let node = cluster.nodes.node(0);
    let await_passes = |count| {
        eventually("a pass", || {
            let group_count = node.metric("jindou_groups_leading").saturating_sub(1).max(1);
            (node.metric("jindou_retention_scans_total") >= count * group_count).then_some(())
        });
    };
    await_passes(1);
    eventually("blocked writes", || {
        cluster.volumes[0].fill(RESERVE - MIB);
        (node.metric("jindou_disk_writes_blocked") == 1).then_some(())
    });
    await_passes(2);

    node.api().post("/cluster/retention", &json!({"max_count": 1}));
    cluster.await_blocked(0);
    eventually("the trim", || (node.api().history("ann", &chat).len() == 1).then_some(()));
    node.api().send("ann", &chat, "after", b"after");
}
