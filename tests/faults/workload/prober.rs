//! Records a node's reported health, and whether it serves writes.

use std::{thread, time::Duration};

use jindou_history::{Probe, Served};
use jindou_testkit::{api::Api, client::Channel, node::Endpoint};

use super::{World, plan::paced};

const INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Enough channels that some are in each Raft group that still serves.
const SAMPLE_SIZE: u32 = 32;

/// Writes to one chat after another, which covers all slots, and stays with a chat for as long as it fails.
pub(super) fn run(world: &World, endpoint: &Endpoint) {
    let api = Api::new(endpoint.http.clone()).with_timeout(TIMEOUT);
    let mut number = 0;
    while world.is_running() {
        let (at, is_healthy) = (world.now(), api.try_get_json("/health").is_ok());
        let served = if write(&api, "prober", &Channel::person(&format!("probe{number}")), at) {
            number += 1;
            Served::All
        } else if world.lacks_quorum() && serves_any(&api, at) {
            Served::Part
        } else {
            Served::Nothing
        };
        world.history.lock().probes.push(Probe { node: endpoint.node, at, is_healthy, served });
        thread::sleep(paced(INTERVAL));
    }
}

/// A system message to a group channel needs only that channel's Raft group.
fn serves_any(api: &Api, at: u64) -> bool {
    thread::scope(|scope| {
        let send =
            |n| scope.spawn(move || write(api, "", &Channel::group(&format!("probe{n}")), at));
        let sends = Vec::from_iter((0..SAMPLE_SIZE).map(send));
        sends.into_iter().any(|send| send.join().unwrap())
    })
}

fn write(api: &Api, from: &str, to: &Channel, at: u64) -> bool {
    let message = Api::message(from, to, &at.to_string(), b"probe");
    // A node that is out of disk space is healthy, and rejects the write with 507.
    api.try_post("/message/send", &message).is_ok_and(|reply| matches!(reply.status, 200 | 507))
}
