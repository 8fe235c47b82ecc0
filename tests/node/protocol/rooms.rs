//! Rooms over real sockets on one node. `core/tests` covers the detailed rules.

use std::iter;

use jindou_core::{model::room::TicketKey, protocol::frame::Flags};
use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Login, RATE_LIMITED, SUCCESS, Transport},
    eventually, file_search,
    node::Node,
    room::{BARRED, join_frame},
    socket,
};
use serde_json::{Value, json};

const SECRET: &str = "secret-of-the-room";
/// Reason code for a missing or wrong ticket.
const INVALID_TICKET: u8 = 2;

fn ticket(uid: &str) -> String {
    TicketKey::new(SECRET).unwrap().sign("show", uid, u32::MAX.into())
}

fn with_ticket(uid: &str) -> Value {
    json!({"ticket": ticket(uid)})
}

fn await_metric(node: &Node, name: &str, value: u64) {
    eventually(&format!("{name} = {value} (G20)"), || (node.metric(name) == value).then_some(()));
}

#[track_caller]
fn assert_receives(viewer: &mut Client, room: &Channel, id: i64, seq: u32, payload: &[u8]) {
    let message = viewer.receive();
    assert_eq!((&message.channel, message.id, message.seq), (room, id, seq));
    assert_eq!(message.payload, payload);
    assert_eq!(message.flags, Flags { no_persist: true, ..Flags::default() });
}

#[test]
fn ticketed_room_serves_viewers_and_survives_restart() {
    let mut node = Node::start_with(&[("WK_LOGGER_LEVEL", "debug"), ("WK_LOGGER_TRACEON", "true")]);
    let api = node.api();
    let room = api.room("show", json!({"slow_mode": 3600, "backlog": 2, "secret": SECRET}));
    let welcome = api.send("host", &room, "welcome", b"welcome");

    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Ws);
    assert_eq!(ann.join(&room, &json!({})), INVALID_TICKET);
    assert_eq!(bob.join(&room, &with_ticket("ann")), INVALID_TICKET);
    for viewer in [&mut ann, &mut bob] {
        assert_eq!(viewer.join(&room, &with_ticket(viewer.uid())), SUCCESS);
        assert_receives(viewer, &room, welcome, 1, b"welcome");
    }
    await_metric(&node, "jindou_room_viewers", 2);

    let hello = ann.deliver(&room, "hello", b"hello").id;
    assert_receives(&mut bob, &room, hello, 2, b"hello");
    let too_soon = ann.send(&room, "too-soon", b"too soon").unwrap();
    assert_eq!(ann.ack(too_soon).reason, RATE_LIMITED);
    await_metric(&node, "jindou_room_refused_total", 1);

    // A SEND waits behind the connection's SUB for the same channel, so a SUBACK would precede it.
    for other in [api.group("club", &["ann"]), Channel::live("not-a-room")] {
        ann.write(&[join_frame(&other)]).unwrap();
        let barrier = ann.send(&other, "barrier", b"barrier").unwrap();
        ann.ack(barrier);
    }
    assert_eq!(ann.drain_events(), [], "neither a SUBACK nor the sender's own message");

    api.kick(&room, "bob");
    assert_eq!(bob.removed_from(&room), BARRED);
    bob.ping();
    assert_eq!(ann.leave(&room), SUCCESS);
    await_metric(&node, "jindou_room_viewers", 0);

    // A graceful stop flushes the log files.
    assert!(node.terminate().0.success());
    node.restart();
    let status = api.get("/room?channel_id=show");
    assert_eq!([&status["slow_mode"], &status["backlog"], &status["viewers"]], [3600, 2, 0]);
    assert!(!status.to_string().contains(SECRET), "{status}");
    let mut ann = Client::connect(&node, "ann", Transport::Ws);
    let mut bob = Client::connect(&node, "bob", Transport::Tcp);
    assert_eq!(bob.join(&room, &with_ticket("bob")), BARRED);
    assert_eq!(ann.join(&room, &json!({})), INVALID_TICKET);
    assert_eq!(ann.join(&room, &with_ticket("ann")), SUCCESS);
    assert_receives(&mut ann, &room, welcome, 1, b"welcome");
    assert_receives(&mut ann, &room, hello, 2, b"hello");

    let logs = node.data().join("logs");
    assert!(!file_search::search(&logs, &[room.id]).is_empty(), "the room's messages are traced");
    let secrets = [SECRET.to_owned(), ticket("ann"), ticket("bob")];
    for path in [logs, node.dir().join("out.log")] {
        assert_eq!(file_search::search(&path, &secrets), [].into(), "G19");
    }
}

#[test]
fn stalled_viewer_skips_only_viewers_messages() {
    // The host's messages keep coming until the skip shows in the metrics.
    let node = Node::start_with(&[("WK_LIMITS_CONNECTIONOUTPUTMAX", "64MiB")]);
    let api = node.api();
    let room = api.room("show", json!({"rate": 1000}));
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    assert_eq!(ann.join(&room, &json!({})), SUCCESS);

    // Nothing reads from this socket until `finish_login`.
    let login = Login::new("stalled", Transport::Tcp);
    let (writer, reader) = socket::tcp(&node.tcp(), TEST_TIMEOUT).unwrap();
    let (connect, key) = login.frame();
    writer.raw(&connect).unwrap();
    eventually("the login", || api.connections("stalled").pop());
    writer.raw(&join_frame(&room)).unwrap();
    api.await_viewers(&room, 2);

    let (mut from_host, mut from_ann) = (Vec::new(), 0);
    eventually("a skipped message", || {
        let has_skipped = node.metric("jindou_room_skipped_total") > 0;
        let client_msg_no = from_ann.to_string();
        ann.deliver(&room, &client_msg_no, b"hello");
        from_ann += 1;
        from_host.push(api.send("host", &room, &client_msg_no, &vec![b'x'; 128 << 10]));
        assert_eq!(Some(&ann.receive().id), from_host.last());
        has_skipped.then_some(())
    });

    let mut stalled = Client::finish_login(writer, reader, &login, key).unwrap();
    let mut received_from_ann = 0;
    for id in from_host {
        let mut messages = iter::repeat_with(|| stalled.receive());
        let next_from_host = messages.find(|message| {
            received_from_ann += u64::from(message.from == "ann");
            message.from == "host"
        });
        assert_eq!(next_from_host.unwrap().id, id);
    }
    assert!(received_from_ann < from_ann);
    await_metric(&node, "jindou_room_skipped_total", from_ann - received_from_ann);

    stalled.ping();
    let resumed = ann.deliver(&room, "resumed", b"resumed");
    assert_receives(&mut stalled, &room, resumed.id, resumed.seq, b"resumed");
}
