//! Entries that only earlier releases wrote, and clusters that still have their format (decision 0014).

use jindou_core::{
    effect::Event,
    entry::{
        Command, DedupeWindow, DeviceAction, DeviceChange, Entry, EntryHeader, FORMAT, FORMAT_KEY,
        NewMessage,
    },
    model::{
        channel_info::{List, ListChange},
        command_position::CommandPosition,
        id::{ChannelId, RaftGroupId, person_channel},
        stream::{EventAction, StreamEvent, StreamKey},
        webhook_event::WebhookEvent,
    },
    release::{PREVIOUS, RELEASED, format},
    request::{ClusterWrite, Failure, Reply, Request, Target},
    settings::Settings,
    shard::METADATA_GROUP,
};

use crate::{nodes::Nodes, world::World};

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

/// Commits a command to the Raft group of `id`, as if from the log of an earlier release.
fn replay(world: &mut World, id: &str, command: Command) {
    let window = DedupeWindow { count_max: 100, ms: 60_000 };
    let head = EntryHeader { proposer: 1, proposal: 1, time_ms: world.now.unix_ms, window };
    let entry = Entry { head, commands: vec![command] }.encode().unwrap();
    world.commit_foreign(RaftGroupId::of(id, world.settings.raft_group_count), entry);
}

/// A message from Ann that is deduplicated by its number alone.
pub(crate) fn message(
    channel: &ChannelId,
    id: i64,
    number: &str,
    payload: &'static str,
) -> Command {
    Command::Message(NewMessage {
        id,
        channel: channel.clone(),
        from: "ann".into(),
        client_msg_no: number.into(),
        flags: 0,
        setting: 0,
        expire: 0,
        topic: "".into(),
        stream_no: "".into(),
        display_channel_id: None,
        opens_conversations: false,
        payload: payload.into(),
    })
}

fn read_to(world: &World, uid: &str, channel: &ChannelId) -> Option<u64> {
    world.store().conversations().get(&(uid.into(), channel.clone())).map(|row| row.read_to)
}

#[test]
fn g4_old_messages_are_deduplicated_by_number_alone() {
    let mut world = World::new(3);
    let channel = ChannelId::new(person_channel("ann", "bob"), 1);
    for (id, payload) in [(1, "first"), (2, "second")] {
        replay(&mut world, &channel.id, message(&channel, id, "old", payload));
    }
    assert_eq!(world.store().last_seq(&channel), 1);
    for _ in 0..2 {
        let ann = world.connect("ann");
        assert_eq!(world.send_wait(ann, "bob", 1, "old").1, 1);
        assert_eq!(world.send_wait(ann, "bob", 1, "new").1, 2);
        world.restart();
    }
}

#[test]
fn old_list_changes_reopen_and_delete_conversations() {
    let mut world = World::new(3);
    world.create_group("g", &["ann"]);
    replay(&mut world, "g", message(&group(), 1, "1", "hello"));
    for (list, change, expected) in [
        (List::Members, ListChange::Add, Some(1)),
        (List::Deny, ListChange::Add, None),
        (List::Deny, ListChange::Remove, Some(0)),
        (List::Members, ListChange::Clear, Some(0)),
        (List::Members, ListChange::Remove, None),
    ] {
        let uids = if change == ListChange::Clear { Vec::new() } else { vec!["bob".into()] };
        replay(&mut world, "g", Command::ChangeList { channel: group(), list, change, uids });
        assert_eq!(read_to(&world, "bob", &group()), expected, "{list:?} {change:?}");
    }
}

#[test]
fn old_cursors_start_at_the_first_message_and_pass_to_devices() {
    let mut world = World::new(3);
    world.create_group("g", &["ann", "bob"]);
    let channel = ChannelId::new("g____cmd", 2);
    for (id, number) in [(1, "1"), (2, "2")] {
        replay(&mut world, &channel.id, message(&channel, id, number, "command"));
    }
    replay(&mut world, "g", Command::CreateCursors { base: group(), uids: vec!["bob".into()] });
    assert_eq!(read_to(&world, "bob", &channel), Some(0));

    let positions = vec![(channel.clone(), 2)];
    replay(&mut world, "bob", Command::MarkFetched { uid: "bob".into(), positions });
    replay(&mut world, "bob", Command::AckFetched { uid: "bob".into() });
    let request = Request::CommandPositions { uid: "bob".into(), device_id: "phone".into() };
    assert_eq!(world.request_wait("bob", request.clone()), Reply::Done);
    let positions = vec![(channel, CommandPosition::at(2))];
    assert_eq!(world.request_wait("bob", request), Reply::CommandPositions(positions));
}

