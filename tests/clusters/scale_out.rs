//! Growing a single node to three, using only the environment variables in WuKongIM's deployment
//! guide.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use jindou_testkit::{
    api::Api, chat_pairs::StopGuard, client::Channel, cluster::TestCluster, env_number, eventually,
    node::Node,
};
use serde_json::json;

use crate::{FEW_GROUPS, acked::AckedMessages};

/// Sends messages until stopped, and returns the longest gap between successes.
fn longest_outage(api: &Api, is_done: &AtomicBool) -> Duration {
    let api = api.clone().with_timeout(Duration::from_secs(5));
    let (to, mut last, mut longest) = (Channel::person("bob"), Instant::now(), Duration::ZERO);
    for number in 0.. {
        let body = Api::message("ann", &to, &format!("probe{number}"), b"are you there?");
        if api.try_post_json("/message/send", &body).is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        if is_done.load(Ordering::Relaxed) {
            break;
        }
        thread::sleep(Duration::from_millis(5));
    }
    longest
}

#[test]
fn single_node_grows_to_three_in_any_start_order() {
    let mut cluster = TestCluster::prepare(3, &[]);
    cluster[0].launch();
    cluster[0].wait_ready();
    let mut written = AckedMessages::default();
    let count = env_number("JINDOU_MESSAGES").and_then(|count| usize::try_from(count).ok());
    written.write(&cluster[0], count.unwrap_or(240));
    cluster[0].terminate();

    cluster.set_init_nodes();
    for index in [1, 2] {
        cluster[index].launch();
    }
    cluster.await_readyz(1, "waiting for node 1");
    cluster[0].launch();
    cluster[0].wait_ready();
    let (begin, is_done, api) = (Instant::now(), AtomicBool::new(false), cluster[0].api());
    let (grown, outage) = thread::scope(|scope| {
        let stop = StopGuard(&is_done);
        let outage = scope.spawn(|| longest_outage(&api, &is_done));
        cluster.wait_all();
        cluster.await_replicas(2, 3);
        let grown = begin.elapsed();
        drop(stop);
        (grown, outage.join().unwrap())
    });
    println!(
        "{}",
        json!({"messages": written.count(), "grown_s": grown.as_secs_f64(), "refused_s": outage.as_secs_f64()})
    );
    written.write(&cluster[1], 24);
    cluster.iter().for_each(|node| written.check(node));
    // The data is fully replicated: the two new nodes serve without the first.
    cluster[0].kill();
    written.write(&cluster[1], 24);
    written.check(&cluster[2]);
}

#[test]
fn changed_node_id_error_names_the_fix() {
    let mut node = Node::start();
    node.terminate();
    node.set("WK_CLUSTER_NODEID", "1");
    node.set("WK_CLUSTER_INITNODES", &format!("1@{} 2@127.0.0.1:1", node.cluster()));
    node.launch();
    assert!(!node.wait_exit().success());
    let log = node.log();
    assert!(log.contains("WK_CLUSTER_NODEID=1001") && log.contains("1001@"), "{log}");
}

#[test]
fn wiped_node_does_not_bootstrap_a_second_cluster() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster[0].launch();
    cluster[0].wait_ready();
    for index in [1, 2] {
        cluster.invite(index, 0);
        cluster[index].restart();
    }
    let mut written = AckedMessages::default();
    written.write(&cluster[1], 24);
    cluster.await_replicas(1, 3);
    cluster[0].kill();
    cluster[0].wipe();
    // It has no configured peers.
    cluster[0].launch();
    cluster.await_readyz(0, "lists this node as a member of its cluster");
    // With a seed it rejoins and recovers all data.
    cluster[0].kill();
    cluster.set_seed(0, 1);
    cluster[0].launch();
    cluster[0].wait_ready();
    cluster.await_replicas(0, 3);
    cluster.iter().for_each(|node| written.check(node));
}

#[test]
fn nodes_with_different_settings_report_the_same_replica_count() {
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    cluster[0].set("WK_CLUSTER_SLOTREPLICACOUNT", "1");
    cluster[0].restart();
    cluster.invite(1, 0);
    cluster[1].restart();
    eventually("one replica count", || {
        let [first, second] = [0, 1].map(|n| cluster.info(n)["slotReplicaCount"].as_u64());
        (first? == second?).then_some(())
    });
}

/// Nothing is replicated yet, so it holds the only copy.
#[test]
fn first_node_restarts_just_after_a_join() {
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    cluster[0].launch();
    cluster[0].wait_ready();
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    cluster[0].terminate();
    cluster.set_init_nodes();
    cluster.iter_mut().for_each(Node::launch);
    eventually("a second node", || cluster[0].log().contains("node is joining").then_some(()));
    cluster[0].kill();
    cluster[0].launch();
    cluster.wait_all();
    written.check(&cluster[0]);
}

/// For example, a cluster bootstrapped by an earlier release or on larger machines.
#[test]
fn joining_node_adopts_the_cluster_group_count() {
    let mut cluster = TestCluster::prepare(3, &[]);
    cluster[0].set("WK_CLUSTER_GROUPCOUNT", "32");
    cluster[0].launch();
    cluster[0].wait_ready();
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    for index in [1, 2] {
        cluster.invite(index, 0);
        cluster[index].launch();
    }
    cluster.wait_all();
    for index in 0..3 {
        cluster.await_readyz(index, "33 of 33 groups have a reachable leader");
    }
    cluster.await_replicas(1, 3);
    cluster[0].kill();
    written.write(&cluster[1], 24);
    written.check(&cluster[2]);
}
