//! The effect of patches on resends, imports and streams, and the expiry index.

use jindou_core::model::{
    change::Policy,
    import::{Import, ImportUpdate, ImportedMessage, ImportedSubstream},
    message::{TOMBSTONE_PAYLOAD, flag, setting},
    stream::{EventAction, StreamError, StreamEvent, StreamKey, StreamView, Substream},
};

use super::*;

fn sweep(world: &mut World) {
    world.apply(trim(u64::MAX));
    world.apply(Operation::Maintain { cluster: Policy::default(), through: 0 });
}

fn restart(world: &mut World) {
    world.restart();
    world.advance(100);
}

fn import(seq: u64) -> Request {
    let messages = vec![ImportedMessage {
        seq,
        id: 77,
        timestamp: 1,
        from: "ann".into(),
        client_msg_no: "imported".into(),
        flags: flag::EXPIRES,
        setting: 0,
        expire: 9,
        topic: "".into(),
        payload: "secret".into(),
    }];
    Request::Import(Box::new(Import::Messages { channel: group(), messages }))
}

fn stream() -> StreamKey {
    StreamKey::new(group(), "s")
}

pub(super) fn anchor(from: &str) -> Request {
    send(ApiSend { from: from.into(), setting: setting::STREAM, ..message("s") })
}

pub(super) fn delta(substream: &str) -> Request {
    Request::StreamEvent(Box::new(StreamEvent {
        stream: stream(),
        display_channel_id: "g".into(),
        from: "".into(),
        message_id: 0,
        event_id: "1".into(),
        kind: "stream.delta".into(),
        substream: substream.into(),
        visibility: "".into(),
        occurred_ms: 0,
        payload: "{}".into(),
        action: EventAction::Append("secret".into()),
        claimed: true,
    }))
}

fn import_stream() -> Request {
    let (key, state, snapshot) = ("main".into(), Substream::default(), "{}".into());
    let substream = Box::new(ImportedSubstream { key, state, snapshot, text: "secret".into() });
    Request::ImportUpdate(Box::new(ImportUpdate::Substream { stream: stream(), substream }))
}

#[test]
fn resends_and_imports_restore_nothing_and_reuse_no_seq() {
    let mut world = world(|_| {});
    let sent = world.call(send(message("1")));
    let repeat = |world: &mut World| {
        restart(world);
        assert_eq!(world.call(send(message("1"))), sent);
        assert_eq!(world.call(import(1)), Reply::LastSeq(1));
        world.store().messages().values().map(|message| message.payload.clone()).collect::<Vec<_>>()
    };
    world.apply(revoke(id_of(&sent)));
    assert_eq!(repeat(&mut world), [TOMBSTONE_PAYLOAD]);
    sweep(&mut world);
    assert!(repeat(&mut world).is_empty());
    assert!(matches!(world.call(send(message("2"))), Reply::Sent { seq: 2, .. }));
}

#[test]
fn removal_empties_and_closes_the_stream() {
    let mut world = world(|_| {});
    let id = id_of(&world.call(anchor("ann")));
    world.call(delta("main"));
    // The second event shares an entry with the patch.
    world.hold_commits = true;
    for request in [delta("first"), delta("second"), change(revoke(id))] {
        world.request("g", request);
        world.advance(100);
    }
    world.release_commits();
    for _ in 0..2 {
        world.advance(100);
        assert_eq!(world.call(delta("new")), Reply::StreamRejected(StreamError::Closed));
        assert_eq!(id_of(&world.call(anchor("ann"))), id);
        world.call(import_stream());
        assert_eq!(world.store().stream(&stream()).substreams, []);
        restart(&mut world);
    }
    world.call(anchor("bob"));
    assert!(matches!(world.call(delta("main")), Reply::Event(_)));
    sweep(&mut world);
    world.call(import_stream());
    assert_eq!(world.store().stream(&stream()), StreamView::default());
}

#[test]
fn stream_taken_over_during_planning_stays_open() {
    let mut world = world(|_| {});
    let id = id_of(&world.call(anchor("ann")));
    world.hold_reads = true;
    let token = world.request("g", change(revoke(id)));
    world.run();
    world.call(anchor("bob"));
    world.release_reads();
    assert_eq!(result_of(world.take_reply(token).unwrap()), Ok(Changed::Done));
    assert!(matches!(world.call(delta("main")), Reply::Event(_)));
}

#[test]
fn only_the_leader_marks_messages_as_expiring() {
    for (expire_on, expire, expected) in [(true, 9, 1), (false, 9, 0), (true, 0, 0)] {
        let mut world = World::with(Settings {
            expire_on,
            raft_group_count: 1,
            ..crate::settings_without_tokens()
        });
        let flags = if expected == 0 { flag::EXPIRES } else { 0 };
        world.call(send(ApiSend { expire, flags, ..message("1") }));
        assert_eq!(world.call(import(2)), Reply::LastSeq(2));
        let marked = world.store().messages().values().filter(|message| message.flags != 0).count();
        let extras = world.store().raft_groups().flat_map(|rows| &rows.extras).count();
        assert_eq!((marked, extras), (expected, expected));
    }
}
