//! G1 and G2 in a forced recovery: which entries of the surviving replica's log are kept.

use std::time::Duration;

use futures::FutureExt as _;
use jindou_cluster::{AsyncRuntime, Groups, Runtime};
use jindou_core::model::id::{LogId, NodeId};

use crate::{
    membership::nodes,
    support::{
        RAFT_GROUP,
        cluster::{Cluster, member},
        entry, in_virtual_time, until,
    },
};

async fn force(groups: &Groups, node: u64) {
    let start = LogId { term: 1 << 40, node, index: 1 << 40 };
    groups.force_sole_voter(RAFT_GROUP, start, &[member(node)].into()).await.unwrap();
}

#[test]
fn forced_recovery_commits_the_tail_once_and_continues_at_a_later_index() {
    // A restarted leader no longer knows that it did not acknowledge the last entry.
    assert_forced_recovery_keeps(11, async |cluster, leader| {
        cluster.kill(leader).await;
        cluster.boot(leader).await;
    });
}

#[test]
fn forced_recovery_drops_the_tail_that_its_leader_did_not_commit() {
    assert_forced_recovery_keeps(10, async |_, _| {});
}

#[test]
fn forced_recovery_drops_the_tail_of_a_leader_that_was_closed() {
    assert_forced_recovery_keeps(10, async |cluster, leader| {
        cluster.nodes[&leader].groups.close(RAFT_GROUP).await;
    });
}

#[test]
fn forced_recovery_drops_the_tail_of_a_leader_that_was_reopened() {
    assert_forced_recovery_keeps(10, async |cluster, leader| {
        let groups = &cluster.nodes[&leader].groups;
        groups.close(RAFT_GROUP).await;
        groups.open(&[RAFT_GROUP]).await.unwrap();
    });
}

#[test]
fn forced_recovery_drops_the_tail_of_a_leader_that_was_elected_again() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).unwrap().term;
        let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
        cluster.world.borrow_mut().isolated.insert(NodeId(leader));
        cluster.world.borrow_mut().latencies =
            others.map(|id| (NodeId(id), Duration::from_millis(40))).into();
        // Larger than the part of the log that a replica loads when it opens.
        cluster.nodes[&leader].groups.propose(RAFT_GROUP, 10, entry(10, 50_000));
        // A candidate raises the term, but fails before it wins.
        let candidate = || others.into_iter().find(|id| cluster.status(*id).unwrap().term > term);
        until("a follower campaigns", || candidate().is_some()).await;
        let candidate = candidate().unwrap();
        cluster.kill(candidate).await;
        let voter = 6 - leader - candidate;
        cluster.world.borrow_mut().starved = Some(NodeId(voter));
        cluster.world.borrow_mut().isolated.remove(&NodeId(leader));
        let groups = cluster.nodes[&leader].groups.clone();
        let is_elected = || {
            let (last, _) = groups.log_position(RAFT_GROUP).now_or_never().unwrap().unwrap();
            last.unwrap().term > term
        };
        until("it is elected again", is_elected).await;
        cluster.kill(voter).await;
        force(&groups, leader).await;
        until("it leads", || cluster.leaders() == [leader]).await;
        assert_eq!(cluster.nodes[&leader].count(RAFT_GROUP), 10);
    });
}

#[test]
fn forced_recovery_keeps_what_a_former_leader_received_from_its_successor() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let former = cluster.leader().await;
        let groups = cluster.nodes[&former].groups.clone();
        groups.suspend(RAFT_GROUP).await;
        cluster.world.borrow_mut().isolated.insert(NodeId(former));
        until("another leads", || cluster.leaders().iter().any(|id| *id != former)).await;
        let successor = cluster.leader().await;
        cluster.kill(6 - former - successor).await;
        cluster.propose(successor);
        // The entry's commit is still on its way when the successor fails.
        cluster.world.borrow_mut().latencies.insert(NodeId(former), Duration::from_millis(40));
        cluster.world.borrow_mut().isolated.remove(&NodeId(former));
        groups.resume(RAFT_GROUP).await.unwrap();
        until("the successor commits", || cluster.has_all(successor)).await;
        assert_eq!(cluster.nodes[&former].count(RAFT_GROUP), 10);
        force(&groups, former).await;
        cluster.kill(successor).await;
        until("it leads", || cluster.leaders() == [former]).await;
        assert_eq!(cluster.nodes[&former].count(RAFT_GROUP), 11);
    });
}

/// A leader commits ten entries and appends another. `prepare` runs before its recovery.
fn assert_forced_recovery_keeps(
    count: u64,
    prepare: impl AsyncFn(&mut Cluster, u64) + Send + 'static,
) {
    in_virtual_time(async move || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let others = [1, 2, 3].into_iter().filter(|id| *id != leader);
        for id in others.clone() {
            cluster.nodes[&id].groups.suspend(RAFT_GROUP).await;
        }
        cluster.propose(leader);
        Runtime::sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.nodes[&leader].count(RAFT_GROUP), 10, "a suspended replica took it");
        prepare(&mut cluster, leader).await;
        let groups = cluster.nodes[&leader].groups.clone();
        force(&groups, leader).await;
        until("it leads", || cluster.leaders() == [leader]).await;
        assert_eq!(cluster.nodes[&leader].count(RAFT_GROUP), count);
        cluster.next = count;
        let start = groups.log_position(RAFT_GROUP).await.unwrap().0.unwrap();
        assert!(start.index > 1 << 40);
        for id in others {
            cluster.nodes[&id].groups.supersede(RAFT_GROUP, start).await.unwrap();
        }
        cluster.set_voters(&[1, 2, 3]).await;
        force(&groups, leader).await;
        cluster.settled().await;
        assert_eq!(cluster.status(leader).unwrap().voters, nodes(&[1, 2, 3]));
    });
}

#[test]
fn forced_recovery_with_only_a_fencing_vote_starts_empty() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let emptied = leader % 3 + 1;
        cluster.kill(emptied).await;
        cluster.kill(6 - leader - emptied).await;
        cluster.wipe(emptied);
        cluster.boot(emptied).await;
        let rejected = || cluster.status(emptied).is_some_and(|status| status.term > 0);
        until("it has fenced the leader", rejected).await;
        cluster.kill(leader).await;
        let groups = cluster.nodes[&emptied].groups.clone();
        assert_eq!(groups.log_position(RAFT_GROUP).await.unwrap().0, None);
        force(&groups, emptied).await;
        until("it leads", || cluster.leaders() == [emptied]).await;
        groups.propose(RAFT_GROUP, 999, entry(999, 500));
        until("it writes", || cluster.nodes[&emptied].count(RAFT_GROUP) == 1).await;
        assert_eq!(cluster.status(emptied).unwrap().voters, nodes(&[emptied]));
    });
}

#[test]
fn forced_recovery_finds_the_data_of_a_removed_replica() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        cluster.settled().await;
        cluster.set_voters(&[1, 2]).await;
        cluster.kill(1).await;
        cluster.kill(2).await;
        let groups = cluster.nodes[&3].groups.clone();
        groups.close(RAFT_GROUP).await;
        assert!(groups.log_position(RAFT_GROUP).await.unwrap().0.is_some());
        force(&groups, 3).await;
        until("it leads", || cluster.leaders() == [3]).await;
        assert_eq!(cluster.nodes[&3].count(RAFT_GROUP), 10);
    });
}
