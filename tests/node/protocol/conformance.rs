//! Replays recorded v2.2.5 behaviour against the node with `tests/conformance/run.py`.

use std::process::Command;

use jindou_testkit::{external_clients::repository, server_binary};

fn run_scenarios(more: &[&str]) {
    let output = Command::new("python3")
        .arg("-B")
        .arg(repository("tests/conformance/run.py"))
        .arg("--bin")
        .arg(server_binary())
        .args(["--jobs", "4"])
        .args(more)
        .output()
        .unwrap();
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{out}");
    assert!(output.status.success(), "{out}{err}\nreplay: tests/conformance/README.md");
}

#[test]
fn scenarios_pass_on_one_node() {
    run_scenarios(&[]);
}

/// Clients and requests are spread over the nodes according to `JINDOU_SEED`.
#[test]
fn scenarios_pass_on_three_nodes() {
    let seed = std::env::var("JINDOU_SEED").unwrap_or_else(|_| "1".to_owned());
    println!("JINDOU_SEED={seed}");
    run_scenarios(&["--nodes", "3", "--seed", &seed]);
}
