//! A backend that uses any node's HTTP API to read history, conversations and presence, and to
//! change members and read positions. At the end it queries every node.

use std::{
    collections::BTreeSet,
    io,
    time::{Duration, Instant},
};

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, GROUP, PERSON},
    node::Endpoint,
};
use serde_json::{Value, json};

use super::{NodeSelector, Phase, REQUEST_TIMEOUT, RETRY_DELAY, World, limits};

use jindou_history::{Conversation, Counts, Membership, Position, Presence, Read};

/// This reader's name in the history.
const READER: &str = "back end";

/// The backend's tasks, one per thread.
#[derive(Clone, Copy)]
pub(super) enum Work {
    History,
    Conversations,
    Members,
    Presence,
}

impl Work {
    pub(super) const ALL: [Self; 4] =
        [Self::History, Self::Conversations, Self::Members, Self::Presence];
}

pub(super) struct Backend<'a> {
    world: &'a World,
    route: NodeSelector<'a>,
}

impl<'a> Backend<'a> {
    /// Runs one task until the workload ends.
    pub(super) fn work(&mut self, work: Work) {
        match work {
            Work::History => self.read_history(),
            Work::Conversations => self.read_conversations(),
            Work::Members => self.churn_members(),
            Work::Presence => self.watch_presence(),
        }
    }

    pub(super) fn new(world: &'a World, seed: u64) -> Self {
        Self { world, route: NodeSelector::new(world, 0, seed) }
    }

    /// Sends one request to a node, and records a timeout.
    fn request(&mut self, path: &str, body: &Value) -> io::Result<Value> {
        let (api, node) = self.route.api();
        let (start, sent) = (Instant::now(), self.world.now());
        let response = api.try_post_json(path, body);
        if start.elapsed() >= REQUEST_TIMEOUT && response.is_err() {
            self.world.record_timeout(path, node, sent);
        }
        self.route.switch_node();
        response
    }

    /// Retries until success or the end of `phase`. Returns the times of the first attempt and of
    /// the success.
    fn request_with_retries(
        &mut self,
        path: &str,
        body: &Value,
        phase: Phase,
    ) -> (u64, Option<u64>) {
        let sent = self.world.now();
        while self.world.phase() <= phase {
            if self.request(path, body).is_ok() {
                return (sent, Some(self.world.now()));
            }
            self.world.sleep(phase, RETRY_DELAY);
        }
        (sent, None)
    }

    pub(super) fn create_channels(&mut self) {
        let world = self.world;
        for (group, members) in &world.plan.groups {
            let body =
                json!({"channel_id": group.id, "channel_type": GROUP, "subscribers": members});
            let (sent, answered) = self.request_with_retries("/channel", &body, Phase::Running);
            for uid in members {
                let (channel, uid) = (group.id.clone(), uid.clone());
                let change = Membership { channel, uid, added: true, sent, answered };
                world.record(|h| h.memberships.push(change));
            }
        }
        // Both users of a person channel are permanent members.
        for (writer, reader) in &world.plan.persons {
            for uid in [writer, reader] {
                let channel = World::channel_key(writer, &Channel::person(reader));
                let uid = uid.clone();
                let change = Membership { channel, uid, added: true, sent: 0, answered: Some(0) };
                world.record(|h| h.memberships.push(change));
            }
        }
    }

    /// A random channel, and a user from whose side it is named.
    fn random_channel(&mut self) -> (String, Channel) {
        let (groups, persons) = (&self.world.plan.groups, &self.world.plan.persons);
        let index = self.route.below(groups.len() + persons.len());
        match groups.get(index) {
            Some((group, members)) => (members[0].clone(), group.clone()),
            None => {
                let (writer, reader) = &persons[index - groups.len()];
                (reader.clone(), Channel::person(writer))
            }
        }
    }

    /// Reads the tails of random channels, and occasionally a whole channel.
    fn read_history(&mut self) {
        let mut known = std::collections::HashMap::<String, u32>::new();
        while self.world.phase() == Phase::Running {
            self.world.sleep(Phase::Running, Duration::from_millis(100));
            let (uid, of) = self.random_channel();
            let channel = World::channel_key(&uid, &of);
            let last = known.get(&channel).copied().unwrap_or(0);
            let from = if self.route.below(10) == 0 { 1 } else { last.saturating_sub(5).max(1) };
            let endpoints = self.world.endpoints();
            let endpoint = &endpoints[self.route.below(endpoints.len())];
            if let Ok(read) = self.read(endpoint, &uid, &of, from, false) {
                known.insert(channel, read);
            }
        }
    }

