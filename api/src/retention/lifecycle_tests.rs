//! Checks the table of row kinds against the rows that the real routes, jobs and shards leave.

#![expect(clippy::indexing_slicing, reason = "tests")]

use std::{
    collections::BTreeSet,
    mem,
    task::{Context, Poll, Waker},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::future::{LocalBoxFuture, poll_fn};
use jindou_core::model::{
    id::{ShardId, person_channel},
    row::{OnErasure, OnRetention, Row, RowKind},
};
use serde_json::{Value, json};

use crate::test_node::Node;

const UID: &str = "ann-uid";
/// In everything that the user writes.
const CONTENT: &str = "ann-text";
/// The steps after which the jobs are idle.
const JOB_STEPS: usize = 2_000;

impl Node {
    /// Returns the message's ID.
    fn send(&self, channel: &Value, from: &str, options: &Value) -> Value {
        let payload = STANDARD.encode(if from == UID { CONTENT } else { "other" });
        let message = json!({"from_uid": from, "payload": payload});
        self.post("/message/send", &[channel, &message, options])["data"]["message_id"].clone()
    }

    fn append(&self, channel: &Value, number: &str, from: &str, text: &str) {
        let event = json!({"client_msg_no": number, "from_uid": from, "event_id": "1",
            "event_type": "stream.delta", "payload": {"kind": "text", "delta": text}});
        self.post("/message/event", &[channel, &event]);
    }

    /// Runs the erasures and one retention pass.
    fn run_jobs(&self) {
        let sleep = |_| -> LocalBoxFuture<'static, ()> {
            let mut has_slept = false;
            Box::pin(poll_fn(move |_| match mem::replace(&mut has_slept, true) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }))
        };
        let mut jobs = self.api.api.run_jobs(ShardId(0), &sleep);
        for _ in 0..JOB_STEPS {
            assert!(jobs.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
    }

    fn rows(&self) -> Vec<Row> {
        self.world.borrow().store().raft_groups().flat_map(|group| group.rows()).collect()
    }

    /// The kinds of the rows that contain a text, other than in the ID of a direct chat.
    fn kinds_with(&self, text: &str) -> BTreeSet<RowKind> {
        let [first, second] = ["bob", "cat"].map(|peer| person_channel(UID, peer));
        let mut rows = self.rows();
        rows.retain(|row| {
            format!("{row:?}").replace(&first, "").replace(&second, "").contains(text)
        });
        rows.iter().map(|row| RowKind::of(row).unwrap_or_else(|| panic!("{row:?}"))).collect()
    }
}

fn channel(id: &str, kind: u8) -> Value {
    json!({"channel_id": id, "channel_type": kind})
}

fn kinds(is_match: impl Fn(RowKind) -> bool) -> BTreeSet<RowKind> {
    RowKind::ALL.iter().copied().filter(|kind| is_match(*kind)).collect()
}

/// Writes every kind of row that erasure or retention deletes. A new one belongs here.
fn populated() -> Node {
    let (node, none) = (Node::new(), json!({}));
    let (group, room, chat) = (channel("group", 2), channel("room", 9), channel("bob", 1));
    let (as_user, uids) = (json!({"login_uid": UID}), json!({"uids": [UID]}));
    node.post("/user/token", &[&json!({"uid": UID, "token": CONTENT})]);
    // The erasure ends this session, and must not store that.
    node.world.borrow_mut().try_connect(UID, "phone", 0, CONTENT);
    node.pass_housekeeping();
    node.post("/user/systemuids_add", &[&uids]);
    node.post("/user/update_plugin_no", &[&json!({"uid": UID, "plugin_no": "p"})]);
    node.post("/channel", &[&group, &json!({"subscribers": [UID, "bob"]})]);
    node.post("/channel/whitelist_add", &[&group, &json!({"uids": [UID, "bob"]})]);
    node.post("/channel/blacklist_add", &[&channel("other", 2), &uids]);
    node.post("/tmpchannel/subscriber_set", &[&json!({"channel_id": "temp"}), &uids]);
    node.post("/room", &[&json!({"channel_id": "room"})]);
    node.post("/room/kick", &[&json!({"channel_id": "room", "seconds": 600}), &uids]);

    // Streams: with a message, with a sender that only the claim names, and with only events.
    let stream = |number, no_persist| json!({"client_msg_no": number, "is_stream": 1, "header": {"no_persist": no_persist}});
    for (to, number, no_persist) in [(&group, "a", 0), (&chat, "b", 0), (&group, "c", 1)] {
        node.send(to, UID, &stream(number, no_persist));
        node.append(to, number, "", CONTENT);
    }
    node.append(&group, "d", UID, CONTENT);
    node.send(&group, "bob", &stream("e", 0));
    node.append(&group, "e", "", "other");
    node.wait(2);

    let own = json!({"message_id": node.send(&group, UID, &json!({"expire": 1_000_000}))});
    for version in ["0", "1"] {
        let edit = json!({"payload": STANDARD.encode(CONTENT), "request_id": version,
            "expected_version": version, "expected_content_epoch": "0"});
        node.post("/message/update", &[&group, &own, &edit]);
    }
    let ids: Vec<_> =
        (0..110).map(|_| node.send(&group, "bob", &json!({"setting": 128}))).collect();
    let (one, last) = (json!({"message_id": ids[0]}), json!({"message_ids": [ids[109]]}));
    node.post("/reactions", &[&group, &as_user, &one, &json!({"emoji": CONTENT})]);
    node.post("/message/pinned", &[&group, &one, &json!({"is_pinned": 1})]);
    node.post("/message/readed", &[&group, &as_user, &last]);
    node.post("/message/delete", &[&group, &as_user, &last]);
    node.send(&room, "bob", &none);
    // The second chat has nothing else of the user.
    for to in [&group, &channel("cat", 1)] {
        node.post(
            "/conversations/settings",
            &[to, &json!({"uid": UID, "muted": true, "data": CONTENT})],
        );
    }

    let device = json!({"uid": UID, "device_id": "phone"});
    node.post("/message/sync", &[&device]);
    node.send(&group, "bob", &json!({"header": {"sync_once": 1}}));
    node.post("/message/sync", &[&device]);
    node
}

#[test]
fn erasure_follows_the_table() {
    use OnErasure::{Anonymous, Deletes, Keeps, Redacts, Transient};
    let with = |actions: &[OnErasure]| kinds(|kind| actions.contains(&kind.lifecycle().erasure));
    let node = populated();
    let before = &node.kinds_with(UID) | &node.kinds_with(CONTENT);
    assert_eq!(&with(&[Deletes, Redacts]) - &before, [].into(), "not written");
    assert_eq!(&with(&[Anonymous]) & &before, [].into(), "not anonymous");

    node.post("/user/erase", &[&json!({"uid": UID})]);
    node.run_jobs();
    assert_eq!(node.api.get(&format!("/user/erase?uid={UID}")).1, r#"{"state":"done"}"#);
    node.pass_housekeeping();
    let after = node.kinds_with(UID);
    assert_eq!(&after - &with(&[Keeps, Redacts, Transient]), [].into(), "not deleted");
    assert_eq!(&(&before & &with(&[Keeps])) - &after, [].into(), "not kept");
    assert_eq!(node.kinds_with(CONTENT), [].into());
    assert!(node.kinds_with("other").contains(&RowKind::StreamContent));
    assert!(node.kinds_with("bob").contains(&RowKind::StreamClaim));
}

#[test]
fn erasure_that_keeps_messages_keeps_streams_but_no_claims() {
    let node = populated();
    let content_count = || {
        let is_content = |row: &&Row| RowKind::of(row) == Some(RowKind::StreamContent);
        node.rows().iter().filter(is_content).count()
    };
    let before = content_count();
    // No floor would hide this one from the uid's next owner.
    node.append(&channel("bob", 1), "f", UID, "without-message");
    assert_eq!(node.kinds_with("without-message"), [RowKind::StreamContent].into());
    node.post("/user/erase", &[&json!({"uid": UID, "keep_messages": 1})]);
    node.run_jobs();
    assert_eq!(node.kinds_with("without-message"), [].into());
    assert_eq!(content_count(), before - 2, "stream d has no anchor, and two rows");
    assert_eq!(&node.kinds_with(UID) & &[RowKind::StreamClaim, RowKind::RoomBar].into(), [].into());
}

#[test]
fn member_cannot_remove_or_hide_a_stream_by_repeating_its_number() {
    for from in ["", "bot"] {
        let (node, group, number) = (Node::new(), channel("g", 2), json!({"client_msg_no": "n"}));
        node.post("/channel", &[&group, &json!({"subscribers": ["ann", "bob"]})]);
        let event = json!({"from_uid": from, "event_id": "1", "event_type": "note"});
        node.post("/message/event", &[&group, &number, &event]);
        node.wait(2);
        let id = node.send(&group, "bob", &number);
        node.post("/message/revoke", &[&group, &json!({"login_uid": "bob", "message_ids": [id]})]);
        let page =
            node.post("/message/eventsync", &[&group, &number, &json!({"login_uid": "ann"})]);
        assert_eq!(page["data"]["events"][0]["event_id"], "1", "{from:?}: {page}");
    }
}

#[test]
fn retention_follows_the_table() {
    let with = |action| kinds(|kind| kind.lifecycle().retention == action);
    let node = populated();
    let mut before = node.kinds_with("");
    node.post("/user/erase", &[&json!({"uid": "nobody"})]);
    node.run_jobs();
    before.extend(node.kinds_with(""));
    assert_eq!(&with(OnRetention::Deletes) - &before, [].into(), "not written");
    assert!(node.kinds_with(UID).contains(&RowKind::RoomBar), "it has not ended");

    node.post("/cluster/retention", &[&json!({"max_age": 3_600})]);
    node.wait(31 * 86_400);
    node.run_jobs();
    let after = node.kinds_with("");
    assert_eq!(&with(OnRetention::Deletes) & &after, [].into(), "not deleted");
    assert_eq!(&(&with(OnRetention::Keeps) & &before) - &after, [].into(), "not kept");
    assert_eq!(node.kinds_with(CONTENT), [RowKind::ChatData].into(), "a draft is no message");
}

#[test]
fn retention_deletes_any_number_of_ended_bars_and_no_other() {
    let (node, room) = (Node::new(), json!({"channel_id": "room"}));
    node.post("/room", &[&room]);
    for (kick, seconds) in [9_000, 10, 10, 10].into_iter().enumerate() {
        let uids: Vec<_> = (0..1_000).map(|number| format!("{kick}-{number}")).collect();
        node.post("/room/kick", &[&room, &json!({"uids": uids, "seconds": seconds})]);
    }
    node.wait(100);
    node.run_jobs();
    let bars = node.rows().into_iter().filter(|row| RowKind::of(row) == Some(RowKind::RoomBar));
    assert_eq!(bars.count(), 1_000);
}
