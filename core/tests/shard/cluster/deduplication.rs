//! The deduplication window under memory pressure (G4, G5, G16).

use jindou_core::{
    model::id::{ChannelId, RaftGroupId, ShardId},
    settings::{DEDUPE_RECORD_SIZE, Settings},
};

use crate::nodes::{Client, Nodes};

const GROUP: RaftGroupId = RaftGroupId(0);
const SUCCESS: u64 = 1;
const RATE_LIMIT: u64 = 22;

/// Three replicas of one Raft group. Only the last node is small, and it never leads.
fn with_small_follower(shrink: impl FnOnce(&mut Settings)) -> (Nodes, Client, Client) {
    let mut nodes = Nodes::with(&[1, 1, 1], 3, 1, |all| all.idle_ms = 3_600_000);
    nodes.restart_with(2, shrink);
    nodes.lead(GROUP, 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann"]);
    nodes.create_group("other", &["eve"]);
    let (ann, eve) = (nodes.connect(1, "ann"), nodes.connect(0, "eve"));
    (nodes, ann, eve)
}

/// Sends a hundred messages a second, and returns how many were stored.
fn flood(nodes: &mut Nodes, client: Client, round: &str, seconds: usize) -> usize {
    let mut stored = 0;
    for second in 0..seconds {
        for number in 0..100 {
            nodes.send(client, "other", 2, &format!("{round}-{second}-{number}"));
        }
        nodes.advance(1_000);
        for (_, reason, _) in nodes.receive(client).0 {
            assert!([SUCCESS, RATE_LIMIT].contains(&reason), "{reason}");
            stored += usize::from(reason == SUCCESS);
        }
    }
    stored
}

#[test]
fn records_last_two_minutes_on_a_small_replica_and_fifteen_otherwise() {
    for (size_target, kept_ms) in [(0, 120_000), (usize::MAX, 900_000)] {
        let (mut nodes, ann, eve) = with_small_follower(|it| it.dedupe_size_target = size_target);
        assert_eq!(nodes.send_wait(ann, "g", 2, "first"), (SUCCESS, 1));
        assert_eq!(flood(&mut nodes, eve, "a", 5), 500);
        nodes.advance(kept_ms - 6_000);
        for number in ["b", "c"] {
            nodes.send_wait(eve, "other", 2, number);
        }
        assert_eq!(nodes.send_wait(ann, "g", 2, "first"), (SUCCESS, 1));
        nodes.advance(4_000);
        nodes.send_wait(eve, "other", 2, "d");
        assert_eq!(nodes.send_wait(ann, "g", 2, "first"), (SUCCESS, 2));
        nodes.advance(1_000);
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn heaviest_sender_is_throttled_until_its_records_expire() {
    let (mut nodes, ann, eve) = with_small_follower(|small| {
        (small.dedupe_size_target, small.dedupe_size_max) = (0, 2_000 * DEDUPE_RECORD_SIZE);
    });
    assert_eq!(nodes.send_wait(ann, "g", 2, "0"), (SUCCESS, 1));
    let stored = flood(&mut nodes, eve, "a", 30);
    assert!((1_000..1_800).contains(&stored), "{stored}");
    for number in 0..100 {
        assert_eq!(nodes.send_wait(ann, "g", 2, &number.to_string()), (SUCCESS, number + 1));
    }
    assert_eq!(nodes.stored(&ChannelId::new("other", 2)).len(), stored);
    // Nothing is sent meanwhile, so the leader must evict of its own accord.
    nodes.advance(125_000);
    assert_eq!(flood(&mut nodes, eve, "b", 5), 500);
    assert!(nodes.replicas_agree());
}

#[test]
fn short_window_still_covers_retransmissions() {
    let mut nodes = Nodes::with(&[1, 1, 1], 3, 1, |all| all.dedupe_ms = 1_000);
    nodes.lead(GROUP, 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann", "eve"]);
    let (ann, eve) = (nodes.connect(1, "ann"), nodes.connect(0, "eve"));
    nodes.hold_commits = true;
    nodes.send(ann, "g", 2, "once");
    nodes.run();
    nodes.cut(0, 1);
    nodes.release_commits();
    nodes.run();
    // The sender's shard sleeps through the reconnection, and then retransmits.
    nodes.frozen_shard = Some((1, ShardId(0)));
    nodes.heal(0, 1);
    for number in ["a", "b", "c"] {
        nodes.advance(1_200);
        nodes.send_wait(eve, "g", 2, number);
    }
    nodes.frozen_shard = None;
    nodes.advance(500);
    assert_eq!(nodes.stored(&ChannelId::new("g", 2)), ["once", "a", "b", "c"]);
}
