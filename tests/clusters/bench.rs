//! `jindou bench group`, `overload` and `room` against real nodes, at a tiny scale. Only counts are checked.

use std::process::Command;

use jindou_testkit::{cluster::TestCluster, node::Node, server_binary};
use serde_json::Value;

const SHORT: &str = "--before 0s --after 0s --normal 60s --unrelated-pairs 2 --duration 1s";

fn bench(nodes: &[Node], arguments: &str) -> Value {
    let list =
        |address: fn(&Node) -> String| nodes.iter().map(address).collect::<Vec<_>>().join(",");
    let report = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(server_binary());
    command.arg("bench").args(arguments.split(' ')).args(SHORT.split(' '));
    command.args(["--target", &list(Node::tcp), "--http", &list(Node::api_address)]);
    command.args(["--metrics", &list(|node| format!("http://{}/metrics", node.manager()))]);
    let output = command.arg("--json").arg(report.path()).output().unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    serde_json::from_reader(report).unwrap()
}

#[test]
fn scale_workloads_verify_every_delivery() {
    let cluster = TestCluster::start(3, &[]);
    let groups = "group --groups 2 --members 130 --online 5 --per-worker 6 --senders 2 --burst 4";
    for via in ["message --churn 8 --no-ack 1", "command", "stream", "sendbatch --members 8"] {
        let report = bench(&cluster, &format!("{groups} --via {via}"));
        assert_eq!(report["sends"]["accepted"], 4, "{report:#}");
        assert_eq!(report["delivered"], 20, "{report:#}");
        assert_eq!(report["churn"]["failed"], 0, "{report:#}");
        assert!(report["nodes"]["link_bytes"].as_f64() > Some(0.0), "{report:#}");
    }
    let report = bench(&cluster, "overload -n 2 -k 1 --warmup 0s --prove 4");
    assert!(report["settings"]["rate"].as_f64() > report["peak_per_s"].as_f64(), "{report:#}");
    assert!(report["unrelated"]["during"]["sends"]["accepted"].as_u64() > Some(0), "{report:#}");
}

#[test]
fn room_workload_accounts_for_every_delivery() {
    let cluster = TestCluster::start(3, &[]);
    let room = "room --viewers 7 --per-worker 4 --senders 2 --rate 8";
    // The fewest and most messages that the room may accept.
    for (options, accepted) in
        [("--rpc", 8..=8), ("--hosts --room-rate 1", 8..=8), ("--room-rate 1", 1..=7)]
    {
        let report = bench(&cluster, &format!("{room} {options}"));
        let count = |pointer| report.pointer(pointer).and_then(Value::as_u64).unwrap();
        assert!(accepted.contains(&count("/sends/accepted")), "{report:#}");
        assert_eq!(count("/sends/accepted") + count("/sends/rejected"), 8, "{report:#}");
        assert!(count("/delivered") > 0, "{report:#}");
        let expected = 7 * count("/sends/accepted");
        assert_eq!(count("/delivered") + count("/check/skipped"), expected, "{report:#}");
    }
}
