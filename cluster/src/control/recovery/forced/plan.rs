//! Decides from the survivors' reports what a forced recovery does with each Raft group.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::{METADATA_GROUP, control::message::to_bytes, rng::SplitMix64};

/// What a node knows and stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// The cluster's members.
    pub members: Vec<u64>,
    /// Those that are offline, or have only just returned.
    pub outages: Vec<u64>,
    /// The nodes to which it has links.
    pub linked: Vec<u64>,
    pub content_epoch: u64,
    /// The newest entry format for which it has prepared its data directory.
    pub format: u8,
    pub replicas: Vec<ReplicaSurvey>,
}

/// A replica, which may be closed or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSurvey {
    pub group: u16,
    /// The term, leader and index of its last entry, committed or not.
    pub last: Option<(u64, u64, u64)>,
    /// The highest term that it has seen.
    pub term: u64,
    /// It is the leader and holds a lease.
    pub leads: bool,
    /// It is open and has not lost its log.
    pub may_vote: bool,
    /// Empty if it is closed.
    pub voter_sets: Vec<Vec<u64>>,
}

impl ReplicaSurvey {
    /// Whether it was following its group, as opposed to being rebuilt or having been moved away.
    fn is_current(&self, node: u64) -> bool {
        match self.voter_sets.last() {
            Some(voters) if voters.contains(&node) => self.may_vote,
            // Every other node is a permanent learner of the metadata group.
            Some(_) => self.group == METADATA_GROUP.0,
            None => false,
        }
    }
}

/// The surveys of the survivors, by node.
pub(super) type Surveys = BTreeMap<u64, Survey>;

/// What a forced recovery does. 0.3.0 recorded only the last three fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryPlan {
    /// A hash of the cluster ID and the other fields.
    pub id: String,
    /// The nodes that form the new cluster.
    pub survivors: Vec<u64>,
    /// The members that are given up.
    pub lost_nodes: Vec<u64>,
    /// Each group without a quorum, and the node on which it continues.
    pub sources: Vec<(u16, u64)>,
    /// Groups that are intact or have a surviving replica.
    pub kept: Vec<u16>,
    /// Those whose surviving replicas were offline, being rebuilt or moved away, and may lack much data.
    pub doubtful: Vec<u16>,
    /// Groups that restart empty.
    pub lost: Vec<u16>,
}

impl RecoveryPlan {
    /// `own` is the coordinator, whose member list may be outdated.
    pub(super) fn new(cluster_id: u64, group_count: u16, own: u64, surveys: &Surveys) -> Self {
        let mut plan = Self { survivors: surveys.keys().copied().collect(), ..Self::default() };
        let newest = most_complete(surveys, METADATA_GROUP.0).map_or(own, |(node, _)| node);
        let lists = [own, newest].into_iter().filter_map(|node| surveys.get(&node));
        plan.lost_nodes = lists.flat_map(|survey| survey.members.clone()).collect();
        plan.lost_nodes.retain(|node| !surveys.contains_key(node));
        plan.lost_nodes.sort_unstable();
        plan.lost_nodes.dedup();
        let outages = surveys.get(&newest).map(|survey| &*survey.outages).unwrap_or_default();
        let is_current = |(node, replica): (u64, &ReplicaSurvey)| {
            replica.is_current(node) && !outages.contains(&node)
        };
        let mut hosts = surveys.keys().cycle();
        for group in (0..group_count).chain([METADATA_GROUP.0]) {
            let Some((source, _)) = most_complete(surveys, group) else {
                plan.lost.push(group);
                plan.sources.extend(hosts.next().map(|host| (group, *host)));
                continue;
            };
            plan.kept.push(group);
            if has_quorum(surveys, group) {
                continue;
            }
            plan.sources.push((group, source));
            if !replicas(surveys, group).any(is_current) {
                plan.doubtful.push(group);
            }
        }
        let mix = |hash: u64, byte: &u8| SplitMix64::new(hash ^ u64::from(*byte)).next_u64();
        plan.id = format!("{:08x}", to_bytes(&plan).iter().fold(cluster_id, mix) >> 32);
        plan
    }

    /// Whether any group may lose more than its most recent writes.
    pub fn loses_data(&self) -> bool {
        !self.doubtful.is_empty() || !self.lost.is_empty()
    }

