//! Records a node's reported health, and whether it serves writes.

use std::{thread, time::Duration};

use jindou_history::Probe;
use jindou_testkit::{api::Api, client::Channel, node::Endpoint};

use super::World;

const INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Writes to one chat after another, which covers all slots, and stays with a chat for as long as it fails.
pub(super) fn run(world: &World, endpoint: &Endpoint) {
    let api = Api::new(endpoint.http.clone()).with_timeout(TIMEOUT);
    let mut number = 0;
    while world.is_running() {
        let (at, is_healthy) = (world.now(), api.try_get_json("/health").is_ok());
        let message = Api::message(
            "prober",
            &Channel::person(&format!("probe{number}")),
            &at.to_string(),
            b"probe",
        );
        // A node that is out of disk space is healthy, and rejects the write with 507.
        let is_served = api
            .try_post("/message/send", &message)
            .is_ok_and(|reply| matches!(reply.status, 200 | 507));
        world.history.lock().probes.push(Probe { node: endpoint.node, at, is_healthy, is_served });
        number += u32::from(is_served);
        thread::sleep(INTERVAL);
    }
}
