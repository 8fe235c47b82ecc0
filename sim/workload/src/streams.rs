//! A streaming backend. It sends a message and then its events in order, retrying each until
//! acknowledged, with various event ID schemes.

use std::{rc::Rc, time::Duration};

use jindou_history::{Append, Attempt, Outcome, Stream, StreamOp};
use serde_json::{Value, json};

use crate::{
    Channel, Phase, Workload,
    backend::{ApiCall, Backend},
};

/// The sender's uid.
const BOT: &str = "bot";

/// The event ID scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ids {
    /// Unique IDs.
    Unique,
    /// IDs repeat every few deltas.
    Restart,
    /// All events share one ID, and each delta's text is sent twice.
    Same,
}

impl Ids {
    fn of(self, index: usize) -> String {
        match self {
            Self::Unique => index.to_string(),
            Self::Restart => (index % 3).to_string(),
            Self::Same => "answer".to_owned(),
        }
    }
}

struct Bot {
    workload: Rc<Workload>,
    backend: Backend,
    group: Channel,
    client_msg_no: String,
}

/// Streams until the running phase ends.
pub(crate) async fn run(workload: Rc<Workload>) {
    let (mut backend, mut count) = (Backend::new(&workload), 0);
    while workload.phase() == Phase::Running {
        let wait = Duration::from_millis(backend.route.rng.between(200, 3_000));
        workload.pause(Phase::Running, wait).await;
        count += 1;
        let (group, _) = backend.route.rng.pick(&workload.plan.groups).clone();
        let client_msg_no = workload.plan.name(&format!("stream-{count}"));
        let mut bot = Bot { workload: workload.clone(), backend, group, client_msg_no };
        if bot.send().await {
            bot.stream().await;
        }
        backend = bot.backend;
    }
}

impl Bot {
    /// Sends the stream's message. Returns whether it was acknowledged.
    async fn send(&mut self) -> bool {
        let number = &self.client_msg_no;
        let mut body = Workload::message(BOT, &self.group, number, number.as_bytes());
        body["is_stream"] = 1.into();
        let requests = self.backend.post_with_retry("/message/send", &body, Phase::Draining).await;
        let is_there = requests.last().is_some_and(|requests| requests.response.is_some());
        let wanted = requests.first().map_or(0, |requests| requests.sent);
        for ApiCall { node, sent, response } in requests {
            let id = |response: &Value| response["data"]["message_id"].as_i64().expect("an id");
            let acked = |(at, response)| Outcome::Acked { at, id: id(&response), seq: None };
            let attempt = Attempt {
                channel: self.group.id.clone(),
                sender: BOT.to_owned(),
                client_msg_no: number.clone(),
                payload: number.as_bytes().to_vec(),
                node,
                connection: self.workload.connection(),
                place: 0,
                wanted,
                sent,
                outcome: response.map_or(Outcome::Unknown, acked),
            };
            self.workload.record(|h| h.attempts.push(attempt));
        }
        is_there
    }

    async fn stream(&mut self) {
        let ids = *self.backend.route.rng.pick(&[Ids::Unique, Ids::Restart, Ids::Same]);
        let count = 2 + self.backend.route.rng.below(8);
        let snapshot = self.backend.route.rng.below(3 * count);
        let mut appends = vec![self.append(&ids.of(0), StreamOp::Open).await];
        for index in 1..=count {
            let word = if ids == Ids::Same { index / 2 } else { index };
            let words = if index == snapshot {
                StreamOp::Snapshot(format!("so-far-{word}"))
            } else {
                StreamOp::Delta(format!("word-{word}"))
            };
            appends.push(self.append(&ids.of(index), words).await);
        }
        appends.push(self.append(&ids.of(0), StreamOp::Close).await);
        let (channel, client_msg_no) = (self.group.id.clone(), self.client_msg_no.clone());
        let ids_differ = ids == Ids::Unique;
        let stream = Stream { channel, client_msg_no, ids_differ, appends, seen: Vec::new() };
        self.workload.record(|h| h.streams.push(stream));
    }

    async fn append(&mut self, event_id: &str, words: StreamOp) -> Append {
        let (kind, payload) = match &words {
            StreamOp::Open => ("stream.open", json!({})),
            StreamOp::Delta(word) => {
                ("stream.delta", json!({"kind": "text", "delta": format!("{word} ")}))
            }
            StreamOp::Snapshot(word) => {
                ("stream.snapshot", json!({"kind": "text", "text": format!("{word} ")}))
            }
            StreamOp::Close => ("stream.close", json!({"end_reason": 0})),
        };
        let body = json!({
            "channel_id": self.group.id, "channel_type": self.group.kind, "from_uid": BOT,
            "client_msg_no": self.client_msg_no, "event_id": event_id, "event_type": kind,
            "payload": payload,
        });
        let requests = self.backend.post_with_retry("/message/event", &body, Phase::Settling).await;
        let is_answered = requests.last().is_some_and(|requests| requests.response.is_some());
        let tries = u32::try_from(requests.len()).expect("few tries");
        self.workload
            .trace(|| format!("{} {event_id}: {words:?}, {tries} tries", self.client_msg_no));
        Append { words, tries, is_answered }
    }
}
