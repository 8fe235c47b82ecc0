//! The limits on viewers' messages.

use super::*;

#[test]
fn viewer_follows_the_sender_rules_and_gets_no_copy() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    let outsider = nodes.connect(1, "cat");
    assert_eq!([nodes.say(ann, "a"), nodes.say(outsider, "b")], [["=1"], ["=3"]]);
    nodes.change_room_list(List::Deny, ListChange::Add, "ann");
    assert_eq!(nodes.say(ann, "c"), ["=4"]);
    assert_eq!(nodes.seen(bob), ["1"]);
}

#[test]
fn message_sent_just_before_disconnecting_counts() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    nodes.send(ann, ROOM, kind::LIVE, "bye");
    nodes.disconnect(ann);
    assert_eq!(nodes.seen(bob), ["1"]);
}

#[test]
fn forbidden_messages_are_refused_unless_a_member_sends_them() {
    let mut nodes =
        cluster_with(RoomUpdate::default(), |all| all.client_commands = ClientCommands::All);
    let ann = nodes.viewer(1, "ann");
    let try_all = |nodes: &mut Nodes| {
        nodes.write_payload(ann, "a", json!({"text": "x".repeat(4_096)}), json!({}));
        nodes.write_payload(ann, "b", json!({"type": 1}), json!({"syncOnce": true}));
        nodes.write_payload(ann, "c", json!({"type": 99, "cmd": "roomLeft"}), json!({}));
        nodes.write_payload(ann, "d", json!({"type": 1}), json!({}));
        nodes.seen(ann)
    };
    assert_eq!(try_all(&mut nodes), ["=11", "=11", "=11", "=1"]);
    nodes.update_room(RoomUpdate { is_muted: Some(true), ..RoomUpdate::default() });
    assert_eq!(nodes.say(ann, "e"), ["=11"]);
    assert_eq!(try_all(&mut nodes), ["=11", "=11", "=11", "=1"], "G4: the last is a retry");
    nodes.change_room_list(List::Members, ListChange::Add, "ann");
    assert_eq!(try_all(&mut nodes), ["=1"; 4]);
}

#[test]
fn header_strings_are_limited() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.viewer(1, "ann");
    for (topic_size, expected) in [(513, "=11"), (512, "=1")] {
        let params = json!({"channelId": ROOM, "channelType": 9, "payload": {},
                            "clientMsgNo": "n".repeat(512), "topic": "t".repeat(topic_size)});
        nodes.write(ann, &json!({"method": "send", "id": "a", "params": params}));
        assert_eq!(nodes.seen(ann), [expected]);
    }
}

#[test]
fn backlog_includes_the_connections_own_messages() {
    let mut nodes = cluster(RoomUpdate { backlog: Some(5), ..RoomUpdate::default() });
    let ann = nodes.viewer(1, "ann");
    nodes.say(ann, "a");
    nodes.write_sub(ann, "unsubscribe", ROOM, Value::Null);
    assert_eq!(nodes.join(ann, Value::Null), ["=1", "=1", "1"]);
}

#[test]
fn rate_is_shared_by_all_nodes_and_refusals_cost_nothing() {
    let mut nodes = cluster(RoomUpdate { rate: Some(2), ..RoomUpdate::default() });
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    assert_eq!(nodes.say(ann, "a"), ["=1"]);
    nodes.write_payload(bob, "b", json!({}), json!({"noPersist": true}));
    assert_eq!(nodes.seen(bob), ["1", "=1"]);
    nodes.take_output(ann);
    for number in ["c", "d", "e"] {
        assert_eq!(nodes.say(ann, number), ["=22"]);
    }
    nodes.advance(500);
    assert_eq!([nodes.say(ann, "f"), nodes.say(ann, "g")], [["=1"], ["=22"]]);
    nodes.post(post("exempt"));
    assert_eq!(nodes.seen(bob), ["2", "3"]);
}

#[test]
fn fast_viewer_on_every_node_does_not_silence_the_others() {
    let mut nodes = cluster(RoomUpdate::default());
    let fast = [0, 1, 2, EDGE].map(|node| nodes.viewer(node, "fast"));
    let others: Vec<Client> = (0..8).map(|n| nodes.viewer(n % 4, &format!("u{n}"))).collect();
    let count =
        |nodes: &mut Nodes, client| nodes.seen(client).iter().filter(|s| *s == "=1").count();
    let (mut likes, mut waiting) = (0, others.iter());
    for step in 0..80 {
        nodes.advance(50);
        for client in fast {
            nodes.write_payload(client, &format!("l{step}"), json!({}), json!({"noPersist": true}));
            likes += count(&mut nodes, client);
        }
        if step >= 40
            && step % 5 == 0
            && let Some(&client) = waiting.next()
        {
            nodes.send(client, ROOM, kind::LIVE, "hello");
            assert_eq!(count(&mut nodes, client), 1, "step {step}");
        }
    }
    assert!((4 * 20..=5 * 20).contains(&(likes + others.len())), "{likes}");
}

#[test]
fn slow_mode_limits_each_uid_but_not_repeats() {
    let mut nodes = cluster(RoomUpdate { slow_mode: Some(30), ..RoomUpdate::default() });
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    // The repeat arrives before the original is committed, and again long after.
    nodes.hold_commits = true;
    ["a", "a", "b"].into_iter().for_each(|number| nodes.send(ann, ROOM, kind::LIVE, number));
    nodes.run();
    nodes.release_commits();
    nodes.advance(20_000);
    nodes.send(ann, ROOM, kind::LIVE, "a");
    nodes.run();
    let acks = nodes.receive(ann).0;
    let expected = [("b", 22, 0), ("a", 1, 1), ("a", 1, 1), ("a", 1, 1)];
    assert_eq!(acks, expected.map(|(id, code, seq)| (id.to_owned(), code, seq)));

    nodes.write_sub(ann, "unsubscribe", ROOM, Value::Null);
    nodes.join(ann, Value::Null);
    assert_eq!(nodes.say(ann, "c"), ["=22"]);
    assert_eq!(nodes.say(bob, "d"), ["1", "=1"]);
    nodes.advance(10_000);
    assert_eq!(nodes.say(ann, "e"), ["2", "=1"]);
}
