//! Adding and removing replicas, and rejoining after disk loss or rollback.

use std::time::Duration;

use crate::support::{
    SLOT,
    cluster::{Cluster, member},
    entry, liveness, until,
};
use jindou_cluster::{AsyncRuntime, CLUSTER_SLOT, GroupStatus, MembershipError, Runtime};
use jindou_core::id::{NodeId, SlotId};

impl Cluster {
    fn status(&self, id: u64) -> Option<GroupStatus> {
        self.nodes[&id].groups.status(SLOT)
    }

    /// Sets the voters, retrying across leader changes.
    async fn set_voters(&self, ids: &[u64]) {
        let desired: Vec<_> = ids.iter().copied().map(member).collect();
        for _ in 0..20 {
            let leader = self.leader().await;
            let groups = self.nodes[&leader].groups.clone();
            match groups.change_voters(SLOT, &desired).await {
                Ok(()) => return,
                Err(MembershipError::Moved(_) | MembershipError::NotLeader { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            Runtime::sleep(Duration::from_millis(20)).await;
        }
        panic!("the voters were not changed");
    }
}

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[test]
fn a_fourth_node_takes_the_place_of_each_of_three() {
    liveness(async || {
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

#[test]
fn a_slot_of_one_grows_to_three_and_has_leases() {
    liveness(async || {
        let mut cluster = Cluster::of(1, 1, &[SLOT], false).await;
        cluster.write(10).await;
        assert_eq!(cluster.nodes[&1].seen.borrow().leases[&SLOT], u64::MAX);
        cluster.boot(2).await;
        cluster.boot(3).await;
        cluster.set_voters(&[1, 2, 3]).await;
        until("a lease of a leader with followers", || {
            let lease = cluster.nodes[&1].seen.borrow().leases[&SLOT];
            lease != u64::MAX && lease > cluster.world.borrow().now_ms()
        })
        .await;
        cluster.write(10).await;
        cluster.kill(1).await;
        cluster.write(10).await;
    });
}

#[test]
fn slots_live_where_they_are_placed_and_only_there() {
    liveness(async || {
        let mut slots: Vec<_> = (0..8).map(SlotId).collect();
        slots.push(CLUSTER_SLOT);
        let cluster = Cluster::of(6, 3, &slots, false).await;
        for slot in &slots {
            cluster.leader_of(*slot).await;
        }
        for slot in 0..8 {
            let here = |id: &u64| cluster.nodes[id].groups.status(SlotId(slot)).is_some();
            let holders: Vec<u64> = cluster.nodes.keys().copied().filter(here).collect();
            let mut expected: Vec<u64> = (0..3).map(|n| (u64::from(slot) + n) % 6 + 1).collect();
            expected.sort_unstable();
            assert_eq!(holders, expected, "{slot}");
        }
        let leader = cluster.leader_of(CLUSTER_SLOT).await;
        let groups = cluster.nodes[&leader].groups.clone();
        assert_eq!(groups.status(CLUSTER_SLOT).unwrap().voters, nodes(&[1, 2, 3, 4, 5]));
        groups.set_learners(CLUSTER_SLOT, &[member(6)]).await.unwrap();
        let copies = || {
            let status = cluster.nodes[&6].groups.status(CLUSTER_SLOT);
            status.is_some_and(|status| status.learners == nodes(&[6]) && status.leader.is_some())
        };
        until("node 6 is a learner of the metadata group", copies).await;
        groups.set_learners(CLUSTER_SLOT, &[]).await.unwrap();
        let closed = || cluster.nodes[&6].groups.status(CLUSTER_SLOT).is_none();
        until("the learner is closed", closed).await;
    });
}

#[test]
fn an_emptied_node_copies_and_never_votes_until_it_is_made_a_voter_anew() {
    liveness(async || wiped(false).await);
}

#[test]
fn an_emptied_node_that_starts_again_remembers_that_it_must_not_vote() {
    liveness(async || wiped(true).await);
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
    cluster.lanes.remove(&wiped);
    cluster.write(10).await;
    cluster.boot(wiped).await;
    let groups = cluster.nodes[&wiped].groups.clone();
    until("the leader contacts it", || groups.status(SLOT).is_some()).await;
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
fn an_emptied_founder_that_is_stopped_while_it_copies_does_not_lead_alone() {
    liveness(async || {
        let mut cluster = Cluster::of(1, 1, &[SLOT], false).await;
        cluster.write(2_000).await;
        cluster.boot(2).await;
        cluster.boot(3).await;
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.kill(1).await;
        cluster.lanes.remove(&1);
        cluster.write(10).await;
        cluster.world.borrow_mut().delay_max = Duration::from_millis(20);
        for attempt in 1.. {
            cluster.boot(1).await;
            let end = || cluster.status(1).and_then(|status| status.last_log);
            until("a part of the log", || end().is_some()).await;
            let end = end();
            cluster.kill(1).await;
            if end < Some(2_000) {
                break;
            }
            // After a stall the whole log may arrive at once.
            assert!(attempt < 100, "{end:?}");
            cluster.lanes.remove(&1);
        }
        cluster.boot(1).await;
        cluster.write(10).await;
        assert_ne!(cluster.leader().await, 1);
        assert_eq!(cluster.status(1).unwrap().voters, nodes(&[1, 2, 3]));
    });
}

#[test]
fn a_disk_that_has_gone_back_gets_no_vote_by_making_the_groups_of_its_cluster_again() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).unwrap().term;
        let old = leader % 3 + 1;
        let groups = cluster.nodes[&old].groups.clone();
        groups.distrust().await.unwrap();
        cluster.nodes[&leader].groups.peer(NodeId(old), true);
        // Proposals made before the fencing may be lost.
        until("the leader is fenced", || cluster.status(leader).unwrap().term > before).await;
        let members = (1..=3).map(member).collect();
        groups.bootstrap_placed(&[SLOT], &members, 3).await.unwrap();
        assert!(!cluster.status(old).unwrap().may_vote);
        cluster.write(10).await;
    });
}

#[test]
fn g2_a_leader_of_before_commits_nothing_with_a_disk_that_has_gone_back() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).unwrap().term;
        let groups = cluster.nodes[&(leader % 3 + 1)].groups.clone();
        // With the third node down, the leader's majority depends on the replica that lost its
        // votes.
        cluster.kill((leader + 1) % 3 + 1).await;
        groups.distrust().await.unwrap();
        cluster.nodes[&leader].groups.peer(NodeId(leader % 3 + 1), true);
        until("the leader is fenced", || cluster.status(leader).unwrap().term > before).await;
        assert!(!cluster.status(leader).unwrap().leading);
        cluster.boot((leader + 1) % 3 + 1).await;
        cluster.write(10).await;
    });
}

