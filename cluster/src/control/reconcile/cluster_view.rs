//! A cluster-wide view of the Raft groups, assembled from node reports.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId};

use crate::control::message::{GroupReport, Vitals};

/// One node's status.
#[derive(Clone, Debug, Default)]
pub struct NodeReport {
    /// Its replicas.
    pub groups: Vec<GroupReport>,
    pub shard_count: u16,
    /// Seconds since it started.
    pub uptime_s: u64,
    /// Its version.
    pub version: String,
    /// The newest entry format for which it has prepared its data directory.
    pub format: u8,
    /// Its zone, or an empty string.
    pub zone: String,
    /// How far its wall clock is ahead of the requester's, if reported.
    pub clock_ahead_ms: Option<i64>,
    /// Its links and disk space.
    pub vitals: Vitals,
    /// The number of groups that it can use, if it takes traffic.
    pub served: Option<u32>,
}

/// The status of all groups, collected from the nodes that responded.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Nodes that responded.
    pub nodes: BTreeMap<NodeId, NodeReport>,
    /// Each group's report from its leader. Leaderless groups are absent.
    pub leader_reports: BTreeMap<RaftGroupId, GroupReport>,
}

impl ClusterView {
    /// Adds a node's report.
    pub fn add(&mut self, node: NodeId, report: NodeReport) {
        for group in &report.groups {
            let raft_group = RaftGroupId(group.slot);
            let place = |group: &GroupReport| (group.term, group.leader);
            let is_newer = self
                .leader_reports
                .get(&raft_group)
                .is_none_or(|known| place(known) < place(group));
            if group.leads && is_newer {
                self.leader_reports.insert(raft_group, group.clone());
            }
        }
        self.nodes.insert(node, report);
    }

    /// Whether a node did not respond, and none of those that did has links to it.
    pub(super) fn is_offline(&self, node: NodeId) -> bool {
        let mut vitals = self.nodes.values().map(|report| &report.vitals);
        !self.nodes.contains_key(&node) && vitals.all(|vitals| !vitals.linked.contains(&node.0))
    }

    /// A group's report from its leader, or else from its longest responding replica.
    pub fn report(&self, raft_group: RaftGroupId) -> Option<&GroupReport> {
        self.leader_reports.get(&raft_group).or_else(|| {
            let groups = self.nodes.values().flat_map(|report| &report.groups);
            groups.filter(|group| group.slot == raft_group.0).max_by_key(|group| group.last)
        })
    }

    /// Whether a node's replica has lost its log and cannot vote.
    pub fn is_non_voting(&self, raft_group: RaftGroupId, node: NodeId) -> bool {
        let groups = self.nodes.get(&node).into_iter().flat_map(|report| &report.groups);
        groups.into_iter().any(|group| group.slot == raft_group.0 && group.non_voting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_leader_report_wins() {
        let mut observed = ClusterView::default();
        // A node with a higher ID can still be elected in the same term.
        for (node, term) in [(1, 3), (3, 3), (2, 3), (4, 2)] {
            let leader = Some(node);
            let group =
                GroupReport { slot: 4, leads: true, term, leader, ..GroupReport::default() };
            observed.add(NodeId(node), NodeReport { groups: vec![group], ..NodeReport::default() });
        }
        let led = observed.leader_reports.get(&RaftGroupId(4));
        assert_eq!(led.map(|group| (group.term, group.leader)), Some((3, Some(3))));
        assert_eq!(observed.nodes.len(), 4);
    }
}
