//! A cluster-wide view of the Raft groups, assembled from node reports.

use std::collections::BTreeMap;

use jindou_core::id::{NodeId, SlotId};

use super::message::GroupReport;

/// One node's status.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Its replicas.
    pub groups: Vec<GroupReport>,
    /// Seconds since it started.
    pub uptime_s: u64,
    /// Its version.
    pub version: String,
    /// The newest entry format that it can read.
    pub format: u8,
    /// How far its wall clock is ahead of the requester's, if reported.
    pub clock_ahead_ms: Option<i64>,
}

/// The status of all groups, collected from the nodes that responded.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Nodes that responded.
    pub nodes: BTreeMap<NodeId, Seen>,
    /// Each group's report from its leader. Leaderless groups are absent.
    pub led: BTreeMap<SlotId, GroupReport>,
}

impl Observed {
    /// Adds a node's report.
    pub fn add(&mut self, node: NodeId, seen: Seen) {
        for group in &seen.groups {
            let slot = SlotId(group.slot);
            let place = |group: &GroupReport| (group.term, group.leader);
            let is_newer = self.led.get(&slot).is_none_or(|known| place(known) < place(group));
            if group.leads && is_newer {
                self.led.insert(slot, group.clone());
            }
        }
        self.nodes.insert(node, seen);
    }

    /// Whether a node's replica has lost its log and cannot vote.
    pub fn is_non_voting(&self, slot: SlotId, node: NodeId) -> bool {
        let groups = self.nodes.get(&node).into_iter().flat_map(|seen| &seen.groups);
        groups.into_iter().any(|group| group.slot == slot.0 && group.non_voting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_that_think_they_lead_the_newer_one_counts() {
        let mut observed = Observed::default();
        // A node with a higher ID can still be elected in the same term.
        for (node, term) in [(1, 3), (3, 3), (2, 3), (4, 2)] {
            let leader = Some(node);
            let group =
                GroupReport { slot: 4, leads: true, term, leader, ..GroupReport::default() };
            observed.add(NodeId(node), Seen { groups: vec![group], ..Seen::default() });
        }
        let led = observed.led.get(&SlotId(4));
        assert_eq!(led.map(|group| (group.term, group.leader)), Some((3, Some(3))));
        assert_eq!(observed.nodes.len(), 4);
    }
}
