//! Zone labels, and the placement of a new cluster's groups across zones.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{METADATA_VOTER_COUNT_MAX, replicas};
use crate::METADATA_GROUP;

/// The zone of each node that has a label.
pub type Zones = BTreeMap<NodeId, String>;

/// How many other voters fail together with `node`; placement minimizes this. A node without a
/// label is assumed to be in the worst zone if all other voters have one, and else in its own.
pub(super) fn zone_peers(zones: &Zones, voters: &[NodeId], node: NodeId) -> usize {
    let others = || voters.iter().filter(|voter| **voter != node).map(|voter| zones.get(voter));
    let count = |zone| others().filter(|other| *other == zone).count();
    match zones.get(&node) {
        Some(zone) => count(Some(zone)),
        None if others().all(|zone| zone.is_some()) => others().map(count).max().unwrap_or(0),
        None => 0,
    }
}

/// The sum of the counts of the nodes in the zone of `node`.
pub(super) fn zone_total(zones: &Zones, counts: &BTreeMap<NodeId, usize>, node: NodeId) -> usize {
    let in_zone = counts.iter().filter(|(other, _)| zones.get(other) == zones.get(&node));
    in_zone.map(|(_, count)| count).sum()
}

/// The number of voters in the metadata group: up to five. It is three if the other groups have
/// three replicas and more voters would not survive the loss of a zone, as with zones of 2, 1 and 1
/// nodes.
pub fn metadata_voter_count(nodes: &[NodeId], zones: &Zones, replica_count: usize) -> usize {
    let count = nodes.len().min(METADATA_VOTER_COUNT_MAX);
    let survives = |count| can_survive_zone(nodes, zones, count);
    if replica_count == 3 && survives(3) && !survives(count) { 3 } else { count }
}

/// Whether all nodes have a zone, and `count` voters on them can survive the loss of any one.
pub(super) fn can_survive_zone<'a>(
    nodes: impl IntoIterator<Item = &'a NodeId>,
    zones: &Zones,
    count: usize,
) -> bool {
    let mut sizes: BTreeMap<&String, usize> = BTreeMap::new();
    for node in nodes {
        let Some(zone) = zones.get(node) else { return false };
        *sizes.entry(zone).or_default() += 1;
    }
    let minority = count.saturating_sub(1) / 2;
    sizes.values().map(|size| minority.min(*size)).sum::<usize>() >= count
}

/// The voters of a new cluster's groups and of its metadata group, preferred leader first. Zones
/// count only if every node has one. `nodes` must be ascending.
///
/// Every initial node must compute the same result, whatever its release. A group's voters do not
/// depend on `group_count`.
pub fn initial_voters(
    group_count: u16,
    nodes: &[NodeId],
    zones: &Zones,
    replica_count: usize,
) -> BTreeMap<RaftGroupId, Vec<NodeId>> {
    let groups = (0..group_count).map(RaftGroupId);
    if !nodes.iter().all(|node| zones.contains_key(node)) {
        let first = nodes.iter().take(METADATA_VOTER_COUNT_MAX).copied().collect();
        let placed = groups.map(|group| (group, replicas(group, nodes, replica_count)));
        return placed.chain([(METADATA_GROUP, first)]).collect();
    }
    let choose = |count: usize, load: &BTreeMap<NodeId, usize>| {
        let mut voters = Vec::new();
        for _ in 0..count {
            let free = nodes.iter().copied().filter(|node| !voters.contains(node));
            let next = free.min_by_key(|node| (zone_peers(zones, &voters, *node), load.get(node)));
            voters.extend(next);
        }
        voters
    };
    let mut load: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    let mut leads = load.clone();
    let metadata_voters = choose(metadata_voter_count(nodes, zones, replica_count), &load);
    let mut placed = BTreeMap::from([(METADATA_GROUP, metadata_voters)]);
    for group in groups {
        let mut voters = choose(replica_count, &load);
        voters.sort_by_key(|node| (leads.get(node).copied(), zone_total(zones, &leads, *node)));
        for voter in &voters {
            *load.entry(*voter).or_default() += 1;
        }
        if let Some(leader) = voters.first() {
            *leads.entry(*leader).or_default() += 1;
        }
        placed.insert(group, voters);
    }
    placed
}
