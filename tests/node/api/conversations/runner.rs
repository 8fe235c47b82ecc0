//! Applies operations to the nodes and the model, comparing them after each one.
//!
//! A request without a response may have taken effect, and is retried on any node until it
//! succeeds. All operations are idempotent: sends through their `client_msg_no` (G4), the others
//! inherently.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use jindou_core::{
    model::id::{ChannelId, person_channel},
    protocol::frame::Flags,
};
use jindou_model::conversations::{Item, Message, Model, Query};
use jindou_testkit::{
    SeededRng, TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, GROUP, Login, PERSON, SUCCESS, Transport},
    cluster::Nodes,
};
use serde_json::{Value, json};

use super::operation::{Change, GROUPS, Mode, Operation, Sync, To, USERS};

use jindou_history::TRY_AGAIN;

/// Timeout before retrying on another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The sync compared for every user after each operation.
const FULL_SYNC: Sync = Sync {
    message_count: 3,
    mode: Mode::All,
    is_incremental: false,
    excluded: vec![],
    page_size: None,
};

/// Runs one case with its own users and groups.
pub fn run_case(nodes: &Arc<Nodes>, name: &str, rng: SeededRng, operations: &[Operation]) {
    let mut runner = Runner {
        nodes: Arc::clone(nodes),
        users: USERS.map(|user| User { uid: format!("{user}-{name}"), ..User::default() }),
        groups: (0..GROUPS).map(|group| format!("g{group}-{name}")).collect(),
        rng,
        model: Model::default(),
        outage: None,
        may_fail: nodes.endpoints().len() > 1,
    };
    runner.create_groups();
    for (index, operation) in operations.iter().enumerate() {
        runner.apply(index, operation);
        for user in 0..USERS.len() {
            runner.compare(user, &FULL_SYNC, &format!("after {index}: {operation:?}"));
        }
    }
}

#[derive(Default)]
struct User {
    uid: String,
    client: Option<Client>,
    /// The last seqs returned by incremental syncs.
    known: BTreeMap<ChannelId, u64>,
}

struct Runner {
    nodes: Arc<Nodes>,
    users: [User; USERS.len()],
    groups: Vec<String>,
    /// Selects the node for each request.
    rng: SeededRng,
    model: Model,
    /// The kill and restart in progress.
    outage: Option<JoinHandle<()>>,
    /// Whether requests may fail: after a kill, and always in a cluster, where a slow node can lose
    /// leadership.
    may_fail: bool,
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.end_outage();
    }
}

impl Runner {
    /// Waits until the node that was killed last serves again.
    fn end_outage(&mut self) {
        if let Some(Err(panic)) = self.outage.take().map(JoinHandle::join)
            && !thread::panicking()
        {
            std::panic::resume_unwind(panic);
        }
    }

    fn create_groups(&mut self) {
        for group in self.groups.clone() {
            let members: Vec<_> = self.users.iter().map(|user| user.uid.clone()).collect();
            let body = json!({"channel_id": group, "channel_type": GROUP, "subscribers": members});
            self.request("/channel", &body);
            for uid in members {
                self.model.add(&uid, &ChannelId::new(&*group, GROUP));
            }
        }
    }

    /// The client-visible and the stored ID of a channel.
    fn channel(&self, user: usize, to: To) -> (Channel, ChannelId) {
        match to {
            To::Group(group) => {
                let id = &self.groups[group];
                (Channel::group(id), ChannelId::new(&**id, GROUP))
            }
            To::Person(peer) => {
                let (uid, peer) = (&self.users[user].uid, &self.users[peer].uid);
                (Channel::person(peer), ChannelId::new(person_channel(uid, peer), PERSON))
            }
        }
    }

    fn mark_read(&mut self, uid: &str, channel: &ChannelId, seq: u64) {
        if !self.model.is_outsider(uid, channel) {
            self.model.read_to(uid, channel, seq);
        }
    }

