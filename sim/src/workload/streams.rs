//! A streaming backend. It sends a message and then its events in order, retrying each until
//! acknowledged, with various event ID schemes.

use std::{rc::Rc, time::Duration};

use serde_json::{Value, json};

use super::{
    Phase, World,
    back_end::{ApiCall, BackEnd},
};
use crate::{
    client::Channel,
    history::{Append, Attempt, Outcome, Stream, Words},
};

/// The sender's uid.
const BOT: &str = "bot";

/// The event ID scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ids {
    /// Unique IDs.
    Differ,
    /// IDs repeat every few deltas.
    Restart,
    /// All events share one ID, and each delta's text is sent twice.
    Same,
}

impl Ids {
    fn of(self, place: usize) -> String {
        match self {
            Self::Differ => place.to_string(),
            Self::Restart => (place % 3).to_string(),
            Self::Same => "answer".to_owned(),
        }
    }
}

struct Bot {
    world: Rc<World>,
    back_end: BackEnd,
    group: Channel,
    client_msg_no: String,
}

/// Streams until the running phase ends.
pub(super) async fn run(world: Rc<World>) {
    let (mut back_end, mut count) = (BackEnd::new(&world), 0);
    while world.phase() == Phase::Running {
        let wait = Duration::from_millis(back_end.route.dice.between(200, 3_000));
        world.pause(Phase::Running, wait).await;
        count += 1;
        let (group, _) = back_end.route.dice.pick(&world.plan.groups).clone();
        let client_msg_no = format!("stream-{count}");
        let mut bot = Bot { world: world.clone(), back_end, group, client_msg_no };
        if bot.send().await {
            bot.stream().await;
        }
        back_end = bot.back_end;
    }
}

impl Bot {
    /// Sends the stream's message. Returns whether it was acknowledged.
    async fn send(&mut self) -> bool {
        let number = &self.client_msg_no;
        let mut body = World::message(BOT, &self.group, number, number.as_bytes());
        body["is_stream"] = 1.into();
        let asked = self.back_end.insist("/message/send", &body, Phase::Draining).await;
        let is_there = asked.last().is_some_and(|asked| asked.answer.is_some());
        let wanted = asked.first().map_or(0, |asked| asked.sent);
        for ApiCall { sent, answer } in asked {
            let id = |answer: &Value| answer["data"]["message_id"].as_i64().expect("an id");
            let acked = |(at, answer)| Outcome::Acked { at, id: id(&answer), seq: None };
            let attempt = Attempt {
                channel: self.group.id.clone(),
                sender: BOT.to_owned(),
                client_msg_no: number.clone(),
                payload: number.as_bytes().to_vec(),
                connection: self.world.connection(),
                place: 0,
                wanted,
                sent,
                outcome: answer.map_or(Outcome::Unknown, acked),
            };
            self.world.record(|h| h.attempts.push(attempt));
        }
        is_there
    }

    async fn stream(&mut self) {
        let ids = *self.back_end.route.dice.pick(&[Ids::Differ, Ids::Restart, Ids::Same]);
        let count = 2 + self.back_end.route.dice.below(8);
        let snapshot = self.back_end.route.dice.below(3 * count);
        let mut appends = vec![self.append(&ids.of(0), Words::Open).await];
        for place in 1..=count {
            let word = if ids == Ids::Same { place / 2 } else { place };
            let words = if place == snapshot {
                Words::Snapshot(format!("so-far-{word}"))
            } else {
                Words::Delta(format!("word-{word}"))
            };
            appends.push(self.append(&ids.of(place), words).await);
        }
        appends.push(self.append(&ids.of(0), Words::Close).await);
        let (channel, client_msg_no) = (self.group.id.clone(), self.client_msg_no.clone());
        let ids_differ = ids == Ids::Differ;
        let stream = Stream { channel, client_msg_no, ids_differ, appends, seen: Vec::new() };
        self.world.record(|h| h.streams.push(stream));
    }

    async fn append(&mut self, event_id: &str, words: Words) -> Append {
        let (kind, payload) = match &words {
            Words::Open => ("stream.open", json!({})),
            Words::Delta(word) => {
                ("stream.delta", json!({"kind": "text", "delta": format!("{word} ")}))
            }
            Words::Snapshot(word) => {
                ("stream.snapshot", json!({"kind": "text", "text": format!("{word} ")}))
            }
            Words::Close => ("stream.close", json!({"end_reason": 0})),
        };
        let body = json!({
            "channel_id": self.group.id, "channel_type": self.group.kind, "from_uid": BOT,
            "client_msg_no": self.client_msg_no, "event_id": event_id, "event_type": kind,
            "payload": payload,
        });
        let asked = self.back_end.insist("/message/event", &body, Phase::Settling).await;
        let is_answered = asked.last().is_some_and(|asked| asked.answer.is_some());
        let tries = u32::try_from(asked.len()).expect("few tries");
        let story = &self.world.cluster.story;
        story.tell(|| format!("{} {event_id}: {words:?}, {tries} tries", self.client_msg_no));
        Append { words, tries, is_answered }
    }
}
