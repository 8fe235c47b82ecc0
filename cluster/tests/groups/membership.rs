//! Adding and removing replicas, and rejoining after disk loss or rollback.

use std::{sync::Arc, time::Duration};

use crate::support::{
    RAFT_GROUP,
    cluster::{Cluster, NodeStorage, member},
    entry, in_real_time, in_virtual_time, until,
};
use jindou_cluster::{
    AsyncRuntime, GroupStatus, METADATA_GROUP, MembershipError, Runtime, placement,
};
use jindou_core::model::id::{NodeId, RaftGroupId};
use jindou_storage::{Outcome, wait};

impl Cluster {
    pub(crate) fn status(&self, id: u64) -> Option<GroupStatus> {
        self.nodes[&id].groups.status(RAFT_GROUP)
    }

    /// Sets the voters, retrying across leader changes.
    pub(crate) async fn set_voters(&self, ids: &[u64]) {
        let desired: Vec<_> = ids.iter().copied().map(member).collect();
        for _ in 0..20 {
            let leader = self.leader().await;
            let groups = self.nodes[&leader].groups.clone();
            match groups.change_voters(RAFT_GROUP, &desired).await {
                Ok(()) => return,
                Err(MembershipError::LeaderMoved(_) | MembershipError::NotLeader { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            Runtime::sleep(Duration::from_millis(20)).await;
        }
        panic!("the voters were not changed");
    }
}

pub(crate) fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[test]
fn each_voter_can_be_replaced() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(400).await;
        cluster.sync();
        let leader = cluster.leader().await;
        until("purged", || cluster.first_index(leader) > 300).await;
        cluster.boot(4).await;
        assert!(cluster.status(4).is_none(), "no group opens before its first frame");
        let mut voters = vec![1, 2, 3];
        for (gone, new) in [(1, 4), (2, 1), (3, 2), (4, 3)] {
            voters.retain(|id| *id != gone);
            voters.push(new);
            cluster.set_voters(&voters).await;
            voters.sort_unstable();
            let leader = cluster.leader().await;
            let status = cluster.status(leader).unwrap();
            assert_eq!((status.voters, status.joint), (nodes(&voters), false));
            assert_eq!(status.learners, []);
            until("the one that left is closed", || cluster.status(gone).is_none()).await;
            cluster.write(20).await;
            assert!(voters.iter().all(|id| cluster.status(*id).unwrap().may_vote));
        }
        // Failover still works.
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        cluster.write(20).await;
    });
}

/// Only node 6 can win. The old leader does not know it, and so never contacts it.
#[test]
fn new_voter_is_elected_by_replicas_that_missed_its_addition() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(5, 5, &[RAFT_GROUP], false).await;
        cluster.write(1).await;
        let old = cluster.leader().await;
        let follower = old % 5 + 1;
        cluster.world.borrow_mut().isolated.extend(nodes(&[old, follower]));
        until("a successor", || cluster.leaders().len() == 2).await;
        let successor = cluster.leaders().into_iter().find(|id| *id != old).unwrap();
        let others = Vec::from_iter((1..=5).filter(|id| ![old, follower, successor].contains(id)));
        cluster.boot(6).await;
        let voters = [old, follower, successor, others[0], 6].map(member);
        cluster.nodes[&successor].groups.change_voters(RAFT_GROUP, &voters).await.unwrap();
        for id in [successor, others[0], others[1]] {
            cluster.kill(id).await;
        }
        cluster.world.borrow_mut().isolated = [NodeId(6)].into();
        Runtime::sleep(Duration::from_secs(1)).await;
        cluster.world.borrow_mut().isolated.clear();
        until("node 6 leads", || cluster.leaders() == [6]).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn single_replica_grows_to_three_and_uses_leases() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(1, 1, &[RAFT_GROUP], false).await;
        cluster.write(10).await;
        assert_eq!(cluster.nodes[&1].seen.borrow().leases[&RAFT_GROUP], u64::MAX);
        cluster.boot(2).await;
        cluster.boot(3).await;
        cluster.set_voters(&[1, 2, 3]).await;
        until("a lease of a leader with followers", || {
            let lease = cluster.nodes[&1].seen.borrow().leases[&RAFT_GROUP];
            lease != u64::MAX && lease > cluster.world.borrow().now_ms()
        })
        .await;
        cluster.write(10).await;
        cluster.kill(1).await;
        cluster.write(10).await;
    });
}

