//! Nodes with several shards.

use std::collections::BTreeSet;

use jindou_testkit::{REBALANCE_TIMEOUT, eventually, eventually_within};

use crate::harness::TestCluster;

/// At bootstrap, node 3 leads groups 2 and 6 on the same shard.
#[test]
fn leaders_spread_over_shards_and_too_few_groups_are_reported() {
    let mut cluster = TestCluster::new(3);
    cluster.set_init_nodes(&[0, 1, 2]);
    for node in &mut cluster.0 {
        node.set("WK_SHARDS", "4");
        node.set("WK_CLUSTER_SLOTCOUNT", "8");
    }
    cluster.launch_all();
    eventually_within(REBALANCE_TIMEOUT, "eight shards that lead", || {
        let info = cluster.0[0].api().try_get_json("/cluster/info").ok()?;
        let slots = info["slots"].as_array()?.iter().enumerate();
        let shards = slots.filter_map(|(id, slot)| Some((slot["leader"].as_u64()?, id % 4)));
        (shards.collect::<BTreeSet<_>>().len() == 8).then_some(())
    });
    eventually("the warning", || {
        cluster.0.iter().any(|node| node.log().contains("Raft group count limits")).then_some(())
    });
}
