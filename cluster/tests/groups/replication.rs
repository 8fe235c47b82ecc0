//! Replication, catch-up and snapshots with three replicas.

use std::time::Duration;

use crate::support::{
    RAFT_GROUP, TestNode, cluster::Cluster, entry, in_real_time, in_virtual_time, until,
};
use jindou_cluster::{AsyncRuntime, Runtime};
use jindou_core::model::id::NodeId;
use jindou_storage::{Outcome, wait};

#[test]
fn three_replicas_elect_a_leader_and_converge() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(500).await;
        let leader = cluster.leader().await;
        for node in cluster.nodes.values() {
            assert_eq!(node.router.leader(RAFT_GROUP), Some(NodeId(leader)));
            assert_eq!(node.groups.ready(), 1);
            assert_eq!(node.failed(), []);
        }
        assert!(!cluster.world.borrow().frames.is_empty());
    });
}

#[test]
fn proposal_on_follower_fails() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(1).await;
        let leader = cluster.leader().await;
        let follower = cluster.nodes.values().find(|node| node.id.0 != leader);
        let follower = follower.unwrap();
        follower.groups.propose(RAFT_GROUP, 99, entry(99, 8));
        until("it fails", || follower.failed() == [(RAFT_GROUP, 99)]).await;
    });
}

#[test]
fn dead_leader_is_replaced_and_catches_up_from_the_log() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(100).await;
        let dead = cluster.leader().await;
        cluster.kill(dead).await;
        let successor = cluster.leader().await;
        assert_ne!(successor, dead);
        assert!(cluster.nodes[&successor].groups.elections() > 0);
        cluster.write(100).await;
        cluster.boot(dead).await;
        cluster.settled().await;
        assert_eq!(cluster.nodes[&dead].seen.borrow().opened[&RAFT_GROUP], 1);
        cluster.write(100).await;
    });
}

#[test]
fn follower_behind_purged_log_gets_a_snapshot() {
    in_virtual_time(async || snapshot_to_lagging_follower(false, 0).await);
}

#[test]
fn multi_chunk_snapshot_replaces_rows_on_disk() {
    in_real_time(async || snapshot_to_lagging_follower(true, 12).await);
}

async fn snapshot_to_lagging_follower(on_disk: bool, padding_rows: usize) {
    let mut cluster = Cluster::start_on(on_disk).await;
    cluster.write(100).await;
    let leader = cluster.leader().await;
    let late = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(late).await;
    for node in cluster.nodes.values() {
        node.padding_rows.set(padding_rows);
    }
    cluster.write(500).await;
    cluster.sync();
    until("purged", || cluster.first_index(leader) > 500).await;
    // A follower that needs a snapshot cannot receive leadership.
    let groups = cluster.nodes[&cluster.leader().await].groups.clone();
    let error = groups.transfer(RAFT_GROUP, NodeId(late)).await.unwrap_err();
    assert!(error.to_string().contains("a snapshot first"), "{error}");
    cluster.boot(late).await;
    cluster.settled().await;
    let node = &cluster.nodes[&late];
    let opened = node.seen.borrow().opened[&RAFT_GROUP];
    assert_eq!(opened, 2, "opened again by the snapshot");
    node.padding_rows.set(padding_rows);
    cluster.write(100).await;
    let hashes: Vec<_> = cluster.nodes.values().map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    // The restored replica takes part in a failover.
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    cluster.write(100).await;
    // It also survives a restart.
    cluster.kill(late).await;
    cluster.boot(leader).await;
    cluster.boot(late).await;
    cluster.write(100).await;
}

/// Hashes the group's rows in the state store.
fn hash(node: &TestNode) -> u128 {
    match wait(|done| node.state.hash(RAFT_GROUP, done)) {
        Ok(Outcome::Hash(hash)) => hash,
        other => panic!("no hash: {other:?}"),
    }
}

#[test]
fn minority_commits_nothing_and_converges_later() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let old = cluster.leader().await;
        cluster.world.borrow_mut().isolated.insert(NodeId(old));
        let lost = &cluster.nodes[&old];
        for proposal in 1_000..1_010 {
            lost.groups.propose(RAFT_GROUP, proposal, entry(proposal, 500));
        }
        let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
        until("another leads", || others.iter().any(|id| cluster.nodes[id].is_leading(RAFT_GROUP)))
            .await;
        assert_eq!(lost.count(RAFT_GROUP), 10);
        let successor = others.iter().find(|id| cluster.nodes[id].is_leading(RAFT_GROUP)).unwrap();
        for _ in 0..10 {
            let node = &cluster.nodes[successor];
            node.groups.propose(RAFT_GROUP, cluster.next, entry(cluster.next, 500));
            cluster.next += 1;
        }
        cluster.world.borrow_mut().isolated.clear();
        cluster.settled().await;
        let failed = cluster.nodes[&old].failed();
        assert_eq!(failed.len(), 10, "{failed:?}");
        assert_eq!(cluster.leaders().len(), 1);
    });
}

#[test]
fn commit_index_is_piggybacked_on_entries() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let (leader, before) = (cluster.leader().await, cluster.world.borrow().frames.len());
        for _ in 0..100 {
            cluster.propose(leader);
            until("it is committed", || cluster.has_all(leader)).await;
        }
        let frames = cluster.world.borrow().frames.len() - before;
        // One for each entry, the other follower's batches, and the heartbeats of a new leader.
        assert!((100..115).contains(&frames), "{frames} frames for 100 entries");
        cluster.settled().await;
    });
}

#[test]
fn idle_group_sends_nothing_and_accepts_proposals() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        Runtime::sleep(Duration::from_millis(500)).await;
        cluster.world.borrow_mut().frames.clear();
        Runtime::sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.world.borrow().frames, [], "an idle group sends no frames");
        let leader = cluster.leader().await;
        cluster.propose(leader);
        until("it is committed", || cluster.has_all(leader)).await;
        // The followers learn of the commit without another proposal.
        cluster.settled().await;
        assert_eq!(cluster.nodes[&leader].failed(), []);
    });
}
