//! What a backlog omits.

use jindou_core::model::change::{Change, Operation};

use super::*;

fn with_backlog() -> Nodes {
    cluster(RoomUpdate { backlog: Some(10), ..RoomUpdate::default() })
}

fn apply(nodes: &mut Nodes, actor: &str, operation: Operation) {
    let change = Change { channel: room(), actor: actor.into(), notify: false, operation };
    let reply = nodes.call_room(Request::Change(Box::new(change)));
    assert!(matches!(&reply, Reply::Changed(result) if result.is_ok()), "{reply:?}");
}

fn edit_into_command(nodes: &mut Nodes, id: i64) {
    let payload = r#"{"type":99,"cmd":"wipe"}"#.into();
    let edit = Operation::Edit { id, payload, request_id: "r".into(), expected_version: 0 };
    apply(nodes, "moderator", edit);
}

#[test]
fn only_exempt_senders_messages_are_replayed_as_commands() {
    let mut nodes = with_backlog();
    nodes.change_room_list(List::Members, ListChange::Add, "host");
    let ann = nodes.viewer(2, "ann");
    let of_host = nodes.post(post("a"));
    nodes.take_output(ann);
    nodes.send(ann, ROOM, kind::LIVE, "b");
    nodes.run();
    let [ack] = nodes.take_output(ann).try_into().unwrap();
    let of_viewer = ack["result"]["messageId"].as_str().unwrap().parse().unwrap();
    nodes.post(post("c"));
    nodes.take_output(ann);

    // Its shard catches up on one such message, and already has the others in its backlog.
    nodes.cut(0, 2);
    nodes.advance(2_000);
    let missed = nodes.post(ApiSend { from: "guest".into(), ..post("d") });
    nodes.post(post("e"));
    for id in [of_host, of_viewer, missed] {
        edit_into_command(&mut nodes, id);
    }
    nodes.heal(0, 2);
    nodes.advance(500);
    assert_eq!(nodes.seen(ann), ["5"]);
    for node in [2, EDGE] {
        let bob = nodes.connect(node, &format!("bob{node}"));
        assert_eq!(nodes.join(bob, Value::Null), ["=1", "wipe", "3", "5"]);
    }
}

#[test]
fn each_user_lacks_what_they_deleted_or_cleared() {
    let mut nodes = with_backlog();
    nodes.viewer(2, "early");
    let ids = ["a", "b", "c", "d"].map(|number| nodes.post(post(number)));
    apply(&mut nodes, "ann", Operation::Delete { ids: vec![ids[1], ids[3]], for_all: false });
    apply(&mut nodes, "bob", Operation::Clear { through: 3 });
    let clients = ["ann", "bob", "cat"].map(|uid| nodes.connect(2, uid));
    nodes.failing_reads = 1;
    clients.iter().for_each(|client| nodes.write_sub(*client, "subscribe", ROOM, Value::Null));
    nodes.advance(1_500);
    nodes.post(post("e"));
    let expected = ["=1 1 3 5", "=1 4 5", "=1 1 2 3 4 5"];
    assert_eq!(clients.map(|client| nodes.seen(client).join(" ")), expected);
}

#[test]
fn kick_while_a_join_waits_for_storage_is_respected() {
    let mut nodes = with_backlog();
    nodes.viewer(2, "early");
    ["a", "b"].into_iter().for_each(|number| _ = nodes.post(post(number)));
    apply(&mut nodes, "ann", Operation::Clear { through: 1 });
    let [ann, bob] = ["ann", "bob"].map(|uid| nodes.connect(2, uid));
    nodes.hold_reads = true;
    [ann, bob].iter().for_each(|client| nodes.write_sub(*client, "subscribe", ROOM, Value::Null));
    nodes.advance(1_500);
    assert_eq!(nodes.call_room(kick("bob", 60)), Reply::Done);
    nodes.hold_reads = false;
    nodes.release_reads();
    assert_eq!([nodes.seen(ann).join(" "), nodes.seen(bob).join(" ")], ["=1 2", "=4"]);
}

#[test]
fn expired_messages_leave_every_copy() {
    let mut nodes = Nodes::with(&[1, 1, 1, 1], 3, 2, |all| all.expire_on = true);
    nodes.update_room(RoomUpdate { backlog: Some(10), ..RoomUpdate::default() });
    nodes.viewer(EDGE, "early");
    nodes.post(ApiSend { expire: 2, ..post("a") });
    nodes.post(post("b"));
    nodes.advance(3_000);
    for node in [1, EDGE] {
        let ann = nodes.connect(node, &format!("ann{node}"));
        assert_eq!(nodes.join(ann, Value::Null), ["=1", "2"]);
    }
}
