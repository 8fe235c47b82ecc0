//! Failover after crashes and partitions, and graceful leadership transfer.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use crate::support::{SLOT, cluster::Cluster, entry, liveness, until};
use jindou_cluster::{AsyncRuntime, CLUSTER_SLOT, MembershipError, Runtime, placement};
use jindou_core::id::{NodeId, SlotId};

fn slots(count: u16) -> Vec<SlotId> {
    (0..count).map(SlotId).collect()
}

impl Cluster {
    /// Waits until every group has a serving leader with a lease.
    async fn all_led(&self) {
        until("all groups have a leader", || {
            self.slots.iter().all(|slot| {
                let leaders = self.leaders_of(*slot);
                leaders.len() == 1 && self.lease_ms(leaders[0], *slot) > self.now_ms()
            })
        })
        .await;
    }

    fn now_ms(&self) -> u64 {
        self.world.borrow().now_ms()
    }

    fn lease_ms(&self, id: u64, slot: SlotId) -> u64 {
        self.nodes[&id].seen.borrow().leases.get(&slot).copied().unwrap_or(0)
    }

    fn check_no_overlap(&self) {
        let overlaps = &self.world.borrow().overlaps;
        assert!(overlaps.is_empty(), "{overlaps:?}");
    }
}

#[test]
fn a_new_cluster_is_led_as_it_is_placed() {
    liveness(async || {
        let cluster = Cluster::of(3, 3, &slots(12), false).await;
        cluster.all_led().await;
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        for slot in slots(12) {
            let first = placement::replicas(slot, &nodes, 3)[0];
            assert_eq!(cluster.leaders_of(slot), [first.0], "{slot}");
            for node in cluster.nodes.values() {
                assert_eq!(node.seen.borrow().leaders[&slot].0, Some(first));
            }
        }
    });
}

