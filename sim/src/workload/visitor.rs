//! A visitor connects briefly, disconnects or is logged out, and then stays offline for a while.

use std::{rc::Rc, time::Duration};

use serde_json::json;

use super::{
    NodeSelector, Phase, WorkloadFeature, World,
    backend::Backend,
    number,
    session::{self, nanos},
};
use crate::{
    client::Event,
    history::{Limits, Logout, Session},
};

/// No app of v2.2.5 has this device flag.
const FLAG: u8 = 7;

/// Connects and disconnects repeatedly.
pub(super) async fn run(world: Rc<World>) {
    let uid = world.plan.visitor.clone().expect("a visitor");
    let mut route = NodeSelector::new(&world, 0);
    let mut backend = world.has_feature(WorkloadFeature::Webhooks).then(|| Backend::new(&world));
    loop {
        if let Some(backend) = &mut backend {
            backend.register(&uid, FLAG, 0).await;
        }
        let session = route.session(&uid, FLAG, Phase::Running).await;
        let Some(mut conn) = session else { return };
        let (connection, open) = (world.connection(), world.now());
        let end = open + route.rng.between(1, 8) * 1_000_000_000;
        let is_left = stay(&mut conn, &route, end).await;
        if is_left && backend.is_some() && route.rng.chance(50) {
            log_out(&mut conn, &route, &uid).await;
        }
        let (node, closed) = (number(conn.node), Some(conn.end_time(&world)));
        let is_there = conn.is_node_alive(&world);
        drop(conn);
        let session = Session { uid: uid.clone(), connection, node, open, closed };
        world.record(|h| h.sessions.push(session));
        if backend.is_some() && !is_there {
            // A user that never reconnects must still be reported offline.
            return;
        }
        route.fail_over();
        let offline_time = Duration::from_secs(route.rng.between(1, 10));
        world.pause(Phase::Running, offline_time).await;
    }
}

/// Returns whether the connection stays open until `end`.
async fn stay(conn: &mut session::Session, route: &NodeSelector, end: u64) -> bool {
    while route.world.phase() == Phase::Running && route.world.now() < end {
        if let Some(Event::Closed) = conn.next(route, Duration::from_millis(250)).await {
            return false;
        }
    }
    true
}

/// Logs the user out on all devices, which must close this connection.
async fn log_out(conn: &mut session::Session, route: &NodeSelector, uid: &str) {
    let world = &route.world;
    let sent = world.now();
    let body = json!({"uid": uid, "device_flag": -1});
    let response = world.post(route.node(), "/user/device_quit", &body).await;
    let answered = response.map(|_| world.now());
    world.cluster.trace.record(|| format!("{uid} is logged out: {}", answered.is_some()));
    world.record(|h| h.logouts.push(Logout { uid: uid.to_owned(), sent, answered }));
    let due = world.now() + 2 * nanos(Limits::default().heal);
    while answered.is_some() && world.now() < due {
        if let Some(Event::Closed) = conn.next(route, Duration::from_millis(250)).await {
            return;
        }
    }
}
