//! Moderation of client sends by hooks (docs/develop/hooks.md).

use crate::{
    nodes::Nodes,
    world::{Client, World},
};
use jindou_core::{
    model::{
        hook::{ChannelTypeSet, Verdict},
        id::{ChannelId, ShardId},
        message::Message,
    },
    protocol::command::ClientCommands,
    request::{Reply, Request, Target},
    settings::Settings,
    shard::METADATA_GROUP,
};

const SUCCESS: u64 = 1;
const BUSY: u64 = 15;

/// Two members of the groups "g" and "h", and a hook.
fn world(hook_fail_open: ChannelTypeSet) -> (World, Client, Client) {
    let mut world = World::with(Settings {
        raft_group_count: 8,
        hook_fail_open,
        ..crate::settings_without_tokens()
    });
    world.create_group("g", &["ann", "bob"]);
    world.create_group("h", &["ann", "bob"]);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.set_hooks(true);
    (world, ann, bob)
}

/// (client_msg_no, reason, seq) of the SENDACKs since the last call.
fn acked(world: &mut World, client: Client) -> Vec<(String, u64, u64)> {
    let output = world.take_output(client);
    let ack = |response: &serde_json::Value| {
        let result = &response["result"];
        let seq = result["messageSeq"].as_u64().unwrap_or(0);
        Some((response["id"].as_str()?.to_owned(), result["reasonCode"].as_u64()?, seq))
    };
    output.iter().filter_map(ack).collect()
}

fn ack(number: &str, reason: u64, seq: u64) -> (String, u64, u64) {
    (number.to_owned(), reason, seq)
}

fn rewrite(payload: &'static str) -> Verdict {
    Verdict::Rewrite(payload.as_bytes().into())
}

