//! Limits the replica copies for healing and rebalancing, which start when no operator is watching
//! the disks.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::cluster_view::ClusterView;
use crate::{METADATA_GROUP, placement::Step};

/// The copies in flight in the whole cluster while a node is dead.
pub(super) const COPY_COUNT_MAX: usize = 2;
/// A snapshot is not compressed, which is assumed to double a replica, and it takes twice its size
/// while it is installed.
const SIZE_MARGIN: u64 = 4;

/// The disk space that the responding nodes have for new replicas.
pub(super) struct CopyBudget<'a> {
    observed: &'a ClusterView,
    /// The average size of a replica, with its share of logs and indexes.
    average_size: u64,
    /// The largest size that each group's replicas have reported.
    sizes: BTreeMap<RaftGroupId, u64>,
    /// The space for the copies in flight, by target.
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
        let mut sizes = BTreeMap::<_, u64>::new();
        for group in observed.nodes.values().flat_map(|report| &report.groups) {
            let largest = sizes.entry(RaftGroupId(group.slot)).or_default();
            *largest = group.size.unwrap_or(0).max(*largest);
        }
        let average_size = size / count.max(1);
        let mut budget = Self { observed, average_size, sizes, incoming: BTreeMap::new() };
        for (id, led) in observed.leader_reports.iter().filter(|(id, _)| **id != METADATA_GROUP) {
            led.learners.iter().for_each(|learner| budget.reserve(*id, NodeId(*learner)));
        }
        budget
    }

    fn room(&self, node: NodeId) -> u64 {
        self.observed.nodes.get(&node).map_or(0, |report| report.vitals.disk.room)
    }

    /// The space that a node needs for this copy and those that it is receiving.
    fn needed(&self, raft_group: RaftGroupId, node: NodeId) -> u64 {
        let size = self.sizes.get(&raft_group).copied().unwrap_or(0).max(self.average_size);
        let incoming = self.incoming.get(&node).copied().unwrap_or(0);
        size.saturating_mul(SIZE_MARGIN).max(1).saturating_add(incoming)
    }

    fn reserve(&mut self, raft_group: RaftGroupId, node: NodeId) {
        self.incoming.insert(node, self.needed(raft_group, node));
    }

    /// Whether a copy fits above a node's reserve. One in flight continues until it reaches that.
    pub(super) fn fits(&self, raft_group: RaftGroupId, node: NodeId) -> bool {
        let led = self.observed.leader_reports.get(&raft_group);
        let has_begun =
            led.is_some_and(|led| led.learners.contains(&node.0) || led.voters.contains(&node.0));
        self.room(node) >= if has_begun { 1 } else { self.needed(raft_group, node) }
    }

    /// Reserves the space for the copies that a step starts. Returns whether they fit.
    pub(super) fn admit(&mut self, step: &Step) -> bool {
        let Step::SetVoters { raft_group, voters } = step else { return true };
        let led = self.observed.leader_reports.get(raft_group);
        let Some(led) = led.filter(|_| *raft_group != METADATA_GROUP) else { return true };
        let is_new =
            |node: &&NodeId| !led.voters.iter().chain(&led.learners).any(|id| *id == node.0);
        if !voters.iter().filter(is_new).all(|node| self.fits(*raft_group, *node)) {
            return false;
        }
        for node in voters.iter().filter(is_new) {
            self.reserve(*raft_group, *node);
        }
        true
    }
}