    /// The groups that continue from a replica without a quorum. Even a replica that was in sync can
    /// lack acknowledged writes, and no survivor can tell.
    pub(super) fn possibly_incomplete(&self) -> Vec<u16> {
        let recovered = self.sources.iter().map(|(group, _)| *group);
        recovered.filter(|group| !self.lost.contains(group)).collect()
    }

    /// Whether no surviving replica is ahead of its group's source, and no source has lost its data.
    pub(super) fn has_best_sources(&self, surveys: &Surveys) -> bool {
        self.sources.iter().all(|(group, source)| {
            let best = most_complete(surveys, *group).map(|(_, replica)| replica.last);
            let of_source = replicas(surveys, *group).find(|(node, _)| node == source);
            best == of_source.map(|(_, replica)| replica.last)
                && best.is_none() == self.lost.contains(group)
        })
    }
}

/// The replicas of a group that have data.
fn replicas(surveys: &Surveys, group: u16) -> impl Iterator<Item = (u64, &ReplicaSurvey)> {
    surveys.iter().filter_map(move |(node, survey)| {
        let replica = survey.replicas.iter().find(|replica| replica.group == group)?;
        replica.last.map(|_| (*node, replica))
    })
}

/// Compares logs as an election does. A tie goes to the former leader, whose log may still grow.
fn most_complete(surveys: &Surveys, group: u16) -> Option<(u64, &ReplicaSurvey)> {
    replicas(surveys, group).max_by_key(|(node, replica)| {
        let is_author = replica.last.is_some_and(|(_, leader, _)| leader == *node);
        (replica.last, is_author, replica.is_current(*node), Reverse(*node))
    })
}

