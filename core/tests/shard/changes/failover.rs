//! Changes through leader changes, lost replies and expired leases.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_core::{
    model::{
        change::{ChangeError, Page, Query},
        message::TOMBSTONE_PAYLOAD,
        webhook_event::WebhookEvent,
    },
    request::{RequestToken, Target},
};

use super::{
    patches::{anchor, delta},
    *,
};

fn submit(nodes: &mut Nodes, request: Request) -> RequestToken {
    nodes.request(EDGE, Target::Id("g".into()), request)
}

fn state() -> Request {
    Request::Query(Box::new(Query::State(group())))
}

fn fail_over(nodes: &mut Nodes) {
    nodes.lead(nodes.raft_group_of("g"), 1);
    nodes.advance(2_000);
}

#[test]
fn retransmission_gets_first_result_and_undoes_nothing() {
    for has_patch in [true, false] {
        let nodes = &mut cluster(|_| {});
        let id = nodes.store_message("1");
        let operations = match has_patch {
            true => [pin(id, true), edit(id, 0), Operation::Clear { through: 9 }],
            false => [pin(id, false), edit(id, 1), revoke(id + 1)],
        };
        nodes.hold_commits = true;
        let tokens = operations.map(|operation| submit(nodes, change(operation)));
        nodes.run();
        nodes.cut(0, EDGE);
        nodes.release_commits();
        nodes.run();
        nodes.apply(pin(id, !has_patch));
        let edited = nodes.apply(edit(id, 0));
        nodes.store_message("2");
        let before = nodes.call(state());
        assert_eq!(tokens.map(|token| nodes.take_reply(token)), [None, None, None]);
        fail_over(nodes);
        let expected = match has_patch {
            true => [Ok(Changed::Done), Ok(edited), Ok(Changed::Done)],
            false => {
                [Ok(Changed::Done), Err(ChangeError::VersionConflict), Err(ChangeError::NotFound)]
            }
        };
        assert_eq!(tokens.map(|token| result_of(nodes.take_reply(token).unwrap())), expected);
        assert_eq!(nodes.call(state()), before);
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn retransmitted_trim_spares_later_messages() {
    let nodes = &mut cluster(|_| {});
    nodes.store_message("1");
    nodes.hold_commits = true;
    let token = submit(nodes, change(trim(u64::MAX)));
    nodes.run();
    nodes.cut(0, EDGE);
    nodes.release_commits();
    nodes.store_message("2");
    fail_over(nodes);
    let first = Changed::Trimmed { floor: 1, has_advanced: true };
    assert_eq!(result_of(nodes.take_reply(token).unwrap()), Ok(first));
    let Reply::Page(page) = nodes.call(state()) else { panic!("no page") };
    assert!(matches!(*page, Ok(Page::State(state)) if state.floor == 1), "{page:?}");
}

#[test]
fn proposed_and_queued_changes_move_to_next_leader() {
    let nodes = &mut cluster(|_| {});
    let ids = ["1", "2"].map(|number| nodes.store_message(number));
    nodes.hold_commits = true;
    let tokens = ids.map(|id| {
        let token = submit(nodes, change(edit(id, 0)));
        nodes.run();
        token
    });
    nodes.hold_commits = false;
    fail_over(nodes);
    for token in tokens {
        let result = result_of(nodes.take_reply(token).unwrap());
        assert!(matches!(result, Ok(Changed::Edited { version: 1, .. })), "{result:?}");
    }
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(500);
    assert!(matches!(nodes.apply(edit(ids[0], 1)), Changed::Edited { version: 2, .. }));
    assert!(nodes.replicas_agree());
}

#[test]
fn nothing_is_answered_without_a_lease() {
    let nodes = &mut cluster(|_| {});
    nodes.lease(nodes.raft_group_of("g"), 0);
    let requests = [state(), change(Operation::MarkRead { ids: vec![1] })];
    let tokens = requests.map(|request| submit(nodes, request));
    nodes.advance(500);
    assert_eq!(tokens.map(|token| nodes.take_reply(token)), [None, None]);
    fail_over(nodes);
    let replies = tokens.map(|token| nodes.take_reply(token).unwrap());
    assert!(matches!(replies, [Reply::Page(_), Reply::Changed(_)]), "{replies:?}");
}

#[test]
fn next_leader_redelivers_no_removed_content() {
    let nodes = &mut cluster(|_| {});
    nodes.lead(nodes.raft_group_of("bob"), 0);
    nodes.advance(500);
    let bob = nodes.connect(EDGE, "bob");
    nodes.advance(100);
    nodes.stall(0, EDGE);
    let id = id_of(&nodes.call(anchor("ann")));
    nodes.call(delta("main"));
    nodes.apply(revoke(id));
    nodes.kill(0);
    nodes.transfer_leadership_from(0);
    nodes.advance(3_000);
    let output = nodes.take_output(bob);
    let payloads: Vec<_> =
        output.iter().map(|object| object["params"]["payload"].as_str()).collect();
    assert_eq!(payloads, [Some(&*BASE64_STANDARD.encode(TOMBSTONE_PAYLOAD))]);
}

#[test]
fn former_leader_cannot_erase_later_messages() {
    let nodes = &mut cluster(|_| {});
    assert_ne!(nodes.raft_group_of("bob"), nodes.raft_group_of("g"));
    nodes.lead(nodes.raft_group_of("bob"), 2);
    nodes.advance(500);
    let bob = nodes.connect(2, "bob");
    nodes.store_message("1");
    nodes.cut(0, 2);
    nodes.apply(trim(1));
    nodes.lead(nodes.raft_group_of("g"), 1);
    nodes.advance(200);
    nodes.store_message("2");
    nodes.heal_all();
    nodes.advance(1_000);
    assert_eq!(nodes.receive(bob).1, [("g".to_owned(), 1), ("g".to_owned(), 2)]);
}

#[test]
fn unacknowledged_webhook_events_survive_failover() {
    let nodes = &mut cluster(|settings| settings.change_webhook_on = true);
    let id = nodes.store_message("1");
    let delete = |for_all| Operation::Delete { ids: vec![id], for_all };
    let react = Operation::React { id, emoji: "+".into() };
    for operation in [
        edit(id, 0),
        react,
        pin(id, true),
        pin(id, true),
        delete(false),
        revoke(id),
        delete(true),
        trim(1),
    ] {
        nodes.apply(operation);
    }
    fail_over(nodes);
    let kinds = nodes.dispatched.iter().map(|dispatch| match &dispatch.event {
        WebhookEvent::Changed(record) => record.kind().unwrap(),
        other => panic!("{other:?}"),
    });
    assert_eq!(
        kinds.collect::<Vec<_>>(),
        ["edit", "reaction", "pin", "revoke", "delete"].repeat(2)
    );
}
