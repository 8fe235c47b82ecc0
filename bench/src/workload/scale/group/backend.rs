//! The HTTP side of a group workload: set-up, membership churn, and messages sent through the API.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::Context;
use base64_simd::STANDARD;
use memchr::memmem;
use serde_json::{Value, json};

use super::plan::Plan;
use crate::{
    args::{Arrivals, GroupArgs, Via},
    content::payload,
    engine::{
        http_load::{ApiRequest, HttpLoad},
        nanos,
        schedule::Schedule,
    },
    http::authority_of,
    report::RequestStats,
    verify::ledger::Ack,
    workload::{
        requests::{Connection, StatusError},
        scale::{
            senders::{Log, Record},
            tag::Tag,
        },
        setup::{api, create_channel, run_parallel},
    },
};

const CHURN_CONNECTIONS: usize = 8;
/// Text after which a sender starts a new stream; the server's limit is 1 MiB.
const STREAM_SIZE_MAX: usize = 512 << 10;

pub(super) fn create_groups(plan: Plan<'_>) -> anyhow::Result<()> {
    let GroupArgs { common, groups, channel_type, .. } = plan.args;
    let api = api(common);
    (0..*groups).try_for_each(|group| {
        let mut uids = plan.members(group);
        uids.extend((group..plan.sender_count()).step_by(*groups).map(|n| plan.sender(n)));
        create_channel(&api, &plan.channel(group), *channel_type, &uids)
    })
}

/// Sends one unmeasured message to each group, so that the run excludes loading its members.
pub(super) fn warm_up(plan: Plan<'_>) -> anyhow::Result<()> {
    let api = api(&plan.args.common);
    (0..plan.args.groups).try_for_each(|group| {
        api.post("/message/send", &message(plan, group, &plan.channel(group)))
    })
}

fn message(plan: Plan<'_>, sender: usize, client_msg_no: &str) -> Value {
    json!({
        "header": { "sync_once": u8::from(plan.args.via == Via::Command) },
        "is_stream": u8::from(plan.args.via == Via::Stream),
        "from_uid": plan.sender(sender),
        "channel_id": plan.channel(sender),
        "channel_type": plan.args.channel_type,
        "client_msg_no": client_msg_no,
        "payload": payload::for_http(3).1,
    })
}

/// Alternately adds a new member and removes the oldest offline member.
pub(super) fn churn(
    plan: Plan<'_>,
    clock: Instant,
    span: &Range<u64>,
) -> anyhow::Result<RequestStats> {
    let GroupArgs { common, groups, members, online, channel_type, churn, .. } = plan.args;
    let Some(rate) = *churn else { return RequestStats::new() };
    let schedule = Schedule::new(span.start, span.end, rate, Arrivals::Uniform, 0);
    let calls = HttpLoad {
        clock,
        schedule,
        end: span.end,
        connection_count: CHURN_CONNECTIONS,
        uses_all_nodes: false,
        item: "",
    };
    calls.run(common, &|call| {
        let (path, first) = match call % 2 {
            0 => ("/channel/subscriber_add", members),
            _ => ("/channel/subscriber_remove", online),
        };
        let number = first * groups + usize::try_from(call / 2).unwrap_or(0);
        let body = json!({
            "channel_id": plan.channel(number),
            "channel_type": channel_type,
            "subscribers": [plan.member(number)],
        });
        ApiRequest { path, body: body.to_string().into() }
    })
}

/// Sends the schedule with one request in flight per sender. Messages still unsent at the end of
/// `span` count as not offered.
pub(super) fn send(plan: Plan<'_>, clock: Instant, span: &Range<u64>) -> anyhow::Result<Log> {
    let nodes: Vec<String> =
        plan.args.common.all_http().map(authority_of).collect::<Result<_, _>>()?;
    let count = plan.sender_count();
    let parts = run_parallel(&vec![(); count], |number, ()| {
        let mut sender =
            Sender { plan, number, nodes: &nodes, node: number, connection: None, stream: None };
        let own = plan.schedule(span.start).enumerate().skip(number).step_by(count);
        let records = own.map(|(index, due)| {
            let now = nanos(clock.elapsed());
            std::thread::sleep(Duration::from_nanos(due.saturating_sub(now)));
            let ack = (now < span.end).then(|| sender.send(Tag { run: plan.run, index, due }));
            (index, Record { due, ack, acked_at: nanos(clock.elapsed()), received_at: None })
        });
        Ok(records.collect::<Vec<_>>())
    })?;
    let mut all = parts.concat();
    all.sort_by_key(|(index, _)| *index);
    Ok(Log { records: all.into_iter().map(|(_, record)| record).collect(), ..Log::default() })
}

struct Sender<'a> {
    plan: Plan<'a>,
    number: usize,
    nodes: &'a [String],
    node: usize,
    connection: Option<Connection>,
    /// The `client_msg_no` and text size of the open stream.
    stream: Option<(String, usize)>,
}

impl Sender<'_> {
    fn send(&mut self, tag: Tag) -> Ack {
        let result =
            if self.plan.args.via == Via::Stream { self.append(tag) } else { self.batch(tag) };
        result.unwrap_or_else(|error| {
            self.connection = None;
            match error.downcast_ref::<StatusError>() {
                Some(error) if error.is_overload() => Ack::Rejected,
                Some(_) => Ack::Unknown,
                None => {
                    self.node += 1;
                    Ack::None
                }
            }
        })
    }

    /// A batch that fails for some recipients counts as unknown.
    fn batch(&mut self, tag: Tag) -> anyhow::Result<Ack> {
        let mut content = tag.to_string();
        content += &payload::text(&content, self.plan.args.size.saturating_sub(content.len()));
        let body = json!({
            "from_uid": self.plan.sender(self.number % self.plan.args.groups),
            "subscribers": self.plan.members(self.number),
            "payload": STANDARD.encode_to_string(content),
        });
        let response = self.post("/message/sendbatch", &body)?;
        let has_failures = memmem::find(response, br#""fail_uids":[""#).is_some();
        Ok(if has_failures { Ack::Unknown } else { Ack::Stored })
    }

    fn append(&mut self, tag: Tag) -> anyhow::Result<Ack> {
        let Sender { plan, number, .. } = *self;
        let (stream, size) = match self.stream.take() {
            Some((stream, size)) if size < STREAM_SIZE_MAX => (stream, size),
            Some(_) | None => {
                let stream = format!("stream-{tag}");
                self.post("/message/send", &message(plan, number, &stream))?;
                (stream, 0)
            }
        };
        let body = json!({
            "from_uid": plan.sender(number),
            "channel_id": plan.channel(number),
            "channel_type": plan.args.channel_type,
            "client_msg_no": stream,
            "event_id": tag.to_string(),
            "event_type": "stream.delta",
            "payload": { "kind": "text", "delta": payload::text(&tag.to_string(), plan.args.size) },
        });
        self.stream = Some((stream, size + plan.args.size));
        self.post("/message/event", &body).map(|_| Ack::Stored)
    }

    fn post(&mut self, path: &str, body: &Value) -> anyhow::Result<&[u8]> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let node =
                    self.nodes.get(self.node % self.nodes.len()).context("no API address")?;
                Connection::open(node, self.plan.args.common.manager_token.as_deref())?
            }
        };
        self.connection.insert(connection).request(path, &body.to_string())
    }
}
