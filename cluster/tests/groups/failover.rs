//! Failover after crashes and partitions, and graceful leadership transfer.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use crate::support::{RAFT_GROUP, cluster::Cluster, entry, in_runtime, until};
use jindou_cluster::{AsyncRuntime, METADATA_GROUP, MembershipError, Runtime, placement};
use jindou_core::model::id::{NodeId, RaftGroupId};

fn raft_groups(count: u16) -> Vec<RaftGroupId> {
    (0..count).map(RaftGroupId).collect()
}

impl Cluster {
    /// Waits until every group has a serving leader with a lease.
    async fn wait_for_leaders(&self) {
        until("all groups have a leader", || {
            self.raft_groups.iter().all(|raft_group| {
                let leaders = self.leaders_of(*raft_group);
                leaders.len() == 1 && self.lease_ms(leaders[0], *raft_group) > self.now_ms()
            })
        })
        .await;
    }

    fn now_ms(&self) -> u64 {
        self.world.borrow().now_ms()
    }

    fn lease_ms(&self, id: u64, raft_group: RaftGroupId) -> u64 {
        self.nodes[&id].seen.borrow().leases.get(&raft_group).copied().unwrap_or(0)
    }

    fn check_no_overlap(&self) {
        let overlaps = &self.world.borrow().overlaps;
        assert!(overlaps.is_empty(), "{overlaps:?}");
    }
}

#[test]
fn new_cluster_elects_preferred_leaders() {
    in_runtime(async || {
        let cluster = Cluster::start_with(3, 3, &raft_groups(12), false).await;
        cluster.wait_for_leaders().await;
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        for raft_group in raft_groups(12) {
            let first = placement::replicas(raft_group, &nodes, 3)[0];
            assert_eq!(cluster.leaders_of(raft_group), [first.0], "{raft_group}");
            for node in cluster.nodes.values() {
                assert_eq!(node.seen.borrow().leaders[&raft_group].0, Some(first));
            }
        }
    });
}

#[test]
fn all_groups_of_a_dead_node_fail_over() {
    in_runtime(async || {
        for round in 0..4 {
            let mut cluster = Cluster::start_with(3, 3, &raft_groups(66), round % 2 == 1).await;
            cluster.world.borrow_mut().delay_max = Duration::from_millis(2);
            cluster.wait_for_leaders().await;
            for raft_group in raft_groups(66) {
                let leader = cluster.leaders_of(raft_group)[0];
                for n in 0..3 {
                    cluster.nodes[&leader].groups.propose(raft_group, n, entry(n, 100));
                }
            }
            Runtime::sleep(Duration::from_millis(35 * round)).await;
            cluster.kill(2).await;
            until("all groups have a leader", || {
                raft_groups(66).iter().all(|raft_group| cluster.leaders_of(*raft_group).len() == 1)
            })
            .await;
            cluster.check_no_overlap();
            for id in [1, 3] {
                cluster.nodes[&id].groups.shutdown().await;
                cluster.nodes[&id].alive.set(false);
            }
        }
    });
}

