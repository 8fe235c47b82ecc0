//! Batched appends to followers outside the quorum (decision 0028). Latencies are in virtual time.

use std::time::Duration;

use jindou_cluster::{AsyncRuntime, METADATA_GROUP, Runtime};
use jindou_core::model::id::{NodeId, RaftGroupId};
use openraft::Instant as _;

use crate::support::{
    Instant, RAFT_GROUP, TestNode, cluster::Cluster, entry, in_virtual_time, until,
};

const TICK: Duration = ms(50);
/// The precision of a measurement.
const STEP: Duration = Duration::from_micros(100);
const OTHER_GROUP: RaftGroupId = RaftGroupId(4);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The longest commit while switching followers: the first is late, and then the second responds.
fn switch_time_max(latency: Duration) -> Duration {
    (latency * 3 / 2 + ms(2)).min(TICK) + latency + 2 * STEP
}

/// A cluster in which one node leads every group, after it has measured its followers.
struct Scene {
    cluster: Cluster,
    leader: u64,
}

impl Scene {
    async fn start(latency: Duration) -> Self {
        Self::start_with(3, 3, &[RAFT_GROUP], latency).await
    }

    async fn start_with(
        node_count: u64,
        replica_count: usize,
        raft_groups: &[RaftGroupId],
        latency: Duration,
    ) -> Self {
        let cluster = Cluster::start_with(node_count, replica_count, raft_groups, false).await;
        let leader = cluster.leader_of(raft_groups[0]).await;
        for raft_group in raft_groups {
            let groups = &cluster.nodes[&cluster.leader_of(*raft_group).await].groups;
            groups.transfer(*raft_group, NodeId(leader)).await.unwrap();
            until("it leads", || cluster.leaders_of(*raft_group) == [leader]).await;
        }
        let mut scene = Self { cluster, leader };
        (1..=node_count).for_each(|node| scene.set_latency(node, latency));
        Runtime::sleep(ms(1_000)).await;
        for _ in 0..200 {
            for raft_group in raft_groups {
                scene.commit_in(*raft_group, 500).await;
            }
        }
        Runtime::sleep(ms(1_000)).await;
        scene
    }

    fn node(&self, id: u64) -> &TestNode {
        &self.cluster.nodes[&id]
    }

    fn set_latency(&self, node: u64, latency: Duration) {
        self.cluster.world.borrow_mut().latencies.insert(NodeId(node), latency);
    }

    fn stall_disk(&self, node: u64) {
        self.node(node).stalled_until.set(Some(Instant::now() + ms(1_000)));
    }

    fn propose(&mut self, raft_group: RaftGroupId, size: usize) {
        let number = self.cluster.next;
        self.node(self.leader).groups.propose(raft_group, number, entry(number, size));
        self.cluster.next += 1;
    }

    /// Returns how long the leader takes to apply a new entry.
    async fn commit_in(&mut self, raft_group: RaftGroupId, size: usize) -> Duration {
        let (started, count) = (Instant::now(), self.node(self.leader).count(raft_group));
        self.propose(raft_group, size);
        while self.node(self.leader).count(raft_group) == count {
            assert!(started.elapsed() < ms(10_000), "no commit");
            Runtime::sleep(STEP).await;
        }
        started.elapsed()
    }

    async fn commit(&mut self) -> Duration {
        self.commit_in(RAFT_GROUP, 500).await
    }

    /// Takes the destinations of the leader's frames that carried entries.
    fn take_appends(&self) -> Vec<u64> {
        let frames = std::mem::take(&mut self.cluster.world.borrow_mut().frames);
        let appends = frames.iter().filter(|(_, _, frame)| frame.len() >= 500);
        appends.map(|(_, to, _)| to.0).collect()
    }

    /// The followers that are sent a new entry at once.
    async fn prompt_followers(&mut self, raft_group: RaftGroupId, size: usize) -> Vec<u64> {
        Runtime::sleep(ms(500)).await;
        self.take_appends();
        self.propose(raft_group, size);
        Runtime::sleep(STEP).await;
        let followers = self.take_appends();
        Runtime::sleep(ms(500)).await;
        followers
    }

    /// The preferred and the spare follower of three replicas.
    async fn followers(&mut self) -> (u64, u64) {
        let prompt = self.prompt_followers(RAFT_GROUP, 500).await;
        assert_eq!(prompt.len(), 1, "{prompt:?}");
        (prompt[0], 6 - self.leader - prompt[0])
    }

    fn last_log(&self, node: u64) -> Option<u64> {
        self.node(node).groups.status(RAFT_GROUP).unwrap().last_log
    }
}

#[test]
fn only_a_quorum_gets_each_entry_at_once() {
    for (node_count, replica_count) in [(2, 2), (3, 3), (4, 4), (5, 5), (5, 3)] {
        in_virtual_time(async move || {
            let mut scene =
                Scene::start_with(node_count, replica_count, &[RAFT_GROUP], ms(1)).await;
            let prompt = scene.prompt_followers(RAFT_GROUP, 500).await;
            assert_eq!(prompt.len(), replica_count / 2, "{replica_count} replicas");
            scene.take_appends();
            for _ in 0..200 {
                assert!(scene.commit().await < ms(1) + 2 * STEP);
            }
            let batch_count = scene.take_appends().len() - 200 * prompt.len();
            assert_eq!(batch_count, 4 * (replica_count - 1 - prompt.len()), "one per tick");
            scene.cluster.settled().await;
        });
    }
}

