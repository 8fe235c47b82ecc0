//! How long the log is retained for other members, and when they need a snapshot.

use std::time::Duration;

use jindou_cluster::{AsyncRuntime, Options, Runtime};
use jindou_core::model::id::NodeId;
use openraft::Instant as _;

use crate::support::{
    Instant, RAFT_GROUP,
    cluster::{Cluster, member},
    in_virtual_time, until,
};

const KEEP_S: u64 = 3;
const CATCH_UP_S: u64 = 10;
const OUTAGE_S: u64 = 30;
/// Entries per second.
const RATE: u64 = 10;
/// A rate at which the leader announces what all members have.
const BUSY_RATE: u64 = 300;
/// The most entries that a log holds when no member needs any.
const IDLE_COUNT_MAX: u64 = 130;

fn options() -> Options {
    Options {
        keep_ms: KEEP_S * 1_000,
        catch_up_ms: CATCH_UP_S * 1_000,
        outage_ms: OUTAGE_S * 1_000,
        ..Options::default()
    }
}

async fn start(node_count: u64, replica_count: usize) -> Cluster {
    let mut cluster =
        Cluster::start_tuned(node_count, replica_count, &[RAFT_GROUP], false, options()).await;
    cluster.write(200).await;
    cluster
}

/// Writes and syncs every second, without waiting for followers.
async fn load(cluster: &mut Cluster, seconds: u64, rate: u64) {
    for _ in 0..seconds {
        let leader = cluster.leader().await;
        (0..rate).for_each(|_| cluster.propose(leader));
        Runtime::sleep(Duration::from_secs(1)).await;
        cluster.sync();
    }
}

async fn idle(seconds: u64) {
    Runtime::sleep(Duration::from_secs(seconds)).await;
}

/// The leader and the two followers.
async fn roles(cluster: &Cluster) -> [u64; 3] {
    let leader = cluster.leader().await;
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

/// The number of proposals in a node's log.
fn retained(cluster: &Cluster, id: u64) -> u64 {
    cluster.next.saturating_sub(cluster.first_index(id))
}

fn assert_purged(cluster: &Cluster) {
    for id in cluster.nodes.keys() {
        let count = retained(cluster, *id);
        assert!(count <= IDLE_COUNT_MAX, "node {id} retains {count} entries");
    }
}

/// Snapshots that a node has installed since it started.
fn snapshot_count(cluster: &Cluster, id: u64) -> usize {
    cluster.nodes[&id].seen.borrow().opened.get(&RAFT_GROUP).map_or(0, |count| count - 1)
}

/// Adds about 600 kB of state, which takes half a minute on a throttled link.
async fn grow_state(cluster: &mut Cluster) {
    cluster.nodes.values().for_each(|node| node.padding_rows.set(6));
    load(cluster, 1, 200).await;
    cluster.nodes.values().for_each(|node| node.padding_rows.set(0));
}

fn throttle(cluster: &Cluster, id: u64) {
    let mut world = cluster.world.borrow_mut();
    (world.throttled, world.is_backlogged) = (Some((NodeId(id), Instant::now())), true);
}

/// Keeps writing until a throttled node has nearly caught up, which must take exactly one snapshot.
async fn assert_one_snapshot_under_load(cluster: &mut Cluster, id: u64) {
    let before = cluster.next;
    while cluster.nodes[&id].count(RAFT_GROUP) + 3 * RATE < cluster.next {
        assert!(snapshot_count(cluster, id) <= 1, "the snapshot was repeated");
        assert!(cluster.next < before + 300 * RATE, "the node does not catch up");
        load(cluster, 1, RATE).await;
    }
    assert!(cluster.next > before + 2 * IDLE_COUNT_MAX, "the snapshot was too fast");
    cluster.settled().await;
    assert_eq!(snapshot_count(cluster, id), 1);
}

#[test]
fn busy_group_purges_what_all_members_have() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        for _ in 0..2 * KEEP_S {
            load(&mut cluster, 1, BUSY_RATE).await;
            Runtime::sleep(Duration::from_millis(300)).await;
            assert_purged(&cluster);
        }
    });
}

#[test]
fn busy_group_retains_what_a_live_member_lacks() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [leader, _, slow] = roles(&cluster).await;
        load(&mut cluster, 2 * KEEP_S, BUSY_RATE).await;
        cluster.world.borrow_mut().starved = Some(NodeId(slow));
        load(&mut cluster, KEEP_S - 1, BUSY_RATE).await;
        Runtime::sleep(Duration::from_millis(300)).await;
        assert!(!cluster.has_all(slow));
        cluster.kill(leader).await;
        cluster.world.borrow_mut().starved = None;
        cluster.settled().await;
        assert_eq!(snapshot_count(&cluster, slow), 0);
    });
}

#[test]
fn follower_without_announcements_retains_only_recent_entries() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [_, followers @ ..] = roles(&cluster).await;
        cluster.world.borrow_mut().drops_announcements = true;
        load(&mut cluster, 3 * KEEP_S, 200).await;
        for id in followers {
            let seconds = retained(&cluster, id).div_ceil(200);
            assert!((KEEP_S..=KEEP_S + 2).contains(&seconds), "node {id} retains {seconds} s");
        }
        idle(KEEP_S + 2).await;
        assert_purged(&cluster);
    });
}

