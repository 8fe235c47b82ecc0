//! The responses of a real v2.2.5, in `responses.tsv`. After changing the scenario or the importer's
//! requests, record them again:
//!
//! ```sh
//! JINDOU_RECORD_WUKONGIM=/path/to/wukongim cargo test --workspace --test node operations::import
//! ```

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, LazyLock, Mutex, Once},
};

use jindou_testkit::{eventually, external_clients::repository, http, node::Node};

use super::{
    Follower, import, reject_long_pages, run, scenario,
    source::{Source, Stage},
    target,
};

static RESPONSES: LazyLock<String> = LazyLock::new(|| {
    let path = repository("tests/node/operations/import/responses.tsv");
    if let Some(binary) = std::env::var_os("JINDOU_RECORD_WUKONGIM") {
        fs::write(&path, record(Path::new(&binary))).unwrap();
    }
    fs::read_to_string(path).unwrap()
});

fn key(stage: Stage, request: &str) -> String {
    format!("{stage:?}\t{request}\t")
}

pub fn replay() -> Source {
    let responses = &*RESPONSES;
    Source::start(Arc::new(move |stage, request| {
        let key = key(stage, request);
        let response = responses.lines().find_map(|line| line.strip_prefix(&key));
        response.map_or_else(|| format!("400 not recorded: {key}"), str::to_owned)
    }))
}

fn start_wukongim(binary: &Path) -> Node {
    let mut node = Node::prepare(&[("WK_CLUSTER_SLOTCOUNT", "2"), ("WK_DEMO_ON", "false")]);
    node.set("WK_CONVERSATION_SYNCINTERVAL", "1h");
    node.set("HOME", &node.dir().display().to_string());
    node.set("WK_CLUSTER_SERVERADDR", &node.cluster());
    node.set("WK_CLUSTER_APIURL", &format!("http://{}", node.api_address()));
    // v2.2.5 lowercases this path, so it must not include the random directory name.
    node.set("WK_PLUGIN_SOCKETPATH", "./plugin.sock");
    node.set_binary(binary);
    node.launch();
    eventually("slot leaders", || {
        node.api().try_get_json("/cluster/info").ok()?["slots"][1]["leader"].as_u64()
    });
    node
}

fn record(binary: &Path) -> String {
    let (real, empty) = (start_wukongim(binary), start_wukongim(binary));
    let (api, address, empty_address) = (real.api(), real.api_address(), empty.api_address());
    scenario::populate(&api);
    let responses = Arc::new(Mutex::new(BTreeMap::new()));
    let (recorded, change) = (responses.clone(), Once::new());
    send_all_requests(&Source::start(Arc::new(move |stage, request| {
        if stage == Stage::Changed {
            change.call_once(|| scenario::change(&api));
        }
        let forward = || {
            let address = if stage == Stage::Empty { &empty_address } else { &address };
            let [method, path, body] = Vec::from_iter(request.splitn(3, ' ')).try_into().unwrap();
            let reply = http::request(address, method, path, body.as_bytes()).unwrap();
            format!("{} {}", reply.status, reply.text().trim())
        };
        recorded.lock().unwrap().entry(key(stage, request)).or_insert_with(forward).clone()
    })));
    let responses = responses.lock().unwrap();
    responses.iter().flat_map(|(key, response)| [key, response, "\n"]).collect()
}

/// Imports in every way that the tests do.
fn send_all_requests(source: &Source) {
    let (repeated, followed) = (target(), target());
    run(source, &repeated, &[], 0);
    source.set_faults(reject_long_pages);
    run(source, &repeated, &[], 0);
    source.set_faults(|_| None);
    source.set_stage(Stage::Empty);
    run(source, &repeated, &[], 1);
    source.set_stage(Stage::Populated);
    let mut follower = Follower::start(import(&source.address, &followed));
    follower.await_passes(2);
    source.set_stage(Stage::Changed);
    follower.await_passes(3);
    follower.cut_over();
    for args in [&["--dry-run"][..], &[], &[]] {
        run(source, &repeated, args, 0);
    }
    scenario::client_view(&source.api());
}
