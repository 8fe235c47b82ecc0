//! Payloads near the frame limit. Each must be either rejected or delivered to all members.

use std::{rc::Rc, time::Duration};

use jindou_history::{Attempt, NOT_ALLOWED, Outcome, RATE_LIMITED, SUCCESS, TRY_AGAIN};
use serde_json::Value;

use crate::{NodeSelector, Phase, RETRY_DELAY, Workload, nanos};

/// The sender's uid.
pub(crate) const LARGE: &str = "large";
/// Exceeds the frame limit.
const TOO_LARGE: usize = (1 << 20) + 1;

fn attempt(workload: &Workload, node: u16, client_msg_no: &str, size: usize) -> Attempt {
    Attempt {
        channel: workload.plan.groups[0].0.id.clone(),
        sender: LARGE.to_owned(),
        client_msg_no: client_msg_no.to_owned(),
        payload: vec![b'x'; size],
        node,
        connection: workload.connection(),
        place: 1,
        wanted: workload.now(),
        sent: workload.now(),
        outcome: Outcome::Unknown,
    }
}

/// Sends an oversized payload over a connection until it is definitely rejected.
pub(crate) async fn by_session(workload: Rc<Workload>) {
    let mut route = NodeSelector::new(&workload, 0);
    while let Some(mut session) = route.session(LARGE, 0, Phase::Draining).await {
        let mut attempt = attempt(&workload, session.node, "by session", TOO_LARGE);
        let (group, _) = &workload.plan.groups[0];
        session.client.send(group, &attempt.client_msg_no, &attempt.payload);
        if let Some(reason) = session.await_sendack().await {
            assert_ne!(reason, SUCCESS, "an oversized payload was accepted");
            attempt.outcome = Outcome::Refused { reason };
        }
        let is_final = !matches!(
            attempt.outcome,
            Outcome::Unknown | Outcome::Refused { reason: TRY_AGAIN | RATE_LIMITED }
        );
        workload.record(|h| h.attempts.push(attempt));
        if is_final {
            return;
        }
        route.fail_over();
        workload.pause(Phase::Draining, RETRY_DELAY).await;
    }
}

/// Whether the rejection is definite. An unknown outcome also returns 400.
fn is_too_long(response: &Value) -> bool {
    response["msg"].as_str().is_some_and(|text| text.starts_with("payload is longer than"))
}

/// Sends a payload near the limit over HTTP.
pub(crate) async fn by_http(workload: Rc<Workload>) {
    let mut route = NodeSelector::new(&workload, 0);
    let size = usize::try_from(route.rng.between(700_000, 1_000_000)).expect("a size");
    let wait = Duration::from_millis(route.rng.between(500, 5_000));
    workload.pause(Phase::Running, wait).await;
    let end = workload.now() + nanos(Duration::from_secs(60));
    let (group, _) = &workload.plan.groups[0];
    while workload.now() < end {
        let mut attempt = attempt(&workload, route.node(), "by http", size);
        let body = Workload::message(LARGE, group, &attempt.client_msg_no, &attempt.payload);
        let response = workload.request(route.node(), "/message/send", &body).await;
        attempt.outcome = match response {
            Some((200, response)) => {
                let id = response["data"]["message_id"].as_i64().expect("an id");
                Outcome::Acked { at: workload.now(), id, seq: None }
            }
            Some((400, response)) if is_too_long(&response) => {
                Outcome::Refused { reason: NOT_ALLOWED }
            }
            _ => Outcome::Unknown,
        };
        let is_final = attempt.outcome != Outcome::Unknown;
        workload.record(|h| h.attempts.push(attempt));
        if is_final {
            return;
        }
        route.fail_over();
        workload.pause(Phase::Finished, RETRY_DELAY).await;
    }
}
