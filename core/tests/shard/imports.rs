//! Imports are idempotent under duplicates, reordering and restarts.

use crate::world::World;
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::ChannelId,
        import::{Import, ImportUpdate, ImportedConversation, ImportedMessage},
        message::SharedMessage,
        row::{Conversation, MessageSelector},
    },
    request::{Reply, Request},
};

fn messages(seqs: std::ops::RangeInclusive<u64>) -> Request {
    let message = |seq: u64| ImportedMessage {
        seq,
        id: 1_000 + i64::try_from(seq).unwrap(),
        timestamp: 1_600_000_000,
        from: "ann".into(),
        client_msg_no: format!("n{seq}").into(),
        flags: 2,
        setting: 8,
        expire: 9,
        topic: "news".into(),
        payload: format!("m{seq}").into(),
    };
    let channel = ChannelId::new("g", 2);
    let messages = seqs.map(message).collect();
    Request::Import(Box::new(Import::Messages { channel, messages }))
}

fn history(world: &mut World) -> Vec<SharedMessage> {
    let channel = ChannelId::new("g", 2);
    let (first, last, count_max, from_start) = (1, u64::MAX, 100, true);
    let request = Request::Messages { channel, first, last, count_max, from_start };
    let Reply::Messages(messages) = world.request_wait("g", request) else { panic!("no messages") };
    messages
}

#[test]
fn import_preserves_seqs_and_skips_duplicates() {
    for shards in [1, 3] {
        let mut world = World::new(shards);
        world.create_group("g", &["ann", "bob"]);
        let bob = world.connect("bob");
        let import = |world: &mut World, seqs, last| {
            assert_eq!(world.request_wait("g", messages(seqs)), Reply::LastSeq(last));
        };
        import(&mut world, 1..=3, 3);
        import(&mut world, 2..=5, 5);
        import(&mut world, 7..=8, 5);
        world.restart();
        world.lead_all(true);
        import(&mut world, 1..=6, 6);
        let found = history(&mut world);
        let positions: Vec<_> = found.iter().map(|m| (m.seq, m.id)).collect();
        assert_eq!(positions, (1..=6).zip(1001..).collect::<Vec<_>>());
        let last = &found[5];
        assert_eq!(
            (last.timestamp, last.flags, last.setting, last.expire),
            (1_600_000_000, 2, 8, 9)
        );
        assert_eq!((&*last.topic, &*last.payload), ("news", b"m6".as_slice()));
        assert!(world.is_closed(bob) || world.received(bob).is_empty(), "nothing is pushed");

        let channel = ChannelId::new("g", 2);
        let selectors = vec![MessageSelector::Id(1004), MessageSelector::Newest("n5".into())];
        let Reply::Found(found) = world.request_wait("g", Request::Find { channel, selectors })
        else {
            panic!("not found");
        };
        assert_eq!(found.iter().flatten().map(|m| m.seq).collect::<Vec<_>>(), [4, 5]);

        let ann = world.connect("ann");
        assert_eq!(world.send_wait(ann, "g", 2, "new").1, 7, "new sends continue the seq");
    }
}

fn import_members(world: &mut World) {
    let (channel, uids) = (ChannelId::new("g", 2), vec!["ann".into(), "bob".into()]);
    let list = Import::List { channel, list: List::Members, uids };
    assert_eq!(world.request_wait("g", Request::Import(Box::new(list))), Reply::Done);
}

/// Imports Ann's conversation for the group.
fn import_conversation(world: &mut World, read_to: u64) {
    let channel = ChannelId::new("g", 2);
    let (deleted_to, created_ms, updated_ms) = (2, 1_000, 2_000);
    let row = ImportedConversation { channel, read_to, deleted_to, created_ms, updated_ms };
    let batch = Import::Conversations { uid: "ann".into(), rows: vec![row] };
    assert_eq!(world.request_wait("ann", Request::Import(Box::new(batch))), Reply::Done);
}

fn conversations(world: &mut World) -> Vec<(ChannelId, Conversation)> {
    let reply = world.request_wait("ann", Request::Conversations { uid: "ann".into() });
    let Reply::Conversations(rows) = reply else { panic!("no rows") };
    rows
}

#[test]
fn reimport_restores_removed_members_conversation() {
    let mut world = World::new(2);
    import_members(&mut world);
    import_conversation(&mut world, 7);
    let request = Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change: ListChange::Remove,
        uids: vec!["ann".into()],
    };
    assert_eq!(world.request_wait("g", request), Reply::Done);
    assert_eq!(conversations(&mut world), []);
    import_members(&mut world);
    import_conversation(&mut world, 7);
    let rows = conversations(&mut world);
    assert_eq!(rows.len(), 1);
    assert!(!rows[0].1.is_hidden());
}

#[test]
fn conversations_are_imported_verbatim_and_lists_create_none() {
    let mut world = World::new(2);
    import_members(&mut world);
    let channel = ChannelId::new("g", 2);
    let request = Request::ReadList { channel, list: List::Members };
    let Reply::List(members) = world.request_wait("g", request) else { panic!("no list") };
    assert_eq!(members.len(), 2);

    assert_eq!(conversations(&mut world), []);
    for read_to in [7, 7, 4] {
        import_conversation(&mut world, read_to);
        let rows = conversations(&mut world);
        assert_eq!((rows[0].1.read_to, rows[0].1.deleted_to), (read_to, 2));
        assert_eq!((rows[0].1.created_ms, rows[0].1.updated_ms), (1_000, 2_000));
    }
}

#[test]
fn removals_have_no_side_effects() {
    let mut world = World::new(2);
    import_members(&mut world);
    import_conversation(&mut world, 7);
    let (channel, list) = (ChannelId::new("g", 2), List::Members);
    let [member, conversation] = [
        ImportUpdate::RemoveFromList { channel: channel.clone(), list, uids: vec!["ann".into()] },
        ImportUpdate::RemoveConversations { uid: "ann".into(), channels: vec![channel.clone()] },
    ]
    .map(|update| Request::ImportUpdate(Box::new(update)));
    assert_eq!(world.request_wait("g", member), Reply::Done);
    let reply = world.request_wait("g", Request::ReadList { channel, list });
    assert!(matches!(reply, Reply::List(members) if members.len() == 1));
    assert_eq!(conversations(&mut world).len(), 1);
    assert_eq!(world.request_wait("ann", conversation), Reply::Done);
    assert_eq!(conversations(&mut world), []);
}
