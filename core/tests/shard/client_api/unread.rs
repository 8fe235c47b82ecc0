//! The requests behind the command `unreadClear`.

use jindou_core::model::{id::ONLINE_COMMAND_CHANNEL, webhook_event::webhook_flag};

use super::*;

fn push(uid: &str) -> Request {
    Request::PushCommand { uid: uid.into(), payload: r#"{"type":99}"#.into() }
}

#[test]
fn read_position_is_that_of_one_conversation() {
    let mut world = World::new(1);
    let position = |world: &mut World, id: &str| {
        let channel = ChannelId::new(id, 2);
        world.request_wait("ann", Request::ReadPosition { uid: "ann".into(), channel })
    };
    for (change, expected) in [
        (Request::ReadTo { uid: "ann".into(), channel: group(), seq: 3 }, 3),
        (Request::DeleteConversation { uid: "ann".into(), channel: group(), seq: 5 }, 5),
    ] {
        assert_eq!(world.request_wait("ann", change), Reply::Done);
        assert_eq!(position(&mut world, "g"), Reply::LastSeq(expected));
        assert_eq!(position(&mut world, "other"), Reply::LastSeq(0));
    }
}

#[test]
fn pushed_command_raises_no_webhook_event() {
    let settings =
        Settings { webhook_flags: webhook_flag::ALL, ..crate::settings_without_tokens() };
    let mut world = World::with(Settings { status_webhook_on: false, ..settings });
    let ann = world.connect("ann");
    for uid in ["ann", "bob"] {
        assert_eq!(world.request_wait(uid, push(uid)), Reply::Done);
    }
    assert_eq!(world.receive(ann).1, [(ONLINE_COMMAND_CHANNEL.to_owned(), 0)]);
    world.disconnect(ann);
    world.advance(1_000);
    assert!(world.dispatched.is_empty(), "{:?}", world.dispatched);
}

#[test]
fn pushed_command_needs_only_the_users_raft_group() {
    let mut nodes = Nodes::new(&[1, 2, 1, 1], 3, 4);
    let shared = nodes.raft_group_of(ONLINE_COMMAND_CHANNEL);
    let uid =
        (0..).map(|n| format!("u{n}")).find(|uid| nodes.raft_group_of(uid) != shared).unwrap();
    nodes.lead(nodes.raft_group_of(&uid), 1);
    nodes.lead(shared, 0);
    nodes.run();
    let clients = [1, 2, 3].map(|node| nodes.connect_as(node, &uid, &format!("device{node}")));
    nodes.kill(0);
    for node in 1..4 {
        assert_eq!(nodes.request_wait(node, &uid, push(&uid)), Reply::Done);
        for client in clients {
            assert_eq!(nodes.receive(client).1, [(ONLINE_COMMAND_CHANNEL.to_owned(), 0)]);
        }
    }
}