#[test]
fn groups_open_only_where_placed() {
    in_virtual_time(async || {
        let mut raft_groups: Vec<_> = (0..8).map(RaftGroupId).collect();
        raft_groups.push(METADATA_GROUP);
        let cluster = Cluster::start_with(6, 3, &raft_groups, false).await;
        for raft_group in &raft_groups {
            cluster.leader_of(*raft_group).await;
        }
        for raft_group in 0..8 {
            let here =
                |id: &u64| cluster.nodes[id].groups.status(RaftGroupId(raft_group)).is_some();
            let holders: Vec<u64> = cluster.nodes.keys().copied().filter(here).collect();
            let mut expected: Vec<u64> =
                (0..3).map(|n| (u64::from(raft_group) + n) % 6 + 1).collect();
            expected.sort_unstable();
            assert_eq!(holders, expected, "{raft_group}");
        }
        let leader = cluster.leader_of(METADATA_GROUP).await;
        let groups = cluster.nodes[&leader].groups.clone();
        assert_eq!(groups.status(METADATA_GROUP).unwrap().voters, nodes(&[1, 2, 3, 4, 5]));
        groups.set_learners(METADATA_GROUP, &[member(6)]).await.unwrap();
        let copies = || {
            let status = cluster.nodes[&6].groups.status(METADATA_GROUP);
            status.is_some_and(|status| status.learners == nodes(&[6]) && status.leader.is_some())
        };
        until("node 6 is a learner of the metadata group", copies).await;
        groups.set_learners(METADATA_GROUP, &[]).await.unwrap();
        let closed = || cluster.nodes[&6].groups.status(METADATA_GROUP).is_none();
        until("the learner is closed", closed).await;
    });
}

#[test]
fn wiped_node_does_not_vote_until_readded() {
    in_virtual_time(async || wiped(false).await);
}

#[test]
fn wiped_node_stays_non_voting_after_restart() {
    in_virtual_time(async || wiped(true).await);
}

async fn wiped(restarts: bool) {
    let mut cluster = Cluster::start().await;
    cluster.write(300).await;
    cluster.sync();
    let leader = cluster.leader().await;
    until("purged", || cluster.first_index(leader) > 200).await;
    let wiped = (1..=3).find(|id| *id != leader).unwrap();
    let third = (1..=3).find(|id| *id != leader && *id != wiped).unwrap();
    cluster.kill(wiped).await;
    cluster.stores.remove(&wiped);
    cluster.write(10).await;
    cluster.boot(wiped).await;
    let groups = cluster.nodes[&wiped].groups.clone();
    until("the leader contacts it", || groups.status(RAFT_GROUP).is_some()).await;
    cluster.settled().await;
    if restarts {
        cluster.kill(wiped).await;
        cluster.boot(wiped).await;
    }
    assert!(!cluster.status(wiped).unwrap().may_vote);
    // Its vote would complete a majority, but it has lost its earlier votes.
    cluster.kill(leader).await;
    Runtime::sleep(Duration::from_millis(2_500)).await;
    assert!(cluster.leaders().is_empty());
    cluster.boot(leader).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, wiped);
    cluster.write(10).await;
    // Remove it from the voters and re-add it.
    let rest: Vec<u64> = (1..=3).filter(|id| *id != wiped).collect();
    cluster.set_voters(&rest).await;
    cluster.set_voters(&[1, 2, 3]).await;
    until("it votes", || cluster.status(wiped).is_some_and(|status| status.may_vote)).await;
    cluster.write(10).await;
    cluster.kill(third).await;
    cluster.write(10).await;
}

/// Its partial log ends at a membership in which it was the only voter.
#[test]
fn wiped_first_node_restarted_during_catch_up_does_not_lead() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(1, 1, &[RAFT_GROUP], false).await;
        cluster.write(2_000).await;
        cluster.boot(2).await;
        cluster.boot(3).await;
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.kill(1).await;
        cluster.stores.remove(&1);
        cluster.write(10).await;
        cluster.world.borrow_mut().delay_max = Duration::from_millis(20);
        cluster.boot(1).await;
        let end = || cluster.status(1).and_then(|status| status.last_log);
        until("a part of the log", || end().is_some()).await;
        assert!(end() < Some(2_000));
        cluster.kill(1).await;
        cluster.boot(1).await;
        cluster.write(10).await;
        assert_ne!(cluster.leader().await, 1);
        assert_eq!(cluster.status(1).unwrap().voters, nodes(&[1, 2, 3]));
    });
}

