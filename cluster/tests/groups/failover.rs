//! Failover after crashes and partitions, and graceful leadership transfer.

use std::time::Duration;

use crate::support::{Instant, RAFT_GROUP, cluster::Cluster, entry, in_virtual_time, until};
use bytes::Bytes;
use jindou_cluster::{AsyncRuntime, GroupId, METADATA_GROUP, MembershipError, Runtime, placement};
use jindou_core::model::id::{NodeId, RaftGroupId};
use openraft::Instant as _;

fn raft_groups(count: u16) -> Vec<RaftGroupId> {
    (0..count).map(RaftGroupId).collect()
}

impl Cluster {
    /// Waits until every group has a serving leader with a lease.
    pub(crate) async fn wait_for_leaders(&self) {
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

    /// The distinct frames that one node has sent to another, in order.
    fn frames(&self, from: u64, to: u64) -> Vec<Bytes> {
        let world = self.world.borrow();
        let sent = world.frames.iter().filter(|sent| (sent.0.0, sent.1.0) == (from, to));
        let mut frames: Vec<_> = sent.map(|(.., frame)| frame.clone()).collect();
        frames.dedup();
        frames
    }

    pub(crate) fn check_no_overlap(&self) {
        let overlaps = &self.world.borrow().overlaps;
        assert!(overlaps.is_empty(), "{overlaps:?}");
    }
}

#[test]
fn new_cluster_elects_preferred_leaders() {
    in_virtual_time(async || {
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
    in_virtual_time(async || {
        for round in 0..4 {
            let mut cluster = Cluster::start_with(3, 3, &raft_groups(24), false).await;
            cluster.world.borrow_mut().delay_max = Duration::from_millis(2);
            cluster.wait_for_leaders().await;
            for raft_group in raft_groups(24) {
                let leader = cluster.leaders_of(raft_group)[0];
                for n in 0..3 {
                    cluster.nodes[&leader].groups.propose(raft_group, n, entry(n, 100));
                }
            }
            Runtime::sleep(Duration::from_millis(35 * round)).await;
            cluster.kill(2).await;
            until("all groups have a leader", || {
                raft_groups(24).iter().all(|raft_group| cluster.leaders_of(*raft_group).len() == 1)
            })
            .await;
            cluster.check_no_overlap();
        }
    });
}

#[test]
fn lease_expires_before_new_leader_is_elected() {
    in_virtual_time(async || {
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

/// The leader counts an acknowledged append towards its lease. The third node would grant its vote.
#[test]
fn append_cancels_a_campaign_that_is_due() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        let append = cluster.frames(leader, follower).pop().unwrap();
        cluster.kill(leader).await;
        // Only the follower's timer runs, driven from here.
        cluster.nodes.values().for_each(|node| node.alive.set(false));
        let groups = cluster.nodes[&follower].groups.clone();
        let term = || groups.status(RAFT_GROUP).unwrap().term;
        let (before, elections) = (term(), groups.elections());
        let tick = || groups.tick(cluster.now_ms());
        until("a campaign is due", || {
            tick();
            groups.elections() > elections
        })
        .await;
        groups.receive(GroupId::of(RAFT_GROUP), append, drop);
        let renewed = Instant::now();
        until("it campaigns", || {
            tick();
            term() > before
        })
        .await;
        assert!(renewed.elapsed() >= Duration::from_millis(600), "{:?}", renewed.elapsed());
    });
}

/// A leader counts itself towards its lease, so it must not regain one while it votes for another.
#[test]
fn leader_renews_no_lease_while_it_grants_a_vote() {
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        cluster.wait_for_leaders().await;
        let old = cluster.leader().await;
        let groups = cluster.nodes[&old].groups.clone();
        let status = || groups.status(RAFT_GROUP).unwrap();
        // The others elect a successor, while the leader still sees its pings acknowledged.
        cluster.nodes[&old].alive.set(false);
        cluster.world.borrow_mut().isolated.insert(NodeId(old));
        cluster.world.borrow_mut().frames.clear();
        let acknowledge = || groups.on_ping_ack(NodeId(old % 3 + 1), cluster.now_ms());
        let successor = || cluster.leaders().into_iter().find(|leader| *leader != old);
        until("another leads", || {
            acknowledge();
            successor().is_some()
        })
        .await;
        // Its first frame is the pre-vote.
        let vote = cluster.frames(successor().unwrap(), old).remove(1);
        let term = status().term;
        assert!(status().lease_ms > cluster.now_ms());
        // The lease expires, but the series of acknowledgements is unbroken.
        Runtime::sleep(Duration::from_millis(460)).await;
        groups.receive(GroupId::of(RAFT_GROUP), vote, drop);
        acknowledge();
        assert!(status().lease_ms <= cluster.now_ms());
        until("it has voted", || status().term > term && status().leader.is_none()).await;
    });
}

#[test]
fn restarted_node_withholds_its_vote() {
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
fn transfer_waits_for_a_replica_that_can_redeliver() {
    in_virtual_time(async || {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        let to = leader % 3 + 1;
        let transfer = || cluster.nodes[&leader].groups.transfer(RAFT_GROUP, NodeId(to));
        cluster.nodes[&to].groups.set_can_redeliver(RAFT_GROUP, false);
        assert!(matches!(transfer().await, Err(MembershipError::CannotRedeliver(_))));
        assert!(cluster.nodes[&leader].is_leading(RAFT_GROUP));
        cluster.nodes[&to].groups.set_can_redeliver(RAFT_GROUP, true);
        transfer().await.unwrap();
    });
}

#[test]
fn successor_is_the_replica_that_can_redeliver() {
    for (offset, crashes) in [(0, false), (1, false), (0, true), (1, true)] {
        in_virtual_time(async move || {
            let mut cluster = Cluster::start().await;
            let leader = cluster.leader().await;
            let avoided = (leader + offset) % 3 + 1;
            cluster.nodes[&avoided].groups.set_can_redeliver(RAFT_GROUP, false);
            if !crashes {
                cluster.nodes[&leader].groups.transfer_all_leadership().await;
            }
            cluster.kill(leader).await;
            assert_ne!(cluster.leader().await, avoided, "crashes: {crashes}");
        });
    }
}

#[test]
fn shutdown_transfers_even_if_no_replica_can_redeliver() {
    in_virtual_time(async || {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        cluster.nodes.values().for_each(|node| node.groups.set_can_redeliver(RAFT_GROUP, false));
        cluster.nodes[&leader].groups.transfer_all_leadership().await;
        assert_ne!(cluster.leader().await, leader);
    });
}

#[test]
fn leadership_is_not_transferred_over_a_backlogged_link() {
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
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
    in_virtual_time(async || {
        let mut cluster = Cluster::start().await;
        cluster.write(5).await;
        let start = Instant::now();
        let all: Vec<_> = (1..=3).map(|id| cluster.nodes[&id].groups.clone()).collect();
        futures::future::join_all(all.iter().map(|groups| groups.transfer_all_leadership())).await;
        assert!(start.elapsed() < Duration::from_millis(1_500), "{:?}", start.elapsed());
        // The leader still serves.
        cluster.write(5).await;
    });
}
