//! The endpoints, the CLI, the metrics and the manager's API agree about a cluster's health.

use jindou_testkit::{
    client::{Client, Login, Transport},
    cluster::TestCluster,
    eventually, http,
    node::Node,
};
use serde_json::json;

fn statuses(node: &Node) -> [u16; 2] {
    ["/health", "/readyz"].map(|path| {
        http::request(&node.api_address(), "GET", path, b"").map_or(0, |reply| reply.status)
    })
}

fn metric(node: &Node, name: &str) -> u64 {
    let text = http::request(&node.manager(), "GET", "/metrics", b"").unwrap().text();
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

fn await_slots(node: &Node, health: &str) {
    eventually(&format!("all slots are {health}"), || {
        let slots = node.api().try_get_json("/cluster/allslot").ok()?;
        slots["data"].as_array()?.iter().all(|slot| slot["health"] == health).then_some(())
    });
}

#[test]
fn health_follows_the_loss_of_one_node_and_of_the_quorum() {
    let mut cluster = TestCluster::start(3, &[("WK_CLUSTER_SECRET", "the-right-secret-0123")]);
    assert!(cluster.run_cli(0, &["cluster", "wait", "--stable", "1"]).status.success());

    // It remembers the leaders, but cannot reach them.
    cluster[2].terminate();
    cluster[2].set("WK_CLUSTER_SECRET", "a-mistyped-secret-012");
    cluster[2].launch();
    eventually("the node gives up on its peers", || {
        assert!(!statuses(&cluster[2]).contains(&200));
        let reply = http::request(&cluster[2].api_address(), "GET", "/health", b"").ok()?;
        reply.text().contains("no quorum").then_some(())
    });
    await_slots(&cluster[0], "degraded");
    assert_eq!((statuses(&cluster[0]), metric(&cluster[0], "jindou_healthy")), ([200, 200], 1));
    assert!(cluster.run_cli(0, &["cluster", "status"]).status.success());
    let wait = cluster.run_cli(0, &["cluster", "wait", "--timeout", "0"]);
    assert!(
        !wait.status.success()
            && String::from_utf8_lossy(&wait.stderr).contains("node 3 is offline"),
        "{wait:?}"
    );

    cluster[1].kill();
    let node = &cluster[0];
    await_slots(node, "unavailable");
    eventually("all groups count as leaderless", || {
        (metric(node, "jindou_groups_leaderless") == metric(node, "jindou_groups_held"))
            .then_some(())
    });
    eventually("the node is unhealthy", || (statuses(node) == [500, 503]).then_some(()));
    assert_eq!(metric(node, "jindou_healthy"), 0);
    assert!(!cluster.run_cli(0, &["cluster", "status"]).status.success());
}

#[test]
fn node_takes_traffic_during_a_partial_outage_even_after_a_restart() {
    let environment =
        [("WK_SHARDS", "1"), ("WK_CLUSTER_GROUPCOUNT", "4"), ("WK_CLUSTER_SLOTREPLICACOUNT", "1")];
    let mut cluster = TestCluster::prepare(2, &environment);
    cluster.set_init_nodes();
    cluster.launch_all();
    let uid = eventually("each node holds half of the slots", || {
        let info = cluster[0].api().try_get_json("/cluster/info").ok()?;
        let slots = info["slots"].as_array()?;
        let count = |id: u64| slots.iter().filter(|slot| slot["replicas"] == json!([id])).count();
        if 2 * count(1) != slots.len() || 2 * count(2) != slots.len() {
            return None;
        }
        let slot_of = |uid: &String| crc32fast::hash(uid.as_bytes()) as usize % slots.len();
        (0..).map(|n| format!("u{n}")).find(|uid| slots[slot_of(uid)]["replicas"] == json!([1]))
    });
    let await_partial_service = |node: &Node| {
        eventually("the node is healthy and lists the lost groups", || {
            let health = node.api().try_get_json("/health").ok()?;
            let lost = health["unavailable_groups"].as_array()?;
            let lost = lost.iter().filter(|group| **group != u16::MAX).count();
            (lost == 2 && statuses(node) == [200, 200]).then_some(())
        });
        eventually("a user of a surviving group logs in", || {
            Client::login(node, &Login::new(&uid, Transport::Tcp)).ok()
        });
    };
    cluster[1].kill();
    await_partial_service(&cluster[0]);
    cluster[0].kill();
    cluster[0].launch();
    await_partial_service(&cluster[0]);
}
