//! Runs unmodified published SDKs against the node. See `tests/sdk/README.md`.

use std::{process::Command, time::Duration};

use jindou_testkit::{
    external_clients::{npm, python, repository, run_checked, run_client},
    node::Node,
};

/// Includes two reconnects.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(240);
/// Steps that each client must report, listed in `tests/sdk/README.md`.
pub const STEPS: usize = 11;

#[test]
fn npm_wukongimjssdk_round_trip() {
    npm_round_trip("js", "main.js", "");
}

#[test]
fn npm_easyjssdk_round_trip() {
    npm_round_trip("easy", "easy.js", "");
}

#[test]
fn npm_easyjssdk_round_trip_in_v3_dialect() {
    npm_round_trip("easy3", "easy.js", "/?jsonrpcDialect=v3");
}

#[test]
fn npm_wukongimjssdk_edits_and_sees_an_offline_recall() {
    let files = ["package.json", "package-lock.json", ".npmrc", "story.js", "editing.js"];
    let installed = npm("sdk-editing", &repository("tests/sdk/js"), &files);
    let mut node = Node::start_with(&[("WK_TOKENAUTHON", "true"), ("WK_PEERCHANNELIDON", "true")]);
    let mut program = Command::new("node");
    program
        .arg("editing.js")
        .current_dir(installed)
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 6, ROUND_TRIP_TIMEOUT);
}

#[test]
fn npm_sdks_watch_a_room() {
    let files = ["package.json", "package-lock.json", ".npmrc", "story.js", "rooms.js"];
    let installed = npm("sdk-rooms", &repository("tests/sdk/js"), &files);
    let mut node = Node::start();
    let mut program = Command::new("node");
    program
        .arg("rooms.js")
        .current_dir(installed)
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()));
    run_client(&mut node, &mut program, 5, ROUND_TRIP_TIMEOUT);
}

fn npm_round_trip(run: &str, program: &str, target: &str) {
    let dir = repository("tests/sdk/js");
    let files = ["package.json", "package-lock.json", ".npmrc", "story.js", program];
    let installed = npm(&format!("sdk-{run}"), &dir, &files);
    round_trip(run, target, Command::new("node").arg(program).current_dir(installed));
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

/// Runs a client against a node with token authentication, restarting the node at its request.
/// `target` is the path and query of the WebSocket URL.
fn round_trip(run: &str, target: &str, program: &mut Command) {
    let mut node = Node::start_with(&[("WK_TOKENAUTHON", "true")]);
    program
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", format!("ws://{}{target}", node.ws()))
        .env("JINDOU_RUN", run);
    run_client(&mut node, program, STEPS, ROUND_TRIP_TIMEOUT);
}
