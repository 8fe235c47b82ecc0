//! Two backends send, resend, edit, remove and trim the messages of one channel, which may also
//! have a retention policy. They read it from random nodes. One member never acknowledges a message
//! and another never connects, which causes retransmissions and offline events.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::future::join3;
use jindou_history::{
    ChangeCall, ChangeOp, ChannelView, MessageView, Sighting, Source, Stored, text_of,
};
use serde_json::{Value, json};

use crate::{Channel, Event, NodeSelector, Phase, RETRY_DELAY, Workload, backend::Backend, nanos};

pub const CHANGES_CHANNEL: &str = "edited";
const UID: &str = "editor";
/// The member that never acknowledges.
const WATCHER: &str = "watcher";
/// The lengths of its sessions. The simulator retransmits after 5 to 7.5 s.
const STAYS_S: [u64; 3] = [9, 12, 3];
/// The time allowed for a healthy cluster to enforce the policy, including the maximum age.
const RETENTION_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) async fn run(workload: Rc<Workload>) {
    let (mut first, mut second) = (Editor::new(&workload, 0), Editor::new(&workload, 1));
    let (max_age, max_count) = *first.route.rng.pick(&[(0, 0), (0, 5), (6, 0), (6, 8)]);
    workload.record(|h| (h.changes.max_age, h.changes.max_count) = (max_age, max_count));
    first
        .post("/channel", json!({"subscribers": [first.uid, WATCHER, "absent"]}))
        .await
        .expect("a channel");
    // This also waits for a rolling upgrade.
    let policy = json!({"max_age": max_age, "max_count": max_count});
    first.post("/channel/retention", policy).await.expect("a policy");
    let reset = first.post("/channel/messageupdates", json!({"update_cursor": ""})).await;
    first.cursor = reset.expect("a cursor")["next_update_cursor"].take();
    second.cursor = first.cursor.clone();
    join3(first.work(), second.work(), watch(&workload)).await;

    // A message that is dated in the future delays trimming by age.
    let ages = max_age > 0 && workload.history.lock().changes.one_clock_wrong.is_none();
    let left_max = if ages { Some(0) } else { (max_count > 0).then_some(max_count) };
    let end = workload.now() + nanos(RETENTION_TIMEOUT);
    for node in workload.env.nodes() {
        while first.read(node).await.is_none()
            || left_max.is_some_and(|max| first.messages.len() as u64 > max)
        {
            assert!(workload.now() < end, "retention left {:?}", first.messages);
            workload.sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Connects a master device repeatedly, sometimes for long enough to get retransmissions.
async fn watch(workload: &Rc<Workload>) {
    let mut backend = Backend::new(workload);
    backend.register(WATCHER, 0, 1).await;
    let (route, mut stays) = (&mut backend.route, STAYS_S.into_iter().cycle());
    while let Some(mut session) = route.session(WATCHER, 0, Phase::Running).await
        && let Some(stay) = stays.next().map(Duration::from_secs)
    {
        session.client.withhold_acks();
        let (end, mut received) = (workload.now() + nanos(stay), BTreeSet::new());
        while workload.now() < end {
            match session.next(Duration::from_millis(250)).await {
                Some(Event::Recv {
                    message: Stored { seq: seq @ 1.., payload, .. }, at, ..
                }) if !received.insert(seq) => {
                    let seen = Sighting::new(Source::Retransmission, at, at, seq.into(), &payload);
                    workload.record(|h| h.changes.sightings.extend(seen));
                }
                Some(Event::Closed) => break,
                _ => {}
            }
        }
        drop(session);
        route.fail_over();
        // An immediate reconnect would suppress the offline events.
        workload.pause(Phase::Running, Duration::from_millis(300)).await;
    }
}

struct Editor {
    workload: Rc<Workload>,
    route: NodeSelector,
    uid: String,
    channel: Channel,
    /// The text and `expire` of its messages.
    sent: Vec<(String, u64)>,
    /// Its last read.
    messages: Vec<MessageView>,
    cursor: Value,
    /// The versions that the updates feed has reported, by seq.
    feed: BTreeMap<u64, u64>,
}

/// A decimal string, or 0 if it is absent.
fn decimal(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("a decimal string"))
}

impl Editor {
    fn new(workload: &Rc<Workload>, first_node: usize) -> Self {
        Self {
            workload: workload.clone(),
            route: NodeSelector::new(workload, first_node),
            uid: workload.plan.name(UID),
            channel: Channel::group(&workload.plan.name(CHANGES_CHANNEL)),
            sent: Vec::new(),
            messages: Vec::new(),
            cursor: Value::Null,
            feed: BTreeMap::new(),
        }
    }

    fn in_channel(&self, mut body: Value) -> Value {
        body["channel_id"] = self.channel.id.as_str().into();
        body["channel_type"] = self.channel.kind.into();
        body["login_uid"] = self.uid.as_str().into();
        body
    }

    async fn work(&mut self) {
        let workload = self.workload.clone();
        while workload.phase() == Phase::Running {
            self.change().await;
            let node = self.route.random_node();
            self.read(node).await;
            self.read_elsewhere().await;
            workload
                .pause(Phase::Running, Duration::from_millis(self.route.rng.between(0, 500)))
                .await;
        }
    }

    /// Retries until the request succeeds, or finds its message changed or gone.
    async fn post(&mut self, path: &str, body: Value) -> Option<Value> {
        let body = self.in_channel(body);
        loop {
            if let Some((status, response)) =
                self.workload.request(self.route.node(), path, &body).await
            {
                match (status, response["code"].as_str()) {
                    (200, _) => return Some(response),
                    (_, Some("message_not_found" | "version_conflict")) => return None,
                    (_, None | Some("unavailable")) => {}
                    _ => panic!("{path} rejected {body}: {response}"),
                }
            }
            self.route.fail_over();
            self.workload.sleep(RETRY_DELAY).await;
        }
    }

    fn record(&self, op: ChangeOp, sent: u64, is_acked: bool) {
        let call = ChangeCall { op, sent, acked: is_acked.then(|| self.workload.now()) };
        self.workload.trace(|| format!("{call:?}"));
        self.workload.record(|h| h.changes.calls.push(call));
    }

    async fn send(&mut self, (text, expire): (String, u64)) {
        let sent = self.workload.now();
        let mut body = Workload::message(&self.uid, &self.channel, &text, text.as_bytes());
        body["expire"] = expire.into();
        let response = self.post("/message/send", body).await.expect("sends do not conflict");
        let id = response["data"]["message_id"].as_i64().expect("a message ID");
        self.record(ChangeOp::Send { id, text, expire }, sent, true);
    }

    async fn change(&mut self) {
        let (sent, rng) = (self.workload.now(), &mut self.route.rng);
        let text = format!("{:x}", rng.next());
        if !self.sent.is_empty() && rng.chance(10) {
            let earlier = rng.pick(&self.sent).clone();
            return self.send(earlier).await;
        }
        if self.messages.is_empty() || rng.chance(30) {
            let new = (text, *rng.pick(&[0, 0, 0, 4]));
            self.sent.push(new.clone());
            return self.send(new).await;
        }
        // Few targets make the two backends conflict.
        let newest = &self.messages[self.messages.len().saturating_sub(4)..];
        let MessageView { seq, id, version, .. } = *rng.pick(newest);
        let remove = Some(ChangeOp::Remove { id });
        let (path, body, op) = match rng.below(16) {
            0 => {
                let trim = ChangeOp::Trim { through: seq };
                ("/messages/retention", json!({"through_seq": seq}), Some(trim))
            }
            1 | 2 => ("/message/revoke", json!({"message_ids": [id], "notify": 1}), remove),
            3 => ("/message/delete", json!({"message_ids": [id], "for_all": 1}), remove),
            // These add rows for the comparison of replicas, and messages to the pins feed.
            4 => ("/reactions", json!({"message_id": id, "emoji": text}), None),
            5 => ("/message/pinned", json!({"message_id": id, "is_pinned": 1}), None),
            6 => ("/message/readed", json!({"message_ids": [id]}), None),
            _ => {
                let body = json!({
                    "message_id": id, "payload": BASE64_STANDARD.encode(&text), "request_id": text,
                    "expected_version": version.to_string(), "expected_content_epoch": "0",
                });
                ("/message/update", body, Some(ChangeOp::Edit { id, version: version + 1, text }))
            }
        };
        let is_acked = self.post(path, body).await.is_some();
        if let Some(op) = op {
            self.record(op, sent, is_acked);
        }
    }

    /// Records the messages of a response. `null` has none.
    fn record_sightings(&self, source: Source, start: u64, messages: &Value) {
        for message in messages.as_array().into_iter().flatten() {
            let seq = &message["message_seq"];
            let seq = seq.as_u64().unwrap_or_else(|| decimal(seq));
            let payload = BASE64_STANDARD.decode(message["payload"].as_str().expect("a payload"));
            let seen =
                Sighting::new(source, start, self.workload.now(), seq, &payload.expect("base64"));
            self.workload.record(|h| h.changes.sightings.extend(seen));
        }
    }

    /// Reads the newest messages through another route than the history.
    async fn read_elsewhere(&mut self) -> Option<()> {
        let last = self.messages.last()?.seq;
        let seqs = Vec::from_iter(last.saturating_sub(5).max(1)..=last);
        let (source, path, body, pointer) = match self.route.rng.below(3) {
            0 => (
                Source::Lookup,
                "/messages",
                self.in_channel(json!({"message_seqs": seqs})),
                "/messages",
            ),
            1 => (
                Source::PinsFeed,
                "/message/pinned/sync",
                self.in_channel(json!({"version": 0})),
                "/messages",
            ),
            _ => (
                Source::Conversation,
                "/conversation/sync",
                json!({"uid": self.uid, "msg_count": 5}),
                "/0/recents",
            ),
        };
        let start = self.workload.now();
        let response = self.workload.post(self.route.random_node(), path, &body).await?;
        self.record_sightings(source, start, response.pointer(pointer)?);
        Some(())
    }

    async fn sync_feed(&mut self, node: u16) -> Option<()> {
        loop {
            let body = self.in_channel(json!({"update_cursor": self.cursor, "limit": 2}));
            let start = self.workload.now();
            let mut page = self.workload.post(node, "/channel/messageupdates", &body).await?;
            self.record_sightings(Source::UpdatesFeed, start, &page["updates"]);
            assert_eq!(page["reset_required"], false, "no fault loses acknowledged changes");
            for update in page["updates"].as_array().expect("a list") {
                self.feed.insert(decimal(&update["message_seq"]), decimal(&update["version"]));
            }
            self.cursor = page["next_update_cursor"].take();
            if page["more"] == false {
                return Some(());
            }
        }
    }

    async fn read(&mut self, node: u16) -> Option<()> {
        let start = self.workload.now();
        self.sync_feed(node).await?;
        let body = self.in_channel(json!({"start_message_seq": 1, "limit": 1_000, "pull_mode": 1}));
        let page = self.workload.post(node, "/channel/messagesync", &body).await?;
        let messages = page["messages"].as_array().expect("a list").iter().map(|message| {
            let Stored { seq, id, payload, .. } = Stored::read(message);
            let text = text_of(&payload);
            let (seq, version) = (u64::from(seq), decimal(&message["version"]));
            let feed_version = self.feed.get(&seq).copied().unwrap_or(0);
            MessageView { seq, id, version, text, feed_version }
        });
        self.messages = messages.collect();
        let floor = page["min_available_seq"].as_u64().map_or(0, |seq| seq - 1);
        let view =
            ChannelView { start, end: self.workload.now(), floor, messages: self.messages.clone() };
        self.workload.trace(|| format!("node {node} returns {view:?}"));
        self.workload.record(|h| h.changes.views.push(view));
        Some(())
    }
}