    /// Reads a channel from one node and returns its last seq.
    fn read(
        &self,
        endpoint: &Endpoint,
        uid: &str,
        of: &Channel,
        from: u32,
        settled: bool,
    ) -> io::Result<u32> {
        let api = Api::new(endpoint.http.clone()).with_timeout(REQUEST_TIMEOUT);
        let (start, begun) = (self.world.now(), Instant::now());
        let messages = api.try_history(uid, of, from);
        if messages.is_err() && begun.elapsed() >= REQUEST_TIMEOUT {
            self.world.record_timeout("/channel/messagesync", endpoint.node, start);
        }
        let messages = messages?;
        let last = messages.last().map_or(from - 1, |message| message.seq);
        let (channel, reader) = (World::channel_key(uid, of), READER.to_owned());
        let end = self.world.now();
        let read = Read { channel, reader, start, end, from, settled, messages };
        self.world.record(|h| h.reads.push(read));
        Ok(last)
    }

    /// Lists a reader's conversations, or marks one as read.
    fn read_conversations(&mut self) {
        while self.world.phase() == Phase::Running {
            self.world.sleep(Phase::Running, Duration::from_millis(250));
            let readers = &self.world.plan.readers;
            let reader = &readers[self.route.below(readers.len())];
            if self.route.below(3) > 0 {
                let endpoints = self.world.endpoints();
                let endpoint = &endpoints[self.route.below(endpoints.len())];
                let _ = self.conversations(endpoint, &reader.uid, false);
                continue;
            }
            let channel = &reader.channels[self.route.below(reader.channels.len())];
            let moves = |(of, _): &(Channel, _)| of == channel;
            if self.world.plan.churn.iter().any(moves) {
                continue;
            }
            let body = json!({
                "uid": reader.uid, "channel_id": channel.id, "channel_type": channel.kind,
            });
            let sent = self.world.now();
            let response = self.request("/conversations/clearUnread", &body);
            let answered = response.is_ok().then(|| self.world.now());
            let (uid, channel) = (reader.uid.clone(), World::channel_key(&reader.uid, channel));
            let (seen, deletes) = (None, false);
            let position = Position { channel, uid, seen, deletes, sent, answered };
            self.world.record(|h| h.positions.push(position));
        }
    }

    /// Reads all conversations of a user at one node.
    fn conversations(&self, endpoint: &Endpoint, uid: &str, settled: bool) -> io::Result<()> {
        let api = Api::new(endpoint.http.clone()).with_timeout(REQUEST_TIMEOUT);
        let (start, begun) = (self.world.now(), Instant::now());
        let response =
            api.try_post_json("/conversation/sync", &json!({"uid": uid, "msg_count": 1}));
        if response.is_err() && begun.elapsed() >= REQUEST_TIMEOUT {
            self.world.record_timeout("/conversation/sync", endpoint.node, start);
        }
        let (response, end) = (response?, self.world.now());
        let malformed = || io::Error::other(format!("malformed conversations: {response}"));
        let mut missing = self.channels_of(uid);
        for one in response.as_array().ok_or_else(malformed)? {
            let number = |name: &str| one[name].as_u64().and_then(|n| u32::try_from(n).ok());
            let id = one["channel_id"].as_str().ok_or_else(malformed)?.to_owned();
            let kind = if one["channel_type"] == PERSON { PERSON } else { GROUP };
            let channel = World::channel_key(uid, &Channel { id, kind });
            missing.remove(&channel);
            let state = Counts {
                last_seq: number("last_msg_seq").ok_or_else(malformed)?,
                read_seq: number("readed_to_msg_seq").ok_or_else(malformed)?,
                unread: number("unread").ok_or_else(malformed)?,
            };
            let (uid, state) = (uid.to_owned(), Some(state));
            let seen = Conversation { channel, uid, start, end, settled, state };
            self.world.record(|h| h.conversations.push(seen));
        }
        for channel in missing {
            let seen =
                Conversation { channel, uid: uid.to_owned(), start, end, settled, state: None };
            self.world.record(|h| h.conversations.push(seen));
        }
        Ok(())
    }

    fn channels_of(&self, uid: &str) -> BTreeSet<String> {
        let plan = &self.world.plan;
        let groups = plan.groups.iter().filter(|(_, all)| all.iter().any(|member| member == uid));
        let persons = plan.persons.iter().filter(|(w, r)| w == uid || r == uid);
        let persons = persons.map(|(w, r)| World::channel_key(w, &Channel::person(r)));
        groups.map(|(group, _)| group.id.clone()).chain(persons).collect()
    }

    /// Removes readers from group channels and adds them back.
    fn churn_members(&mut self) {
        let world = self.world;
        while world.phase() == Phase::Running {
            let churn = &world.plan.churn;
            let (group, members) = &churn[self.route.below(churn.len())];
            let uid = &members[self.route.below(members.len())];
            self.change(group, uid, false);
            let wait = Duration::from_millis(200 + self.route.below(1500) as u64);
            world.sleep(Phase::Running, wait);
            self.change(group, uid, true);
            world.sleep(Phase::Running, wait);
        }
    }

