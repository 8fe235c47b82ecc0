//! Runs unmodified published SDKs against the node. See `tests/sdk/README.md`.

use std::{process::Command, time::Duration};

use jindou_testkit::{
    external_clients::{js_sdk_script, python, repository, run_checked, run_client},
    node::Node,
};

/// Includes two reconnects.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(240);
/// Steps that each client must report, listed in `tests/sdk/README.md`.
pub const STEPS: usize = 11;

#[test]
fn npm_wukongimjssdk_round_trip() {
    round_trip("js", "", &mut js_sdk_script("main.js"));
}

#[test]
fn npm_wukongimjssdk_round_trip_on_epoll() {
    let node = Node::start_with_defaults(&[("WK_DRIVER", "epoll")]);
    round_trip_on(node, "js", "", &mut js_sdk_script("main.js"));
}

#[test]
fn npm_easyjssdk_round_trip() {
    round_trip("easy", "", &mut js_sdk_script("easy.js"));
}

#[test]
fn npm_easyjssdk_round_trip_in_v3_dialect() {
    round_trip("easy3", "/?jsonrpcDialect=v3", &mut js_sdk_script("easy.js"));
}

#[test]
fn npm_wukongimjssdk_edits_and_sees_an_offline_recall() {
    let mut node = Node::start_with_defaults(&[("WK_PEERCHANNELIDON", "true")]);
    let mut program = js_sdk_script("editing.js");
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 6, ROUND_TRIP_TIMEOUT);
}

#[test]
fn npm_wukongimjssdk_edits_through_the_client_api() {
    let mut node = Node::prepare(&[]);
    node.enable_client_api("1");
    node.launch();
    node.wait_ready();
    let mut program = js_sdk_script("editing.js");
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_CLIENT_API", format!("http://{}", node.client_api()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 6, ROUND_TRIP_TIMEOUT);
}

#[test]
fn npm_wukongimjssdk_misses_nothing_after_a_restore() {
    let mut node = Node::start_with_defaults(&[("WK_CLUSTER_GROUPCOUNT", "2")]);
    let mut program = js_sdk_script("restore.js");
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 4, ROUND_TRIP_TIMEOUT);
}

#[test]
fn npm_sdks_watch_a_room() {
    let mut node = Node::start_with_defaults(&[]);
    let mut program = js_sdk_script("rooms.js");
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 5, ROUND_TRIP_TIMEOUT);
}

#[test]
fn pypi_wukong_easy_sdk_round_trip() {
    let python = python("venv-sdk", "tests/sdk/python/requirements.txt");
    let main = repository("tests/sdk/python/main.py");
    round_trip("py", "", Command::new(python).arg("-B").arg(main));
}

#[test]
fn crate_wukong_easy_sdk_round_trip() {
    let dir = repository("tests/sdk/rust");
    let target = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("sdk-rust");
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--target-dir"]).arg(&target);
    run_checked(build.current_dir(dir));
    round_trip("rs", "", &mut Command::new(target.join("debug/jindou-sdk-round-trip")));
}

/// Runs a client against a node with the default settings, restarting the node at its request.
/// `target` is the path and query of the WebSocket URL.
fn round_trip(run: &str, target: &str, program: &mut Command) {
    round_trip_on(Node::start_with_defaults(&[]), run, target, program);
}

fn round_trip_on(mut node: Node, run: &str, target: &str, program: &mut Command) {
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}{target}", node.ws()))
        .env("JINDOU_RUN", run);
    run_client(&mut node, program, STEPS, ROUND_TRIP_TIMEOUT);
}
