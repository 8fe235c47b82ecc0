//! Payloads near the frame limit. Each must be either rejected or delivered to all members.

use std::{rc::Rc, time::Duration};

use jindou_core::protocol::reason_code::Code;
use serde_json::Value;

use super::{NodeSelector, Phase, RETRY_DELAY, World, session::nanos};
use crate::{
    client::SUCCESS,
    history::{Attempt, Outcome, RATE_LIMITED, TRY_AGAIN},
};

/// The sender's uid.
pub(super) const LARGE: &str = "large";
/// Exceeds the frame limit.
const TOO_LARGE: usize = (1 << 20) + 1;

fn attempt(world: &World, client_msg_no: &str, size: usize) -> Attempt {
    Attempt {
        channel: world.plan.groups[0].0.id.clone(),
        sender: LARGE.to_owned(),
        client_msg_no: client_msg_no.to_owned(),
        payload: vec![b'x'; size],
        connection: world.connection(),
        place: 1,
        wanted: world.now(),
        sent: world.now(),
        outcome: Outcome::Unknown,
    }
}

/// Sends an oversized payload over a connection until it is definitely rejected.
pub(super) async fn by_session(world: Rc<World>) {
    let mut route = NodeSelector::new(&world, 0);
    while let Some(mut session) = route.session(LARGE, 0, Phase::Draining).await {
        let mut attempt = attempt(&world, "by session", TOO_LARGE);
        let (group, _) = &world.plan.groups[0];
        session.client.send(1, group, &attempt.client_msg_no, &attempt.payload);
        if let Some(reason) = session.await_sendack(&route).await {
            assert_ne!(reason, SUCCESS, "an oversized payload was accepted");
            attempt.outcome = Outcome::Refused { reason };
        }
        let is_final = !matches!(
            attempt.outcome,
            Outcome::Unknown | Outcome::Refused { reason: TRY_AGAIN | RATE_LIMITED }
        );
        world.record(|h| h.attempts.push(attempt));
        if is_final {
            return;
        }
        route.fail_over();
        world.pause(Phase::Draining, RETRY_DELAY).await;
    }
}

/// Whether the rejection is definite. An unknown outcome also returns 400.
fn is_too_long(response: &Value) -> bool {
    response["msg"].as_str().is_some_and(|text| text.starts_with("payload is longer than"))
}

/// Sends a payload near the limit over HTTP.
pub(super) async fn by_http(world: Rc<World>) {
    let mut route = NodeSelector::new(&world, 0);
    let size = usize::try_from(route.rng.between(700_000, 1_000_000)).expect("a size");
    let wait = Duration::from_millis(route.rng.between(500, 5_000));
    world.pause(Phase::Running, wait).await;
    let end = world.now() + nanos(Duration::from_secs(60));
    let (group, _) = &world.plan.groups[0];
    while world.now() < end {
        let mut attempt = attempt(&world, "by http", size);
        let body = World::message(LARGE, group, &attempt.client_msg_no, &attempt.payload);
        let response = world.request(route.node(), "/message/send", &body).await;
        attempt.outcome = match response {
            Some((200, response)) => {
                let id = response["data"]["message_id"].as_i64().expect("an id");
                Outcome::Acked { at: world.now(), id, seq: None }
            }
            Some((400, response)) if is_too_long(&response) => {
                Outcome::Refused { reason: Code::NotAllowSend.into() }
            }
            _ => Outcome::Unknown,
        };
        let is_final = attempt.outcome != Outcome::Unknown;
        world.record(|h| h.attempts.push(attempt));
        if is_final {
            return;
        }
        route.fail_over();
        world.pause(Phase::Finished, RETRY_DELAY).await;
    }
}