/// Whether the survivors can keep or elect a leader on their own.
fn has_quorum(surveys: &Surveys, group: u16) -> bool {
    let leaders = replicas(surveys, group).filter(|(_, replica)| replica.leads);
    let leader = leaders.max_by_key(|(_, replica)| replica.last);
    let counts = |voter: &&u64| match leader {
        Some(_) => surveys.contains_key(voter),
        None => replicas(surveys, group).any(|(node, replica)| node == **voter && replica.may_vote),
    };
    let has_majority = |voters: &Vec<u64>| 2 * voters.iter().filter(counts).count() > voters.len();
    leader.or_else(|| most_complete(surveys, group)).is_some_and(|(_, replica)| {
        !replica.voter_sets.is_empty() && replica.voter_sets.iter().all(has_majority)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A voter of group 0 whose last entry is from node 9.
    fn voter(voters: &[u64], term: u64, index: u64) -> ReplicaSurvey {
        let (last, voter_sets) = (Some((term, 9, index)), vec![voters.to_vec()]);
        ReplicaSurvey { last, term, may_vote: true, voter_sets, ..ReplicaSurvey::default() }
    }

    fn closed(term: u64, index: u64) -> ReplicaSurvey {
        ReplicaSurvey { may_vote: false, voter_sets: Vec::new(), ..voter(&[], term, index) }
    }

    /// Nodes 1 and 2 of five survive with these replicas, and a quorum of the metadata group.
    fn surveys(replicas: [ReplicaSurvey; 2]) -> Surveys {
        let survey = |replica| {
            let metadata = ReplicaSurvey { group: METADATA_GROUP.0, ..voter(&[1, 2, 3], 1, 1) };
            let replicas = vec![replica, metadata];
            Survey { members: vec![1, 2, 3, 4, 5], replicas, ..Survey::default() }
        };
        [1, 2].into_iter().zip(replicas.map(survey)).collect()
    }

    fn plan(replicas: [ReplicaSurvey; 2]) -> RecoveryPlan {
        RecoveryPlan::new(7, 1, 1, &surveys(replicas))
    }

    const FIVE: &[u64] = &[1, 2, 3, 4, 5];

    #[test]
    fn group_with_a_quorum_is_left_alone() {
        let intact = plan([voter(&[1, 2, 3], 2, 10), voter(&[1, 2, 3], 2, 8)]);
        assert_eq!((intact.sources, intact.kept), (vec![], vec![0, METADATA_GROUP.0]));
        assert_eq!((intact.survivors, intact.lost_nodes), (vec![1, 2], vec![3, 4, 5]));
    }

    #[test]
    fn quorum_needs_intact_voters_in_each_set_of_the_newest_membership() {
        let old = || voter(&[1, 2, 3], 2, 8);
        let joint = vec![vec![1, 2, 3], vec![2, 3, 4]];
        let moved = ReplicaSurvey { voter_sets: joint, ..voter(&[], 2, 9) };
        assert_eq!(plan([old(), moved]).sources, [(0, 2)]);
        let wiped = ReplicaSurvey { may_vote: false, ..voter(&[1, 2, 3], 2, 3) };
        let recovered = plan([wiped, old()]);
        assert_eq!((recovered.loses_data(), recovered.sources), (false, vec![(0, 2)]));
    }

    #[test]
    fn only_a_quorum_proves_that_a_group_is_complete() {
        let in_sync = || voter(&[1, 3, 4], 2, 8);
        let recovered = plan([in_sync(), ReplicaSurvey::default()]);
        assert_eq!((recovered.possibly_incomplete(), recovered.doubtful), (vec![0], vec![]));
        let intact = plan([voter(&[1, 2, 3], 2, 8), voter(&[1, 2, 3], 2, 8)]);
        assert!(intact.possibly_incomplete().is_empty());
        let emptied = plan([ReplicaSurvey::default(), ReplicaSurvey::default()]);
        assert_eq!((emptied.possibly_incomplete(), emptied.lost), (vec![], vec![0]));
    }

    #[test]
    fn later_term_wins_over_a_longer_log() {
        assert_eq!(plan([voter(FIVE, 2, 50), voter(FIVE, 3, 20)]).sources, [(0, 2)]);
        assert_eq!(plan([voter(FIVE, 3, 21), voter(FIVE, 3, 20)]).sources, [(0, 1)]);
    }

    #[test]
    fn learner_ahead_of_a_voter_is_a_complete_source() {
        let recovered = plan([voter(&[1, 3, 4], 2, 8), voter(&[1, 3, 4], 2, 9)]);
        assert_eq!((recovered.loses_data(), recovered.sources), (false, vec![(0, 2)]));
    }

    #[test]
    fn stale_or_missing_replicas_lose_data() {
        let learner = voter(&[3, 4, 5], 2, 8);
        let rebuilt = ReplicaSurvey { may_vote: false, ..voter(&[2, 3, 4], 2, 8) };
        for replica in [closed(2, 8), learner, rebuilt] {
            let stale = plan([ReplicaSurvey::default(), replica]);
            assert!(stale.loses_data());
            assert_eq!((stale.sources, stale.doubtful), (vec![(0, 2)], vec![0]));
        }
        let emptied = plan([ReplicaSurvey::default(), ReplicaSurvey::default()]);
        assert!(emptied.loses_data());
        assert_eq!((emptied.sources, emptied.lost), (vec![(0, 1)], vec![0]));
    }

    #[test]
    fn replica_that_was_offline_before_the_failure_is_incomplete() {
        let mut surveys = surveys([ReplicaSurvey::default(), voter(&[2, 3, 4], 2, 8)]);
        assert!(!RecoveryPlan::new(7, 1, 2, &surveys).loses_data());
        surveys.entry(1).or_default().outages = vec![2];
        assert_eq!(RecoveryPlan::new(7, 1, 2, &surveys).doubtful, [0]);
    }

    #[test]
    fn id_changes_with_the_outcome_but_not_with_a_growing_log() {
        let led_by_2 = |index| ReplicaSurvey { last: Some((2, 2, index)), ..voter(FIVE, 2, 0) };
        let first = plan([led_by_2(8), led_by_2(8)]);
        assert_eq!(first.id, plan([led_by_2(8), led_by_2(9)]).id);
        let mut fewer = surveys([led_by_2(8), led_by_2(8)]);
        fewer.remove(&2);
        assert_ne!(first.id, RecoveryPlan::new(7, 1, 1, &fewer).id);
    }

    #[test]
    fn source_must_still_be_the_best_once_suspended() {
        let planned = plan([voter(FIVE, 2, 9), voter(FIVE, 2, 8)]);
        assert!(planned.has_best_sources(&surveys([closed(2, 9), closed(2, 9)])));
        assert!(!planned.has_best_sources(&surveys([closed(2, 9), closed(2, 10)])));
        let none = || [ReplicaSurvey::default(), ReplicaSurvey::default()];
        assert!(!planned.has_best_sources(&surveys(none())));
        assert!(!plan(none()).has_best_sources(&surveys([closed(1, 1), closed(1, 1)])));
    }
}
