//! The send rule, authorship and windows.

use jindou_core::{
    model::{
        change::{Change, ChangeError, Changed, Operation, Query},
        id::person_channel,
    },
    protocol::reason_code::Code,
};

use super::*;
use crate::world::api_message;

const TOO_LATE: Reply = Reply::Denied(Denial::WindowExpired);

fn world() -> World {
    let mut world = World::new(2);
    world.create_group("g", &["ann", "bob"]);
    world
}

fn id_of(reply: &Reply) -> i64 {
    let Reply::Sent { message_id, seq: 1.., .. } = reply else { panic!("{reply:?}") };
    *message_id
}

fn change(channel: ChannelId, operation: Operation) -> Request {
    Request::Change(Change { channel, actor: "other".into(), notify: true, operation }.into())
}

fn apply(world: &mut World, uid: &str, operation: Operation) -> Reply {
    world.request_wait("g", by(uid, change(group(), operation)))
}

fn edit(id: i64, expected_version: u64) -> Operation {
    let request_id = format!("edit {expected_version}");
    Operation::Edit { id, payload: request_id.clone().into(), request_id, expected_version }
}

fn revoke(ids: &[i64]) -> Operation {
    Operation::Revoke { ids: ids.to_vec() }
}

fn delete(id: i64, for_all: bool) -> Operation {
    Operation::Delete { ids: vec![id], for_all }
}

fn react(id: i64) -> Operation {
    Operation::React { id, emoji: "+".into() }
}

fn done() -> Reply {
    Reply::Changed(Box::new(Ok(Changed::Done)))
}

fn rejected(code: Code) -> Reply {
    Reply::Denied(Denial::SendRejected(code))
}

fn state(world: &mut World) -> Reply {
    world.request_wait("g", Request::Query(Query::State(group()).into()))
}

#[test]
fn only_the_author_edits_and_removes() {
    let world = &mut world();
    let [own, foreign] = ["ann", "bob"].map(|uid| id_of(&world.api_send(uid, group(), uid)));
    let before = state(world);
    for operation in [edit(foreign, 0), revoke(&[own, foreign]), delete(foreign, true)] {
        assert_eq!(apply(world, "ann", operation), FORBIDDEN);
    }
    assert_eq!(state(world), before);
    for operation in [react(foreign), delete(foreign, false), revoke(&[own]), delete(own, true)] {
        assert_eq!(apply(world, "ann", operation), done());
    }
}

#[test]
fn invisible_messages_are_missing_only_for_clients() {
    let world = &mut world();
    let ids = [("ann", "1"), ("bob", "2"), ("ann", "3"), ("bob", "4")]
        .map(|(uid, number)| id_of(&world.api_send(uid, group(), number)));
    let (cleared, hidden) = ids.split_at(2);
    assert_eq!(apply(world, "ann", Operation::Clear { through: 2 }), done());
    // The second time is a retry.
    for id in hidden.repeat(2) {
        assert_eq!(apply(world, "ann", delete(id, false)), done());
    }

    let (before, missing) = (state(world), Reply::Changed(Box::new(Err(ChangeError::NotFound))));
    for id in ids.into_iter().chain([1]) {
        let mark = Operation::MarkRead { ids: vec![id] };
        for operation in [react(id), edit(id, 0), revoke(&[id]), delete(id, true), mark] {
            assert_eq!(apply(world, "ann", operation.clone()), missing, "{operation:?}");
        }
    }
    for id in cleared {
        assert_eq!(apply(world, "ann", delete(*id, false)), missing);
    }
    assert_eq!(state(world), before);

    for id in ids {
        assert_eq!(apply(world, "bob", react(id)), done());
        let backend =
            Change { channel: group(), actor: "ann".into(), notify: false, operation: react(id) };
        assert_eq!(world.request_wait("g", Request::Change(backend.into())), done());
    }
}

#[test]
fn denial_leaves_the_rest_of_its_batch_intact() {
    let mut world = World::new(1);
    world.create_group("g", &["ann", "bob"]);
    let id = id_of(&world.api_send("ann", group(), "1"));
    let changes =
        [("bob", edit(id, 0)), ("bob", react(id)), ("bob", revoke(&[id])), ("ann", edit(id, 0))];
    let tokens = changes.map(|(uid, one)| world.request("g", by(uid, change(group(), one))));
    world.run();
    let [a, b, c, d] = tokens.map(|token| world.take_reply(token).unwrap());
    assert_eq!([a, b, c], [FORBIDDEN, done(), FORBIDDEN]);
    assert!(matches!(&d, Reply::Changed(result) if matches!(**result, Ok(Changed::Edited { .. }))));
}

#[test]
fn removed_author_changes_nothing() {
    let world = &mut world();
    let id = id_of(&world.api_send("ann", group(), "1"));
    world.request_wait("g", remove("ann"));
    let before = state(world);
    let (clear, mark) = (Operation::Clear { through: 1 }, Operation::MarkRead { ids: vec![id] });
    for operation in [edit(id, 0), revoke(&[id]), react(id), delete(id, false), clear, mark] {
        assert_eq!(apply(world, "ann", operation.clone()), FORBIDDEN);
        world.restart();
        assert_eq!(apply(world, "ann", operation), FORBIDDEN);
    }
    assert_eq!(state(world), before);
}

