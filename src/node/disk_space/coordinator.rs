//! Runs the [`DiskPolicy`] on the first shard, and applies its decisions to the shards and the
//! retention job.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::{Duration, Instant},
};

use jindou_api::RetentionTriggers;
use jindou_cluster::{
    AsyncRuntime as _, Groups, Runtime,
    control::{Control, disk_space::DiskPolicy},
};
use jindou_core::{
    disk_space::DiskStatus,
    effect::Event,
    model::id::{NodeId, ShardId},
};
use jindou_net::Handle;

use crate::node::{RunningShards, health::NodeHealth, shard::ShardDeps};

const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// Makes a shard follow the disk status. The first shard also runs the coordinator.
pub(in crate::node) fn attach(
    handle: &Handle,
    parts: &ShardDeps,
    control: &Control,
    groups: &Groups,
) {
    let (health, groups) = (parts.health.clone(), groups.clone());
    let mut seen = 0;
    handle.add_source(move |handle| {
        let version = health.disk_space.version.load(Ordering::Acquire);
        if std::mem::replace(&mut seen, version) == version {
            return false;
        }
        let status = health.disk_space.state().status;
        handle.push(Event::DiskSpace(status));
        groups.set_replication_paused(status.is_replication_paused);
        if status.is_replication_paused {
            let (health, groups) = (health.clone(), groups.clone());
            drop(Runtime::spawn(async move {
                while health.disk_space.version.load(Ordering::Acquire) == version {
                    groups.transfer_paused_leadership().await;
                    Runtime::sleep(TRANSFER_INTERVAL).await;
                }
            }));
        }
        false
    });
    if handle.shard() == ShardId(0) {
        let coordinator = Coordinator {
            health: parts.health.clone(),
            running: parts.running.clone(),
            node: control.settings().node,
            policy: DiskPolicy::new(control.clone()),
            started: Instant::now(),
            retention: parts.api.retention_triggers.clone(),
            low_nodes: BTreeSet::new(),
        };
        drop(Runtime::spawn(coordinator.run()));
    }
}

struct Coordinator {
    health: Arc<NodeHealth>,
    running: Arc<OnceLock<RunningShards>>,
    node: NodeId,
    policy: DiskPolicy,
    started: Instant,
    retention: Arc<RetentionTriggers>,
    /// The nodes for which a retention pass has been requested since they became low.
    low_nodes: BTreeSet<NodeId>,
}

impl Coordinator {
    async fn run(mut self) {
        let health = self.health.clone();
        let shared = &health.disk_space;
        while shared.notified.recv_async().await.is_ok() {
            let state = shared.state().clone();
            let status = self.policy.decide(&state, self.started.elapsed());
            if status != state.status {
                shared.set_status(status);
                self.running.get().into_iter().for_each(RunningShards::wake);
                state.log_change(status);
            }
            self.policy.publish(&state);
            self.trigger_retention(state.low_nodes, status);
        }
    }

    /// Any node may lead the Raft groups of a low one.
    fn trigger_retention(&mut self, mut low_nodes: BTreeSet<NodeId>, status: DiskStatus) {
        low_nodes.extend(status.is_low.then_some(self.node));
        if !low_nodes.is_subset(&self.low_nodes) {
            self.retention.request_pass();
        }
        self.low_nodes = low_nodes;
        self.retention.set_writes_blocked(status.rejects_writes);
    }
}
