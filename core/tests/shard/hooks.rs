//! Moderation of client sends by hooks (docs/hooks.md).

use crate::{
    nodes::Nodes,
    world::{Client, World},
};
use jindou_core::{
    hook::{Kinds, Verdict},
    id::ChannelId,
    request::Reply,
    settings::Settings,
};

const SUCCESS: u64 = 1;
const BUSY: u64 = 15;

/// Two members of the groups "g" and "h", and a hook.
fn world(hook_open: Kinds) -> (World, Client, Client) {
    let mut world = World::with(Settings { slot_count: 8, hook_open, ..Settings::default() });
    world.write_format(4);
    world.group("g", &["ann", "bob"]);
    world.group("h", &["ann", "bob"]);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.set_hooks(true);
    (world, ann, bob)
}

/// (client_msg_no, reason, seq) of the SENDACKs since the last call.
fn acked(world: &mut World, client: Client) -> Vec<(String, u64, u64)> {
    let heard = world.heard(client);
    let ack = |answer: &serde_json::Value| {
        let result = &answer["result"];
        let seq = result["messageSeq"].as_u64().unwrap_or(0);
        Some((answer["id"].as_str()?.to_owned(), result["reasonCode"].as_u64()?, seq))
    };
    heard.iter().filter_map(ack).collect()
}

fn ack(number: &str, reason: u64, seq: u64) -> (String, u64, u64) {
    (number.to_owned(), reason, seq)
}

fn change(payload: &'static str) -> Verdict {
    Verdict::Change(payload.as_bytes().into())
}