    fn apply(&mut self, index: usize, operation: &Operation) {
        match *operation {
            Operation::Send { from, to, by_client, flags } => {
                let (named, stored) = self.channel(from, to);
                let number = format!("n{index}");
                if by_client {
                    self.send_by_client(from, &named, &stored, &number, flags);
                } else {
                    self.send_by_backend(from, &named, &stored, &number, flags);
                }
            }
            Operation::Read { user, of, unread } => {
                let (named, stored) = self.channel(user, of);
                let uid = self.users[user].uid.clone();
                let mut body =
                    json!({"uid": uid, "channel_id": named.id, "channel_type": named.kind});
                let last = self.model.last(&stored);
                let seq = match unread {
                    None => {
                        self.request("/conversations/clearUnread", &body);
                        last
                    }
                    Some(unread) => {
                        body["unread"] = json!(unread);
                        self.request("/conversations/setUnread", &body);
                        // A count above the number of messages leaves one unread.
                        last.checked_sub(unread).unwrap_or(last.saturating_sub(1))
                    }
                };
                self.mark_read(&uid, &stored, seq);
            }
            Operation::Delete { user, of } => {
                let (named, stored) = self.channel(user, of);
                let uid = self.users[user].uid.clone();
                let body = json!({"uid": uid, "channel_id": named.id, "channel_type": named.kind});
                self.request("/conversations/delete", &body);
                self.model.delete(&uid, &stored, self.model.last(&stored));
            }
            Operation::Late { user, of, unseen, deletes } => {
                let (named, stored) = self.channel(user, of);
                let uid = self.users[user].uid.clone();
                let seen = self.model.last(&stored).saturating_sub(unseen);
                if seen == 0 {
                    return;
                }
                let body = json!({
                    "uid": uid, "channel_id": named.id, "channel_type": named.kind,
                    "message_seq": seen,
                });
                if deletes {
                    self.request("/conversations/delete", &body);
                    self.model.delete(&uid, &stored, seen);
                } else {
                    self.request("/conversations/clearUnread", &body);
                    self.mark_read(&uid, &stored, seen);
                }
            }
            Operation::Change { user, group, change } => self.change(user, group, change),
            Operation::Sync { user, ref sync } => {
                let shown = self.compare(user, sync, &format!("at {index}"));
                if sync.is_incremental {
                    let lasts = shown.into_iter().map(|item| (item.channel, item.recents[0].0));
                    self.users[user].known.extend(lasts);
                }
            }
            Operation::Kill { node, after, downtime } => {
                self.end_outage();
                self.may_fail = true;
                let nodes = Arc::clone(&self.nodes);
                self.outage = Some(thread::spawn(move || {
                    thread::sleep(after);
                    nodes.restart(node, downtime);
                }));
            }
        }
    }

    fn change(&mut self, user: usize, group: usize, change: Change) {
        let (uid, group) = (self.users[user].uid.clone(), self.groups[group].clone());
        let list = json!({"channel_id": group, "channel_type": GROUP, "uids": [uid]});
        let members = json!({"channel_id": group, "channel_type": GROUP, "subscribers": [uid]});
        let stored = ChannelId::new(group, GROUP);
        match change {
            Change::Add => {
                self.request("/channel/subscriber_add", &members);
                self.model.add(&uid, &stored);
            }
            Change::Remove => {
                self.request("/channel/subscriber_remove", &members);
                self.model.remove(&uid, &stored);
            }
            Change::Reset => {
                let mut members = members;
                members["reset"] = json!(1);
                self.request("/channel/subscriber_add", &members);
                self.model.reset(&uid, &stored);
            }
            Change::Empty => {
                self.request("/channel/subscriber_remove_all", &list);
                self.model.remove_all_but(None, &stored);
            }
            Change::Deny => {
                self.request("/channel/blacklist_add", &list);
                self.model.deny(&uid, &stored);
            }
            Change::Undeny => {
                self.request("/channel/blacklist_remove", &list);
                self.model.undeny(&uid, &stored);
            }
        }
    }

    /// API sends are stored regardless of the sender. Command messages have a separate history.
    fn send_by_backend(
        &mut self,
        from: usize,
        named: &Channel,
        stored: &ChannelId,
        number: &str,
        flags: Flags,
    ) {
        let uid = self.users[from].uid.clone();
        let mut body = Api::message(&uid, named, number, b"hi");
        body["header"] = json!({
            "red_dot": u8::from(flags.red_dot), "no_persist": u8::from(flags.no_persist),
            "sync_once": u8::from(flags.sync_once),
        });
        self.request("/message/send", &body);
        if !flags.no_persist && !flags.sync_once {
            self.model.send(&uid, stored, number);
        }
    }

    /// Client sends are rejected if the user lacks permission.
    fn send_by_client(
        &mut self,
        from: usize,
        named: &Channel,
        stored: &ChannelId,
        number: &str,
        flags: Flags,
    ) {
        let response = self.retry(number, |runner| {
            let mut client = match runner.users[from].client.take() {
                Some(client) => client,
                None => runner.log_in(from)?,
            };
            let (client_seq, frame) = client.frame_with_flags(flags, named, number, b"hi");
            client.write(&[frame]).map_err(|e| e.to_string())?;
            let ack = loop {
                match client.next(REQUEST_TIMEOUT) {
                    Some((_, Event::Ack(ack))) => break ack,
                    Some((_, Event::Recv(_))) => {}
                    other => return Err(format!("{other:?} instead of SENDACK")),
                }
            };
            assert_eq!(ack.client_seq, client_seq);
            runner.users[from].client = Some(client);
            match ack.reason {
                TRY_AGAIN => Err("retryable SENDACK".to_owned()),
                _ => Ok(ack),
            }
        });
        let uid = &self.users[from].uid;
        let is_accepted = stored.kind == PERSON || self.model.accepts(uid, stored);
        assert_eq!(response.reason == SUCCESS, is_accepted, "{uid} to {stored:?}: {response:?}");
        let is_stored = is_accepted && !flags.no_persist;
        let seq = if is_stored { self.model.send(uid, stored, number) } else { 0 };
        assert_eq!(u64::from(response.seq), seq, "{uid} to {stored:?}: {response:?}");
    }

