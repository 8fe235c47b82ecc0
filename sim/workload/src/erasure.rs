//! One user after another chats with a peer and is then erased, while connected. The data of both
//! is read before and after, also once a next owner has registered the uid.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use futures::future::join;
use jindou_history::{
    Erasure, ErasureState, ErasureView, Item, ItemKind, NextOwner, StateRead, Stored,
    TOMBSTONE_PAYLOAD,
};
use serde_json::{Value, json};

use crate::{
    Channel, Event, NodeSelector, Phase, RETRY_DELAY, Workload, backend::Backend, nanos,
    session::Session,
};

/// The flag of a device whose login does not replace the first one's session.
const SECOND_DEVICE: u8 = 1;
const NEXT_OWNER_DEVICE: u8 = 2;
/// The `client_msg_no` of the peer's message to the next owner.
const GREETING: &str = "greeting";
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The time allowed for an erasure to finish after the last fault.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// A user to erase, and their peer.
struct Subject {
    workload: Rc<Workload>,
    uid: String,
    peer: String,
    /// A group of both.
    group: Channel,
    /// A group that the user has left.
    former_group: Channel,
    /// Both users become system accounts, which succeeds only while all nodes are up.
    is_system: bool,
}

pub(crate) async fn run(workload: Rc<Workload>) {
    let (mut backend, mut route) = (Backend::new(&workload), NodeSelector::new(&workload, 1));
    let (mut erased, mut number) = (Vec::new(), 0);
    while workload.phase() == Phase::Running {
        number += 1;
        let number = workload.plan.name(&number.to_string());
        let subject = Subject {
            workload: workload.clone(),
            uid: format!("erased{number}"),
            peer: format!("peer{number}"),
            group: Channel::group(&format!("club{number}")),
            former_group: Channel::group(&format!("former{number}")),
            is_system: route.rng.chance(50),
        };
        // A failed request may be applied even after the erasure, so its user is abandoned.
        if let Some(before) = subject.create_data(route.random_node()).await
            && let Some(session) = route.session(&subject.uid, 0, Phase::Running).await
        {
            let mut erasure = subject.erase(&mut backend, &mut route, session, before).await;
            erasure.next_owner = subject.register_again(&mut backend).await;
            subject.try_permissions(&mut route, &mut erasure).await;
            erasure.views.extend(subject.view(route.random_node()).await);
            erased.push((subject, erasure));
        }
        workload.pause(Phase::Running, Duration::from_millis(route.rng.between(100, 1_500))).await;
    }
    for (subject, mut erasure) in erased {
        for node in workload.env.nodes() {
            erasure.states.push(workload.until(async || subject.read_state(node).await).await);
            erasure.views.push(workload.until(async || subject.view(node).await).await);
        }
        subject.try_permissions(&mut route, &mut erasure).await;
        workload.record(|h| h.erasures.push(erasure));
    }
}