/// The base64 payloads received since the last call.
fn contents(world: &mut World, client: Client) -> Vec<String> {
    let heard = world.heard(client);
    let recvs = heard.iter().filter(|frame| frame["method"] == "recv");
    recvs.map(|recv| recv["params"]["payload"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_hook_lets_pass_changes_and_refuses_what_clients_send() {
    let (mut world, ann, bob) = world(Kinds::default());
    for number in ["1", "2", "3", "4"] {
        world.send(ann, "g", 2, number);
    }
    world.run();
    assert!(acked(&mut world, ann).is_empty(), "all sends await a verdict");
    let (_, first) = &world.candidates[0];
    assert_eq!((&*first.message.from, &*first.message.payload), ("ann", b"hi".as_slice()));
    assert_eq!((&*first.session.device_id, first.session.conn), ("d", ann.0));
    world.judge(0, Verdict::Pass);
    world.judge(0, change("hm"));
    world.judge(0, Verdict::Refuse(77));
    // A hook cannot reject with the success code.
    world.judge(0, Verdict::Refuse(1));
    let wanted = [ack("1", SUCCESS, 1), ack("2", SUCCESS, 2), ack("3", 77, 0), ack("4", BUSY, 0)];
    assert_eq!(acked(&mut world, ann), wanted);
    assert_eq!(contents(&mut world, bob), ["aGk=", "aG0="]);
    let reply = world.api_send("ann", ChannelId::new("g", 2), "5");
    assert!(matches!(reply, Reply::Sent { seq: 3, .. }), "backends are not moderated: {reply:?}");
    assert!(world.candidates.is_empty());
}

#[test]
fn the_sends_of_a_connection_to_a_channel_keep_their_order_and_no_others_wait() {
    let (mut world, ann, bob) = world(Kinds::default());
    for (client, channel, number) in
        [(ann, "g", "1"), (ann, "g", "2"), (ann, "h", "3"), (bob, "g", "4"), (ann, "g", "5")]
    {
        world.send(client, channel, 2, number);
    }
    world.run();
    for _ in 0..4 {
        world.judge(1, Verdict::Pass);
    }
    assert_eq!(acked(&mut world, ann), [ack("3", SUCCESS, 1)]);
    assert_eq!(acked(&mut world, bob), [ack("4", SUCCESS, 1)]);
    // A send after hooks are disabled must not overtake pending ones.
    world.set_hooks(false);
    world.send(ann, "g", 2, "6");
    world.run();
    assert!(acked(&mut world, ann).is_empty() && world.candidates.len() == 1);
    world.judge(0, Verdict::Pass);
    let wanted = [("1", 2), ("2", 3), ("5", 4), ("6", 5)];
    assert_eq!(acked(&mut world, ann), wanted.map(|(number, seq)| ack(number, SUCCESS, seq)));
}

#[test]
fn without_a_verdict_in_time_the_settings_decide() {
    let (mut world, ann, bob) = world([1].into_iter().collect());
    world.send(ann, "g", 2, "1");
    world.send(ann, "bob", 1, "2");
    world.run();
    world.advance(1_200);
    assert!(acked(&mut world, ann).is_empty());
    world.advance(100);
    assert_eq!(acked(&mut world, ann), [ack("1", BUSY, 0), ack("2", SUCCESS, 1)]);
    assert_eq!(world.received(bob), [1]);
    let told = world.warnings.last().expect("a line in the log");
    assert!(told.contains("no hook verdict before the timeout"), "{told}");
    world.judge(0, Verdict::Pass);
    world.judge(0, Verdict::Pass);
    assert!(world.received(bob).is_empty(), "late verdicts are ignored");
}

#[test]
fn what_is_sent_again_is_stored_once_whatever_the_hook_makes_of_it() {
    let (mut world, ann, bob) = world(Kinds::default());
    world.send(ann, "g", 2, "1");
    world.run();
    world.judge(0, change("first"));
    world.close(ann);
    let again = world.connect("ann");
    for verdict in [change("second"), Verdict::Pass, change("first")] {
        world.send(again, "g", 2, "1");
        world.run();
        world.judge(0, verdict);
        assert_eq!(acked(&mut world, again), [ack("1", SUCCESS, 1)]);
    }
    // A different payload with the same `client_msg_no`.
    world.send_words(again, "g", 2, "1", "AAAA");
    world.run();
    world.judge(0, change("third"));
    assert_eq!(acked(&mut world, again), [ack("1", SUCCESS, 2)]);
    assert_eq!(world.received(bob), [1, 2]);
}

#[test]
fn a_change_that_no_frame_holds_is_refused() {
    let (mut world, ann, _) = world(Kinds::ALL);
    world.send(ann, "g", 2, "1");
    world.run();
    world.judge(0, Verdict::Change(vec![0; 1 << 20].into()));
    assert_eq!(acked(&mut world, ann), [ack("1", 11, 0)]);
}

#[test]
fn a_connection_that_floods_a_hook_is_paused() {
    let (mut world, ann, bob) = world(Kinds::ALL);
    for number in 0..1_100 {
        world.send(ann, "g", 2, &number.to_string());
    }
    world.send(bob, "g", 2, "b");
    world.run();
    assert_eq!((acked(&mut world, ann).len(), world.candidates.len()), (0, 1_025));
}

#[test]
fn a_node_that_stops_waits_for_what_is_being_judged() {
    let (mut world, ann, _) = world(Kinds::default());
    world.send(ann, "g", 2, "1");
    world.run();
    world.drain();
    assert!(!world.is_closed(ann));
    world.judge(0, Verdict::Pass);
    assert_eq!(acked(&mut world, ann), [ack("1", SUCCESS, 1)]);
}

#[test]
fn a_changed_message_is_stored_once_also_when_it_is_sent_again_through_another_node() {
    let mut nodes = Nodes::new(&[2, 1, 1], 3, 8);
    nodes.group("g", &["ann", "bob"]);
    let slot = nodes.slot_of("g");
    nodes.lead(slot, 1);
    nodes.set_hook(change("first"));
    let ann = nodes.connect(0, "ann");
    assert_eq!(nodes.send_wait(ann, "g", 2, "1"), (SUCCESS, 1));
    nodes.set_hook(change("second"));
    nodes.lead(slot, 0);
    let ann = nodes.connect(2, "ann");
    assert_eq!(nodes.send_wait(ann, "g", 2, "1"), (SUCCESS, 1));
    assert_eq!(nodes.send_wait(ann, "g", 2, "2"), (SUCCESS, 2));
    assert!(nodes.replicas_agree());
}
