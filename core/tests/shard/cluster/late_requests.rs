//! Requests that arrive after their caller has moved on (G9).

use jindou_core::{
    model::{
        change::Operation,
        channel_info::{Flag, List, ListChange},
        id::ChannelId,
    },
    request::{ChannelErasureStep, Failure, Removal, Reply, Request, Target},
};

use crate::nodes::Nodes;

/// Shorter than a stalled link survives.
const TIMEOUT_MS: u64 = 1_000;

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn nodes_with_group() -> Nodes {
    let mut nodes = Nodes::with(&[1, 1, 1], 3, 1, |all| all.request_ms = TIMEOUT_MS);
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann"]);
    nodes
}

fn change(change: ListChange, uid: &str) -> Request {
    Request::ChangeList { channel: group(), list: List::Members, change, uids: vec![uid.into()] }
}

fn members(nodes: &mut Nodes) -> Vec<String> {
    let reply =
        nodes.request_wait(0, "g", Request::ReadList { channel: group(), list: List::Members });
    let Reply::List(items) = reply else { panic!("{reply:?}") };
    items.iter().map(|(uid, _)| uid.to_string()).collect()
}

fn step(removal: Removal) -> Request {
    Request::EraseChannel(Box::new(ChannelErasureStep { channel: group(), removal }))
}

fn clear_members() -> Request {
    step(Removal::List { list: List::Members, change: ListChange::Clear, uids: Vec::new() })
}

fn trim() -> Request {
    step(Removal::History(Operation::Trim { through: u64::MAX, dry_run: false }))
}

fn reopen() -> Request {
    Request::SetFlag { channel: group(), flag: Flag::Disband, value: false }
}

#[test]
fn timed_out_addition_does_not_undo_a_later_removal() {
    for has_read_clock in [false, true] {
        let mut nodes = nodes_with_group();
        if has_read_clock {
            assert_eq!(nodes.request_wait(1, "g", change(ListChange::Add, "ann")), Reply::Done);
        }
        nodes.stall(1, 0);
        let addition = nodes.request(1, Target::Id("g".into()), change(ListChange::Add, "eve"));
        nodes.run();
        nodes.advance(TIMEOUT_MS + 100);
        assert_eq!(nodes.take_reply(addition), Some(Reply::Failed(Failure::Timeout)));
        assert_eq!(nodes.request_wait(2, "g", change(ListChange::Remove, "eve")), Reply::Done);
        nodes.resume(1, 0);
        nodes.advance(1_000);
        assert_eq!(members(&mut nodes), ["ann"]);
    }
}

#[test]
fn delayed_request_succeeds_within_its_timeout() {
    let mut nodes = nodes_with_group();
    nodes.stall(1, 0);
    let addition = nodes.request(1, Target::Id("g".into()), change(ListChange::Add, "eve"));
    nodes.advance(TIMEOUT_MS - 200);
    nodes.resume(1, 0);
    nodes.run();
    assert_eq!(nodes.take_reply(addition), Some(Reply::Done));
    assert_eq!(members(&mut nodes), ["ann", "eve"]);
}

#[test]
fn erasure_does_not_pass_a_reopening() {
    let mut nodes = nodes_with_group();
    assert_eq!(nodes.request_wait(0, "g", Request::Disband { channel: group() }), Reply::Done);
    nodes.hold_commits = true;
    nodes.request(0, Target::Id("g".into()), reopen());
    nodes.run();
    let steps = [clear_members(), trim(), step(Removal::Room)];
    let steps = steps.map(|step| nodes.request(1, Target::Id("g".into()), step));
    nodes.run();
    nodes.release_commits();
    nodes.advance(500);
    for step in steps {
        assert_eq!(nodes.take_reply(step), Some(Reply::Failed(Failure::Conflict)));
    }
    assert_eq!(members(&mut nodes), ["ann"]);
}

#[test]
fn reopening_waits_for_a_queued_trim() {
    let mut nodes = nodes_with_group();
    assert_eq!(nodes.request_wait(0, "g", Request::Disband { channel: group() }), Reply::Done);
    assert_eq!(nodes.request_wait(0, "g", clear_members()), Reply::Done);
    assert!(members(&mut nodes).is_empty());
    nodes.hold_reads = true;
    let trim = nodes.request(0, Target::Id("g".into()), trim());
    nodes.run();
    let reopen = nodes.request(1, Target::Id("g".into()), reopen());
    nodes.advance(500);
    assert_eq!(nodes.take_reply(reopen), None);
    nodes.release_reads();
    nodes.advance(500);
    assert!(matches!(nodes.take_reply(trim), Some(Reply::Changed(_))));
    assert_eq!(nodes.take_reply(reopen), Some(Reply::Done));
}

#[test]
fn addition_does_not_pass_an_erasure() {
    let mut nodes = nodes_with_group();
    let add = |uid: &str| Request::WriteOpenChannel {
        channel: group(),
        reset: false,
        members: vec![uid.into()],
    };
    assert_eq!(nodes.request_wait(1, "g", add("bob")), Reply::Done);
    assert_eq!(members(&mut nodes), ["ann", "bob"]);
    nodes.stall(1, 0);
    let addition = nodes.request(1, Target::Id("g".into()), add("eve"));
    nodes.run();
    assert_eq!(nodes.request_wait(0, "g", Request::Disband { channel: group() }), Reply::Done);
    assert_eq!(nodes.request_wait(0, "g", clear_members()), Reply::Done);
    nodes.resume(1, 0);
    nodes.run();
    assert_eq!(nodes.take_reply(addition), Some(Reply::Failed(Failure::Conflict)));
    assert!(members(&mut nodes).is_empty());
}