#[test]
fn all_slots_of_a_node_that_dies_are_led_again() {
    liveness(async || {
        for round in 0..4 {
            let mut cluster = Cluster::of(3, 3, &slots(66), round % 2 == 1).await;
            cluster.world.borrow_mut().delay_max = Duration::from_millis(2);
            cluster.all_led().await;
            for slot in slots(66) {
                let leader = cluster.leaders_of(slot)[0];
                for n in 0..3 {
                    cluster.nodes[&leader].groups.propose(slot, n, entry(n, 100));
                }
            }
            Runtime::sleep(Duration::from_millis(35 * round)).await;
            cluster.kill(2).await;
            until("all groups have a leader", || {
                slots(66).iter().all(|slot| cluster.leaders_of(*slot).len() == 1)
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
fn a_lease_ends_before_another_is_elected() {
    liveness(async || {
        let slots = slots(24);
        let mut cluster = Cluster::of(3, 3, &slots, false).await;
        cluster.all_led().await;
        for round in 0..6 {
            let (delay, pause, cut) = {
                let mut world = cluster.world.borrow_mut();
                (world.roll(90), 300 + world.roll(900), world.roll(3) + 1)
            };
            {
                let mut world = cluster.world.borrow_mut();
                world.delay_max = Duration::from_millis(delay);
                world.cut.insert(NodeId(cut));
            }
            Runtime::sleep(Duration::from_millis(pause)).await;
            if round % 2 == 0 {
                until("the others lead", || {
                    slots
                        .iter()
                        .all(|slot| cluster.leaders_of(*slot).iter().any(|leader| *leader != cut))
                })
                .await;
                // The partitioned node gets no acknowledgements, so it must not serve.
                let now_ms = cluster.now_ms();
                let leased = slots.iter().any(|slot| cluster.lease_ms(cut, *slot) > now_ms);
                assert!(!leased);
            }
            cluster.world.borrow_mut().cut.clear();
            cluster.all_led().await;
            cluster.check_no_overlap();
        }
        cluster.world.borrow_mut().delay_max = Duration::ZERO;
        cluster.write(10).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn a_node_that_has_just_started_helps_nobody_at_once() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.world.borrow_mut().cut.extend([NodeId(leader), NodeId(other)]);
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
fn leadership_moves_on_request_by_one_election() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(50).await;
        for _ in 0..3 {
            let old = cluster.leader().await;
            let new = old % 3 + 1;
            let term = cluster.nodes[&old].groups.status(SLOT).unwrap().term;
            cluster.nodes[&old].groups.transfer(SLOT, NodeId(new)).await.unwrap();
            assert!(!cluster.nodes[&old].is_leading(SLOT));
            assert_eq!(cluster.leader().await, new);
            assert_eq!(cluster.nodes[&new].groups.status(SLOT).unwrap().term, term + 1);
            cluster.write(10).await;
        }
        let leader = cluster.leader().await;
        let groups = cluster.nodes[&leader].groups.clone();
        let error = groups.transfer(SLOT, NodeId(9)).await.unwrap_err();
        assert!(matches!(error, MembershipError::NotAVoter(NodeId(9))));
        cluster.check_no_overlap();
    });
}

#[test]
fn a_leader_leads_on_when_its_heir_is_gone() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let old = cluster.leader().await;
        let gone = old % 3 + 1;
        cluster.kill(gone).await;
        let groups = cluster.nodes[&old].groups.clone();
        let term = groups.status(SLOT).unwrap().term;
        let error = groups.transfer(SLOT, NodeId(gone)).await.unwrap_err();
        assert!(matches!(error, MembershipError::Unwilling(..)), "{error}");
        assert!(cluster.nodes[&old].is_leading(SLOT));
        cluster.write(5).await;
        assert_eq!(groups.status(SLOT).unwrap().term, term, "there was an election");
        cluster.check_no_overlap();
    });
}

#[test]
fn leadership_is_not_transferred_over_a_backlogged_link() {
    liveness(async || {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        cluster.world.borrow_mut().is_backlogged = true;
        let result = cluster.nodes[&leader].groups.transfer(SLOT, NodeId(leader % 3 + 1)).await;
        assert!(matches!(result, Err(MembershipError::Unwilling(..))));
        assert!(cluster.nodes[&leader].is_leading(SLOT));
    });
}

#[test]
fn a_node_that_stops_takes_nothing_over() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let old = cluster.leader().await;
        cluster.nodes[&old].groups.hand_over().await;
        let new = cluster.leader().await;
        assert_ne!(new, old);
        // The rebalancer would try to move leadership back.
        let groups = cluster.nodes[&new].groups.clone();
        let term = groups.status(SLOT).unwrap().term;
        let error = groups.transfer(SLOT, NodeId(old)).await.unwrap_err();
        assert!(matches!(error, MembershipError::Unwilling(..)), "{error}");
        assert!(cluster.nodes[&new].is_leading(SLOT));
        // The new leader stops too. The old one rejects the transfer, so it picks the third node.
        let third = 6 - old - new;
        assert!(cluster.nodes[&old].groups.status(SLOT).unwrap().retiring);
        groups.hand_over().await;
        assert_eq!(cluster.leader().await, third);
        assert_eq!(groups.status(SLOT).unwrap().term, term + 1, "there was an election");
        cluster.write(5).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn a_node_that_stops_hands_over_everything_evenly() {
    liveness(async || {
        let mut all = slots(60);
        all.push(CLUSTER_SLOT);
        let cluster = Cluster::of(3, 3, &all, false).await;
        cluster.all_led().await;
        cluster.nodes[&1].groups.hand_over().await;
        cluster.all_led().await;
        let led = |id: u64| all.iter().filter(|slot| cluster.leaders_of(**slot) == [id]).count();
        assert_eq!(led(1), 0);
        assert!(led(2).abs_diff(led(3)) <= 2, "{} {}", led(2), led(3));
        cluster.check_no_overlap();
    });
}

#[test]
fn a_drained_node_takes_over_only_if_there_is_no_other() {
    liveness(async || {
        let all = slots(12);
        let cluster = Cluster::of(3, 3, &all, false).await;
        cluster.all_led().await;
        for node in cluster.nodes.values() {
            node.groups.set_drained([NodeId(2)].into());
        }
        let led = |id| all.iter().filter(|slot| cluster.leaders_of(**slot) == [id]).count();
        cluster.nodes[&1].groups.hand_over().await;
        cluster.all_led().await;
        assert_eq!([1, 2, 3].map(led), [0, 4, 8]);
        cluster.nodes[&3].groups.hand_over().await;
        cluster.all_led().await;
        assert_eq!(led(2), 12);
        cluster.check_no_overlap();
    });
}

/// The followers know their leader only from disk. Its node is alive but can no longer lead.
#[test]
fn a_leader_that_lost_its_directory_while_all_were_down_is_replaced() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        for id in 1..=3 {
            cluster.kill(id).await;
        }
        cluster.lanes.remove(&leader);
        // The new processes have no record of earlier incarnations.
        cluster.world.borrow_mut().incarnations.clear();
        for id in 1..=3 {
            cluster.boot(id).await;
        }
        cluster.all_led().await;
        assert_ne!(cluster.leader().await, leader);
        cluster.write(5).await;
        cluster.check_no_overlap();
    });
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    liveness(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        // Count timer ticks instead of wall time, so that a stalled machine does not fail the test.
        let naps = Rc::new(Cell::new(0));
        let count = naps.clone();
        drop(Runtime::spawn(async move {
            loop {
                Runtime::sleep(Duration::from_millis(10)).await;
                count.set(count.get() + 1);
            }
        }));
        let all: Vec<_> = (1..=3).map(|id| cluster.nodes[&id].groups.clone()).collect();
        futures::future::join_all(all.iter().map(|groups| groups.hand_over())).await;
        assert!(naps.get() < 150, "{} ticks of 10 ms", naps.get());
        // The leader still serves.
        cluster.write(5).await;
    });
}
