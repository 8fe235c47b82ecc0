//! The manual's first app: JS SDK 1.4 in Chromium uses the client API of three closed-profile
//! nodes behind nginx.

use jindou_testkit::{
    cluster::TestCluster,
    eventually,
    external_clients::{repository, run_client},
    ports::Ports,
};
use serde_json::json;

use super::ReverseProxy;
use crate::api::browser::{SCRIPT_TIMEOUT, script};

/// Steps that `first_app.js` must report.
const STEPS: usize = 5;
const MANAGER_TOKEN: &str = "first-app-manager-token";

#[test]
fn first_app_uses_the_client_api() {
    let mut command = script("first_app.js");
    let environment = [
        ("WK_PROFILE", "closed"),
        ("WK_CLIENTTLS", "gateway"),
        ("WK_CLIENTCOMMANDS", "none"),
        ("WK_CLUSTER_SECRET", "hush"),
        ("WK_MANAGERTOKEN", MANAGER_TOKEN),
    ];
    let mut cluster = TestCluster::prepare(3, &environment);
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
    let backend = Ports::reserve();
    command
        .env("JINDOU_API", format!("http://{}", proxy.api()))
        .env("JINDOU_CLIENT_API", format!("http://{}", proxy.client_api()))
        .env("JINDOU_WS", format!("ws://{}", proxy.ws()))
        .env("JINDOU_DEMO", format!("http://{}", backend.address(0)))
        .env("JINDOU_MANUAL", repository("docs/develop/first-app.md"))
        .env("JINDOU_FOLDER", cluster[0].dir())
        .env("WK_MANAGERTOKEN", MANAGER_TOKEN);
    run_client(&mut cluster[0], &mut command, STEPS, SCRIPT_TIMEOUT);
}