    /// Logs in to a random node. Each user has a different transport.
    fn log_in(&mut self, user: usize) -> Result<Client, String> {
        let endpoints = self.nodes.endpoints();
        let endpoint = &endpoints[self.rng.between(0, endpoints.len() as u64) as usize];
        let mut login = Login::new(&self.users[user].uid, Transport::ALL[user]);
        login.timeout = REQUEST_TIMEOUT;
        Client::login_at(&endpoint.tcp, &endpoint.ws, &login).map_err(|e| format!("{e:?}"))
    }

    /// Retries until success. A single node that was never killed must succeed on the first
    /// attempt.
    fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> T {
        let end = Instant::now() + TEST_TIMEOUT;
        loop {
            match attempt(self) {
                Ok(response) => return response,
                Err(e) => assert!(self.may_fail && Instant::now() < end, "{what}: {e}"),
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends a request to random nodes until it succeeds.
    fn request(&mut self, path: &str, body: &Value) -> Value {
        self.retry(path, |runner| {
            let endpoints = runner.nodes.endpoints();
            let endpoint = &endpoints[runner.rng.between(0, endpoints.len() as u64) as usize];
            let api = Api::new(endpoint.http.clone()).with_timeout(REQUEST_TIMEOUT);
            api.try_post_json(path, body).map_err(|e| format!("{body} at {}: {e}", endpoint.node))
        })
    }

    /// Runs a sync, asserts that it matches the model, and returns the result.
    fn compare(&mut self, user: usize, sync: &Sync, when: &str) -> Vec<Item> {
        let User { uid, known, .. } = &self.users[user];
        let uid = uid.clone();
        let known = if sync.is_incremental { known.clone() } else { BTreeMap::new() };
        let mut known_text = String::new();
        for (channel, seq) in &known {
            let separator = if known_text.is_empty() { "" } else { "|" };
            let id = visible_id(&uid, channel);
            write!(known_text, "{separator}{id}:{}:{seq}", channel.kind).unwrap();
        }
        let mut body = json!({
            "uid": uid, "msg_count": sync.message_count, "last_msg_seqs": known_text,
            "version": i64::from(matches!(sync.mode, Mode::Version)),
            "only_unread": u8::from(matches!(sync.mode, Mode::OnlyUnread)),
            "exclude_channel_types": sync.excluded,
        });
        let mut items = Vec::new();
        match sync.page_size {
            None => items = self.request("/conversation/sync", &body).as_array().unwrap().clone(),
            Some(page_size) => {
                body["page_size"] = json!(page_size);
                for page in 1.. {
                    body["page"] = json!(page);
                    let response = self.request("/conversation/sync", &body);
                    let page = response.as_array().unwrap();
                    assert!(page.len() <= page_size);
                    if page.is_empty() {
                        break;
                    }
                    items.extend_from_slice(page);
                }
            }
        }
        let times: Vec<_> = items.iter().map(|one| one["timestamp"].as_i64()).collect();
        assert!(times.is_sorted_by(|a, b| a >= b), "{uid} {when}: {times:?}");
        // The order of messages within one second may be undefined.
        let mut shown: Vec<_> = items.iter().map(|one| item(&uid, one)).collect();
        shown.sort_by(|a, b| a.channel.cmp(&b.channel));
        let query = Query {
            message_count: sync.message_count,
            is_unread_only: !matches!(sync.mode, Mode::All),
            known,
            excluded: sync.excluded.clone(),
        };
        assert_eq!(shown, self.model.sync(&uid, &query), "{uid} {when}: {sync:?}");
        shown
    }
}

/// The channel ID as seen by `uid`.
fn visible_id<'a>(uid: &str, channel: &'a ChannelId) -> &'a str {
    match channel.id.split_once('@') {
        Some((one, other)) => {
            if one == uid {
                other
            } else {
                one
            }
        }
        None => &channel.id,
    }
}

/// Parses a conversation from a response and checks that its fields are consistent.
fn item(uid: &str, one: &Value) -> Item {
    let number = |value: &Value| value.as_u64().unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let (id, kind) = (text(&one["channel_id"]), number(&one["channel_type"]) as u8);
    let id = if kind == PERSON { person_channel(uid, &id) } else { id };
    let recents: Vec<_> = one["recents"].as_array().unwrap().iter().collect();
    assert_eq!(one["last_msg_seq"], recents[0]["message_seq"]);
    assert_eq!(one["last_client_msg_no"], recents[0]["client_msg_no"]);
    let recents = recents.into_iter().map(|message| {
        let from = text(&message["from_uid"]).into();
        let client_msg_no = text(&message["client_msg_no"]).into();
        (number(&message["message_seq"]), Message { from, client_msg_no })
    });
    Item {
        channel: ChannelId::new(id, kind),
        read_to: number(&one["readed_to_msg_seq"]),
        unread: number(&one["unread"]),
        recents: recents.collect(),
    }
}
