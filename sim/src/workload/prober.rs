//! Records each node's reported health, and whether it serves writes to each Raft group.

use std::{rc::Rc, time::Duration};

use futures::future::join_all;
use jindou_core::model::id::{NodeId, RaftGroupId};
use jindou_workload::Environment as _;
use serde_json::json;

use super::World;
use crate::{
    history::{Probe, Served},
    runtime::{sleep, spawn, timeout},
};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    /// Probes all nodes until the workload settles.
    pub fn probe_health(self: &Rc<Self>) {
        let world = self.clone();
        spawn(async move {
            while !world.is_settling.get() {
                let probes = join_all(world.env.nodes().into_iter().map(|node| world.probe(node)));
                let (probes, ()) = futures::future::join(probes, sleep(INTERVAL)).await;
                world.history.lock().probes.extend(probes);
            }
        });
    }

    async fn probe(&self, node: u16) -> Probe {
        let (at, is_healthy) = (self.now(), self.is_healthy(NodeId(node.into())).await);
        let raft_groups = (0..self.cluster.raft_group_count()).map(RaftGroupId);
        let results = join_all(raft_groups.map(|raft_group| self.write(node, raft_group))).await;
        let served = match (results.contains(&true), results.contains(&false)) {
            (true, false) => Served::All,
            (true, true) => Served::Part,
            (false, _) => Served::Nothing,
        };
        if !is_healthy || served != Served::All {
            self.cluster
                .trace
                .record(|| format!("node {node}: healthy {is_healthy}, serves {results:?}"));
        }
        Probe { node, at, is_healthy, served }
    }

    /// A paused process does not respond.
    async fn is_healthy(&self, node: NodeId) -> bool {
        let Some(process) = self.cluster.process(node) else { return false };
        let is_healthy = process.is_healthy.clone();
        let response = self.cluster.run_at(&process, async move { is_healthy.get() });
        matches!(timeout(TIMEOUT, response).await, Ok(Some(true)))
    }

    /// A system message to a group channel needs only that channel's Raft group.
    async fn write(&self, node: u16, raft_group: RaftGroupId) -> bool {
        let count = self.cluster.raft_group_count();
        let mut ids = (0_u32..).map(|number| format!("probe{number}"));
        let id = ids.find(|id| RaftGroupId::of(id, count) == raft_group);
        let body = json!({"channel_id": id, "channel_type": 2, "payload": "cHJvYmU="});
        matches!(self.env.request(node, "/message/send", Some(&body), TIMEOUT).await, Ok((200, _)))
    }
}
