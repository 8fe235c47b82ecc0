//! Draining a node before it is stopped.

use jindou_testkit::{REBALANCE_TIMEOUT, cluster::TestCluster, eventually, eventually_within};

use crate::acked::AckedMessages;

/// Waits until the number of slots that a node leads satisfies the predicate.
fn await_leads(
    cluster: &TestCluster,
    node: u64,
    what: &str,
    is_wanted: impl Fn(usize, usize) -> bool,
) {
    eventually_within(REBALANCE_TIMEOUT, &format!("node {node} leads {what}"), || {
        let info = cluster[0].api().try_get_json("/cluster/info").ok()?;
        let slots = info["slots"].as_array()?;
        let leads = slots.iter().filter(|slot| slot["leader"] == node).count();
        is_wanted(leads, slots.len()).then_some(())
    });
}

#[test]
fn drained_node_stops_safely_and_leads_nothing_until_resumed() {
    let mut cluster = TestCluster::start(3, &[]);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    await_leads(&cluster, 2, "its share", |leads, _| leads > 0);
    // The cluster may first have to confirm that all nodes support draining.
    eventually("node 2 is drained", || {
        cluster.run_cli(0, &["cluster", "drain", "2"]).status.success().then_some(())
    });
    await_leads(&cluster, 2, "nothing", |leads, _| leads == 0);
    // Even killing the drained node fails no write.
    cluster[1].kill();
    written.write_without_retries(&cluster[0], 24);
    cluster[1].launch();
    cluster[1].wait_ready();

    // It may be elected when another node stops, and then transfers that leadership too.
    cluster[2].terminate();
    await_leads(&cluster, 1, "everything", |leads, all| leads == all);
    written.write(&cluster[1], 24);
    cluster[2].launch();
    cluster[2].wait_ready();
    eventually("node 2 is resumed", || {
        cluster.run_cli(2, &["cluster", "resume", "2"]).status.success().then_some(())
    });
    await_leads(&cluster, 2, "its share", |leads, _| leads > 0);
    cluster.iter().for_each(|node| written.check(node));
}
