//! Describes a loss of quorum for operators: which nodes must return before writes resume.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{Client, ClusterView, ControlError, admission::removal_message};
use crate::METADATA_GROUP;

/// Describes the quorum loss among all groups, based on the nodes that this one can reach; `None`
/// if there is none.
pub(super) async fn quorum_loss(client: &Client) -> Option<String> {
    describe(client, &client.observe_cluster().await, true)
}

/// Describes the quorum loss that stopping this node would leave.
pub(super) async fn quorum_loss_after_stop(client: &Client) -> Option<String> {
    describe(client, &client.observe_cluster().await, false)
}

/// Fails if a peer has rejected this node as removed, even before a restart. While this node reaches
/// a metadata leader, that peer has only missed its return. A removal is recorded before it is reported.
pub(super) fn check_membership(
    client: &Client,
    observed: &ClusterView,
) -> Result<(), ControlError> {
    let (own, host) = (client.settings().node, client.host());
    let is_rejected = host.rejections().iter().any(|(_, text)| *text == removal_message(own));
    let is_marked = host.has_removal_marker();
    let is_removed =
        !observed.leader_reports.contains_key(&METADATA_GROUP) && (is_rejected || is_marked);
    if is_removed != is_marked {
        host.set_removal_marker(is_removed);
    }
    if is_removed { Err(ControlError::Removed(own)) } else { Ok(()) }
}

/// `stays`: this node counts as alive.
pub(super) fn describe(client: &Client, observed: &ClusterView, stays: bool) -> Option<String> {
    if let Err(removed) = check_membership(client, observed) {
        return Some(removed.to_string());
    }
    let own = client.settings().node;
    observed.nodes.get(&own)?;
    let alive: BTreeSet<NodeId> =
        observed.nodes.keys().copied().filter(|node| stays || *node != own).collect();
    let raft_groups = (0..client.settings().group_count).map(RaftGroupId).chain([METADATA_GROUP]);
    let groups = raft_groups.map(|raft_group| {
        let voters = |set: &Vec<u64>| {
            let voters: Vec<NodeId> = set.iter().copied().map(NodeId).collect();
            let is_non_voting = |voter: &NodeId| observed.is_non_voting(raft_group, *voter);
            let empty = voters.iter().copied().filter(is_non_voting).collect();
            Voters { voters, empty }
        };
        // During joint consensus, each set needs a majority.
        let sets = observed.report(raft_group).into_iter().flat_map(|group| &group.voter_sets);
        sets.map(voters).max_by_key(|voters| voters.shortfall(&alive)).unwrap_or_default()
    });
    let offline: Vec<NodeId> = client
        .metadata()
        .read(|all| all.nodes.keys().copied().filter(|node| !alive.contains(node)).collect());
    let loss = describe_quorum_loss(&groups.collect::<Vec<_>>(), &alive, &offline)?;
    let rejections = client.host().rejections().into_iter();
    Some(rejections.fold(loss, |text, (by, why)| format!("{text}. Node {} reports: {why}", by.0)))
}

/// The voters of a group.
#[derive(Clone, Debug, Default)]
struct Voters {
    /// All voters; none if no replica has reported.
    voters: Vec<NodeId>,
    /// Voters that are reachable but have lost their log, and so cannot vote.
    empty: Vec<NodeId>,
}

impl Voters {
    /// How many unreachable or empty voters must be restored for a quorum.
    fn shortfall(&self, alive: &BTreeSet<NodeId>) -> usize {
        let count = self.voters.len();
        if count == 0 {
            // Nothing is known of the group yet.
            return 0;
        }
        let is_alive = |node: &&NodeId| alive.contains(node);
        let live_count = self.voters.iter().filter(is_alive).count();
        let intact = live_count - self.empty.iter().filter(is_alive).count();
        // Empty voters count towards a majority if at least half of the set is intact.
        (count / 2 + 1).saturating_sub(live_count).max(count.div_ceil(2).saturating_sub(intact))
    }
}