    fn change(&mut self, group: &Channel, uid: &str, added: bool) {
        let path = if added { "/channel/subscriber_add" } else { "/channel/subscriber_remove" };
        let body = json!({
            "channel_id": group.id, "channel_type": group.kind, "subscribers": [uid],
        });
        let (sent, answered) = self.request_with_retries(path, &body, Phase::Settling);
        let (channel, uid) = (group.id.clone(), uid.to_owned());
        let change = Membership { channel, uid, added, sent, answered };
        self.world.record(|h| h.memberships.push(change));
    }

    fn watch_presence(&mut self) {
        while self.world.phase() == Phase::Running {
            self.world.sleep(Phase::Running, Duration::from_millis(500));
            let endpoints = self.world.endpoints();
            let endpoint = &endpoints[self.route.below(endpoints.len())];
            let _ = self.presence(endpoint);
        }
    }

    /// Returns the users that one node reports as online.
    fn presence(&self, endpoint: &Endpoint) -> io::Result<BTreeSet<String>> {
        let plan = &self.world.plan;
        let readers = plan.readers.iter().map(|reader| reader.uid.clone());
        let queried: Vec<_> = readers.chain(plan.visitors.iter().cloned()).collect();
        let api = Api::new(endpoint.http.clone()).with_timeout(REQUEST_TIMEOUT);
        let start = self.world.now();
        let response = api.try_post_json("/user/onlinestatus", &json!(queried))?;
        let end = self.world.now();
        let all = response.as_array().into_iter().flatten();
        let all = all.filter(|one| one["online"] == 1);
        let online: BTreeSet<_> =
            all.filter_map(|one| one["uid"].as_str().map(str::to_owned)).collect();
        let list = online.iter().cloned().collect();
        let seen = Presence { node: endpoint.node, start, end, asked: queried, online: list };
        self.world.record(|h| h.presences.push(seen));
        Ok(online)
    }

    /// Records every node's final state, and waits for outstanding pushes.
    pub(super) fn read_final_state(&mut self) {
        let (world, endpoints) = (self.world, self.world.endpoints());
        let heal = limits().heal;
        let mut lasts = Vec::new();
        let groups = world.plan.groups.iter().map(|(group, all)| (all[0].clone(), group.clone()));
        let persons = world.plan.persons.iter();
        let persons = persons.map(|(w, r)| (r.clone(), Channel::person(w)));
        for (uid, channel) in groups.chain(persons) {
            for endpoint in &endpoints {
                let last = self.until(&format!("{channel:?} at {}", endpoint.node), || {
                    self.read(endpoint, &uid, &channel, 1, true)
                });
                lasts.push((World::channel_key(&uid, &channel), last));
            }
        }
        // Wait until every reader has all messages, or the limit expires.
        let end = Instant::now() + heal;
        while Instant::now() < end && !self.all_pushed(&lasts) {
            std::thread::sleep(Duration::from_millis(50));
        }
        let settled = world.now();
        world.record(|h| h.settled = settled);
        let readers = world.plan.readers.iter().map(|reader| reader.uid.clone());
        let writers = world.plan.writers.iter().map(|writer| writer.uid.clone());
        for uid in readers.chain(writers) {
            for endpoint in &endpoints {
                self.until(&format!("conversations of {uid} at {}", endpoint.node), || {
                    self.conversations(endpoint, &uid, true)
                });
            }
        }
        let last_fault = world.history.lock().unwrap().faults.iter().map(|fault| fault.end).max();
        let expected: BTreeSet<_> =
            world.plan.readers.iter().map(|reader| reader.uid.clone()).collect();
        let due = last_fault.unwrap_or(0) + heal.as_nanos() as u64;
        for endpoint in &endpoints {
            // Poll until presence is correct, with one last query after the deadline.
            while !self.presence(endpoint).is_ok_and(|online| expected == online) {
                if world.now() > due {
                    let _ = self.presence(endpoint);
                    break;
                }
                std::thread::sleep(RETRY_DELAY);
            }
        }
    }

    /// Retries until the probe succeeds.
    fn until<T>(&self, what: &str, mut probe: impl FnMut() -> io::Result<T>) -> T {
        let end = Instant::now() + TEST_TIMEOUT;
        loop {
            match probe() {
                Ok(found) => return found,
                Err(e) => assert!(Instant::now() < end, "{what}: {e}"),
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn all_pushed(&self, lasts: &[(String, u32)]) -> bool {
        let pushed = self.world.pushed.lock().unwrap();
        self.world.plan.readers.iter().all(|reader| {
            // A reader that had left the channel need not have received its last messages.
            let stays = |of: &&Channel| {
                self.world
                    .plan
                    .churn
                    .iter()
                    .all(|(group, moving)| group != *of || !moving.contains(&reader.uid))
            };
            let mine = reader.channels.iter().filter(stays);
            let mine: BTreeSet<_> = mine.map(|of| World::channel_key(&reader.uid, of)).collect();
            lasts.iter().filter(|(channel, _)| mine.contains(channel)).all(|(channel, last)| {
                let key = (reader.uid.clone(), channel.clone());
                pushed.get(&key).copied().unwrap_or(0) >= *last
            })
        })
    }
}
