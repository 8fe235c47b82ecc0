//! Chooses the placement steps that are safe given the observed cluster state.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::id::{NodeId, SlotId};

use super::{NodeStatus, Placed, Step, next_steps};
use crate::CLUSTER_SLOT;

/// The maximum number of concurrent changes.
const STEP_COUNT_MAX: usize = 8;

/// The placement reported by the reachable nodes.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Each group's placement according to its leader. Leaderless groups are absent.
    pub led: BTreeMap<SlotId, Placed>,
    /// Nodes that responded.
    pub answering: BTreeSet<NodeId>,
    /// Nodes that should not receive leadership.
    pub retiring: BTreeSet<NodeId>,
    /// Replicas that may not vote because they started empty.
    pub non_voting: BTreeSet<(SlotId, NodeId)>,
    /// Groups in joint consensus, or with a learner that is awaiting promotion or left over from an
    /// abandoned change.
    pub copied: BTreeSet<SlotId>,
}

impl Observed {
    /// Returns the next steps: none if placement has converged or the target nodes are unreachable.
    ///
    /// A replica that started empty may not vote until it is removed and re-added
    /// ([`crate::Groups::receive`]), so its removal comes first.
    pub fn next_steps(
        &self,
        nodes: &BTreeMap<NodeId, NodeStatus>,
        replica_count: usize,
    ) -> Vec<Step> {
        let mut slots: BTreeMap<SlotId, Placed> = BTreeMap::new();
        let mut steps = Vec::new();
        for (slot, placed) in &self.led {
            let is_non_voting = |voter: &&NodeId| self.non_voting.contains(&(*slot, **voter));
            match placed.voters.iter().find(is_non_voting) {
                Some(non_voting) => {
                    let others = placed.voters.iter().filter(|voter| *voter != non_voting);
                    let voters: Vec<NodeId> = others.copied().collect();
                    if !voters.is_empty() {
                        steps.push(Step::SetVoters { slot: *slot, voters });
                    }
                }
                None => {
                    slots.insert(*slot, placed.clone());
                }
            }
        }
        let answers = |node: &NodeId| self.answering.contains(node);
        let seen = |(id, status): (&NodeId, &NodeStatus)| {
            let stays = !matches!(status, NodeStatus::Leaving | NodeStatus::Removed);
            (*id, if stays && !answers(id) { NodeStatus::Away } else { *status })
        };
        let nodes = nodes.iter().map(seen).collect();
        steps.extend(next_steps(&nodes, replica_count, &slots, STEP_COUNT_MAX));
        // A learner that is still needed has a step of its own. Remove the others.
        let is_wanted = |slot: &SlotId| steps.iter().any(|step| step.slot() == *slot);
        let left: Vec<SlotId> =
            self.copied.iter().copied().filter(|slot| !is_wanted(slot)).collect();
        let same = |slot| Some(Step::SetVoters { slot, voters: slots.get(&slot)?.voters.clone() });
        steps.extend(left.into_iter().filter_map(same));
        steps.retain(|step| match step {
            Step::Transfer { to, .. } => answers(to) && !self.retiring.contains(to),
            // A voter set without a reachable majority could never be changed again.
            Step::SetVoters { slot, voters } => {
                let before = slots.get(slot).map_or(&[][..], |placed| &placed.voters);
                let alive = voters.iter().filter(|voter| answers(voter)).count();
                2 * alive > voters.len()
                    && voters.iter().filter(|voter| !before.contains(voter)).all(answers)
            }
        });
        steps.sort_by_key(|step| step.slot() != CLUSTER_SLOT);
        steps.truncate(STEP_COUNT_MAX);
        steps
    }
}
