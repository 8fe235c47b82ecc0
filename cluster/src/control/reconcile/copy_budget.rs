//! Limits the replica copies for healing and rebalancing, which start when no operator is watching
//! the disks.

use std::collections::BTreeMap;

use jindou_core::model::id::NodeId;

use super::cluster_view::ClusterView;
use crate::{METADATA_GROUP, placement::Step};

/// The copies in flight in the whole cluster while a node is dead.
pub(super) const COPY_COUNT_MAX: usize = 2;
/// Nodes know only the total size of their replicas. One is assumed to be at most twice the
/// average, and a snapshot takes twice its size while it is installed.
const SIZE_MARGIN: u64 = 4;

/// The disk space that the responding nodes have for new replicas.
pub(super) struct CopyBudget<'a> {
    observed: &'a ClusterView,
    replica_size: u64,
    /// The copies in flight, by target.
    incoming: BTreeMap<NodeId, u64>,
}

impl<'a> CopyBudget<'a> {
    pub(super) fn new(observed: &'a ClusterView) -> Self {
        let (mut size, mut count) = (0_u64, 0_u64);
        for report in observed.nodes.values() {
            size = size.saturating_add(report.vitals.disk.data_size);
            let replicas = report.groups.iter().filter(|group| group.slot != METADATA_GROUP.0);
            count += replicas.count() as u64;
        }
        let mut incoming = BTreeMap::new();
        let led = observed.leader_reports.values().filter(|led| led.slot != METADATA_GROUP.0);
        for learner in led.flat_map(|led| &led.learners) {
            *incoming.entry(NodeId(*learner)).or_default() += 1;
        }
        let replica_size = (size / count.max(1)).saturating_mul(SIZE_MARGIN).max(1);
        Self { observed, replica_size, incoming }
    }

    fn room(&self, node: NodeId) -> u64 {
        self.observed.nodes.get(&node).map_or(0, |report| report.vitals.disk.room)
    }

    /// Whether another replica fits above a node's reserve, beside those that it is receiving.
    fn has_room(&self, node: NodeId) -> bool {
        self.room(node) / self.replica_size > self.incoming.get(&node).copied().unwrap_or(0)
    }

    /// Whether a node can receive nothing. Copies in flight continue until it reaches its reserve.
    pub(super) fn is_full(&self, node: NodeId) -> bool {
        if self.incoming.contains_key(&node) { self.room(node) == 0 } else { !self.has_room(node) }
    }

    /// Reserves the space for the copies that a step starts. Returns whether they fit.
    pub(super) fn admit(&mut self, step: &Step) -> bool {
        let Step::SetVoters { raft_group, voters } = step else { return true };
        let led = self.observed.leader_reports.get(raft_group);
        let Some(led) = led.filter(|_| *raft_group != METADATA_GROUP) else { return true };
        let is_new =
            |node: &&NodeId| !led.voters.iter().chain(&led.learners).any(|id| *id == node.0);
        if !voters.iter().filter(is_new).all(|node| self.has_room(*node)) {
            return false;
        }
        for node in voters.iter().filter(is_new) {
            *self.incoming.entry(*node).or_default() += 1;
        }
        true
    }
}