#[test]
fn lease_expires_before_new_leader_is_elected() {
    in_runtime(async || {
        let slots = raft_groups(24);
        let mut cluster = Cluster::start_with(3, 3, &slots, false).await;
        cluster.wait_for_leaders().await;
        for round in 0..6 {
            let (delay, pause, cut) = {
                let mut world = cluster.world.borrow_mut();
                (world.random_below(90), 300 + world.random_below(900), world.random_below(3) + 1)
            };
            {
                let mut world = cluster.world.borrow_mut();
                world.delay_max = Duration::from_millis(delay);
                world.isolated.insert(NodeId(cut));
            }
            Runtime::sleep(Duration::from_millis(pause)).await;
            if round % 2 == 0 {
                until("the others lead", || {
                    slots.iter().all(|raft_group| {
                        cluster.leaders_of(*raft_group).iter().any(|leader| *leader != cut)
                    })
                })
                .await;
                // The partitioned node gets no acknowledgements, so it must not serve.
                let now_ms = cluster.now_ms();
                let leased =
                    slots.iter().any(|raft_group| cluster.lease_ms(cut, *raft_group) > now_ms);
                assert!(!leased);
            }
            cluster.world.borrow_mut().isolated.clear();
            cluster.wait_for_leaders().await;
            cluster.check_no_overlap();
        }
        cluster.world.borrow_mut().delay_max = Duration::ZERO;
        cluster.write(10).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn restarted_node_withholds_its_vote() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.world.borrow_mut().isolated.extend([NodeId(leader), NodeId(other)]);
        cluster.kill(leader).await;
        cluster.kill(other).await;
        let elections = || cluster.nodes[&third].groups.elections();
        let before = elections();
        until("the remaining node campaigns", || elections() > before).await;
        // The restarted node does not know its earlier promises, so it cannot vote until they must
        // have expired.
        let start = Instant::now();
        cluster.boot(other).await;
        cluster.leader().await;
        assert!(start.elapsed() >= Duration::from_millis(600), "{:?}", start.elapsed());
        cluster.check_no_overlap();
    });
}

#[test]
fn leadership_transfer_takes_one_election() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(50).await;
        for _ in 0..3 {
            let old = cluster.leader().await;
            let new = old % 3 + 1;
            let term = cluster.nodes[&old].groups.status(RAFT_GROUP).unwrap().term;
            cluster.nodes[&old].groups.transfer(RAFT_GROUP, NodeId(new)).await.unwrap();
            assert!(!cluster.nodes[&old].is_leading(RAFT_GROUP));
            assert_eq!(cluster.leader().await, new);
            assert_eq!(cluster.nodes[&new].groups.status(RAFT_GROUP).unwrap().term, term + 1);
            cluster.write(10).await;
        }
        let leader = cluster.leader().await;
        let groups = cluster.nodes[&leader].groups.clone();
        let error = groups.transfer(RAFT_GROUP, NodeId(9)).await.unwrap_err();
        assert!(matches!(error, MembershipError::NotAVoter(NodeId(9))));
        cluster.check_no_overlap();
    });
}

#[test]
fn transfer_to_dead_node_keeps_the_leader() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let old = cluster.leader().await;
        let gone = old % 3 + 1;
        cluster.kill(gone).await;
        let groups = cluster.nodes[&old].groups.clone();
        let term = groups.status(RAFT_GROUP).unwrap().term;
        let error = groups.transfer(RAFT_GROUP, NodeId(gone)).await.unwrap_err();
        assert!(matches!(error, MembershipError::TransferRejected(..)), "{error}");
        assert!(cluster.nodes[&old].is_leading(RAFT_GROUP));
        cluster.write(5).await;
        assert_eq!(groups.status(RAFT_GROUP).unwrap().term, term, "there was an election");
        cluster.check_no_overlap();
    });
}

#[test]
fn leadership_is_not_transferred_over_a_backlogged_link() {
    in_runtime(async || {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        cluster.world.borrow_mut().is_backlogged = true;
        let result =
            cluster.nodes[&leader].groups.transfer(RAFT_GROUP, NodeId(leader % 3 + 1)).await;
        assert!(matches!(result, Err(MembershipError::TransferRejected(..))));
        assert!(cluster.nodes[&leader].is_leading(RAFT_GROUP));
    });
}

#[test]
fn leadership_is_not_transferred_to_a_voter_that_is_catching_up() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        let behind = NodeId(leader % 3 + 1);
        let groups = cluster.nodes[&leader].groups.clone();
        let status = || groups.status(RAFT_GROUP).unwrap();
        let term = status().term;
        cluster.world.borrow_mut().starved = Some(behind);
        cluster.propose(leader);
        until("the other two commit", || {
            cluster.has_all(leader) && status().committed >= status().applied
        })
        .await;
        let error = groups.transfer(RAFT_GROUP, behind).await.unwrap_err();
        assert!(matches!(error, MembershipError::TransferRejected(..)), "{error}");
        assert_eq!(status().term, term, "there was an election");

        cluster.world.borrow_mut().starved = None;
        cluster.settled().await;
        groups.transfer(RAFT_GROUP, behind).await.unwrap();
        assert_eq!(cluster.leader().await, behind.0);
    });
}