#[test]
fn rolled_back_node_regains_no_vote_by_bootstrapping() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).unwrap().term;
        let old = leader % 3 + 1;
        let groups = cluster.nodes[&old].groups.clone();
        groups.revoke_votes().await.unwrap();
        cluster.nodes[&leader].groups.set_peer_up(NodeId(old), true);
        // Proposals made before the fencing may be lost.
        until("the leader is fenced", || cluster.status(leader).unwrap().term > before).await;
        let members = (1..=3).map(member).collect();
        let voters =
            placement::initial_voters(RAFT_GROUP.0 + 1, &[1, 2, 3].map(NodeId), &[].into(), 3);
        groups.bootstrap_placed(&[RAFT_GROUP], &members, voters).await.unwrap();
        assert!(!cluster.status(old).unwrap().may_vote);
        cluster.write(10).await;
    });
}

#[test]
fn g2_stale_leader_cannot_commit_with_rolled_back_replica() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).unwrap().term;
        let groups = cluster.nodes[&(leader % 3 + 1)].groups.clone();
        // With the third node down, the leader's majority depends on the replica that lost its
        // votes.
        cluster.kill((leader + 1) % 3 + 1).await;
        groups.revoke_votes().await.unwrap();
        cluster.nodes[&leader].groups.set_peer_up(NodeId(leader % 3 + 1), true);
        until("the leader is fenced", || cluster.status(leader).unwrap().term > before).await;
        assert!(!cluster.status(leader).unwrap().leading);
        cluster.boot((leader + 1) % 3 + 1).await;
        cluster.write(10).await;
    });
}

#[test]
fn g2_stale_leader_cannot_commit_with_wiped_replica() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let before = cluster.leader().await;
        let term = cluster.status(before).unwrap().term;
        cluster.world.borrow_mut().isolated.insert(NodeId(before));
        let successor = || cluster.leaders().into_iter().find(|leader| *leader != before);
        until("another leads", || successor().is_some()).await;
        let successor = successor().unwrap();
        let emptied = 6 - before - successor;
        for _ in 0..10 {
            cluster.propose(successor);
        }
        let has_all = || cluster.has_all(successor) && cluster.has_all(emptied);
        until("acknowledged", has_all).await;
        cluster.kill(successor).await;
        cluster.kill(emptied).await;
        cluster.wipe(emptied);
        cluster.world.borrow_mut().isolated.remove(&NodeId(before));
        cluster.boot(emptied).await;
        // This entry would overwrite an acknowledged one.
        cluster.nodes[&before].groups.propose(RAFT_GROUP, 999, entry(999, 500));
        until("the leader is fenced", || {
            let status = cluster.status(before).unwrap();
            status.term > term && !status.leading
        })
        .await;
        cluster.boot(successor).await;
        cluster.write(10).await;
    });
}

#[test]
fn sole_voter_is_reelected_after_wiped_learner_fences_it() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(1, 1, &[RAFT_GROUP], false).await;
        cluster.write(10).await;
        let term = cluster.status(1).unwrap().term;
        cluster.wipe(2);
        cluster.boot(2).await;
        let groups = cluster.nodes[&1].groups.clone();
        groups.set_learners(RAFT_GROUP, &[member(2)]).await.unwrap();
        until("the leader is fenced and re-elected", || {
            let status = cluster.status(1).unwrap();
            status.term > term && status.leading
        })
        .await;
        cluster.write(10).await;
        assert!(cluster.has_all(2));
    });
}

#[test]
fn two_nodes_survive_one_wipe() {
    in_virtual_time(async || wipe_one_of_two(false).await);
}

#[test]
fn two_nodes_survive_full_restart_with_one_wiped() {
    in_virtual_time(async || wipe_one_of_two(true).await);
}

