//! A noisy backend: large HTTP API requests in an open loop.

use std::borrow::Cow;

use anyhow::Context;
use serde_json::json;

use super::{Cue, Scene};
use crate::args::{Arrivals, NeighboursArgs};
use crate::calls::{Call, Caller, Calls};
use crate::report::Neighbour;
use crate::requests::payload;
use crate::schedule::Schedule;
use crate::setup::{api, make_group, spread};

/// Each connection has one request in flight.
const CALLERS: usize = 4;
/// Connections that populate the history, with one message in flight each.
const WRITERS: usize = 8;

/// The request to repeat.
pub(super) struct Question {
    path: &'static str,
    body: Body,
    /// Substring that occurs once per item in a response. If empty, items are not counted.
    item: &'static str,
}

enum Body {
    /// The same each time.
    Same(String),
    /// New member uids in every request.
    NewMembers { channel: String, count: usize },
}

/// Waits for the start signal, then sends requests on schedule.
pub(super) fn disturb(
    scene: &Scene<'_>,
    cue: &Cue,
    question: &Question,
) -> anyhow::Result<Option<Neighbour>> {
    let Scene { args, persons } = scene;
    if cue.ready.send(()).is_err() {
        return Ok(None);
    }
    let Ok((begin, end)) = cue.windows.recv() else {
        return Ok(None);
    };
    let schedule =
        Schedule::new(begin, end, args.disturbance_rate(), Arrivals::Uniform, args.common.seed);
    let write = |number| Call { path: question.path, body: question.body.write(number) };
    let calls =
        Calls { clock: persons.clock, schedule, end, callers: CALLERS, item: question.item };
    Ok(Some(Neighbour::Calls(calls.make(&args.common, &write)?)))
}

/// The channel that the requests target.
fn channel(scene: &Scene<'_>) -> String {
    format!("{}-n{:x}", scene.args.common.prefix, scene.persons.run)
}

impl Question {
    /// Adds members to one group, which grows with each request.
    pub(super) fn members(scene: &Scene<'_>) -> anyhow::Result<Question> {
        let channel = channel(scene);
        make_group(&api(&scene.args.common), &channel, &[format!("{channel}-owner")])?;
        let body = Body::NewMembers { channel, count: scene.args.members };
        Ok(Question { path: "/channel/subscriber_add", body, item: "" })
    }

    /// Queries the online status of many users. Only the measured clients are online.
    pub(super) fn status(scene: &Scene<'_>) -> Question {
        let name = channel(scene);
        let others = (0..).map(|i| format!("{name}-{i}"));
        let asked: Vec<String> =
            scene.persons.uids.iter().cloned().chain(others).take(scene.args.uids).collect();
        let body = Body::Same(json!(asked).to_string());
        Question { path: "/user/onlinestatus", body, item: "\"online\":1" }
    }

    /// Reads a channel's history, which is populated first.
    pub(super) fn history(scene: &Scene<'_>) -> anyhow::Result<Question> {
        let channel = channel(scene);
        store(scene.args, &channel)?;
        let body = json!({
            "login_uid": "u",
            "channel_id": channel,
            "channel_type": 2,
            "limit": scene.args.messages,
        });
        let body = Body::Same(body.to_string());
        Ok(Question { path: "/channel/messagesync", body, item: "\"message_seq\":" })
    }
}

/// Stores the messages that are read later.
fn store(args: &NeighboursArgs, channel: &str) -> anyhow::Result<()> {
    let body = json!({
        "header": { "red_dot": 1 },
        "from_uid": "somebody",
        "channel_id": channel,
        "channel_type": 2,
        "payload": payload(args.message_size),
    });
    let body = body.to_string();
    let shares: Vec<usize> = (0..WRITERS).map(|i| (args.messages + i) / WRITERS).collect();
    spread(&shares, |_, count| {
        let mut connection = Caller::new(&args.common)?.open()?;
        for _ in 0..*count {
            connection.ask("/message/send", &body).context("store a message")?;
        }
        Ok(())
    })?;
    Ok(())
}

impl Body {
    /// Builds the body of the request with this number.
    fn write(&self, number: u64) -> Cow<'_, str> {
        match self {
            Body::Same(text) => Cow::Borrowed(text),
            Body::NewMembers { channel, count } => {
                let members: Vec<String> =
                    (0..*count).map(|i| format!("{channel}-{number}-{i}")).collect();
                let body =
                    json!({ "channel_id": channel, "channel_type": 2, "subscribers": members });
                Cow::Owned(body.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn every_call_names_new_members() {
        let body = Body::NewMembers { channel: "g".to_owned(), count: 2 };
        let read =
            |number| -> serde_json::Value { serde_json::from_str(&body.write(number)).unwrap() };
        let wanted =
            json!({ "channel_id": "g", "channel_type": 2, "subscribers": ["g-0-0", "g-0-1"] });
        assert_eq!(read(0), wanted);
        assert_eq!(read(7).pointer("/subscribers/1").unwrap(), "g-7-1");
    }
}
