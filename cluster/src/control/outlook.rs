//! Describes a loss of quorum for operators: which nodes must return before writes resume.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::id::{NodeId, SlotId};

use super::Control;

impl Control {
    /// Describes the quorum loss among this node's groups, based on the voters that it can reach;
    /// `None` if there is none.
    pub async fn outlook(&self) -> Option<String> {
        self.outlook_if(true).await
    }

    /// Describes the quorum loss that stopping this node would leave.
    pub(super) async fn outlook_without(&self) -> Option<String> {
        self.outlook_if(false).await
    }

    async fn outlook_if(&self, stays: bool) -> Option<String> {
        let own = self.settings().node;
        let observed = self.look().await;
        let alive = observed.nodes.keys().copied().filter(|node| stays || *node != own).collect();
        let groups = observed.nodes.get(&own)?.groups.iter().map(|group| {
            // A lagging or removed replica has an outdated voter set.
            let group = observed.led.get(&SlotId(group.slot)).unwrap_or(group);
            // An older release reports only one set.
            let sets = if group.voter_sets.is_empty() {
                std::slice::from_ref(&group.voters)
            } else {
                &group.voter_sets
            };
            let voters = |set: &Vec<u64>| {
                let voters: Vec<NodeId> = set.iter().copied().map(NodeId).collect();
                let is_non_voting =
                    |voter: &NodeId| observed.is_non_voting(SlotId(group.slot), *voter);
                let empty = voters.iter().copied().filter(is_non_voting).collect();
                Voters { voters, empty }
            };
            // During joint consensus, each set needs a majority.
            sets.iter().map(voters).max_by_key(|voters| voters.lacks(&alive)).unwrap_or_default()
        });
        outlook(&groups.collect::<Vec<_>>(), &alive)
    }
}

/// The voters of a group.
#[derive(Clone, Debug, Default)]
pub struct Voters {
    /// All voters.
    pub voters: Vec<NodeId>,
    /// Voters that are reachable but have lost their log, and so cannot vote.
    pub empty: Vec<NodeId>,
}

impl Voters {
    /// How many unreachable or empty voters must be restored for a quorum.
    fn lacks(&self, alive: &BTreeSet<NodeId>) -> usize {
        let count = self.voters.len();
        if count == 0 {
            // Nothing is known of the group yet.
            return 0;
        }
        let lives = |node: &&NodeId| alive.contains(node);
        let living = self.voters.iter().filter(lives).count();
        let knowing = living - self.empty.iter().filter(lives).count();
        // Empty voters count towards a majority if at least half of the set is intact.
        (count / 2 + 1).saturating_sub(living).max(count.div_ceil(2).saturating_sub(knowing))
    }
}

/// Describes the quorum loss among these groups; `None` if each has a live majority.
pub fn outlook(groups: &[Voters], alive: &BTreeSet<NodeId>) -> Option<String> {
    // Keyed by remedy: how many of which nodes must return.
    let mut lacking: BTreeMap<(usize, Vec<NodeId>), usize> = BTreeMap::new();
    let mut has_lost = false;
    for group in groups {
        let is_away = |node: &&NodeId| !alive.contains(node) || group.empty.contains(node);
        let away: Vec<NodeId> = group.voters.iter().filter(is_away).copied().collect();
        let needed = group.lacks(alive);
        if needed > 0 {
            has_lost |= away.iter().any(|node| alive.contains(node));
            *lacking.entry((needed, away)).or_default() += 1;
        }
    }
    let count: usize = lacking.values().sum();
    let what = if count == groups.len() {
        "nothing can be written".to_owned()
    } else {
        format!("{count} of {} groups here can't be written", groups.len())
    };
    let wanted: Vec<String> = lacking.keys().map(|(needed, away)| back(*needed, away)).collect();
    let with = if has_lost { ", with the data that it had" } else { "" };
    (!wanted.is_empty()).then(|| format!("{what} until {}{with}", wanted.join(", and ")))
}

fn back(needed: usize, away: &[NodeId]) -> String {
    let names = |word: &str| {
        let ids: Vec<String> = away.iter().map(|node| node.0.to_string()).collect();
        match ids.split_last() {
            Some((last, [])) => last.clone(),
            Some((last, others)) => format!("{} {word} {last}", others.join(", ")),
            None => String::new(),
        }
    };
    match (needed, away.len()) {
        (1, _) => format!("node {} is back", names("or")),
        (needed, count) if needed == count => format!("nodes {} are back", names("and")),
        (needed, _) => format!("{needed} of nodes {} are back", names("and")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(groups: &[&[u64]], alive: &[u64]) -> Option<String> {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let group = |voters: &&[u64]| Voters { voters: ids(voters), empty: Vec::new() };
        let groups: Vec<Voters> = groups.iter().map(group).collect();
        outlook(&groups, &ids(alive).into_iter().collect())
    }

    #[test]
    fn an_operator_reads_whom_to_bring_back() {
        let three: &[u64] = &[1, 2, 3];
        assert_eq!(told(&[three, three], &[1, 2]), None);
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(
            told(&[three, three], &[1]),
            text("nothing can be written until node 2 or 3 is back")
        );
        let five: &[u64] = &[1, 2, 3, 4, 5];
        assert_eq!(
            told(&[five], &[1]),
            text("nothing can be written until 2 of nodes 2, 3, 4 and 5 are back")
        );
        assert_eq!(told(&[&[1, 2]], &[1]), text("nothing can be written until node 2 is back"));
        assert_eq!(
            told(&[three, &[1, 4, 5]], &[1, 4]),
            text("1 of 2 groups here can't be written until node 2 or 3 is back")
        );
        assert_eq!(
            told(&[three], &[]),
            text("nothing can be written until 2 of nodes 1, 2 and 3 are back")
        );
    }

    #[test]
    fn nodes_that_came_back_empty_make_no_majority() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let group = Voters { voters: ids(&[1, 2, 3]), empty: ids(&[2, 3]) };
        let text = outlook(&[group], &ids(&[1, 2, 3]).into_iter().collect());
        let wanted = "nothing can be written until node 2 or 3 is back, with the data that it had";
        assert_eq!(text.as_deref(), Some(wanted));
        // With two voters, one intact voter suffices.
        let group = Voters { voters: ids(&[1, 2]), empty: ids(&[2]) };
        assert_eq!(outlook(&[group], &ids(&[1, 2]).into_iter().collect()), None);
    }
}