async fn wipe_one_of_two(both_start: bool) {
    let mut cluster = Cluster::start_with(2, 2, &[RAFT_GROUP], false).await;
    cluster.write(10).await;
    let other = cluster.leader().await;
    let emptied = 3 - other;
    cluster.kill(emptied).await;
    if both_start {
        cluster.kill(other).await;
        cluster.boot(other).await;
    }
    cluster.wipe(emptied);
    cluster.boot(emptied).await;
    until("it has caught up", || cluster.has_all(emptied)).await;
    cluster.write(10).await;
    cluster.set_voters(&[other]).await;
    cluster.set_voters(&[1, 2]).await;
    until("it votes", || cluster.status(emptied).is_some_and(|status| status.may_vote)).await;
    cluster.write(10).await;
}

#[test]
fn two_nodes_survive_one_rollback() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(2, 2, &[RAFT_GROUP], false).await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).unwrap().term;
        let groups = cluster.nodes[&(3 - leader)].groups.clone();
        groups.revoke_votes().await.unwrap();
        // Simulate a reconnect: the leader sends a heartbeat and sees the fencing vote.
        cluster.nodes[&leader].groups.set_peer_up(NodeId(3 - leader), true);
        until("the leader is fenced and re-elected", || {
            let status = cluster.status(leader).unwrap();
            status.term > term && status.leading
        })
        .await;
        cluster.write(10).await;
    });
}

/// Its followers would not campaign while its node is alive.
#[test]
fn rolled_back_leader_transfers_leadership() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        cluster.nodes[&leader].groups.clone().revoke_votes().await.unwrap();
        cluster.write(10).await;
        assert_ne!(cluster.leader().await, leader);
    });
}

/// The old two-voter set needs the wiped node, so the other two do not form a joint majority.
#[test]
fn growth_to_three_survives_leader_disk_loss() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(2, 2, &[RAFT_GROUP], false).await;
        cluster.write(10).await;
        cluster.boot(3).await;
        cluster.world.borrow_mut().delay_max = Duration::from_millis(20);
        let leader = cluster.leader().await;
        let groups = cluster.nodes[&leader].groups.clone();
        let desired: Vec<_> = (1..=3).map(member).collect();
        drop(Runtime::spawn(async move {
            let _ = groups.change_voters(RAFT_GROUP, &desired).await;
        }));
        let is_joint = || cluster.status(3 - leader).is_some_and(|status| status.joint);
        until("joint consensus", is_joint).await;
        cluster.kill(leader).await;
        cluster.wipe(leader);
        cluster.boot(leader).await;
        cluster.write(10).await;
        cluster.set_voters(&[3 - leader, 3]).await;
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.write(10).await;
    });
}

/// The new leader is a voter of the old set only. openraft makes it transfer leadership once it has
/// left the group.
#[test]
fn leader_that_removes_itself_gives_up_its_lease() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start_with(4, 4, &[RAFT_GROUP], false).await;
        cluster.write(10).await;
        let first = cluster.leader().await;
        let leaving = first % 4 + 1;
        let desired: Vec<_> = (1..=4).filter(|id| *id != leaving).map(member).collect();
        let others = desired.iter().map(|(id, _)| *id).filter(|id| id.0 != first);
        cluster.world.borrow_mut().isolated.extend(others);
        let groups = cluster.nodes[&first].groups.clone();
        drop(Runtime::spawn(async move {
            let _ = groups.change_voters(RAFT_GROUP, &desired).await;
        }));
        until("joint consensus", || cluster.status(leaving).unwrap().joint).await;
        cluster.kill(first).await;
        cluster.world.borrow_mut().isolated.clear();
        assert_eq!(cluster.leader().await, leaving);
        cluster.wait_for_leaders().await;
        let groups = cluster.nodes[&leaving].groups.clone();
        groups.set_learners(RAFT_GROUP, &[]).await.unwrap();
        until("another leads", || cluster.leaders().iter().any(|id| *id != leaving)).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn fenced_leader_does_not_report_skipped_terms() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).unwrap().term;
        let emptied = leader % 3 + 1;
        cluster.kill(emptied).await;
        cluster.kill(6 - leader - emptied).await;
        cluster.wipe(emptied);
        cluster.boot(emptied).await;
        let reported = || cluster.nodes[&leader].seen.borrow().leaders[&RAFT_GROUP];
        until("the leader is fenced", || reported().0.is_none()).await;
        assert_eq!(reported(), (None, term + 1));
    });
}