#[test]
fn old_stream_events_are_stored_once() {
    let mut world = World::new(1);
    let stream = StreamKey::new(group(), "answer");
    for (id, text) in [("1", "Hel"), ("2", "lo"), ("1", "Hel")] {
        let event = StreamEvent {
            stream: stream.clone(),
            display_channel_id: "g".into(),
            from: "ann".into(),
            message_id: 1,
            event_id: id.into(),
            kind: "stream.delta".into(),
            substream: "main".into(),
            visibility: "".into(),
            occurred_ms: 0,
            payload: "{}".into(),
            action: EventAction::Append(text.into()),
            claimed: true,
        };
        replay(&mut world, "g", Command::StreamEvent(Box::new(event)));
    }
    let view = format!("{:?}", world.store().stream(&stream));
    assert!(view.contains("Hello") && !view.contains("HelloHel"), "{view}");
}

#[test]
fn old_status_events_are_dispatched() {
    let mut world =
        World::with(Settings { status_webhook_on: true, ..crate::settings_without_tokens() });
    replay(&mut world, "ann", Command::NotifyStatus { item: "ann-0-1-7-1-1".into() });
    let [dispatch] = &world.dispatched[..] else { panic!("{:?}", world.dispatched) };
    assert!(matches!(&dispatch.event, WebhookEvent::Status(item) if &**item == "ann-0-1-7-1-1"));
}

/// A cluster whose stored format is `format`.
fn cluster(format: u8) -> Nodes {
    let mut nodes = Nodes::new(&[1, 2, 1], 3, 2);
    nodes.create_group("g", &["ann", "bob"]);
    nodes.format = format;
    (0..3).for_each(|node| nodes.kill(node));
    (0..3).for_each(|node| nodes.start(node));
    for raft_group in [RaftGroupId(0), RaftGroupId(1), METADATA_GROUP] {
        nodes.lead(raft_group, 0);
    }
    nodes.advance(1_000);
    nodes
}

/// A member of an older release may still get this node's entries through a third node.
#[test]
fn older_cluster_writes_only_metadata_until_its_format_is_raised() {
    for release in RELEASED.iter().filter(|release| **release != PREVIOUS) {
        let mut nodes = cluster(release.entry_format);
        let ann = nodes.connect(1, "ann");
        nodes.send(ann, "g", 2, "1");
        let (uid, device_id) = ("ann".into(), "phone".into());
        let register = DeviceChange { uid, device_id, action: DeviceAction::Register };
        let register = Request::ChangeDevice(Box::new(register));
        let register = nodes.request(1, Target::Id("ann".into()), register);
        nodes.advance(1_000);
        assert_eq!((nodes.receive(ann).0, nodes.take_reply(register)), (Vec::new(), None));
        let read = nodes.request_wait(1, "g", Request::LastSeq { channel: group() });
        assert_eq!(read, Reply::LastSeq(0));

        let mut write_metadata = |request| {
            let token = nodes.request(1, Target::RaftGroup(METADATA_GROUP), request);
            nodes.advance(100);
            nodes.take_reply(token)
        };
        let swap = crate::atomic_updates::swap(&[("a", "", "1")]);
        let can_swap = release.entry_format >= format::COMPARE_AND_SWAP;
        let expected = if can_swap { Reply::Done } else { Reply::Failed(Failure::Busy) };
        assert_eq!(write_metadata(swap), Some(expected));
        let raise = ClusterWrite { key: FORMAT_KEY.into(), value: vec![FORMAT], if_absent: false };
        let raise = Request::WriteClusterKeys { entries: vec![raise] };
        assert_eq!(write_metadata(raise), Some(Reply::Done));

        for (node, shard) in [(0, 0), (1, 0), (1, 1), (2, 0)] {
            nodes.event(node, shard, Event::Format(PREVIOUS.entry_format));
        }
        nodes.run();
        assert_eq!(nodes.receive(ann).0, [("1".into(), 1, 1)]);
        assert_eq!(nodes.take_reply(register), Some(Reply::Done));
        assert!(nodes.replicas_agree());
    }
}
