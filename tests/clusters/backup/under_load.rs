//! Backs up five nodes under load while one is killed, and restores into clusters of other shapes.

use std::{io::ErrorKind, net::TcpListener, path::PathBuf, sync::Arc};

use jindou_testkit::{api::Api, cluster::TestCluster, eventually, node::Node};

use super::{
    cli, files,
    load::{Histories, Load, group},
    post, restore,
};

/// A backup, and the stopped cluster that it was taken of.
struct Backup {
    cluster: TestCluster,
    destination: PathBuf,
    load: Arc<Load>,
    began: u64,
    /// Includes messages that followed the backup.
    original: Histories,
}

fn back_up() -> Backup {
    let environment =
        [("WK_SHARDS", "1"), ("WK_CLUSTER_GROUPCOUNT", "8"), ("WK_CLUSTER_SLOTREPLICACOUNT", "3")];
    let mut cluster = TestCluster::start(5, &environment);
    // Its message IDs are now a minute ahead of the clock.
    cluster[2].terminate();
    cluster[2].restart();
    let api = cluster[0].api();
    let load = Load::new(&api);
    // At the rate limit, these take two seconds to back up.
    for number in 0..36 {
        load.send(&api, "ann", &group(number), &format!("large{number}"), &[b'x'; 14 << 10]);
    }
    let senders = [0, 2, 3, 4].map(|index| load.spawn(cluster[index].api(), index, 1));
    for number in 0..12 {
        load.send(&api, "ann", &group(number), "retried", b"retried");
    }

    let (destination, began) = (cluster[0].dir().join("backups"), load.now());
    let mut create = cli(&cluster[0], &["backup", "create", "--rate-limit=256KiB", "--to"]);
    let mut create = create.arg(&destination).spawn().unwrap();
    eventually("the first snapshots", || {
        let has_exited = create.try_wait().unwrap().is_some();
        (has_exited || files(&destination.join("data")).len() >= 2).then_some(())
    });
    cluster[1].kill();
    let output = create.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    senders.into_iter().for_each(|stop| stop());
    load.send(&cluster[2].api(), "ann", &group(0), "late", b"late");
    let original = load.read(&api);
    cluster.kill_all();
    Backup { cluster, destination, load, began, original }
}

impl Backup {
    /// Restores and starts a node whose settings still list the old cluster.
    fn start(&self, node: &mut Node, shard_count: &str, group_count: u16) {
        node.set("WK_CLUSTER_INITNODES", &self.cluster.members());
        // It would advertise an old node's address.
        let refused = cli(node, &["restore"]).env_remove("WK_CLUSTER_SERVERADDR").output().unwrap();
        assert!(String::from_utf8_lossy(&refused.stderr).contains("serverAddr"), "{refused:?}");
        node.set_reachable();
        node.set("WK_SHARDS", shard_count);
        node.set("WK_CLUSTER_GROUPCOUNT", &group_count.to_string());
        assert_eq!(restore(node, &self.destination, &[])["raft_groups"], group_count);
        node.restart();
    }

    /// Retries are still deduplicated, and new messages get IDs and seqs that were never issued.
    fn check_sends(&self, api: &Api, restored: &Histories) {
        let old_id_max = self.original.values().flatten().map(|stored| stored.id).max().unwrap();
        for channel in (0..12).map(group) {
            let [retried, new] = ["retried", "new"].map(|text| {
                let body = Api::message("ann", &channel, text, text.as_bytes());
                post(api, "/message/send", &body)["data"]["message_id"].as_i64().unwrap()
            });
            let before = &restored[&channel.id];
            assert!(before.iter().any(|stored| stored.id == retried), "{channel:?}");
            assert!(new > old_id_max, "{new} <= {old_id_max}");
            let next = before.last().unwrap().seq + 1;
            let added = eventually("a read", || api.try_history("ann", &channel, next).ok());
            assert_eq!(Vec::from_iter(added.iter().map(|one| one.id)), [new]);
            assert!(added[0].seq > self.original[&channel.id].last().unwrap().seq, "{added:?}");
        }
        assert!(api.content_epoch() > 0);
    }
}

#[test]
fn backup_survives_a_kill_and_restores_to_one_node_and_to_three() {
    let backup = back_up();
    // io_uring closes a killed node's sockets asynchronously.
    let bind = |node: &Node| eventually("its port", || TcpListener::bind(node.cluster()).ok());
    let old_nodes: Vec<TcpListener> = backup.cluster.iter().map(bind).collect();

    let mut single = Node::prepare(&[("WK_CLUSTER_NODEID", "3"), ("WK_CLUSTER_SLOTCOUNT", "60")]);
    backup.start(&mut single, "2", 3);
    let restored = backup.load.check(&single.api(), backup.began);
    for (channel, messages) in &restored {
        assert!(backup.original[channel].starts_with(messages), "{channel}");
    }
    single.kill();
    single.restart();
    backup.check_sends(&single.api(), &restored);
    drop(single);

    let mut three = TestCluster::prepare(3, &[]);
    three[0].set("WK_STORAGE_PARTITIONCOUNT", "2");
    backup.start(&mut three[0], "3", 16);
    for index in [1, 2] {
        three.invite(index, 0);
        three[index].launch();
    }
    three.wait_all();
    three.await_replicas(0, 3);
    // The restored node redials it, but not at the configured address.
    three[1].kill();
    three[1].restart();
    // The others have the data only from snapshots.
    three[0].terminate();
    assert!(backup.load.check(&three[2].api(), backup.began) == restored);
    backup.check_sends(&three[2].api(), &restored);

    for listener in old_nodes {
        listener.set_nonblocking(true).unwrap();
        let dialled = listener.accept().map(drop).map_err(|error| error.kind());
        assert_eq!(dialled, Err(ErrorKind::WouldBlock), "{listener:?}");
    }
}
