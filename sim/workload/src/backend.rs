//! The backend. It reads history, conversations and presence, and updates members and
//! read positions, through any node.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use jindou_history::{
    Conversation, Counts, ListEntry, Listing, Membership, Position, Presence, Read, Stored,
};
use serde_json::{Value, json};

use crate::{
    Channel, NodeSelector, OUTSIDER, Phase, RETRY_DELAY, Task, Workload, WorkloadFeature, blocks,
    channel::GROUP, large_payloads::LARGE,
};

/// The backend's reader name in the history.
const READER: &str = "back end";

pub(crate) struct Backend {
    pub(crate) workload: Rc<Workload>,
    pub(crate) route: NodeSelector,
}

/// One API request attempt.
pub(crate) struct ApiCall {
    pub(crate) node: u16,
    pub(crate) sent: u64,
    /// The response time and body.
    pub(crate) response: Option<(u64, Value)>,
}

impl Backend {
    pub(crate) fn new(workload: &Rc<Workload>) -> Self {
        Self { workload: workload.clone(), route: NodeSelector::new(workload, 0) }
    }

    /// The backend's background tasks.
    pub(crate) fn all(workload: &Rc<Workload>) -> Vec<Task> {
        let (history, conversations) = (Self::new(workload), Self::new(workload));
        let (members, presence) = (Self::new(workload), Self::new(workload));
        vec![
            Box::pin(history.read_history()),
            Box::pin(conversations.read_conversations()),
            Box::pin(members.churn_members()),
            Box::pin(presence.watch_presence()),
        ]
    }

    /// Retries a request until it succeeds. Returns every attempt, because a failed one may still
    /// be applied.
    pub(crate) async fn post_with_retry(
        &mut self,
        path: &str,
        body: &Value,
        phase: Phase,
    ) -> Vec<ApiCall> {
        let mut requests = Vec::new();
        while self.workload.phase() <= phase {
            let (node, sent) = (self.route.node(), self.workload.now());
            let response = self.workload.post(node, path, body).await;
            let response = response.map(|response| (self.workload.now(), response));
            let is_done = response.is_some();
            requests.push(ApiCall { node, sent, response });
            if is_done {
                break;
            }
            self.route.fail_over();
            self.workload.pause(phase, RETRY_DELAY).await;
        }
        requests
    }

    /// Retries a request for a client that delays the end of the draining phase. Returns the time
    /// and body of the response, and whether an attempt failed.
    pub(crate) async fn post_until_acked(
        &mut self,
        path: &str,
        body: &Value,
    ) -> (u64, Value, bool) {
        let mut requests = self.post_with_retry(path, body, Phase::Draining).await;
        let (at, response) = requests.pop().and_then(|last| last.response).expect("a response");
        (at, response, !requests.is_empty())
    }

    fn record_change(&self, channel: &str, uid: &str, added: bool, requests: &[ApiCall]) {
        let merged;
        let requests = match requests {
            [first, .., last] if !self.workload.plan.tuning.has_late_requests => {
                merged = [ApiCall { response: last.response.clone(), ..*first }];
                &merged
            }
            all => all,
        };
        for ApiCall { sent, response, .. } in requests {
            let (channel, uid) = (channel.to_owned(), uid.to_owned());
            let (sent, answered) = (*sent, response.as_ref().map(|(at, _)| *at));
            let change = Membership { channel, uid, added, sent, answered };
            self.workload.record(|h| h.memberships.push(change));
        }
    }

    /// Registers a device token.
    pub(crate) async fn register(&mut self, uid: &str, flag: u8, level: u8) {
        let body = Workload::registration(uid, flag, level);
        self.post_with_retry("/user/token", &body, Phase::Running).await;
    }

    /// Registers all devices. Each user's first device is the master.
    async fn register_all(&mut self) {
        let workload = self.workload.clone();
        for reader in &workload.plan.readers {
            for flag in &reader.devices {
                self.register(&reader.uid, *flag, u8::from(*flag == 0)).await;
            }
        }
        for writer in &workload.plan.writers {
            self.register(&writer.uid, 0, 1).await;
        }
        self.register(LARGE, 0, 1).await;
        self.register(blocks::SENDER, 0, 1).await;
    }

    pub(crate) async fn create_channels(&mut self) {
        let workload = self.workload.clone();
        if workload.needs_tokens() {
            self.register_all().await;
        }
        for (group, members) in &workload.plan.groups {
            let body =
                json!({"channel_id": group.id, "channel_type": GROUP, "subscribers": members});
            let requests = self.post_with_retry("/channel", &body, Phase::Running).await;
            for uid in members {
                self.record_change(&group.id, uid, true, &requests);
            }
        }
        // Both users of a person channel are permanent members.
        for (writer, reader) in &workload.plan.persons {
            for uid in [writer, reader] {
                let (channel, uid) = (Channel::person(reader).name(writer), uid.clone());
                let change = Membership { channel, uid, added: true, sent: 0, answered: Some(0) };
                workload.record(|h| h.memberships.push(change));
            }
        }
    }

