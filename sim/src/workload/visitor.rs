//! A visitor connects briefly, disconnects or is logged out, and then stays offline for a while.

use std::{rc::Rc, time::Duration};

use serde_json::json;

use super::{
    Habit, Phase, Route, World,
    back_end::BackEnd,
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
    let mut route = Route::new(&world, 0);
    let mut back_end = world.does(Habit::Webhooks).then(|| BackEnd::new(&world));
    loop {
        if let Some(back_end) = &mut back_end {
            back_end.register(&uid, FLAG, 0).await;
        }
        let session = route.session(&uid, FLAG, Phase::Running).await;
        let Some(mut line) = session else { return };
        let (connection, open) = (world.connection(), world.now());
        let end = open + route.dice.between(1, 8) * 1_000_000_000;
        let is_left = stay(&mut line, &route, end).await;
        if is_left && back_end.is_some() && route.dice.chance(50) {
            log_out(&mut line, &route, &uid).await;
        }
        let (node, closed) = (number(line.node), Some(line.end(&world)));
        let is_there = line.is_there(&world);
        drop(line);
        let session = Session { uid: uid.clone(), connection, node, open, closed };
        world.record(|h| h.sessions.push(session));
        if back_end.is_some() && !is_there {
            // A user that never reconnects must still be reported offline.
            return;
        }
        route.leave();
        let away = Duration::from_secs(route.dice.between(1, 10));
        world.pause(Phase::Running, away).await;
    }
}

/// Returns whether the connection stays open until `end`.
async fn stay(line: &mut session::Session, route: &Route, end: u64) -> bool {
    while route.world.phase() == Phase::Running && route.world.now() < end {
        if let Some(Event::Closed) = line.next(route, Duration::from_millis(250)).await {
            return false;
        }
    }
    true
}

/// Logs the user out on all devices, which must close this connection.
async fn log_out(line: &mut session::Session, route: &Route, uid: &str) {
    let world = &route.world;
    let sent = world.now();
    let body = json!({"uid": uid, "device_flag": -1});
    let answer = world.post(route.door(), "/user/device_quit", &body).await;
    let answered = answer.map(|_| world.now());
    world.cluster.story.tell(|| format!("{uid} is logged out: {}", answered.is_some()));
    world.record(|h| h.logouts.push(Logout { uid: uid.to_owned(), sent, answered }));
    let due = world.now() + 2 * nanos(Limits::default().heal);
    while answered.is_some() && world.now() < due {
        if let Some(Event::Closed) = line.next(route, Duration::from_millis(250)).await {
            return;
        }
    }
}
