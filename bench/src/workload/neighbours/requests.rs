//! A noisy backend: large HTTP API requests in an open loop.

use std::borrow::Cow;

use anyhow::Context;
use serde_json::json;

use super::{RunContext, Signals};
use crate::{
    args::{Arrivals, NeighboursArgs},
    engine::{
        http_load::{ApiClient, ApiRequest, HttpLoad},
        schedule::Schedule,
    },
    report::Neighbour,
    workload::{
        requests::with_content,
        setup::{api, create_group, run_parallel},
    },
};

/// Each connection has one request in flight.
const HTTP_CONNECTIONS: usize = 4;
/// Connections that populate the history, with one message in flight each.
const WRITERS: usize = 8;

/// The request to repeat.
pub(super) struct RequestTemplate {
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
    context: &RunContext<'_>,
    signals: &Signals,
    request: &RequestTemplate,
) -> anyhow::Result<Option<Neighbour>> {
    let RunContext { args, persons } = context;
    if signals.ready.send(()).is_err() {
        return Ok(None);
    }
    let Ok((begin, end)) = signals.windows.recv() else {
        return Ok(None);
    };
    let schedule =
        Schedule::new(begin, end, args.disturbance_rate(), Arrivals::Uniform, args.common.seed);
    let write = |number| ApiRequest { path: request.path, body: request.body.write(number) };
    let calls = HttpLoad {
        clock: persons.clock,
        schedule,
        end,
        connection_count: HTTP_CONNECTIONS,
        uses_all_nodes: false,
        item: request.item,
    };
    Ok(Some(Neighbour::Requests(calls.run(&args.common, &write)?)))
}

/// The channel that the requests target.
fn channel(context: &RunContext<'_>) -> String {
    format!("{}-n{:x}", context.args.common.prefix, context.persons.run)
}

impl RequestTemplate {
    /// Adds members to one group, which grows with each request.
    pub(super) fn members(context: &RunContext<'_>) -> anyhow::Result<RequestTemplate> {
        let channel = channel(context);
        create_group(&api(&context.args.common), &channel, &[format!("{channel}-owner")])?;
        let body = Body::NewMembers { channel, count: context.args.members };
        Ok(RequestTemplate { path: "/channel/subscriber_add", body, item: "" })
    }

    /// Queries the online status of many users. Only the measured clients are online.
    pub(super) fn status(context: &RunContext<'_>) -> RequestTemplate {
        let name = channel(context);
        let others = (0..).map(|i| format!("{name}-{i}"));
        let uids: Vec<String> =
            context.persons.uids.iter().cloned().chain(others).take(context.args.uids).collect();
        let body = Body::Same(json!(uids).to_string());
        RequestTemplate { path: "/user/onlinestatus", body, item: "\"online\":1" }
    }

    /// Reads a channel's history, which is populated first.
    pub(super) fn history(context: &RunContext<'_>) -> anyhow::Result<RequestTemplate> {
        let channel = channel(context);
        let reader = format!("{channel}-reader");
        create_group(&api(&context.args.common), &channel, std::slice::from_ref(&reader))?;
        store(context.args, &channel)?;
        let body = json!({
            "login_uid": reader,
            "channel_id": channel,
            "channel_type": 2,
            "limit": context.args.messages,
        });
        let body = Body::Same(body.to_string());
        Ok(RequestTemplate { path: "/channel/messagesync", body, item: "\"message_seq\":" })
    }
}

/// Stores the messages that are read later.
fn store(args: &NeighboursArgs, channel: &str) -> anyhow::Result<()> {
    let body = json!({
        "header": { "red_dot": 1 },
        "from_uid": "somebody",
        "channel_id": channel,
        "channel_type": 2,
    });
    let body = body.to_string();
    let shares: Vec<usize> = (0..WRITERS).map(|i| (args.messages + i) / WRITERS).collect();
    run_parallel(&shares, |_, count| {
        let mut connection = ApiClient::new(&args.common)?.open()?;
        for _ in 0..*count {
            let body = with_content(&body, args.message_size);
            connection.request("/message/send", &body).context("store a message")?;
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
    fn each_request_adds_new_members() {
        let body = Body::NewMembers { channel: "g".to_owned(), count: 2 };
        let read =
            |number| -> serde_json::Value { serde_json::from_str(&body.write(number)).unwrap() };
        let expected =
            json!({ "channel_id": "g", "channel_type": 2, "subscribers": ["g-0-0", "g-0-1"] });
        assert_eq!(read(0), expected);
        assert_eq!(read(7).pointer("/subscribers/1").unwrap(), "g-7-1");
    }
}