    /// Every channel, with a user allowed to read it.
    pub(crate) fn channels(&self) -> Vec<(String, Channel)> {
        let plan = &self.workload.plan;
        let groups = plan.groups.iter().map(|(group, all)| (all[0].clone(), group.clone()));
        let persons = plan.persons.iter().map(|(w, r)| (r.clone(), Channel::person(w)));
        groups.chain(persons).collect()
    }

    /// Waits for a number of [`Tuning::read_interval`](crate::Tuning::read_interval)s.
    pub(crate) async fn idle(&self, count: u32) {
        self.workload.pause(Phase::Running, count * self.workload.plan.tuning.read_interval).await;
    }

    /// Reads the tail of random channels, and occasionally a whole channel.
    async fn read_history(mut self) {
        let mut known = BTreeMap::<String, u32>::new();
        let channels = self.channels();
        while self.workload.phase() == Phase::Running {
            self.idle(4).await;
            let (uid, of) = self.route.rng.pick(&channels).clone();
            let last = known.get(&of.name(&uid)).copied().unwrap_or(0);
            let whole = self.route.rng.chance(10);
            let from = if whole { 1 } else { last.saturating_sub(5).max(1) };
            let node = self.route.random_node();
            if let Some(read) = self.read(node, &uid, &of, from, false).await {
                known.insert(of.name(&uid), read);
            }
        }
    }

    /// Reads a channel on one node and returns its last seq.
    pub(crate) async fn read(
        &self,
        node: u16,
        uid: &str,
        of: &Channel,
        from: u32,
        settled: bool,
    ) -> Option<u32> {
        let start = self.workload.now();
        let messages = self.workload.history(node, uid, of, from).await?;
        let last = messages.last().map_or(from - 1, |message| message.seq);
        let (channel, reader, end) = (of.name(uid), READER.to_owned(), self.workload.now());
        let read = Read { channel, reader, start, end, from, settled, messages };
        self.workload.record(|h| h.reads.push(read));
        Some(last)
    }

    /// Lists a reader's conversations, marks one read or deletes one.
    async fn read_conversations(mut self) {
        let workload = self.workload.clone();
        while workload.phase() == Phase::Running {
            self.idle(7).await;
            let reader = self.route.rng.pick(&workload.plan.readers);
            if reader.channels.is_empty() || self.route.rng.chance(66) {
                let node = self.route.random_node();
                self.conversations(node, &reader.uid, false).await;
                continue;
            }
            let channel = self.route.rng.pick(&reader.channels);
            if workload.plan.has_churn(channel) {
                continue;
            }
            let (uid, name) = (reader.uid.clone(), channel.name(&reader.uid));
            let deletes =
                workload.has_feature(WorkloadFeature::ReadMarks) && self.route.rng.chance(30);
            let seen = self.seen(&uid, &name);
            let body = json!({
                "uid": uid, "channel_id": channel.id, "channel_type": channel.kind,
                "message_seq": seen.unwrap_or(0),
            });
            let path = if deletes { "/conversations/delete" } else { "/conversations/clearUnread" };
            let (sent, node) = (workload.now(), self.route.random_node());
            let answered = workload.post(node, path, &body).await.map(|_| workload.now());
            workload.trace(|| {
                let is_done = answered.is_some();
                format!("{uid} has read {name} to {seen:?}, deletes {deletes}: {is_done}")
            });
            let position = Position { channel: name, uid, seen, deletes, sent, answered };
            workload.record(|h| h.positions.push(position));
        }
    }

    /// Picks a received seq as the read position.
    fn seen(&mut self, uid: &str, channel: &str) -> Option<u32> {
        if !self.workload.has_feature(WorkloadFeature::ReadMarks) || self.route.rng.chance(30) {
            return None;
        }
        let key = (uid.to_owned(), channel.to_owned());
        let last = self.workload.pushed.borrow().get(&key).copied()?;
        u32::try_from(self.route.rng.between(1, last.max(1).into())).ok()
    }

    /// Lists a user's conversations on one node: the first page, or all.
    pub(crate) async fn listing(
        &self,
        node: u16,
        uid: &str,
        page_size: Option<usize>,
    ) -> Option<Value> {
        let (page, size) = (u8::from(page_size.is_some()), page_size.unwrap_or(0));
        let body = json!({"uid": uid, "msg_count": 1, "page": page, "page_size": size});
        let response = self.workload.post(node, "/conversation/sync", &body).await?;
        let place = |one: &Value| ListEntry {
            channel: channel_of(one).name(uid),
            timestamp: one["timestamp"].as_i64().expect("a time"),
            id: Stored::read(&one["recents"][0]).id,
        };
        let places = response.as_array().expect("a list").iter().map(place).collect();
        if self.workload.phase() > Phase::Draining {
            let listing = Listing { uid: uid.to_owned(), page_size, places };
            self.workload.record(|h| h.listings.push(listing));
        }
        Some(response)
    }

