//! Change notifications: opt-in, views, merging, order and flow control.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::person_channel,
        import::Import,
        webhook_event::webhook_flag,
    },
    request::Target,
};
use serde_json::{Value, json};

use super::*;

fn opt_in(data: &Value) -> Value {
    json!({"method": "event", "params": {"type": "message_updates.enable", "data": data}})
}

/// An event's data or a command's payload.
fn content_of(object: &Value) -> Value {
    let params = &object["params"];
    let bytes = match params["data"].as_str() {
        Some(data) => data.into(),
        None => BASE64_STANDARD.decode(params["payload"].as_str().unwrap()).unwrap(),
    };
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// The event types and command names, with `message` for any other RECV.
fn names(output: &[Value]) -> Vec<String> {
    let name = |object: &Value| {
        let content = content_of(object);
        object["params"]["type"]
            .as_str()
            .or(content["cmd"].as_str())
            .unwrap_or("message")
            .to_owned()
    };
    output.iter().map(name).collect()
}

#[test]
fn events_are_sent_only_while_enabled() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let bob = world.connect("bob");
    let steps = [
        (json!({"enabled": 1}), None),
        (json!(r#"{"enabled":true}"#), Some(true)),
        (json!({"enabled": false}), Some(false)),
        (json!({"enabled": true, "padding": "x".repeat(1_024)}), None),
    ];
    for (version, (data, enabled)) in (0..).zip(steps) {
        world.write(bob, &opt_in(&data));
        let operation = edit(id, version);
        let change = Change { channel: group(), actor: "".into(), notify: false, operation };
        result_of(world.call(Request::Change(Box::new(change)))).unwrap();
        let output = world.take_output(bob);
        assert_eq!(output.len(), if enabled == Some(true) { 2 } else { 1 }, "{output:?}");
        if enabled.is_none() {
            assert!(output[0]["error"].is_object());
            continue;
        }
        assert_eq!(names(&output), ["message_updates.ready", "message_updated"][..output.len()]);
        assert_eq!(content_of(&output[0]), json!({"enabled": enabled}));
        for event in output {
            assert_ne!(event["params"]["id"], "");
            assert_eq!(event["params"]["timestamp"], world.now.unix_ms);
        }
    }
}

#[test]
fn notifications_name_the_channel_in_each_view() {
    let person = |peer| ChannelId::new(person_channel("ann", peer), 1);
    for (channel, views) in [
        (group(), &[("ann", "g"), ("bob", "g")][..]),
        (person("b\"b"), &[("ann", "b\"b"), ("b\"b", "ann")]),
        (person("ann"), &[("ann", "ann")]),
        (ChannelId::new("ann@bot", 11), &[("ann", "bot"), ("bot", "bot")]),
    ] {
        let mut world = world(|_| {});
        let id = id_of(&world.api_send("ann", channel.clone(), "1"));
        let clients: Vec<_> = views.iter().map(|(uid, _)| world.connect(uid)).collect();
        clients.iter().for_each(|client| world.write(*client, &opt_in(&json!({"enabled": true}))));
        world.set_subscriptions(webhook_flag::ALL);
        world.set_hooks(true);
        let change = Change {
            channel: channel.clone(),
            actor: "ann".into(),
            notify: true,
            operation: revoke(id),
        };
        world.request_wait(&channel.id, Request::Change(Box::new(change)));
        for (client, (_, view)) in clients.into_iter().zip(views) {
            let [_, event, command] = world.take_output(client).try_into().unwrap();
            let mut param = json!({"channel_id": view, "channel_type": channel.kind, "message_id": id.to_string()});
            assert_eq!(
                content_of(&command),
                json!({"type": 99, "cmd": "messageRevoke", "param": param})
            );
            assert_eq!(command["params"]["channelId"], *view);
            assert_eq!(command["params"]["header"], json!({"noPersist": true, "syncOnce": true}));
            (param["message_seq"], param["version"]) = ("1".into(), "1".into());
            assert_eq!(content_of(&event), param);
        }
        assert!(world.dispatched.is_empty() && world.moderation_queue.is_empty());
    }
}

#[test]
fn commands_reach_their_audience_once() {
    let mut world = world(|_| {});
    let [id, _] = ["1", "2"].map(|number| world.store_message(number));
    let receipt =
        id_of(&world.call(send(ApiSend { from: "bob".into(), setting: 0x80, ..message("3") })));
    let [ann, bob] = ["ann", "bob"].map(|uid| world.connect(uid));
    for (operation, command, is_private) in [
        (edit(id, 0), Some("syncMessageExtra"), false),
        (Operation::MarkRead { ids: vec![receipt] }, Some("syncMessageExtra"), false),
        (Operation::React { id, emoji: "+".into() }, Some("syncMessageReaction"), false),
        (pin(id, true), Some("syncPinnedMessage"), false),
        (Operation::Delete { ids: vec![id], for_all: false }, Some("syncMessageExtra"), true),
        (Operation::Delete { ids: vec![id], for_all: true }, Some("syncMessageExtra"), false),
        (Operation::Clear { through: 2 }, Some("syncMessageExtra"), true),
        (Operation::Clear { through: 3 }, Some("messageEerase"), true),
        (trim(2), None, false),
        (trim(3), Some("messageEerase"), false),
    ] {
        world.apply(operation.clone());
        world.apply(operation.clone());
        world.advance(1_000);
        assert_eq!(names(&world.take_output(ann)), command.as_slice(), "{operation:?}");
        let command = command.filter(|_| !is_private);
        assert_eq!(names(&world.take_output(bob)), command.as_slice(), "{operation:?}");
    }
}

#[test]
fn sync_commands_are_merged_and_skip_removed_members() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let clients = ["ann", "bob"].map(|uid| world.connect(uid));
    for emoji in 0..20 {
        world.apply(Operation::React { id, emoji: emoji.to_string() });
    }
    let counts = |world: &mut World| clients.map(|client| world.take_output(client).len());
    assert_eq!(counts(&mut world), [1, 1]);
    let (list, change, uids) = (List::Members, ListChange::Remove, vec!["bob".into()]);
    world.call(Request::ChangeList { channel: group(), list, change, uids });
    world.advance(1_000);
    assert_eq!(counts(&mut world), [1, 0]);
    world.apply(revoke(id));
    world.advance(2_000);
    assert_eq!(counts(&mut world), [1, 0]);
}

#[test]
fn erase_command_never_follows_a_later_message() {
    let mut world = world(|_| {});
    world.store_message("1");
    let bob = world.connect("bob");
    world.hold_reads = true;
    world.request("g", change(trim(1)));
    world.run();
    world.store_message("2");
    world.release_reads();
    world.hold_commits = true;
    world.request("g", change(trim(2)));
    world.run();
    world.request("g", send(message("3")));
    world.run();
    world.release_commits();
    let output = world.take_output(bob);
    assert_eq!(names(&output), ["message", "messageEerase", "message"]);
    assert_eq!(content_of(&output[1])["param"]["erase_type"], "all");
    assert_eq!(output[1]["params"]["messageSeq"], 0);
}

#[test]
fn backlog_of_large_group_delays_changes_but_not_sends() {
    let nodes = &mut cluster(|_| {});
    let ids: Vec<i64> = (0..60).map(|number| nodes.store_message(&number.to_string())).collect();
    // An import creates no conversations, which would dominate the test's run time.
    let uids = (0..100_000).map(|number| format!("u{number}").into()).collect();
    let members = Import::List { channel: group(), list: List::Members, uids };
    nodes.call(Request::Import(Box::new(members)));
    let bob = nodes.connect(EDGE, "bob");
    nodes.store_message("caches the members");
    nodes.advance(100);
    nodes.take_output(bob);
    let link_bytes = nodes.link_bytes;
    nodes.set_congested(Some(EDGE));
    let submit = |nodes: &mut Nodes, requests: Vec<Request>| {
        let to = Target::Id("g".into());
        let mut tokens: Vec<_> =
            requests.into_iter().map(|request| nodes.request(1, to.clone(), request)).collect();
        for _ in 0..50 {
            nodes.turn(usize::MAX);
        }
        tokens.retain(|token| nodes.take_reply(*token).is_none());
        tokens
    };
    let delayed = submit(nodes, ids.iter().map(|id| change(revoke(*id))).collect());
    assert!((40..60).contains(&delayed.len()), "{}", delayed.len());
    assert_eq!(submit(nodes, vec![send(message("last"))]), []);
    nodes.set_congested(None);
    nodes.advance(500);
    for token in delayed {
        assert_eq!(result_of(nodes.take_reply(token).unwrap()), Ok(Changed::Done));
    }
    assert_eq!(nodes.take_output(bob).len(), 61);
    assert!(nodes.link_bytes - link_bytes < 60 * 10_000, "{}", nodes.link_bytes - link_bytes);
}

#[test]
fn sync_commands_leave_room_for_sends() {
    let nodes = &mut cluster(|settings| settings.channel_window_max = 4);
    let members: Vec<String> = (0..2_000).map(|number| format!("u{number}")).collect();
    nodes.create_group("g", &members.iter().map(String::as_str).collect::<Vec<_>>());
    let id = nodes.store_message("1");
    let bob = nodes.connect(EDGE, "bob");
    nodes.advance(100);
    nodes.set_congested(Some(EDGE));
    let reactions = (0..8).map(|n| change(Operation::React { id, emoji: n.to_string() }));
    for request in reactions.chain([send(message("2"))]) {
        let token = nodes.request(1, Target::Id("g".into()), request);
        for _ in 0..25 {
            nodes.tick(20);
            nodes.turn(usize::MAX);
        }
        assert!(matches!(
            nodes.take_reply(token),
            Some(Reply::Changed(_) | Reply::Sent { seq: 2, .. })
        ));
    }
    nodes.set_congested(None);
    nodes.advance(1_000);
    let sync = "syncMessageReaction";
    // The first reaction's change event takes the other half of the notifications' share.
    assert_eq!(names(&nodes.take_output(bob)), [sync, "message", sync]);
}