#[test]
fn followers_are_at_most_one_tick_behind() {
    in_virtual_time(async || {
        let mut scene = Scene::start(ms(1)).await;
        let (preferred, spare) = scene.followers().await;
        let mut applied_counts = Vec::new();
        for _ in 0..200 {
            scene.commit().await;
            applied_counts.push(scene.node(preferred).count(RAFT_GROUP));
        }
        applied_counts.dedup();
        assert_eq!(applied_counts.len(), 5, "the commit index advances once per tick");
        assert!(scene.last_log(spare) < scene.last_log(scene.leader));
        Runtime::sleep(TICK).await;
        assert_eq!(scene.last_log(spare), scene.last_log(scene.leader));
        scene.cluster.settled().await;
    });
}

#[test]
fn large_entries_and_metadata_are_not_held() {
    in_virtual_time(async || {
        let mut scene = Scene::start_with(3, 3, &[RAFT_GROUP, METADATA_GROUP], ms(1)).await;
        assert_eq!(scene.prompt_followers(RAFT_GROUP, 31 << 10).await.len(), 1);
        assert_eq!(scene.prompt_followers(RAFT_GROUP, 32 << 10).await.len(), 2);
        assert_eq!(scene.prompt_followers(METADATA_GROUP, 500).await.len(), 2);
    });
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    FollowerDiskStalls,
    FollowerDiskFull,
    FollowerSilent,
    LeaderDiskStalls,
}

/// Later commits are not delayed at all, even in another group.
#[test]
fn late_node_delays_one_commit_briefly() {
    use Fault::*;
    for fault in [FollowerDiskStalls, FollowerDiskFull, FollowerSilent, LeaderDiskStalls] {
        for latency in [ms(1), ms(10), ms(100)] {
            in_virtual_time(async move || {
                let mut scene = Scene::start_with(3, 3, &[RAFT_GROUP, OTHER_GROUP], latency).await;
                let (preferred, _) = scene.followers().await;
                match fault {
                    FollowerDiskStalls => scene.stall_disk(preferred),
                    FollowerDiskFull => scene.node(preferred).groups.set_replication_paused(true),
                    FollowerSilent => scene.set_latency(preferred, ms(3_600_000)),
                    LeaderDiskStalls => scene.stall_disk(scene.leader),
                }
                let first = scene.commit().await;
                assert!(first <= switch_time_max(latency), "{fault:?} at {latency:?}: {first:?}");
                // At 100 ms, the tick comes before the follower is late.
                Runtime::sleep(latency).await;
                for raft_group in [OTHER_GROUP, RAFT_GROUP].repeat(10) {
                    let time = scene.commit_in(raft_group, 500).await;
                    assert!(time < latency + 2 * STEP, "{fault:?} at {latency:?}: {time:?}");
                }
            });
        }
    }
}

#[test]
fn unreachable_follower_delays_no_commit() {
    in_virtual_time(async || {
        let mut scene = Scene::start(ms(1)).await;
        let (preferred, _) = scene.followers().await;
        scene.cluster.kill(preferred).await;
        for _ in 0..500 {
            assert!(scene.commit().await < ms(1) + 2 * STEP);
        }
        // Nor does it while it catches up, although it has the lowest latency.
        scene.set_latency(preferred, ms(1) / 2);
        scene.cluster.boot(preferred).await;
        for _ in 0..500 {
            assert!(scene.commit().await < ms(1) + 2 * STEP);
        }
        assert_eq!(scene.followers().await.0, preferred);
    });
}

#[test]
fn only_a_clearly_faster_follower_becomes_preferred() {
    in_virtual_time(async || {
        let mut scene = Scene::start(ms(10)).await;
        let (preferred, spare) = scene.followers().await;
        for (spare_ms, expected) in [(9, preferred), (5, spare), (11, spare), (15, preferred)] {
            scene.set_latency(spare, ms(spare_ms));
            for _ in 0..200 {
                scene.commit().await;
            }
            assert_eq!(scene.followers().await.0, expected, "at {spare_ms} ms");
        }
    });
}

#[test]
fn transfer_does_not_wait_for_the_tick() {
    in_virtual_time(async || {
        let mut scene = Scene::start(ms(1)).await;
        let (_, spare) = scene.followers().await;
        scene.commit().await;
        let started = Instant::now();
        scene.node(scene.leader).groups.transfer(RAFT_GROUP, NodeId(spare)).await.unwrap();
        assert_eq!(scene.cluster.leader().await, spare);
        assert!(started.elapsed() < ms(10), "{:?}", started.elapsed());
    });
}

#[test]
fn held_entries_survive_the_leader() {
    in_virtual_time(async || {
        let mut scene = Scene::start(ms(1)).await;
        let (preferred, spare) = scene.followers().await;
        scene.commit().await;
        scene.cluster.kill(scene.leader).await;
        let started = Instant::now();
        assert!(scene.last_log(spare) < scene.last_log(preferred));
        assert_eq!(scene.cluster.leader().await, preferred);
        assert!(started.elapsed() < ms(750), "{:?}", started.elapsed());
        scene.cluster.settled().await;
    });
}

#[test]
fn pipeline_is_limited_in_bytes_and_in_requests() {
    for (size, window) in [(500, 16), (512 << 10, 2), (2 << 20, 1)] {
        in_virtual_time(async move || {
            let mut scene = Scene::start(ms(1)).await;
            let (preferred, _) = scene.followers().await;
            scene.set_latency(preferred, ms(1_000));
            scene.take_appends();
            for _ in 0..20 {
                scene.commit_in(RAFT_GROUP, size).await;
            }
            assert_eq!(scene.take_appends().iter().filter(|to| **to == preferred).count(), window);
        });
    }
}