    /// Reads all conversations of a user at one node.
    pub(crate) async fn conversations(&self, node: u16, uid: &str, settled: bool) -> Option<()> {
        let start = self.workload.now();
        let response = self.listing(node, uid, None).await?;
        let end = self.workload.now();
        let mut missing = self.channels_of(uid);
        for one in response.as_array().expect("a list") {
            let number = |name: &str| {
                let number = one[name].as_u64().expect("a number");
                u32::try_from(number).expect("a seq")
            };
            let channel = channel_of(one).name(uid);
            missing.remove(&channel);
            let state = Some(Counts {
                last_seq: number("last_msg_seq"),
                read_seq: number("readed_to_msg_seq"),
                unread: number("unread"),
            });
            let seen = Conversation { channel, uid: uid.to_owned(), start, end, settled, state };
            self.workload.record(|h| h.conversations.push(seen));
        }
        for channel in missing {
            let (uid, state) = (uid.to_owned(), None);
            let seen = Conversation { channel, uid, start, end, settled, state };
            self.workload.record(|h| h.conversations.push(seen));
        }
        Some(())
    }

    /// The channels for which the absence of a conversation is recorded.
    fn channels_of(&self, uid: &str) -> BTreeSet<String> {
        let plan = &self.workload.plan;
        let is_named = |all: &[String]| uid == OUTSIDER || all.iter().any(|member| member == uid);
        let groups = plan.groups.iter().filter(|(_, all)| is_named(all));
        let persons = plan.persons.iter().filter(|(w, r)| w == uid || r == uid);
        let persons = persons.map(|(w, r)| Channel::person(r).name(w));
        groups.map(|(group, _)| group.id.clone()).chain(persons).collect()
    }

    /// Removes readers from groups and adds them back.
    async fn churn_members(mut self) {
        let workload = self.workload.clone();
        while workload.phase() == Phase::Running && !workload.plan.churn.is_empty() {
            let (group, uid) = self.route.rng.pick(&workload.plan.churn).clone();
            self.change(&group, &uid, false).await;
            let wait = Duration::from_millis(self.route.rng.between(200, 3_000));
            workload.pause(Phase::Running, wait).await;
            self.change(&group, &uid, true).await;
            workload.pause(Phase::Running, wait).await;
        }
    }

    pub(crate) async fn change(&mut self, group: &Channel, uid: &str, added: bool) {
        let is_replaced = !added && self.route.rng.chance(50);
        let is_add = added || is_replaced;
        let path = if is_add { "/channel/subscriber_add" } else { "/channel/subscriber_remove" };
        let mut named = vec![uid.to_owned()];
        if is_replaced {
            let groups = self.workload.plan.groups.iter().filter(|(of, _)| of == group);
            named = groups.flat_map(|(_, members)| members.clone()).collect();
            named.retain(|member| member != uid);
        }
        let body = json!({
            "channel_id": group.id, "channel_type": group.kind, "subscribers": named,
            "reset": u8::from(is_replaced),
        });
        let requests = self.post_with_retry(path, &body, Phase::Settling).await;
        self.workload.trace(|| format!("{uid} in {}: {added}", group.id));
        self.record_change(&group.id, uid, added, &requests);
        if self.workload.plan.tuning.rotates_nodes {
            self.route.fail_over();
        }
    }

    async fn watch_presence(mut self) {
        while self.workload.phase() == Phase::Running {
            self.idle(9).await;
            let node = self.route.random_node();
            self.presence(node).await;
        }
    }

    /// Returns the users that one node reports online.
    pub(crate) async fn presence(&self, node: u16) -> Option<BTreeSet<String>> {
        let plan = &self.workload.plan;
        let readers = plan.readers.iter().map(|reader| reader.uid.clone());
        let requests: Vec<_> = readers.chain(plan.visitors.clone()).collect();
        let start = self.workload.now();
        let response = self.workload.post(node, "/user/onlinestatus", &json!(requests)).await?;
        let end = self.workload.now();
        let all = response.as_array().into_iter().flatten().filter(|one| one["online"] == 1);
        let online: BTreeSet<_> =
            all.filter_map(|one| one["uid"].as_str().map(str::to_owned)).collect();
        let list = online.iter().cloned().collect();
        let seen = Presence { node, start, end, asked: requests, online: list };
        self.workload.record(|h| h.presences.push(seen));
        Some(online)
    }
}

fn channel_of(conversation: &Value) -> Channel {
    let id = conversation["channel_id"].as_str().expect("an id");
    Channel::from_response(id, conversation["channel_type"].as_u64().expect("a type"))
}