#[test]
fn outage_needs_no_snapshot_even_after_a_leader_change() {
    for changes_leader in [false, true] {
        in_virtual_time(async move || {
            let mut cluster = start(3, 3).await;
            let [leader, follower, absent] = roles(&cluster).await;
            load(&mut cluster, 2 * KEEP_S, RATE).await;
            cluster.kill(absent).await;
            load(&mut cluster, OUTAGE_S - 5, 420).await;
            assert!(retained(&cluster, leader) > 10_000);
            if changes_leader {
                let groups = cluster.nodes[&leader].groups.clone();
                groups.transfer(RAFT_GROUP, NodeId(follower)).await.unwrap();
                load(&mut cluster, 2, RATE).await;
                assert_eq!(cluster.leader().await, follower);
            }
            cluster.boot(absent).await;
            cluster.settled().await;
            assert_eq!(snapshot_count(&cluster, absent), 0);
            cluster.sync();
            idle(CATCH_UP_S + 2).await;
            assert_purged(&cluster);
        });
    }
}

#[test]
fn followers_retain_the_log_while_a_returned_member_catches_up() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [leader, _, absent] = roles(&cluster).await;
        cluster.kill(absent).await;
        load(&mut cluster, 2 * KEEP_S, 100).await;
        cluster.world.borrow_mut().starved = Some(NodeId(absent));
        cluster.boot(absent).await;
        idle(CATCH_UP_S - 3).await;
        assert!(!cluster.has_all(absent));
        cluster.kill(leader).await;
        cluster.world.borrow_mut().starved = None;
        cluster.settled().await;
        assert_eq!(snapshot_count(&cluster, absent), 0);
    });
}

#[test]
fn slow_snapshot_after_a_long_outage_is_received_once() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [_, _, absent] = roles(&cluster).await;
        cluster.kill(absent).await;
        grow_state(&mut cluster).await;
        idle(OUTAGE_S + CATCH_UP_S + 2).await;
        assert_purged(&cluster);
        throttle(&cluster, absent);
        cluster.boot(absent).await;
        assert_one_snapshot_under_load(&mut cluster, absent).await;
    });
}

#[test]
fn sole_voter_retains_the_log_for_a_slow_learner() {
    in_virtual_time(async || {
        let mut cluster = start(2, 1).await;
        let leader = cluster.leader().await;
        let learner = 3 - leader;
        grow_state(&mut cluster).await;
        throttle(&cluster, learner);
        let groups = cluster.nodes[&leader].groups.clone();
        groups.set_learners(RAFT_GROUP, &[member(learner)]).await.unwrap();
        assert_one_snapshot_under_load(&mut cluster, learner).await;
    });
}

#[test]
fn log_is_released_when_a_snapshot_receiver_dies() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [leader, _, receiver] = roles(&cluster).await;
        grow_state(&mut cluster).await;
        idle(KEEP_S + 2).await;
        let replicated = cluster.nodes[&leader].groups.status(RAFT_GROUP).unwrap().last_log;
        cluster.kill(receiver).await;
        cluster.wipe(receiver);
        throttle(&cluster, receiver);
        cluster.boot(receiver).await;
        // The empty replica fences the leader.
        cluster.propose(leader);
        idle(3).await;
        load(&mut cluster, 10, 5 * RATE).await;
        assert_eq!(snapshot_count(&cluster, receiver), 0);
        cluster.kill(receiver).await;
        cluster.world.borrow_mut().is_backlogged = false;
        idle(OUTAGE_S - 2).await;
        assert!(cluster.first_index(cluster.leader().await) <= replicated.unwrap() + 1);
        idle(CATCH_UP_S + 4).await;
        assert_purged(&cluster);
    });
}

#[test]
fn size_limit_overrides_an_absent_member() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [leader, follower, absent] = roles(&cluster).await;
        cluster.kill(absent).await;
        load(&mut cluster, 2 * KEEP_S, 200).await;
        idle(1).await;
        cluster.sync();
        // After this restart, no write reports a durable position.
        cluster.kill(follower).await;
        cluster.boot(follower).await;
        for id in [leader, follower] {
            assert!(retained(&cluster, id) > 1_000);
            // The disk fills while the group is idle.
            cluster.nodes[&id].log.set_size_max(300 * 500);
            until("purged", || retained(&cluster, id) <= 300).await;
            assert!(retained(&cluster, id) > 250);
        }
        cluster.boot(absent).await;
        cluster.settled().await;
        assert_eq!(snapshot_count(&cluster, absent), 1);
    });
}

#[test]
fn size_limit_overrides_a_follower_that_is_slower_than_the_writes() {
    in_virtual_time(async || {
        let options = Options { read_size_max: 2_000, ..options() };
        let mut cluster = Cluster::start_tuned(3, 3, &[RAFT_GROUP], false, options).await;
        let [leader, _, slow] = roles(&cluster).await;
        cluster.nodes[&leader].log.set_size_max(300 * 500);
        cluster.write(10).await;
        throttle(&cluster, slow);
        for _ in 0..30 {
            load(&mut cluster, 1, 100).await;
            assert!(retained(&cluster, leader) < 1_200);
        }
        assert!(snapshot_count(&cluster, slow) > 0);
    });
}

#[test]
fn closed_replica_drops_what_it_retained_and_can_reopen() {
    in_virtual_time(async || {
        let mut cluster = start(3, 3).await;
        let [_, follower, absent] = roles(&cluster).await;
        cluster.kill(absent).await;
        load(&mut cluster, 2 * KEEP_S, 100).await;
        assert!(retained(&cluster, follower) > 500);
        cluster.nodes[&follower].groups.close(RAFT_GROUP).await;
        assert_eq!(retained(&cluster, follower), 0);
        cluster.nodes[&follower].groups.open(&[RAFT_GROUP]).await.unwrap();
        cluster.write(10).await;
    });
}