#[test]
fn g2_a_leader_of_before_commits_nothing_with_an_empty_disk() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let before = cluster.leader().await;
        let term = cluster.status(before).unwrap().term;
        cluster.world.borrow_mut().cut.insert(NodeId(before));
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
        cluster.empty(emptied);
        cluster.world.borrow_mut().cut.remove(&NodeId(before));
        cluster.boot(emptied).await;
        // This entry would overwrite an acknowledged one.
        cluster.nodes[&before].groups.propose(SLOT, 999, entry(999, 500));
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
fn a_leader_that_is_alone_leads_on_when_a_node_comes_back_empty() {
    liveness(async || {
        let mut cluster = Cluster::of(1, 1, &[SLOT], false).await;
        cluster.write(10).await;
        let term = cluster.status(1).unwrap().term;
        cluster.empty(2);
        cluster.boot(2).await;
        let groups = cluster.nodes[&1].groups.clone();
        groups.set_learners(SLOT, &[member(2)]).await.unwrap();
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
fn two_nodes_go_on_when_one_comes_back_empty() {
    liveness(async || one_of_two_is_emptied(false).await);
}

#[test]
fn two_nodes_go_on_when_both_start_and_one_is_empty() {
    liveness(async || one_of_two_is_emptied(true).await);
}

async fn one_of_two_is_emptied(both_start: bool) {
    let mut cluster = Cluster::of(2, 2, &[SLOT], false).await;
    cluster.write(10).await;
    let other = cluster.leader().await;
    let emptied = 3 - other;
    cluster.kill(emptied).await;
    if both_start {
        cluster.kill(other).await;
        cluster.boot(other).await;
    }
    cluster.empty(emptied);
    cluster.boot(emptied).await;
    until("it has caught up", || cluster.has_all(emptied)).await;
    cluster.write(10).await;
    cluster.set_voters(&[other]).await;
    cluster.set_voters(&[1, 2]).await;
    until("it votes", || cluster.status(emptied).is_some_and(|status| status.may_vote)).await;
    cluster.write(10).await;
}

#[test]
fn two_nodes_go_on_when_the_disk_of_one_has_gone_back() {
    liveness(async || {
        let mut cluster = Cluster::of(2, 2, &[SLOT], false).await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).unwrap().term;
        let groups = cluster.nodes[&(3 - leader)].groups.clone();
        groups.distrust().await.unwrap();
        // Simulate a reconnect: the leader sends a heartbeat and sees the fencing vote.
        cluster.nodes[&leader].groups.peer(NodeId(3 - leader), true);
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
fn a_leader_whose_disk_has_gone_back_lets_another_lead() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        cluster.nodes[&leader].groups.clone().distrust().await.unwrap();
        cluster.write(10).await;
        assert_ne!(cluster.leader().await, leader);
    });
}

/// The old two-voter set needs the wiped node, so the other two do not form a joint majority.
#[test]
fn two_become_three_also_if_their_leader_loses_its_disk_meanwhile() {
    liveness(async || {
        let mut cluster = Cluster::of(2, 2, &[SLOT], false).await;
        cluster.write(10).await;
        cluster.boot(3).await;
        cluster.world.borrow_mut().delay_max = Duration::from_millis(20);
        let leader = cluster.leader().await;
        let groups = cluster.nodes[&leader].groups.clone();
        let desired: Vec<_> = (1..=3).map(member).collect();
        drop(Runtime::spawn(async move {
            let _ = groups.change_voters(SLOT, &desired).await;
        }));
        let is_joint = || cluster.status(3 - leader).is_some_and(|status| status.joint);
        until("joint consensus", is_joint).await;
        cluster.kill(leader).await;
        cluster.empty(leader);
        cluster.boot(leader).await;
        cluster.write(10).await;
        cluster.set_voters(&[3 - leader, 3]).await;
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.write(10).await;
    });
}

#[test]
fn a_leader_that_is_refused_tells_its_shard_of_no_skipped_term() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).unwrap().term;
        let emptied = leader % 3 + 1;
        cluster.kill(emptied).await;
        cluster.kill(6 - leader - emptied).await;
        cluster.empty(emptied);
        cluster.boot(emptied).await;
        let told = || cluster.nodes[&leader].seen.borrow().leaders[&SLOT];
        until("the leader is fenced", || told().0.is_none()).await;
        assert_eq!(told(), (None, term + 1));
    });
}

