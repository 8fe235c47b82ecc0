//! Removed content in retransmissions and offline events.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_core::{
    memory_budget::Budget,
    model::{
        channel_info::{List, ListChange},
        message::flag,
        webhook_event::{WebhookEvent, webhook_flag},
    },
};
use serde_json::Value;

use super::*;
use crate::nodes::Client;

const RETRY_MS: u64 = 3_000;
/// Long enough for one retransmission, and too short for two.
const ROUND_MS: u64 = RETRY_MS + 1_000;

/// A cluster in which the channel's leader, Bob's presence owner and [`EDGE`] all differ.
fn three_roles() -> Nodes {
    three_roles_with(|_| {})
}

fn three_roles_with(configure: impl Fn(&mut Settings)) -> Nodes {
    let mut nodes = cluster(|settings| {
        (settings.retry_ms, settings.retry_scan_ms) = (RETRY_MS, 500);
        (settings.jwt_on, settings.token_auth, settings.expire_on) = (true, true, true);
        settings.webhook_flags = webhook_flag::OFFLINE;
        configure(settings);
    });
    nodes.lead(nodes.raft_group_of("bob"), 2);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann", "bob", "eve"]);
    nodes
}

/// Connects a master device, which acknowledges nothing.
fn phone(nodes: &mut Nodes, uid: &str) -> Client {
    let client = nodes.begin_connect_with_token(EDGE, (uid, "d"), "eyJh.eyJi.c");
    nodes.run();
    assert_eq!(nodes.take_output(client)[0]["result"]["reasonCode"], 1);
    client
}

/// Adds members to the group, and connects a phone of each.
fn crowd(nodes: &mut Nodes, count: usize) -> Vec<Client> {
    let uids: Vec<String> = (0..count).map(|number| format!("u{number}")).collect();
    nodes.create_group("g", &uids.iter().map(String::as_str).chain(["eve"]).collect::<Vec<_>>());
    uids.iter().map(|uid| phone(nodes, uid)).collect()
}

fn from_eve(nodes: &mut Nodes, text: &str) -> i64 {
    let payload = text.to_owned().into();
    id_of(&nodes.call(send(ApiSend { from: "eve".into(), payload, ..message("") })))
}

fn remove_member(nodes: &mut Nodes, uid: &str) {
    let (list, change, uids) = (List::Members, ListChange::Remove, vec![uid.into()]);
    let request = Request::ChangeList { channel: group(), list, change, uids };
    assert_eq!(nodes.call(request), Reply::Done);
}

fn apply_silently(nodes: &mut Nodes, operation: Operation) {
    let change = Change { channel: group(), actor: "ann".into(), notify: false, operation };
    result_of(nodes.call(Request::Change(Box::new(change)))).unwrap();
}

/// The objects received since the last call, which stay unacknowledged.
fn output(nodes: &mut Nodes, client: Client) -> Vec<Value> {
    let bytes = nodes.take_bytes(client);
    serde_json::Deserializer::from_slice(&bytes).into_iter().map(Result::unwrap).collect()
}

/// The payloads in [`output`].
fn received(nodes: &mut Nodes, client: Client) -> Vec<String> {
    let output = output(nodes, client);
    let payloads = output.iter().filter_map(|object| object["params"]["payload"].as_str());
    payloads.map(|text| String::from_utf8(BASE64_STANDARD.decode(text).unwrap()).unwrap()).collect()
}

/// The payloads of the offline events that have named Bob since the last call.
fn reported(nodes: &mut Nodes) -> Vec<String> {
    let events = nodes.dispatched.drain(..).filter_map(|dispatch| match dispatch.event {
        WebhookEvent::Offline { message, uids } if uids.contains(&"bob".into()) => Some(message),
        _ => None,
    });
    let mut events: Vec<_> = events.collect();
    events.sort_by_key(|message| message.seq);
    events.iter().map(|message| String::from_utf8(message.payload.to_vec()).unwrap()).collect()
}

/// A way to remove a channel's first message, given its ID; `None` is expiry.
type Removal = Option<fn(i64) -> Operation>;

const REMOVALS: [Removal; 5] = [
    Some(revoke),
    Some(|id| Operation::Delete { ids: vec![id], for_all: true }),
    Some(|_| Operation::Erase { keep_messages: false, after: 0 }),
    Some(|_| trim(1)),
    None,
];

/// What remains after [`remove_and_edit`].
const CURRENT: [&str; 2] = ["edit 0", "kept"];

/// Stores three messages, runs `before`, removes the first and edits the second.
fn remove_and_edit(nodes: &mut Nodes, removal: Removal, before: impl FnOnce(&mut Nodes)) {
    let expire = removal.is_none().into();
    let removed = id_of(&nodes.call(send(ApiSend { expire, ..message("1") })));
    let edited = from_eve(nodes, "draft");
    from_eve(nodes, "kept");
    nodes.advance(100);
    before(nodes);
    if let Some(removal) = removal {
        apply_silently(nodes, removal(removed));
    }
    apply_silently(nodes, edit(edited, 0));
    nodes.advance(1_000);
}

