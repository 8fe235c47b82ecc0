//! `cluster.upgradeHold`. A simulated node panics if it raises its directory during a hold, or gets
//! anything that is too new for its directory.

use std::{rc::Rc, time::Duration};

use jindou_cluster::control::metadata::Metadata;
use jindou_core::{model::id::NodeId, release::PREVIOUS};
use jindou_sim::{
    Case, TraceLevel,
    cluster::Cluster,
    faults::FaultScenario::{LiftHold, Rollback, Upgrade, Wipe},
    node::NEWEST_FORMAT,
    run_case,
    runner::trace::Trace,
    runtime::{Executor, SimRng, sleep, timeout},
};

const THIRD: NodeId = NodeId(3);

/// Runs a scenario on three nodes, of which only the third still has the hold.
fn with_one_hold(scenario: impl AsyncFn(&Rc<Cluster>)) {
    let case = Case { faults: vec![LiftHold], ..Case::minimal(1, 3) };
    let run = Box::pin(async {
        let cluster = Cluster::bootstrap(&case, Trace::begin(TraceLevel::None)).await;
        lift(&cluster, NodeId(1)).await;
        lift(&cluster, NodeId(2)).await;
        sleep(Duration::from_secs(5)).await;
        scenario(&cluster).await;
        cluster.nodes().into_iter().for_each(|node| cluster.kill(node, false));
    });
    let executor = Executor::new(SimRng::new(1, "executor"));
    executor.block_on(async { timeout(Duration::from_secs(120), run).await.ok() }).unwrap();
}

async fn lift(cluster: &Rc<Cluster>, node: NodeId) {
    cluster.stop(node).await;
    cluster.lift_hold(node);
    cluster.launch(node);
    cluster.await_serving(node).await;
}

fn metadata(cluster: &Cluster, node: NodeId) -> Metadata {
    cluster.process(node).unwrap().threads[0].control.metadata().read(Clone::clone)
}

async fn await_enabled(cluster: &Cluster) {
    while cluster.nodes().iter().any(|node| metadata(cluster, *node).format < NEWEST_FORMAT) {
        sleep(Duration::from_millis(100)).await;
    }
    // Node records follow.
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn held_upgrade_is_rolled_back_and_repeated_under_load() {
    let case = Case {
        faults: vec![Upgrade, Wipe, Rollback, LiftHold],
        client_count_max: 1,
        ..Case::minimal(1, 3)
    };
    assert_eq!(run_case(&case, TraceLevel::None).violations, [], "{case:?}");
}

#[test]
fn offline_node_keeps_its_hold() {
    with_one_hold(async |cluster| {
        cluster.kill(THIRD, true);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(metadata(cluster, NodeId(1)).committed_format(), PREVIOUS.entry_format);
        lift(cluster, THIRD).await;
        await_enabled(cluster).await;
    });
}

#[test]
fn rollback_that_races_with_the_commit_keeps_the_format_disabled() {
    with_one_hold(async |cluster| {
        cluster.stop(THIRD).await;
        cluster.lift_hold(THIRD);
        cluster.launch(THIRD);
        while metadata(cluster, NodeId(1)).next_format == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.kill(THIRD, true);
        cluster.roll_back(THIRD);
        cluster.launch(THIRD);
        sleep(Duration::from_secs(10)).await;
        cluster.await_serving(THIRD).await;
        assert_eq!(metadata(cluster, NodeId(1)).format, PREVIOUS.entry_format);
        lift(cluster, THIRD).await;
        await_enabled(cluster).await;
    });
}

#[test]
fn disk_from_before_the_raise_gets_no_links_until_it_is_raised() {
    with_one_hold(async |cluster| {
        let copy = Rc::new(cluster.disk(THIRD).copy(SimRng::new(1, "copy")));
        lift(cluster, THIRD).await;
        await_enabled(cluster).await;
        cluster.kill(THIRD, true);
        cluster.change_disk(THIRD, copy);
        cluster.roll_back(THIRD);
        cluster.launch(THIRD);
        sleep(Duration::from_secs(10)).await;
        let peers = cluster.process(THIRD).unwrap().threads[0].links.peers();
        assert_eq!(peers, [(NodeId(1), false), (NodeId(2), false)]);
        lift(cluster, THIRD).await;
        await_enabled(cluster).await;
    });
}
