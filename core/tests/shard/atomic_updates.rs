//! Flag updates and compare-and-swap: conditions, and retries across a failover.

use jindou_core::{
    entry::{KeyChange, KeySwap},
    request::{Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::nodes::Nodes;

const CONFLICT: Reply = Reply::Failed(Failure::Conflict);

/// Each change is a key, its expected value and its new value. At most two keys may exist.
pub(crate) fn swap(changes: &[(&str, &str, &str)]) -> Request {
    let change = |&(key, expected, value): &(&str, &str, &str)| KeyChange {
        key: format!("k/{key}"),
        expected: expected.into(),
        value: value.into(),
    };
    let changes = changes.iter().map(change).collect();
    Request::SwapClusterKeys(Box::new(KeySwap { changes, prefix: "k/".into(), count_max: 2 }))
}

fn commit(nodes: &mut Nodes, changes: &[(&str, &str, &str)]) -> Reply {
    let token = nodes.request(1, Target::RaftGroup(METADATA_GROUP), swap(changes));
    nodes.run();
    nodes.take_reply(token).unwrap()
}

#[test]
fn swap_is_atomic_and_respects_key_limit() {
    let nodes = &mut Nodes::new(&[1, 2, 1], 3, 2);
    assert_eq!(commit(nodes, &[("a", "", "1")]), Reply::Done);
    assert_eq!(commit(nodes, &[("b", "", "1"), ("a", "", "2")]), CONFLICT);
    assert_eq!(commit(nodes, &[("b", "", "1"), ("a", "1", "2")]), Reply::Done);
    assert_eq!(commit(nodes, &[("c", "", "1")]), CONFLICT);
    assert_eq!(commit(nodes, &[("a", "1", "")]), CONFLICT);
    assert_eq!(commit(nodes, &[("a", "2", "")]), Reply::Done);
    assert_eq!(commit(nodes, &[("c", "", "1")]), Reply::Done);
    assert!(nodes.replicas_agree());
}

#[test]
fn swap_retried_after_failover_keeps_first_outcome() {
    let nodes = &mut Nodes::new(&[1, 1, 1, 1], 3, 2);
    nodes.lead(METADATA_GROUP, 0);
    nodes.advance(1_000);
    nodes.hold_commits = true;
    let tokens = ["1", "2"].map(|value| {
        nodes.request(3, Target::RaftGroup(METADATA_GROUP), swap(&[("a", "", value)]))
    });
    nodes.run();
    nodes.cut(0, 3);
    nodes.release_commits();
    nodes.run();
    assert_eq!(commit(nodes, &[("a", "1", "")]), Reply::Done);
    assert_eq!(tokens.map(|token| nodes.take_reply(token)), [None, None]);
    nodes.lead(METADATA_GROUP, 1);
    nodes.advance(1_000);
    assert_eq!(tokens.map(|token| nodes.take_reply(token)), [Some(Reply::Done), Some(CONFLICT)]);
    assert_eq!(commit(nodes, &[("a", "", "3")]), Reply::Done, "a retry wrote the key again");
}