#[test]
fn retransmissions_have_only_current_content() {
    for removal in REMOVALS {
        let nodes = &mut three_roles();
        let bob = phone(nodes, "bob");
        // A former member gets no notification of any kind.
        remove_and_edit(nodes, removal, |nodes| remove_member(nodes, "bob"));
        assert_eq!(received(nodes, bob), ["secret", "draft", "kept"]);
        nodes.advance(RETRY_MS);
        assert_eq!(received(nodes, bob), CURRENT);
    }
}

#[test]
fn disconnect_reports_only_current_content() {
    for removal in REMOVALS {
        let nodes = &mut three_roles();
        let bob = phone(nodes, "bob");
        remove_and_edit(nodes, removal, |_| {});
        nodes.disconnect(bob);
        nodes.run();
        assert_eq!(reported(nodes), CURRENT);
    }
}

#[test]
fn slow_presence_lookup_reports_only_current_content() {
    for removal in REMOVALS {
        let nodes = &mut three_roles();
        nodes.lease(nodes.raft_group_of("bob"), 0);
        remove_and_edit(nodes, removal, |_| {});
        assert_eq!(reported(nodes), [""; 0]);
        nodes.lease(nodes.raft_group_of("bob"), u64::MAX);
        nodes.advance(1_000);
        assert_eq!(reported(nodes), CURRENT);
    }
}

#[test]
fn backlog_reports_only_current_content_without_a_second_read() {
    for removal in REMOVALS {
        let nodes = &mut three_roles();
        remove_and_edit(nodes, removal, |_| {});
        assert_eq!(reported(nodes), ["secret", "draft", "kept"]);
        // The next leader reads the unacknowledged events from storage. Revalidation would need a
        // lease, and so would the presence of Eve, who shares the channel's Raft group.
        remove_member(nodes, "eve");
        nodes.lead(nodes.raft_group_of("g"), 1);
        nodes.lease(nodes.raft_group_of("g"), 0);
        nodes.advance(2_000);
        assert_eq!(reported(nodes), CURRENT);
    }
}

#[test]
fn unavailable_leader_postpones_retransmissions_and_loses_no_offline_event() {
    let nodes = &mut three_roles_with(|settings| settings.retry_count_max = 1);
    let (bob, raft_group) = (phone(nodes, "bob"), nodes.raft_group_of("g"));
    from_eve(nodes, "kept");
    nodes.advance(100);
    assert_eq!(received(nodes, bob), ["kept"]);
    nodes.lease(raft_group, 0);
    nodes.advance(10_000);
    assert_eq!(received(nodes, bob), [""; 0]);
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(ROUND_MS);
    assert_eq!(received(nodes, bob), ["kept"]);

    nodes.lease(raft_group, 0);
    nodes.disconnect(bob);
    nodes.run();
    nodes.advance(6_000);
    assert!(!nodes.is_idle(EDGE), "a shutdown must wait for the event");
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(1_000);
    assert_eq!(reported(nodes), ["kept"]);
    assert!(nodes.is_idle(EDGE));
}

#[test]
fn g8_offline_event_waits_for_the_current_content() {
    for (removal, has_leader) in REMOVALS.into_iter().zip([false, true].into_iter().cycle()) {
        let nodes = &mut three_roles();
        let (bob, raft_group) = (phone(nodes, "bob"), nodes.raft_group_of("g"));
        remove_and_edit(nodes, removal, |_| {});
        if has_leader {
            // The leader has neither the messages nor a working disk.
            nodes.open_raft_group(1, raft_group);
            nodes.lead(raft_group, 1);
            nodes.advance(100);
            (nodes.failing_reads, nodes.rejects_warnings) = (usize::MAX, false);
        } else {
            nodes.lease(raft_group, 0);
        }
        nodes.dispatched.clear();
        nodes.disconnect(bob);
        nodes.advance(30_000);
        assert_eq!(reported(nodes), [""; 0]);
        nodes.failing_reads = 0;
        nodes.lease(raft_group, u64::MAX);
        nodes.advance(6_000);
        assert_eq!(reported(nodes), CURRENT);
    }
}

#[test]
fn g20_shutdown_without_a_quorum_reports_the_events_that_it_drops() {
    let nodes = &mut three_roles();
    phone(nodes, "bob");
    from_eve(nodes, "secret");
    nodes.advance(100);
    nodes.rejects_warnings = false;
    (0..EDGE).for_each(|node| nodes.kill(node));
    nodes.drain(EDGE);
    nodes.advance(5_000);
    assert!(nodes.is_idle(EDGE));
    assert_eq!(reported(nodes), [""; 0]);
    let warnings = &nodes.warnings;
    assert!(warnings.iter().any(|text| text.contains("dropped webhook events")), "{warnings:?}");
}

