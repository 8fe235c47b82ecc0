//! A visitor connects briefly, disconnects or is logged out, and then stays offline for a while.

use std::{rc::Rc, time::Duration};

use jindou_history::{Logout, Session};
use serde_json::json;

use crate::{
    Event, NodeSelector, Phase, Workload, WorkloadFeature, backend::Backend, nanos, session,
};

/// No app of v2.2.5 has this device flag.
const FLAG: u8 = 7;

/// Connects and disconnects repeatedly.
pub(crate) async fn run(workload: Rc<Workload>, at: usize) {
    let (uid, tuning) = (&workload.plan.visitors[at], workload.plan.tuning);
    let mut route = NodeSelector::new(&workload, at);
    let mut backend =
        workload.has_feature(WorkloadFeature::Webhooks).then(|| Backend::new(&workload));
    loop {
        if let Some(backend) = &mut backend {
            backend.register(uid, FLAG, 0).await;
        }
        let session = route.session(uid, FLAG, Phase::Running).await;
        let Some(mut conn) = session else { return };
        let (connection, open) = (workload.connection(), workload.now());
        let end = open + route.rng.between(1, tuning.visit_max_s) * 1_000_000_000;
        let is_left = stay(&mut conn, &route, end).await;
        if is_left && backend.is_some() && route.rng.chance(50) {
            log_out(&mut conn, &route, uid).await;
        }
        let (node, login_time, closed) = (conn.node, conn.login_time, Some(conn.end_time()));
        let is_there = conn.client.is_node_alive();
        drop(conn);
        let session = Session { uid: uid.clone(), connection, node, open, login_time, closed };
        workload.record(|h| h.sessions.push(session));
        if backend.is_some() && !is_there {
            // A user that never reconnects must still be reported offline.
            return;
        }
        route.fail_over();
        let offline_time = Duration::from_secs(route.rng.between(1, tuning.absence_max_s));
        workload.pause(Phase::Running, offline_time).await;
    }
}

/// Returns whether the connection stays open until `end`.
async fn stay(conn: &mut session::Session, route: &NodeSelector, end: u64) -> bool {
    while route.workload.phase() == Phase::Running && route.workload.now() < end {
        if let Some(Event::Closed) = conn.next(Duration::from_millis(250)).await {
            return false;
        }
    }
    true
}

/// Logs the user out on all devices, which must close this connection.
async fn log_out(conn: &mut session::Session, route: &NodeSelector, uid: &str) {
    let workload = &route.workload;
    let sent = workload.now();
    let body = json!({"uid": uid, "device_flag": -1});
    let response = workload.post(route.node(), "/user/device_quit", &body).await;
    let answered = response.map(|_| workload.now());
    workload.trace(|| format!("{uid} is logged out: {}", answered.is_some()));
    workload.record(|h| h.logouts.push(Logout { uid: uid.to_owned(), sent, answered }));
    let due = workload.now() + 2 * nanos(workload.plan.tuning.limits.heal);
    while answered.is_some() && workload.now() < due {
        if let Some(Event::Closed) = conn.next(Duration::from_millis(250)).await {
            return;
        }
    }
}
