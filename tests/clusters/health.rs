//! The endpoints, the CLI, the metrics and the manager's API agree about a cluster's health.

use jindou_testkit::{cluster::TestCluster, eventually, http, node::Node};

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
