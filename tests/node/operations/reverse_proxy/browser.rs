//! The sync client, alone and in the manual's first app, against three closed-profile nodes behind
//! nginx.

use std::process::Command;

use jindou_testkit::{cluster::TestCluster, eventually, external_clients::run_client};
use serde_json::json;

use super::ReverseProxy;
use crate::api::browser::{ManualBackend, SCRIPT_TIMEOUT, script};

/// Steps that `first_app.js` must report.
const FIRST_APP_STEPS: usize = 11;
/// Steps of `sync_client.js`.
const SYNC_CLIENT_STEPS: usize = 21;
const MANAGER_TOKEN: &str = "first-app-manager-token";

#[test]
fn first_app_uses_the_client_api() {
    let backend = ManualBackend::reserve();
    let mut command = script("first_app.js");
    backend.configure(&mut command);
    run_behind_nginx(&mut command, FIRST_APP_STEPS, &backend.settings());
}

#[test]
fn first_app_sync_client_survives_failovers() {
    run_behind_nginx(&mut script("sync_client.js"), SYNC_CLIENT_STEPS, &[]);
}

fn run_behind_nginx(command: &mut Command, steps: usize, settings: &[(&str, &str)]) {
    let environment = [
        ("WK_PROFILE", "closed"),
        ("WK_CLIENTTLS", "gateway"),
        ("WK_CLIENTCHANNELTYPES", "1,2,11"),
        ("WK_CLUSTER_SECRET", "hush"),
        ("WK_MANAGERTOKEN", MANAGER_TOKEN),
    ];
    let mut cluster = TestCluster::prepare(3, &[environment.as_slice(), settings].concat());
    for node in cluster.iter_mut() {
        node.enable_client_api("1");
    }
    cluster.set_init_nodes();
    cluster.launch_all();
    // A new cluster answers 503 until it knows that every node supports the client API.
    for node in cluster.iter() {
        let stranger = node.user_api("stranger", "token", 1);
        eventually("the client API", || {
            let reply = stranger.try_post("/conversation/sync", &json!({})).ok()?;
            (reply.status == 401).then_some(())
        });
    }
    let proxy = ReverseProxy::start_for([&cluster[0], &cluster[1], &cluster[2]]);
    command
        .env("JINDOU_API", format!("http://{}", proxy.api()))
        .env("JINDOU_CLIENT_API", format!("http://{}", proxy.client_api()))
        .env("JINDOU_WS", format!("ws://{}", proxy.ws()))
        .env("JINDOU_FOLDER", cluster[0].dir())
        .env("WK_MANAGERTOKEN", MANAGER_TOKEN);
    run_client(&mut cluster[0], command, steps, SCRIPT_TIMEOUT);
}
