//! Derives the node's disk status from the cluster's, and applies it to the shards and the retention job.

use std::{
    cell::Cell,
    collections::BTreeSet,
    rc::Rc,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::{Duration, Instant},
};

use jindou_api::RetentionTriggers;
use jindou_cluster::{
    AsyncRuntime as _, Runtime,
    control::{
        Control, Host,
        disk_space::{self as policy, Member},
        metadata::MemberStatus,
    },
};
use jindou_core::{
    disk_space::DiskStatus,
    effect::Event,
    model::id::{NodeId, ShardId},
};
use jindou_net::Handle;

use super::{LOW_PREFIX, State};
use crate::node::{RunningShards, health::NodeHealth, shard::ShardDeps};

/// Long enough for a follower to apply its own write to the metadata group.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// Makes a shard follow the disk status. The first shard also runs the coordinator.
pub(in crate::node) fn attach(
    handle: &Handle,
    parts: &ShardDeps,
    control: &Control,
    host: Rc<dyn Host>,
) {
    let (health, groups) = (parts.health.clone(), host.groups().clone());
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
            control: control.clone(),
            host,
            is_publishing: Rc::default(),
            started: Instant::now(),
            has_backlog: false,
            retention: parts.api.retention_triggers.clone(),
            low_nodes: BTreeSet::new(),
        };
        drop(Runtime::spawn(coordinator.run()));
    }
}

struct Coordinator {
    health: Arc<NodeHealth>,
    running: Arc<OnceLock<RunningShards>>,
    control: Control,
    host: Rc<dyn Host>,
    is_publishing: Rc<Cell<bool>>,
    started: Instant,
    /// The cluster has accepted writes while this node was paused. Catching up could fill its disk.
    has_backlog: bool,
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
            let status = self.decide(&state);
            if status != state.status {
                shared.set_status(status);
                self.running.get().into_iter().for_each(RunningShards::wake);
                log_change(&state, status);
            }
            if state.low_nodes.contains(&self.control.settings().node) != status.is_low {
                self.publish(status.is_low);
            }
            self.trigger_retention(state.low_nodes, status);
        }
    }

    /// Any node may lead the Raft groups of a low one.
    fn trigger_retention(&mut self, mut low_nodes: BTreeSet<NodeId>, status: DiskStatus) {
        low_nodes.extend(status.is_low.then_some(self.control.settings().node));
        if !low_nodes.is_subset(&self.low_nodes) {
            self.retention.request_pass();
        }
        self.low_nodes = low_nodes;
        self.retention.set_writes_blocked(status.rejects_writes);
    }

    fn decide(&mut self, State { space, low_nodes, status }: &State) -> DiskStatus {
        let (settings, peers) = (self.control.settings(), self.host.peers());
        let own = Member { is_low: space.is_low, is_reachable: true };
        let mut members: Vec<Member> = self.control.metadata().read(|metadata| {
            let peer = |node: &NodeId| {
                let is_reachable = peers.contains(&(*node, true));
                Member::peer(low_nodes.contains(node), is_reachable, metadata.is_vacated(*node))
            };
            let holders =
                metadata.nodes.iter().filter(|(_, member)| member.status != MemberStatus::Joining);
            holders.map(|(node, _)| if *node == settings.node { own } else { peer(node) }).collect()
        });
        // A starting node knows neither its members nor its peers, and must pause before one sends it a backlog.
        let is_alone = members.len() == 1 && peers.is_empty();
        if members.is_empty() {
            members.push(own);
        }
        let wanted = self.control.metadata().read(|metadata| settings.wanted_replicas(metadata));
        let replica_count = settings.replicas(members.len()).min(wanted);
        let rejects_writes = policy::rejects_writes(&members, replica_count);
        let is_needed =
            rejects_writes && policy::is_needed(&members, self.has_backlog, self.started.elapsed());
        let is_replication_paused =
            !is_alone && space.pauses_replication(is_needed, status.is_replication_paused);
        // A node that has applied its own report knows all earlier ones, so this holds for a minority only.
        let falls_behind =
            is_replication_paused && !rejects_writes && low_nodes.contains(&settings.node);
        self.has_backlog = space.is_low && (self.has_backlog || falls_behind);
        DiskStatus {
            reserve: space.reserve,
            is_low: space.is_low,
            rejects_writes,
            is_replication_paused,
        }
    }

    /// In the background, because decisions must not wait for a quorum.
    fn publish(&self, is_low: bool) {
        if !self.control.metadata().read(|metadata| metadata.is_stored)
            || self.is_publishing.replace(true)
        {
            return;
        }
        let (control, is_publishing) = (self.control.clone(), self.is_publishing.clone());
        drop(Runtime::spawn(async move {
            let key = format!("{LOW_PREFIX}{}", control.settings().node.0);
            let value = if is_low { vec![1] } else { Vec::new() };
            if let Err(error) = control.write(vec![(key, value)], false).await {
                tracing::debug!(%error, "failed to publish disk status; retrying");
            }
            Runtime::sleep(PUBLISH_INTERVAL).await;
            is_publishing.set(false);
        }));
    }
}

fn log_change(before: &State, status: DiskStatus) {
    let low_nodes: Vec<u64> = before.low_nodes.iter().map(|node| node.0).collect();
    match (before.status.rejects_writes, status.rejects_writes) {
        (false, true) => tracing::error!(
            this_node_low = status.is_low,
            ?low_nodes,
            "insufficient disk space; rejecting writes that add data"
        ),
        (true, false) => tracing::info!("enough nodes have disk space; accepting writes"),
        _ => {}
    }
    match (before.status.is_replication_paused, status.is_replication_paused) {
        (false, true) => tracing::error!("disk almost full; pausing replication to this node"),
        (true, false) => tracing::info!("resuming replication to this node"),
        _ => {}
    }
}