#[test]
fn removal_after_the_read_check_rejects_a_change_as_a_send() {
    for operation in [react, |id| edit(id, 0)] {
        let world = &mut world();
        let id = id_of(&world.api_send("ann", group(), "1"));
        let before = state(world);
        // With empty caches, the read check waits for storage.
        world.restart();
        world.hold_reads = true;
        let token = world.request("g", by("ann", change(group(), operation(id))));
        world.run();
        world.hold_reads = false;
        assert_eq!(world.request_wait("g", remove("ann")), Reply::Done);
        assert_eq!(world.take_reply(token), None);

        world.release_reads();
        assert_eq!(world.take_reply(token), Some(rejected(Code::SubscriberNotExist)));
        assert_eq!(state(world), before);
    }
}

#[test]
fn windows_close_except_for_retries() {
    let world = &mut world();
    let [a, b, c] = ["a", "b", "c"].map(|number| id_of(&world.api_send("ann", group(), number)));
    let disabled = Principal { edit_window_ms: 0, ..user("ann") };
    let request = disabled.authorize(change(group(), edit(b, 0))).unwrap();
    assert_eq!(world.request_wait("g", request), TOO_LATE);

    world.advance(RECALL_MS - 2_000);
    assert_eq!(apply(world, "ann", revoke(&[a])), done());
    assert_eq!(apply(world, "ann", delete(c, true)), done());
    world.advance(2_000);
    for operation in [revoke(&[b]), revoke(&[a, b]), delete(b, true), delete(a, true)] {
        assert_eq!(apply(world, "ann", operation), TOO_LATE);
    }
    for operation in [revoke(&[a]), delete(c, true)] {
        assert_eq!(apply(world, "ann", operation), done());
    }

    let edited = apply(world, "ann", edit(b, 0));
    assert!(matches!(&edited, Reply::Changed(result) if result.is_ok()), "{edited:?}");
    world.advance(EDIT_MS - RECALL_MS);
    assert_eq!(apply(world, "ann", edit(b, 0)), edited);
    assert_eq!(apply(world, "ann", edit(b, 1)), TOO_LATE);
}

#[test]
fn edits_and_reactions_follow_the_send_rule_but_recalls_do_not() {
    let ban = Request::SetFlag { channel: group(), flag: Flag::Ban, value: true };
    for (setup, code) in [
        (Some(change_list(group(), List::Deny, ListChange::Add, "m1")), Code::InBlacklist),
        (Some(change_list(group(), List::Allow, ListChange::Add, "m2")), Code::NotInWhitelist),
        (Some(ban), Code::Ban),
        (Some(Request::Disband { channel: group() }), Code::Disband),
        (None, Code::SendBan),
    ] {
        let mut world = small_cache();
        create_large(&mut world, &group());
        world.request_wait(
            "g",
            Request::SetFlag { channel: group(), flag: Flag::Ban, value: false },
        );
        let id = id_of(&world.api_send("m1", group(), "1"));
        let author = Principal { send_ban: setup.is_none(), ..user("m1") };
        if let Some(setup) = setup {
            world.request_wait("g", setup);
        }
        world.advance(100);
        assert_eq!(apply(&mut world, "eve", react(id)), FORBIDDEN);
        let replies = [edit(id, 0), react(id), revoke(&[id])]
            .map(|one| world.request_wait("g", author.authorize(change(group(), one)).unwrap()));
        assert_eq!(replies, [rejected(code), rejected(code), done()]);
    }
}

fn message(channel: ChannelId) -> Request {
    Request::Send(Box::new(api_message(channel, "ann", "1", "hi")))
}

#[test]
fn deny_list_of_the_peer_is_looked_up_on_its_leader() {
    let mut nodes = Nodes::with(&[1, 1, 1], 3, 64, |settings| settings.person_allow_off = true);
    let chat = ChannelId::new(person_channel("ann", "bob"), 1);
    let groups = [&*chat.id, "bob"].map(|id| nodes.raft_group_of(id));
    assert_ne!(groups[0], groups[1]);
    (0..2).for_each(|node| nodes.lead(groups[node], node));
    nodes.advance(2_000);
    let id = id_of(&nodes.request_wait(2, &chat.id, message(chat.clone())));
    for (list_change, expected) in
        [(ListChange::Add, rejected(Code::InBlacklist)), (ListChange::Remove, done())]
    {
        let block = change_list(ChannelId::new("bob", 1), List::Deny, list_change, "ann");
        nodes.request_wait(2, "bob", block);
        let request = by("ann", change(chat.clone(), react(id)));
        assert_eq!(nodes.request_wait(2, &chat.id, request), expected);
    }
}

#[test]
fn retransmission_after_a_removal_gets_its_first_result() {
    let mut nodes = Nodes::new(&[1, 2, 1, 1], 3, 8);
    nodes.transfer_leadership_from(0);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann", "bob"]);
    let id = id_of(&nodes.request_wait(1, "g", message(group())));
    let recall = by("ann", change(group(), revoke(&[id])));
    nodes.hold_commits = true;
    let token = nodes.request(3, Target::Id("g".into()), recall.clone());
    nodes.run();
    nodes.cut(0, 3);
    nodes.release_commits();
    nodes.run();
    nodes.request_wait(1, "g", remove("ann"));
    assert_eq!(nodes.take_reply(token), None);
    nodes.lead(raft_group, 1);
    nodes.advance(2_000);
    assert_eq!(nodes.take_reply(token), Some(done()));
    assert_eq!(nodes.request_wait(3, "g", recall), FORBIDDEN);
}