/// Adds a channel's fields to a request body.
fn in_channel(channel: &Channel, mut body: Value) -> Value {
    body["channel_id"] = channel.id.as_str().into();
    body["channel_type"] = channel.kind.into();
    body
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is not a list"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

fn is_greeting(message: &Value) -> bool {
    message["client_msg_no"] == GREETING
}

impl Subject {
    /// A third user, whose allow list has both.
    fn friend(&self) -> Channel {
        Channel::person(&format!("friend-of-{}", self.peer))
    }

    /// Gives both users every kind of data, and reads it back. Stops at the first failure.
    async fn create_data(&self, node: u16) -> Option<BTreeSet<Item>> {
        let Self { workload, uid, peer, group, former_group, is_system } = self;
        let post = async |path: &str, body: Value| workload.post(node, path, &body).await;
        for channel in [group, former_group] {
            post("/channel", in_channel(channel, json!({"subscribers": [uid, peer]}))).await?;
        }
        for (user, other) in [(uid, peer), (peer, uid)] {
            for flag in [0, SECOND_DEVICE] {
                post("/user/token", Workload::registration(user, flag, 0)).await?;
            }
            let own_list = in_channel(&Channel::person(user), json!({"uids": ["spammer"]}));
            post("/channel/blacklist_add", own_list).await?;
            for channel in [group, &Channel::person(other), &self.friend()] {
                post("/channel/whitelist_add", in_channel(channel, json!({"uids": [user]})))
                    .await?;
            }
            for channel in [group, former_group, &Channel::person(other)] {
                post("/message/send", Workload::message(user, channel, user, b"hello")).await?;
            }
            let client_msg_no = format!("stream of {user}");
            let mut stream = Workload::message(user, group, &client_msg_no, b"wait");
            stream["is_stream"] = 1.into();
            post("/message/send", stream).await?;
            let delta = json!({
                "from_uid": user, "client_msg_no": client_msg_no, "event_id": "1",
                "event_type": "stream.delta", "payload": {"kind": "text", "delta": "words"},
            });
            post("/message/event", in_channel(group, delta)).await?;
        }
        // A message of the peer outlives the erasure, and so would the reactions to it.
        let sent = post("/message/send", Workload::message(peer, group, "news", b"news")).await?;
        for user in [uid, peer] {
            let id = &sent["data"]["message_id"];
            let reaction = json!({"login_uid": user, "message_id": id, "emoji": "+1"});
            post("/reactions", in_channel(group, reaction)).await?;
        }
        let (leave, block) = (json!({"subscribers": [uid]}), json!({"uids": [uid]}));
        post("/channel/subscriber_remove", in_channel(former_group, leave)).await?;
        post("/channel/blacklist_add", in_channel(&Channel::person(peer), block)).await?;
        if *is_system {
            post("/user/systemuids_add", json!({"uids": [uid, peer]})).await?;
        }
        let items = self.view(node).await?.items;
        for kind in
            ItemKind::ALL.into_iter().filter(|kind| *is_system || *kind != ItemKind::SystemAccount)
        {
            let has_item = |user| items.iter().any(|item| (&item.owner, item.kind) == (user, kind));
            assert!(has_item(uid) && has_item(peer), "node {node} returns no {kind:?}: {items:?}");
        }
        Some(items)
    }

    /// Reads the data of both users from one node.
    async fn view(&self, node: u16) -> Option<ErasureView> {
        let Self { workload, uid, peer, group, former_group, .. } = self;
        let start = workload.now();
        let (mut items, has_greeting) = self.read_direct_chat(node).await?;
        let mut add = |owner: &str, kind, detail: String| {
            items.insert(Item { owner: owner.to_owned(), kind, detail });
        };
        for user in [uid, peer] {
            let devices = workload.get(node, &format!("/cluster/devices?uid={user}")).await?;
            for device in
                list(&devices["data"]).iter().filter(|one| one["device_flag"] != NEXT_OWNER_DEVICE)
            {
                add(user, ItemKind::Device, device["device_flag"].to_string());
            }
            let denied =
                workload.get(node, &format!("/cluster/channels/{user}/1/denylist")).await?;
            for entry in list(&denied) {
                add(user, ItemKind::DenyEntry, text(entry).to_owned());
            }
            let body = json!({"uid": user, "msg_count": 9});
            for conversation in list(&workload.post(node, "/conversation/sync", &body).await?) {
                let (id, recents) =
                    (text(&conversation["channel_id"]), list(&conversation["recents"]));
                if id == peer && recents.iter().any(is_greeting) {
                    for message in recents.iter().filter(|message| !is_greeting(message)) {
                        add(
                            user,
                            ItemKind::DirectChat,
                            format!("recent {}", message["message_seq"]),
                        );
                    }
                } else {
                    add(user, ItemKind::Conversation, id.to_owned());
                }
            }
        }
        for (Channel { id, kind }, item_kind) in [
            (&Channel::person(uid), ItemKind::AllowEntry),
            (&Channel::person(peer), ItemKind::AllowEntry),
            (&self.friend(), ItemKind::AllowEntry),
            (group, ItemKind::GroupAllowEntry),
        ] {
            let path = format!("/cluster/channels/{id}/{kind}/allowlist");
            for entry in list(&workload.get(node, &path).await?) {
                // The user's own list is erased with them.
                add(if id == uid { uid } else { text(entry) }, item_kind, id.clone());
            }
        }
        let accounts = workload.get(node, "/user/systemuids").await?;
        for user in
            [uid, peer].into_iter().filter(|user| list(&accounts).iter().any(|one| one == *user))
        {
            add(user, ItemKind::SystemAccount, String::new());
        }
        for Channel { id, kind } in [group, former_group] {
            let path = format!("/cluster/channels/{id}/{kind}/subscribers");
            for member in list(&workload.get(node, &path).await?) {
                add(text(member), ItemKind::Membership, id.clone());
            }
        }
        for channel in [group, former_group, &Channel::person(uid)] {
            let timeout = workload.plan.tuning.request_timeout;
            for message in workload.messages(node, peer, channel, 1, timeout).await? {
                let Stored { seq, from, payload, .. } = Stored::read(&message);
                let detail = |content: &str| format!("{} {seq}: {content:?}", channel.id);
                if payload != TOMBSTONE_PAYLOAD {
                    add(&from, ItemKind::Message, detail(&String::from_utf8_lossy(&payload)));
                }
                if let Some(data) = message["stream_data"].as_str().filter(|data| !data.is_empty())
                {
                    add(&from, ItemKind::Stream, detail(data));
                }
            }
        }
        let body = in_channel(group, json!({"login_uid": peer, "seq": 0}));
        let reactions = workload.post(node, "/reaction/sync", &body).await?;
        for reaction in list(&reactions).iter().filter(|reaction| reaction["is_deleted"] != 1) {
            add(text(&reaction["uid"]), ItemKind::Reaction, text(&reaction["emoji"]).to_owned());
        }
        Some(ErasureView { node, start, items, has_greeting })
    }

    /// Reads the direct chat as each user. Also returns whether the uid sees the greeting.
    async fn read_direct_chat(&self, node: u16) -> Option<(BTreeSet<Item>, bool)> {
        let (mut items, mut has_greeting) = (BTreeSet::new(), true);
        for (user, other) in [(&self.uid, &self.peer), (&self.peer, &self.uid)] {
            for (path, mut body) in [
                ("/channel/messagesync", json!({"limit": 9})),
                ("/messages", json!({"message_seqs": [1, 2, 3]})),
            ] {
                body["login_uid"] = user.as_str().into();
                let body = in_channel(&Channel::person(other), body);
                let response = self.workload.post(node, path, &body).await?;
                let messages = list(&response["messages"]);
                has_greeting &= messages.iter().any(is_greeting);
                items.extend(messages.iter().filter(|one| !is_greeting(one)).map(|message| Item {
                    owner: user.clone(),
                    kind: ItemKind::DirectChat,
                    detail: format!("{path} {}", message["message_seq"]),
                }));
            }
        }
        Some((items, has_greeting))
    }

    /// Registers a device for the uid's next owner, whom the peer then writes to.
    async fn register_again(&self, backend: &mut Backend) -> Option<NextOwner> {
        let body = Workload::registration(&self.uid, NEXT_OWNER_DEVICE, 0);
        let (_, response, _) = backend.post_until_acked("/user/token", &body).await;
        if response["status"] != 200 {
            return None;
        }
        let body = Workload::message(&self.peer, &Channel::person(&self.uid), GREETING, b"welcome");
        let (greeted, ..) = backend.post_until_acked("/message/send", &body).await;
        Some(NextOwner { greeted, reasons: Vec::new() })
    }

    /// The next owner tries an old token, and sends as a member and as a system account could.
    async fn try_permissions(&self, route: &mut NodeSelector, erasure: &mut Erasure) -> Option<()> {
        let next_owner = erasure.next_owner.as_mut()?;
        route.fail_over();
        if route.try_session(&self.uid, SECOND_DEVICE).await.is_some() {
            erasure.logins.push(self.workload.now());
        }
        let mut session = route.try_session(&self.uid, NEXT_OWNER_DEVICE).await?;
        for channel in [&self.group, &self.former_group] {
            session.client.send(channel, &format!("{:x}", route.rng.next()), b"intrusion");
            next_owner.reasons.push(session.await_sendack().await?);
        }
        Some(())
    }

    /// Erases the user, and follows the erasure and the user's session to their ends.
    async fn erase(
        &self,
        backend: &mut Backend,
        route: &mut NodeSelector,
        session: Session,
        before: BTreeSet<Item>,
    ) -> Erasure {
        let (workload, keeps_messages) = (&self.workload, route.rng.chance(25));
        let follow = async {
            let sent = workload.now();
            let body = json!({"uid": self.uid, "keep_messages": u8::from(keeps_messages)});
            let (acked, _, is_retried) = backend.post_until_acked("/user/erase", &body).await;
            workload.trace(|| format!("the erasure of {} has started", self.uid));
            let (uid, needs_token) = (self.uid.clone(), workload.needs_tokens());
            let mut erasure = Erasure {
                uid,
                keeps_messages,
                needs_token,
                sent,
                acked,
                is_retried,
                before,
                ..Erasure::default()
            };
            self.poll(route, &mut erasure).await;
            erasure
        };
        let (session_end, erasure) = join(self.await_close(session), follow).await;
        Erasure { session_end, ..erasure }
    }

    /// Returns a test for whether `timeout` has passed since the faults stopped.
    fn deadline(&self, timeout: Duration) -> impl FnMut() -> bool {
        let mut healed = None;
        move || {
            let now = self.workload.now();
            self.workload.phase() > Phase::Running
                && now > *healed.get_or_insert(now) + nanos(timeout)
        }
    }

    async fn await_close(&self, mut session: Session) -> Option<u64> {
        let mut is_late = self.deadline(FINISH_TIMEOUT);
        while !is_late() {
            if let Some(Event::Closed) = session.next(POLL_INTERVAL).await {
                return Some(session.end_time());
            }
        }
        None
    }

    /// Tries to log in and reads the state, until the erasure is done. Then reads what is left.
    async fn poll(&self, route: &mut NodeSelector, erasure: &mut Erasure) {
        let (workload, mut is_late) = (&self.workload, self.deadline(FINISH_TIMEOUT));
        while !is_late() {
            route.fail_over();
            if route.try_session(&self.uid, SECOND_DEVICE).await.is_some() {
                erasure.logins.push(workload.now());
            }
            let Some(read) = self.read_state(route.random_node()).await else {
                workload.sleep(RETRY_DELAY).await;
                continue;
            };
            erasure.states.push(read);
            if read.state == ErasureState::Done {
                workload.trace(|| format!("the erasure of {} is done", self.uid));
                return erasure.views.extend(self.view(route.random_node()).await);
            }
            workload.sleep(POLL_INTERVAL).await;
        }
    }

    async fn read_state(&self, node: u16) -> Option<StateRead> {
        let start = self.workload.now();
        let mut response =
            self.workload.get(node, &format!("/user/erase?uid={}", self.uid)).await?;
        let state = serde_json::from_value(response["state"].take()).expect("a known state");
        Some(StateRead { start, end: self.workload.now(), state })
    }
}