#[test]
fn a_replica_that_has_only_refused_a_leader_begins_with_nothing_when_it_is_left_alone() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let emptied = leader % 3 + 1;
        cluster.kill(emptied).await;
        cluster.kill(6 - leader - emptied).await;
        cluster.empty(emptied);
        cluster.boot(emptied).await;
        let refused = || cluster.status(emptied).is_some_and(|status| status.term > 0);
        until("it has fenced the leader", refused).await;
        cluster.kill(leader).await;
        let groups = cluster.nodes[&emptied].groups.clone();
        let before = groups.stand_alone(SLOT, member(emptied).1.addr).await.unwrap();
        assert_eq!(before, None);
        until("it leads", || cluster.leaders() == [emptied]).await;
        groups.propose(SLOT, 999, entry(999, 500));
        until("it writes", || cluster.nodes[&emptied].count(SLOT) == 1).await;
        assert_eq!(cluster.status(emptied).unwrap().voters, nodes(&[emptied]));
    });
}

#[test]
fn an_address_that_changes_is_known_to_all() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(10).await;
        let leader = cluster.leader().await;
        let mut desired: Vec<_> = (1..=3).map(member).collect();
        desired[1].1.addr = "10.9.9.9:1".into();
        let groups = cluster.nodes[&leader].groups.clone();
        groups.change_voters(SLOT, &desired).await.unwrap();
        groups.change_voters(SLOT, &desired).await.unwrap();
        let known = || {
            (1..=3).all(|id| cluster.status(id).unwrap().members[&NodeId(2)].addr == "10.9.9.9:1")
        };
        until("known to all", known).await;
        let follower = leader % 3 + 1;
        let groups = cluster.nodes[&follower].groups.clone();
        let error = groups.change_voters(SLOT, &desired).await.unwrap_err();
        let MembershipError::NotLeader { leader: known } = error else { panic!("{error}") };
        assert_eq!(known, Some(NodeId(leader)));
    });
}