#[test]
fn stopping_node_rejects_leadership() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let old = cluster.leader().await;
        cluster.nodes[&old].groups.transfer_all_leadership().await;
        let new = cluster.leader().await;
        assert_ne!(new, old);
        // The rebalancer would try to move leadership back.
        let groups = cluster.nodes[&new].groups.clone();
        let term = groups.status(RAFT_GROUP).unwrap().term;
        let error = groups.transfer(RAFT_GROUP, NodeId(old)).await.unwrap_err();
        assert!(matches!(error, MembershipError::TransferRejected(..)), "{error}");
        assert!(cluster.nodes[&new].is_leading(RAFT_GROUP));
        // The new leader stops too. The old one rejects the transfer, so it picks the third node.
        let third = 6 - old - new;
        assert!(cluster.nodes[&old].groups.status(RAFT_GROUP).unwrap().retiring);
        groups.transfer_all_leadership().await;
        assert_eq!(cluster.leader().await, third);
        assert_eq!(groups.status(RAFT_GROUP).unwrap().term, term + 1, "there was an election");
        cluster.write(5).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn stopping_node_spreads_leadership_evenly() {
    in_runtime(async || {
        let mut all = raft_groups(60);
        all.push(METADATA_GROUP);
        let cluster = Cluster::start_with(3, 3, &all, false).await;
        cluster.wait_for_leaders().await;
        cluster.nodes[&1].groups.transfer_all_leadership().await;
        cluster.wait_for_leaders().await;
        let led = |id: u64| {
            all.iter().filter(|raft_group| cluster.leaders_of(**raft_group) == [id]).count()
        };
        assert_eq!(led(1), 0);
        assert!(led(2).abs_diff(led(3)) <= 2, "{} {}", led(2), led(3));
        cluster.check_no_overlap();
    });
}

#[test]
fn drained_node_is_the_last_choice_as_leader() {
    in_runtime(async || {
        let all = raft_groups(12);
        let cluster = Cluster::start_with(3, 3, &all, false).await;
        cluster.wait_for_leaders().await;
        for node in cluster.nodes.values() {
            node.groups.set_drained([NodeId(2)].into());
        }
        let led =
            |id| all.iter().filter(|raft_group| cluster.leaders_of(**raft_group) == [id]).count();
        cluster.nodes[&1].groups.transfer_all_leadership().await;
        cluster.wait_for_leaders().await;
        assert_eq!([1, 2, 3].map(led), [0, 4, 8]);
        cluster.nodes[&3].groups.transfer_all_leadership().await;
        cluster.wait_for_leaders().await;
        assert_eq!(led(2), 12);
        cluster.check_no_overlap();
    });
}

/// The followers know their leader only from disk. Its node is alive but can no longer lead.
#[test]
fn leader_wiped_during_full_outage_is_replaced() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        for id in 1..=3 {
            cluster.kill(id).await;
        }
        cluster.stores.remove(&leader);
        // The new processes have no record of earlier incarnations.
        cluster.world.borrow_mut().incarnations.clear();
        for id in 1..=3 {
            cluster.boot(id).await;
        }
        cluster.wait_for_leaders().await;
        assert_ne!(cluster.leader().await, leader);
        cluster.write(5).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    in_runtime(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        // Count timer ticks instead of wall time, so that a stalled machine does not fail the test.
        let ticks = Rc::new(Cell::new(0));
        let count = ticks.clone();
        drop(Runtime::spawn(async move {
            loop {
                Runtime::sleep(Duration::from_millis(10)).await;
                count.set(count.get() + 1);
            }
        }));
        let all: Vec<_> = (1..=3).map(|id| cluster.nodes[&id].groups.clone()).collect();
        futures::future::join_all(all.iter().map(|groups| groups.transfer_all_leadership())).await;
        assert!(ticks.get() < 150, "{} ticks of 10 ms", ticks.get());
        // The leader still serves.
        cluster.write(5).await;
    });
}
