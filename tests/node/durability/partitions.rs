//! A node with several state partitions (docs/operate/sizing.md#state-partitions).

use std::fs;

use jindou_testkit::{client::Channel, node::Node};

use crate::durability::{
    disk_faults::{assert_exits, storage},
    repair::repair,
};

#[test]
fn messages_survive_repartitioning_and_a_lost_partition() {
    let mut node = Node::start_with(&[
        ("WK_SHARDS", "1"),
        ("WK_CLUSTER_SLOTCOUNT", "4"),
        ("WK_STORAGE_PARTITIONCOUNT", "1"),
    ]);
    let chat = |node: &Node, round: u8| {
        for channel in (0..8).map(|number| Channel::person(&format!("user-{number}"))) {
            node.api().send("ann", &channel, &format!("no-{round}"), &[round]);
            let history = node.api().history("ann", &channel);
            let payloads: Vec<u8> =
                history.into_iter().flat_map(|message| message.payload).collect();
            assert_eq!(payloads, Vec::from_iter(1..=round));
        }
    };
    chat(&node, 1);
    assert!(node.terminate().0.success());

    node.set("WK_SHARDS", "3");
    node.set("WK_STORAGE_PARTITIONCOUNT", "2");
    node.restart();
    chat(&node, 2);
    assert!(node.terminate().0.success());
    let root = storage(&node);
    assert!(!root.join("state").exists());

    node.set("WK_SHARDS", "1");
    node.set("WK_STORAGE_PARTITIONCOUNT", "0");
    fs::remove_dir_all(root.join("state-2/0")).unwrap();
    fs::remove_file(root.join("state-2/0.synced")).unwrap();
    node.launch();
    assert_exits(&mut node, 0, &["partition is missing", "jindou data repair"]);
    fs::remove_file(root.join("state.layout")).unwrap();
    let report = repair(&node);
    assert!(report.contains("state.layout") && report.contains("state-2/0"), "{report}");
    // So few entries have not been purged, and the log restores the partition.
    node.restart();
    chat(&node, 3);
}
