//! The failures that the observed cluster tolerates.

use std::collections::BTreeSet;

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::ClusterView;
use crate::{
    METADATA_GROUP,
    placement::{GroupVoters, Tolerance, Zones, tolerance},
};

impl ClusterView {
    /// The further failures that all groups survive, including the metadata group; `None` if one has
    /// no quorum or no responding replica.
    pub fn tolerance(&self, zones: &Zones, group_count: u16) -> Option<Tolerance> {
        let mut intact = BTreeSet::new();
        for (node, report) in &self.nodes {
            let groups = report.groups.iter().filter(|group| !group.non_voting);
            intact.extend(groups.map(|group| (RaftGroupId(group.slot), *node)));
        }
        let groups = (0..group_count).map(RaftGroupId).chain([METADATA_GROUP]).map(|id| {
            let sets = self.report(id)?.voter_sets.iter();
            let sets: Vec<Vec<_>> =
                sets.map(|set| set.iter().copied().map(NodeId).collect()).collect();
            let voters = sets.iter().flatten().copied();
            let non_voting = voters.filter(|node| !intact.contains(&(id, *node))).collect();
            Some(GroupVoters { sets, non_voting })
        });
        let groups: Vec<_> = groups.collect::<Option<_>>()?;
        tolerance(&groups, &self.nodes.keys().copied().collect(), zones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{NodeReport, message::GroupReport};

    #[test]
    fn missing_replicas_and_the_metadata_group_count() {
        let nodes = |holders: [&[u16]; 3], group_count| {
            let mut observed = ClusterView::default();
            for (node, slots) in (1..).map(NodeId).zip(holders) {
                let (voters, voter_sets) = (vec![1, 2, 3], vec![vec![1, 2, 3]]);
                let group = GroupReport { voters, voter_sets, last: 1, ..GroupReport::default() };
                let groups = slots.iter().map(|slot| GroupReport { slot: *slot, ..group.clone() });
                observed
                    .add(node, NodeReport { groups: groups.collect(), ..NodeReport::default() });
            }
            observed.tolerance(&Zones::new(), group_count).map(|tolerance| tolerance.nodes)
        };
        let both = &[0, METADATA_GROUP.0];
        assert_eq!(nodes([both, both, both], 1), Some(1));
        assert_eq!(nodes([both, both, &[0]], 1), Some(0));
        assert_eq!(nodes([both, both, both], 2), None);
    }
}
