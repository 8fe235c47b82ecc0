//! How many further failures a placement survives without any group losing its quorum.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::NodeId;

use super::Zones;

/// The voters of one group.
#[derive(Clone, Debug, Default)]
pub struct GroupVoters {
    /// Two sets during joint consensus, each of which needs a quorum; none if they are unknown.
    pub sets: Vec<Vec<NodeId>>,
    /// Voters that have lost their log.
    pub non_voting: Vec<NodeId>,
}

/// The further failures that every group survives, whichever nodes or zones fail. The two numbers
/// are alternatives and do not add up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    pub nodes: usize,
    /// `None` if a reachable voter has no zone.
    pub zones: Option<usize>,
}

/// Returns the tolerance of the weakest groups; `None` if a group has no quorum now.
pub fn tolerance(
    groups: &[GroupVoters],
    reachable: &BTreeSet<NodeId>,
    zones: &Zones,
) -> Option<Tolerance> {
    let mut each = Vec::new();
    for group in groups {
        if group.sets.is_empty() {
            return None;
        }
        for set in &group.sets {
            let live = || set.iter().filter(|voter| reachable.contains(voter));
            // Replicas without a log count towards a majority if at least half of the set is intact.
            let intact = live().filter(|voter| !group.non_voting.contains(voter));
            each.push(margin(live(), set.len() / 2 + 1, zones)?);
            each.push(margin(intact, set.len().div_ceil(2), zones)?);
        }
    }
    // An unknown number of zones is the least.
    each.into_iter()
        .reduce(|a, b| Tolerance { nodes: a.nodes.min(b.nodes), zones: a.zones.min(b.zones) })
}

/// The failures after which `needed` of the voters remain.
fn margin<'a>(
    voters: impl Iterator<Item = &'a NodeId>,
    needed: usize,
    zones: &Zones,
) -> Option<Tolerance> {
    let mut by_zone: BTreeMap<Option<&String>, usize> = BTreeMap::new();
    for voter in voters {
        *by_zone.entry(zones.get(voter)).or_default() += 1;
    }
    let nodes = by_zone.values().sum::<usize>().checked_sub(needed)?;
    let mut sizes: Vec<usize> = by_zone.values().copied().collect();
    sizes.sort_unstable();
    // The largest zones fail first.
    let survived = sizes.iter().rev().scan(nodes, |spare, size| {
        *spare = spare.checked_sub(*size)?;
        Some(())
    });
    Some(Tolerance { nodes, zones: (!by_zone.contains_key(&None)).then(|| survived.count()) })
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::{btree_set, vec},
        prelude::*,
    };

    use super::*;

    fn ids(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    #[test]
    fn unknown_voters_and_zones_are_not_reported_as_safe() {
        let group = GroupVoters { sets: vec![ids(1..=3)], non_voting: Vec::new() };
        let reachable = (1..=3).map(NodeId).collect();
        let zones = [(NodeId(1), "a".to_owned()), (NodeId(2), "b".to_owned())].into();
        let groups = [group, GroupVoters::default()];
        let known = tolerance(groups.split_at(1).0, &reachable, &zones);
        assert_eq!(known, Some(Tolerance { nodes: 1, zones: None }));
        assert_eq!(tolerance(&groups, &reachable, &zones), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]
        #[test]
        fn matches_trying_every_failure(
            groups in vec((vec(btree_set(0..7_u64, 1..8), 1..3), btree_set(0..14_u64, 0..2)), 1..3),
            down in btree_set(0..14_u64, 0..3),
            labels in vec(0..7_u64, 7),
        ) {
            let groups = groups.into_iter().map(|(sets, empty)| {
                GroupVoters { sets: sets.into_iter().map(ids).collect(), non_voting: ids(empty) }
            });
            let groups: Vec<_> = groups.collect();
            let has_quorum = |alive: &[NodeId]| groups.iter().all(|group| group.sets.iter().all(|set| {
                let live: Vec<_> = set.iter().filter(|id| alive.contains(id)).collect();
                let intact = live.iter().filter(|id| !group.non_voting.contains(id)).count();
                2 * live.len() > set.len() && 2 * intact >= set.len()
            }));
            // The most failures that are survived, if node `n` fails with `units[n]`.
            let survived = |units: &[u64]| {
                let is_fatal = |failed: &u32| {
                    let alive = (0..).zip(units).filter(|(id, unit)| {
                        !down.contains(id) && failed >> **unit & 1 == 0
                    });
                    !has_quorum(&ids(alive.map(|(id, _)| id)))
                };
                (0..128).filter(is_fatal).map(|failed| failed.count_ones() as usize).min()?.checked_sub(1)
            };
            let expected = survived(&[0, 1, 2, 3, 4, 5, 6])
                .map(|nodes| Tolerance { nodes, zones: survived(&labels) });
            let reachable = (0..7).filter(|id| !down.contains(id)).map(NodeId).collect();
            let zones = (0..).map(NodeId).zip(labels.iter().map(u64::to_string)).collect();
            prop_assert_eq!(tolerance(&groups, &reachable, &zones), expected);
        }
    }
}