/// The base64 payloads received since the last call.
fn payloads(world: &mut World, client: Client) -> Vec<String> {
    let output = world.take_output(client);
    let recvs = output.iter().filter(|frame| frame["method"] == "recv");
    recvs.map(|recv| recv["params"]["payload"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn hook_passes_rewrites_and_rejects_sends() {
    let (mut world, ann, bob) = world(ChannelTypeSet::default());
    for number in ["1", "2", "3", "4"] {
        world.send(ann, "g", 2, number);
    }
    world.run();
    assert!(acked(&mut world, ann).is_empty(), "all sends await a verdict");
    let (_, first) = &world.moderation_queue[0];
    assert_eq!((&*first.message.from, &*first.message.payload), ("ann", b"hi".as_slice()));
    assert_eq!((&*first.session.device_id, first.session.conn), ("d", ann.conn));
    world.moderate(0, Verdict::Pass);
    world.moderate(0, rewrite("hm"));
    world.moderate(0, Verdict::Reject(77));
    // A hook cannot reject with the success code.
    world.moderate(0, Verdict::Reject(1));
    let expected = [ack("1", SUCCESS, 1), ack("2", SUCCESS, 2), ack("3", 77, 0), ack("4", BUSY, 0)];
    assert_eq!(acked(&mut world, ann), expected);
    assert_eq!(payloads(&mut world, bob), ["aGk=", "aG0="]);
    let reply = world.api_send("ann", ChannelId::new("g", 2), "5");
    assert!(matches!(reply, Reply::Sent { seq: 3, .. }), "backends are not moderated: {reply:?}");
    assert!(world.moderation_queue.is_empty());
}

#[test]
fn moderation_keeps_order_per_connection_and_channel() {
    let (mut world, ann, bob) = world(ChannelTypeSet::default());
    for (client, channel, number) in
        [(ann, "g", "1"), (ann, "g", "2"), (ann, "h", "3"), (bob, "g", "4"), (ann, "g", "5")]
    {
        world.send(client, channel, 2, number);
    }
    world.run();
    for _ in 0..4 {
        world.moderate(1, Verdict::Pass);
    }
    assert_eq!(acked(&mut world, ann), [ack("3", SUCCESS, 1)]);
    assert_eq!(acked(&mut world, bob), [ack("4", SUCCESS, 1)]);
    // A send after hooks are disabled must not overtake pending ones.
    world.set_hooks(false);
    world.send(ann, "g", 2, "6");
    world.run();
    assert!(acked(&mut world, ann).is_empty() && world.moderation_queue.len() == 1);
    world.moderate(0, Verdict::Pass);
    let expected = [("1", 2), ("2", 3), ("5", 4), ("6", 5)];
    assert_eq!(acked(&mut world, ann), expected.map(|(number, seq)| ack(number, SUCCESS, seq)));
}

#[test]
fn hook_timeout_follows_fail_open_setting() {
    let (mut world, ann, bob) = world([1].into_iter().collect());
    world.send(ann, "g", 2, "1");
    world.send(ann, "bob", 1, "2");
    world.run();
    world.advance(6_200);
    assert!(acked(&mut world, ann).is_empty());
    world.advance(100);
    assert_eq!(acked(&mut world, ann), [ack("1", BUSY, 0), ack("2", SUCCESS, 1)]);
    assert_eq!(world.received(bob), [1]);
    let warning = world.warnings.last().expect("a line in the log");
    assert!(warning.contains("no hook verdict before the timeout"), "{warning}");
    world.moderate(0, Verdict::Pass);
    world.moderate(0, Verdict::Pass);
    assert!(world.received(bob).is_empty(), "late verdicts are ignored");
}

#[test]
fn retry_is_deduplicated_regardless_of_rewrite() {
    let (mut world, ann, bob) = world(ChannelTypeSet::default());
    world.send(ann, "g", 2, "1");
    world.run();
    world.moderate(0, rewrite("first"));
    world.disconnect(ann);
    let again = world.connect("ann");
    for verdict in [rewrite("second"), Verdict::Pass, rewrite("first")] {
        world.send(again, "g", 2, "1");
        world.run();
        world.moderate(0, verdict);
        assert_eq!(acked(&mut world, again), [ack("1", SUCCESS, 1)]);
    }
    // A different payload with the same `client_msg_no`.
    world.send_payload(again, "g", 2, "1", "AAAA");
    world.run();
    world.moderate(0, rewrite("third"));
    assert_eq!(acked(&mut world, again), [ack("1", SUCCESS, 2)]);
    assert_eq!(world.received(bob), [1, 2]);
}

#[test]
fn oversized_rewrite_is_rejected() {
    let (mut world, ann, _) = world(ChannelTypeSet::ALL);
    world.send(ann, "g", 2, "1");
    world.run();
    world.moderate(0, Verdict::Rewrite(vec![0; 1 << 20].into()));
    assert_eq!(acked(&mut world, ann), [ack("1", 11, 0)]);
}

#[test]
fn connection_flooding_hook_is_paused() {
    let (mut world, ann, bob) = world(ChannelTypeSet::ALL);
    for number in 0..1_100 {
        world.send(ann, "g", 2, &number.to_string());
    }
    world.send(bob, "g", 2, "b");
    world.run();
    // 1,017 of these sends fill the smallest window.
    assert_eq!((acked(&mut world, ann).len(), world.moderation_queue.len()), (0, 1_017 + 1));
}

#[test]
fn slow_hook_does_not_fill_the_window_of_busy_connections() {
    const SENDER_COUNT: usize = 1_500;
    let (mut world, ..) = world(ChannelTypeSet::ALL);
    world.skips_invariants = true;
    let senders = Vec::from_iter((0..SENDER_COUNT).map(|n| world.connect(&format!("u{n}"))));
    for round in 0..8 {
        senders.iter().for_each(|conn| world.send(*conn, "bob", 1, &round.to_string()));
        world.run();
        assert_eq!(world.moderation_queue.len(), SENDER_COUNT, "round {round}");
        world.advance(100);
        (0..SENDER_COUNT).for_each(|_| world.moderate(0, Verdict::Pass));
        world.advance(100);
    }
}

#[test]
fn drain_waits_for_pending_verdicts() {
    let (mut world, ann, _) = world(ChannelTypeSet::default());
    world.send(ann, "g", 2, "1");
    world.run();
    world.drain();
    assert!(!world.is_closed(ann));
    world.moderate(0, Verdict::Pass);
    assert_eq!(acked(&mut world, ann), [ack("1", SUCCESS, 1)]);
}

#[test]
fn rewritten_message_is_deduplicated_across_nodes() {
    let mut nodes = Nodes::new(&[2, 1, 1], 3, 8);
    nodes.create_group("g", &["ann", "bob"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 1);
    nodes.set_hook(rewrite("first"));
    let ann = nodes.connect(0, "ann");
    assert_eq!(nodes.send_wait(ann, "g", 2, "1"), (SUCCESS, 1));
    nodes.set_hook(rewrite("second"));
    nodes.lead(raft_group, 0);
    let ann = nodes.connect(2, "ann");
    assert_eq!(nodes.send_wait(ann, "g", 2, "1"), (SUCCESS, 1));
    assert_eq!(nodes.send_wait(ann, "g", 2, "2"), (SUCCESS, 2));
    assert!(nodes.replicas_agree());
}

#[test]
fn client_commands_apply_to_the_rewritten_payload() {
    const ERASE: &str = r#"{"type":99,"cmd":"messageEerase"}"#;
    let client_commands = ClientCommands::Only(vec!["typing".to_owned()]);
    let mut world = World::with(Settings { client_commands, ..crate::settings_without_tokens() });
    world.create_group("g", &["ann", "bob"]);
    let add = Request::ChangeSystemAccounts { add: true, uids: vec!["bot".into()] };
    world.request_at((0, ShardId(0)), Target::RaftGroup(METADATA_GROUP), add);
    world.run();
    let [ann, bob, bot] = ["ann", "bob", "bot"].map(|uid| world.connect(uid));
    world.set_hooks(true);
    for (client, payload, expected) in [
        (ann, ERASE, ack("1", 11, 0)),
        (ann, r#"{"type":99,"cmd":"typing"}"#, ack("1", SUCCESS, 1)),
        (bot, ERASE, ack("1", SUCCESS, 2)),
    ] {
        world.send(client, "g", 2, "1");
        world.run();
        world.moderate(0, rewrite(payload));
        assert_eq!(acked(&mut world, client), [expected]);
    }
    assert_eq!(world.received(bob), [1, 2]);
}

/// Moderates an edit, with no verdict until the timeout if `verdict` is `None`.
fn moderate_edit(world: &mut World, verdict: Option<Verdict>) -> Reply {
    let message = Message {
        id: 7,
        payload: "new".into(),
        ..Message::new(ChannelId::new("g", 2), "ann", "1")
    };
    let token = world.request("g", Request::Moderate(Box::new(message)));
    world.run();
    match verdict {
        Some(verdict) => world.moderate(0, verdict),
        None => world.advance(Settings::default().hook_ms),
    }
    world.take_reply(token).unwrap()
}

#[test]
fn edit_gets_the_verdict_and_failure_policy_of_a_send() {
    let accepted = |payload: &'static str| Ok(payload.into());
    for (fail_open, unknown) in
        [(ChannelTypeSet::default(), Err(15)), (ChannelTypeSet::ALL, accepted("new"))]
    {
        let (mut world, _, bob) = world(fail_open);
        for (verdict, expected) in [
            (Some(Verdict::Pass), accepted("new")),
            (Some(rewrite("***")), accepted("***")),
            (Some(Verdict::Rewrite(vec![0; 1 << 20].into())), Err(11)),
            (Some(Verdict::Reject(77)), Err(77)),
            (Some(Verdict::Unknown), unknown.clone()),
            (None, unknown),
        ] {
            assert_eq!(moderate_edit(&mut world, verdict), Reply::Moderated(expected));
        }
        assert!(world.received(bob).is_empty());
    }
}
