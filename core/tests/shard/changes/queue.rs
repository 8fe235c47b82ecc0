//! Admission, batching and limits of the leader's queues.

use jindou_core::{
    memory_budget::Budget,
    model::change::{ChangeError, Policy},
    request::Failure,
};

use super::*;

#[test]
fn concurrent_changes_share_an_entry_and_do_not_delay_sends() {
    let mut world = world(|settings| settings.shard_count = 1);
    let id = world.store_message("1");
    let entries = |world: &World| world.logs[&group().raft_group(4)].len();
    world.hold_reads = true;
    let operations = [edit(id, 0), edit(id, 5), revoke(id), pin(id, true)];
    let tokens = operations.map(|operation| world.request("g", change(operation)));
    world.run();
    world.store_message("2");
    let before = entries(&world);
    world.release_reads();
    let errors = tokens.map(|token| result_of(world.take_reply(token).unwrap()).err());
    assert_eq!(
        errors,
        [None, Some(ChangeError::VersionConflict), None, Some(ChangeError::NotFound)]
    );
    world.apply(revoke(id));
    assert_eq!(entries(&world), before + 1);
    world.apply(trim(2));
    let Reply::Metrics(metrics) = world.call(Request::Metrics) else { panic!("no metrics") };
    assert_eq!((metrics.message_changes, metrics.messages_trimmed), (3, 2));
}

#[test]
fn full_queue_rejects_only_its_channel_and_recovers() {
    for (budget, count, admitted) in
        [(Budget::default(), 4_200, 4_096..4_097), (Budget(1 << 20), 100, 10..90)]
    {
        let mut world = world(|settings| settings.budget = budget);
        let id = world.store_message("1");
        world.hold_reads = true;
        let first = world.request("g", change(pin(id, true)));
        world.run();
        let mut tokens: Vec<_> =
            (0..count).map(|_| world.request("g", change(revoke(id)))).collect();
        world.run();
        let busy = Some(Reply::Failed(Failure::Busy));
        tokens.retain(|token| world.take_reply(*token) != busy);
        assert!(admitted.contains(&tokens.len()), "{}", tokens.len());
        let (channel, operation) = (ChannelId::new("g", 3), Operation::SetPolicy(None));
        let other = Change { channel, actor: "".into(), notify: false, operation };
        let other = world.request("g", Request::Change(Box::new(other)));
        let request_ms = world.settings.request_ms;
        world.advance(request_ms - 200);
        assert!(tokens.iter().all(|token| world.take_reply(*token) == busy));
        world.release_reads();
        for token in [first, other] {
            assert_eq!(result_of(world.take_reply(token).unwrap()), Ok(Changed::Done));
        }
        assert!(matches!(world.apply(edit(id, 0)), Changed::Edited { version: 1, .. }));
    }
}

#[test]
fn failed_read_does_not_block_the_channel() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    world.failing_reads = usize::MAX;
    assert_eq!(world.call(change(revoke(id))), Reply::Failed(Failure::Storage));
    world.failing_reads = 0;
    assert_eq!(world.apply(revoke(id)), Changed::Done);
}

#[test]
fn stale_patch_is_planned_again() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    world.hold_commits = true;
    let late = world.request("g", change(revoke(id)));
    let request_ms = world.settings.request_ms;
    world.advance(request_ms + 1_000);
    assert_eq!(world.take_reply(late), Some(Reply::Failed(Failure::Timeout)));
    let stale = world.request("g", change(edit(id, 0)));
    world.run();
    world.release_commits();
    assert_eq!(result_of(world.take_reply(stale).unwrap()), Err(ChangeError::NotFound));
    assert!(world.store().messages()[&(group(), 1)].is_tombstone());
}

#[test]
fn removal_and_trimming_work_without_disk_space() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    world.fill_disk();
    assert_eq!(world.call(change(edit(id, 0))), Reply::Failed(Failure::DiskFull));
    world.apply(revoke(id));
    world.apply(Operation::Delete { ids: vec![id], for_all: true });
    world.apply(Operation::SetPolicy(Some(Policy { max_age: 0, max_count: 1 })));
    world.apply(trim(1));
    world.apply(Operation::Maintain { cluster: Policy::default(), through: 1 });
    assert!(world.store().messages().is_empty());
}