#[test]
fn address_change_reaches_all_members() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let mut desired: Vec<_> = (1..=3).map(member).collect();
        desired[1].1.addr = "10.9.9.9:1".into();
        let groups = cluster.nodes[&leader].groups.clone();
        groups.change_voters(RAFT_GROUP, &desired).await.unwrap();
        groups.change_voters(RAFT_GROUP, &desired).await.unwrap();
        let known = || {
            (1..=3).all(|id| &*cluster.status(id).unwrap().members[&NodeId(2)].addr == "10.9.9.9:1")
        };
        until("known to all", known).await;
        let follower = leader % 3 + 1;
        let groups = cluster.nodes[&follower].groups.clone();
        let error = groups.change_voters(RAFT_GROUP, &desired).await.unwrap_err();
        let MembershipError::NotLeader { leader: known } = error else { panic!("{error}") };
        assert_eq!(known, Some(NodeId(leader)));
    });
}

/// How long ago the replica on node 3 was removed. Deletes nothing.
fn removed_age(cluster: &Cluster) -> Option<Duration> {
    let NodeStorage::Disk(_, Some(storage)) = &cluster.stores[&3] else { panic!() };
    storage.enable_purge();
    cluster.nodes[&3].groups.delete_removed_replicas(storage, Duration::ZERO, |_| false);
    storage.removed_replicas().age()
}

#[test]
fn removed_replica_keeps_its_age_until_it_is_added_again() {
    in_real_time(async || {
        let (mut cluster, age) = (Cluster::start_on(true).await, Duration::from_millis(400));
        cluster.write(20).await;
        cluster.set_voters(&[1, 2]).await;
        until("the closed replica has aged", || removed_age(&cluster) > Some(age)).await;
        cluster.kill(3).await;
        cluster.boot(3).await;
        assert!(removed_age(&cluster) > Some(age / 2));
        cluster.set_voters(&[1, 2, 3]).await;
        until("the replica is a member", || removed_age(&cluster).is_none()).await;
        cluster.kill(3).await;
        cluster.boot(3).await;
        assert_eq!(removed_age(&cluster), None);
    });
}

#[test]
fn removed_replica_is_deleted_and_can_be_added_again() {
    in_real_time(async || {
        let mut cluster = Cluster::start_on(true).await;
        cluster.write(20).await;
        cluster.set_voters(&[1, 2]).await;
        let removed = cluster.nodes[&3].groups.clone();
        until("the replica is closed", || removed_age(&cluster).is_some()).await;
        for unavailable in [RAFT_GROUP, METADATA_GROUP] {
            let NodeStorage::Disk(_, Some(storage)) = &cluster.stores[&3] else { panic!() };
            storage.enable_purge();
            removed.delete_removed_replicas(storage, Duration::ZERO, |id| id != unavailable);
            assert_eq!(Arc::strong_count(storage), 1, "a deletion has started");
        }
        let is_needed = |id| id == RAFT_GROUP || id == METADATA_GROUP;
        let is_empty = |id| {
            let NodeStorage::Disk(_, Some(storage)) = &cluster.stores[&id] else { panic!() };
            storage.enable_purge();
            cluster.nodes[&id].groups.delete_removed_replicas(storage, Duration::ZERO, is_needed);
            let opened = wait(|done| storage.state().open_raft_group(RAFT_GROUP, done));
            // The deletion holds the storage until it has finished.
            Arc::strong_count(storage) == 1
                && matches!(opened, Ok(Outcome::RaftGroup(opened)) if opened.rows.applied.is_none())
        };
        until("only the removed replica is deleted", || {
            [1, 2, 3].map(is_empty) == [false, false, true]
        })
        .await;
        assert_eq!(removed.log_position(RAFT_GROUP).await.unwrap().0, None);
        assert_eq!(removed_age(&cluster), None);
        drop(removed);
        cluster.kill(3).await;
        cluster.boot(3).await;
        assert!(!cluster.status(3).unwrap().may_vote);
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.write(20).await;
        cluster.settled().await;
        assert!(cluster.status(3).unwrap().may_vote);
    });
}