#[test]
fn acknowledgement_during_the_read_cancels_the_retransmission() {
    let nodes = &mut three_roles();
    let bob = phone(nodes, "bob");
    from_eve(nodes, "kept");
    nodes.hold_reads = true;
    nodes.advance(ROUND_MS);
    assert_eq!(nodes.receive(bob).1.len(), 1);
    nodes.run();
    nodes.release_reads();
    assert_eq!(received(nodes, bob), [""; 0]);
}

#[test]
fn recall_stops_a_message_that_was_already_retransmitted() {
    let nodes = &mut three_roles_with(|settings| settings.retry_ms = 1_000);
    let bob = phone(nodes, "bob");
    let id = from_eve(nodes, "secret");
    nodes.advance(1_600);
    assert_eq!(received(nodes, bob), ["secret", "secret"]);
    apply_silently(nodes, revoke(id));
    nodes.advance(5_000);
    assert_eq!(received(nodes, bob), [""; 0]);
}

#[test]
fn command_message_is_retransmitted_and_reported_as_sent() {
    let nodes = &mut three_roles();
    let bob = phone(nodes, "bob");
    let channel = ChannelId::new("g____cmd", 2);
    let (display_channel_id, flags) = (Some("g".into()), flag::SYNC_ONCE);
    let command = ApiSend { channel, display_channel_id, flags, ..message("1") };
    id_of(&nodes.request_wait(1, "g____cmd", send(command)));
    nodes.advance(ROUND_MS);
    let pushes = output(nodes, bob);
    assert_eq!((pushes.len(), &pushes[0]["params"]["channelId"]), (2, &"g".into()));
    assert_eq!(pushes[0], pushes[1]);
    nodes.disconnect(bob);
    nodes.run();
    assert_eq!(reported(nodes), ["secret"]);
}

#[test]
fn slow_lookup_reports_an_unstored_message() {
    let nodes = &mut three_roles();
    nodes.lease(nodes.raft_group_of("bob"), 0);
    nodes.call(send(ApiSend { flags: flag::NO_PERSIST, ..message("1") }));
    nodes.advance(1_000);
    assert_eq!(reported(nodes), [""; 0]);
    nodes.lease(nodes.raft_group_of("bob"), u64::MAX);
    nodes.advance(1_000);
    assert_eq!(reported(nodes), ["secret"]);
}

#[test]
fn stalled_phones_share_reads_and_events() {
    let nodes = &mut three_roles();
    let phones = crowd(nodes, 100);
    // Their retransmissions are several times what may wait for a read.
    let texts = ["1", "2"].map(|text| text.repeat(8 << 10));
    for text in &texts {
        from_eve(nodes, text);
    }
    nodes.advance(1_000);
    assert!(phones.iter().all(|phone| received(nodes, *phone) == texts));
    let before = nodes.read_count;
    nodes.advance(RETRY_MS);
    assert!(phones.iter().all(|phone| received(nodes, *phone).len() == 2));
    assert!(nodes.read_count - before <= 2, "{} reads", nodes.read_count - before);

    nodes.dispatched.clear();
    nodes.hold_reads = true;
    phones.iter().for_each(|phone| nodes.disconnect(*phone));
    nodes.run();
    nodes.release_reads();
    let counts = nodes.dispatched.iter().map(|dispatch| match &dispatch.event {
        WebhookEvent::Offline { uids, .. } => uids.len(),
        other => panic!("{other:?}"),
    });
    assert_eq!(counts.collect::<Vec<_>>(), [100, 100]);
}

/// Stores more messages than one read covers, and returns their payloads.
fn burst(nodes: &mut Nodes) -> Vec<String> {
    let texts: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    for text in &texts {
        from_eve(nodes, text);
    }
    nodes.run();
    texts
}

#[test]
fn further_disconnects_do_not_starve_earlier_events() {
    let nodes = &mut three_roles_with(|settings| settings.retry_ms = 60_000);
    let (bob, others) = (phone(nodes, "bob"), crowd(nodes, 3));
    let texts = burst(nodes);
    nodes.hold_reads = true;
    nodes.disconnect(bob);
    nodes.run();
    for phone in others {
        nodes.disconnect(phone);
        nodes.run();
        assert!(nodes.release_read());
    }
    assert_eq!(reported(nodes), texts);
}

#[test]
fn full_queue_loses_no_offline_event() {
    let nodes = &mut three_roles_with(|settings| settings.budget = Budget(512 << 10));
    let bob = phone(nodes, "bob");
    let texts = burst(nodes);
    nodes.hold_reads = true;
    nodes.disconnect(bob);
    nodes.run();
    assert!(nodes.dispatched.len() > texts.len(), "the queue has not overflowed");
    nodes.release_reads();
    assert_eq!(reported(nodes), texts);
}