/// Describes the quorum loss among these groups; `None` if each has a live majority.
fn describe_quorum_loss(
    groups: &[Voters],
    alive: &BTreeSet<NodeId>,
    offline: &[NodeId],
) -> Option<String> {
    // Keyed by remedy: how many of which nodes must return.
    let mut lacking: BTreeMap<(usize, Vec<NodeId>), usize> = BTreeMap::new();
    let mut has_lost = false;
    for group in groups {
        let is_unavailable = |node: &&NodeId| !alive.contains(node) || group.empty.contains(node);
        let unavailable: Vec<NodeId> =
            group.voters.iter().filter(is_unavailable).copied().collect();
        let needed = group.shortfall(alive);
        if needed > 0 {
            has_lost |= unavailable.iter().any(|node| alive.contains(node));
            *lacking.entry((needed, unavailable)).or_default() += 1;
        }
    }
    let count: usize = lacking.values().sum();
    let what = if count == groups.len() {
        "no quorum".to_owned()
    } else {
        format!("{count} of {} Raft groups have no quorum", groups.len())
    };
    let wanted: Vec<String> = lacking
        .keys()
        .map(|(needed, unavailable)| describe_needed_nodes(*needed, unavailable))
        .collect();
    let with = if has_lost { " with its data" } else { "" };
    let known =
        (!wanted.is_empty()).then(|| format!("{what} until {}{with}", wanted.join(", and ")));
    // While all members respond, such a group is still being created.
    let unknown = groups.iter().filter(|group| group.voters.is_empty()).count();
    let unknown = (unknown > 0 && !offline.is_empty()).then(|| {
        let needed = describe_needed_nodes(1, offline);
        format!(
            "{unknown} of {} Raft groups have no reachable replica until {needed}",
            groups.len()
        )
    });
    known.into_iter().chain(unknown).reduce(|known, unknown| format!("{known}; {unknown}"))
}

fn describe_needed_nodes(needed: usize, unavailable: &[NodeId]) -> String {
    let names = |conjunction: &str| {
        let ids: Vec<String> = unavailable.iter().map(|node| node.0.to_string()).collect();
        match ids.split_last() {
            Some((last, [])) => last.clone(),
            Some((last, others)) => format!("{} {conjunction} {last}", others.join(", ")),
            None => String::new(),
        }
    };
    match (needed, unavailable.len()) {
        (1, _) => format!("node {} is back", names("or")),
        (needed, count) if needed == count => format!("nodes {} are back", names("and")),
        (needed, _) => format!("{needed} of nodes {} are back", names("and")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(groups: &[&[u64]], alive: &[u64]) -> Option<String> {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let group = |voters: &&[u64]| Voters { voters: ids(voters), empty: Vec::new() };
        let groups: Vec<Voters> = groups.iter().map(group).collect();
        let mut offline = ids(&[1, 2, 3, 4, 5]);
        offline.retain(|node| !alive.contains(&node.0));
        describe_quorum_loss(&groups, &ids(alive).into_iter().collect(), &offline)
    }

    #[test]
    fn message_names_the_needed_nodes() {
        let three: &[u64] = &[1, 2, 3];
        assert_eq!(describe(&[three, three], &[1, 2]), None);
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(describe(&[three, three], &[1]), text("no quorum until node 2 or 3 is back"));
        let five: &[u64] = &[1, 2, 3, 4, 5];
        assert_eq!(
            describe(&[five], &[1]),
            text("no quorum until 2 of nodes 2, 3, 4 and 5 are back")
        );
        assert_eq!(describe(&[&[1, 2]], &[1]), text("no quorum until node 2 is back"));
        assert_eq!(
            describe(&[three, &[1, 4, 5]], &[1, 4]),
            text("1 of 2 Raft groups have no quorum until node 2 or 3 is back")
        );
        assert_eq!(describe(&[three], &[]), text("no quorum until 2 of nodes 1, 2 and 3 are back"));
    }

    #[test]
    fn group_without_a_reachable_replica_is_reported() {
        let text = "1 of 2 Raft groups have no reachable replica until node 4 or 5 is back";
        assert_eq!(describe(&[&[1, 2, 3], &[]], &[1, 2, 3]).as_deref(), Some(text));
        assert_eq!(describe(&[&[1, 2, 3], &[]], &[1, 2, 3, 4, 5]), None);
    }

    #[test]
    fn empty_voters_do_not_form_a_quorum() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let group = Voters { voters: ids(&[1, 2, 3]), empty: ids(&[2, 3]) };
        let text = describe_quorum_loss(&[group], &ids(&[1, 2, 3]).into_iter().collect(), &[]);
        let wanted = "no quorum until node 2 or 3 is back with its data";
        assert_eq!(text.as_deref(), Some(wanted));
        // With two voters, one intact voter suffices.
        let group = Voters { voters: ids(&[1, 2]), empty: ids(&[2]) };
        assert_eq!(describe_quorum_loss(&[group], &ids(&[1, 2]).into_iter().collect(), &[]), None);
    }
}
