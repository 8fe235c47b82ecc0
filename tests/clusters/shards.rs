//! Nodes with several shards.

use std::collections::BTreeSet;

use jindou_testkit::{REBALANCE_TIMEOUT, cluster::TestCluster, eventually, eventually_within};

/// At bootstrap, node 3 leads groups 2 and 6 on the same shard.
#[test]
fn leaders_spread_over_shards_and_too_few_groups_are_reported() {
    let cluster = TestCluster::start(3, &[("WK_SHARDS", "4"), ("WK_CLUSTER_SLOTCOUNT", "8")]);
    eventually_within(REBALANCE_TIMEOUT, "eight shards that lead", || {
        let info = cluster[0].api().try_get_json("/cluster/info").ok()?;
        let slots = info["slots"].as_array()?.iter().enumerate();
        let shards = slots.filter_map(|(id, slot)| Some((slot["leader"].as_u64()?, id % 4)));
        (shards.collect::<BTreeSet<_>>().len() == 8).then_some(())
    });
    eventually("the warning", || {
        cluster.iter().any(|node| node.log().contains("Raft group count limits")).then_some(())
    });
}
