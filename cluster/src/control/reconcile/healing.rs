//! Describes the automatic healing of each offline member. Any node can derive it from the metadata
//! and its own view of the cluster.

use std::{collections::BTreeMap, fmt};

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{cluster_view::ClusterView, copy_budget::CopyBudget};
use crate::{
    METADATA_GROUP,
    control::{
        Settings,
        metadata::{Metadata, Outage},
    },
};

/// What the cluster does about a member that is, or has just been, offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Healing {
    /// When the outage began, in Unix seconds.
    pub offline_since: i64,
    pub state: HealingState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealingState {
    /// It has been offline for less than `cluster.healAfter`. `blocker` would prevent healing now.
    Waiting { seconds_left: u64, blocker: Option<HealingBlocker> },
    /// It is dead, and its replicas are being rebuilt on other nodes.
    Rebuilding { groups_left: usize },
    /// None of its remaining replicas can be rebuilt.
    Blocked(HealingBlocker),
    /// It is dead and holds no replica.
    Rebuilt,
    /// It was dead, and has not been back for long enough to receive its share.
    Returned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealingBlocker {
    /// Every available node already has a replica of the groups.
    NoSpareNode,
    /// A copy would take each spare node into its disk reserve.
    DiskReserve,
    /// The groups, or the metadata group, cannot change their members.
    NoQuorum,
}

impl HealingState {
    /// The name in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting { .. } => "waiting",
            Self::Rebuilding { .. } => "rebuilding",
            Self::Blocked(_) => "blocked",
            Self::Rebuilt => "rebuilt",
            Self::Returned => "returned",
        }
    }
}

impl HealingBlocker {
    /// The name in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoSpareNode => "no_spare_node",
            Self::DiskReserve => "disk_reserve",
            Self::NoQuorum => "no_quorum",
        }
    }
}

impl fmt::Display for HealingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting { blocker: Some(blocker), .. } => {
                write!(f, "offline; its replicas cannot be rebuilt: {blocker}")
            }
            Self::Waiting { seconds_left: seconds_left @ ..60, .. } => {
                write!(f, "offline; it is declared dead in {seconds_left} s")
            }
            Self::Waiting { seconds_left, .. } => {
                write!(f, "offline; it is declared dead in {} min", seconds_left.div_ceil(60))
            }
            Self::Rebuilding { groups_left } => {
                write!(f, "dead; rebuilding its replicas on other nodes, {groups_left} left")
            }
            Self::Blocked(blocker) => write!(f, "its replicas cannot be rebuilt: {blocker}"),
            Self::Rebuilt => f.write_str("dead; its replicas were rebuilt on other nodes"),
            Self::Returned => f.write_str("back online; rebalancing starts once it has stayed up"),
        }
    }
}

impl fmt::Display for HealingBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoSpareNode => "there is no spare node; restart or replace the node, or add one",
            Self::DiskReserve => {
                "the spare nodes would reach their disk reserve; add disk space or a node"
            }
            Self::NoQuorum => "a Raft group has no quorum",
        })
    }
}

/// The state of each member that has an outage record.
pub(in crate::control) fn healing(
    settings: &Settings,
    metadata: &Metadata,
    observed: &ClusterView,
) -> BTreeMap<NodeId, Healing> {
    let describe = |(node, outage): (&NodeId, &Outage)| {
        let state = if !observed.is_offline(*node) {
            outage.is_dead.then_some(HealingState::Returned)?
        } else if outage.is_vacated {
            HealingState::Rebuilt
        } else if !observed.leader_reports.contains_key(&METADATA_GROUP) {
            HealingState::Blocked(HealingBlocker::NoQuorum)
        } else if outage.is_dead {
            progress(*node, settings.group_count, metadata, observed)
        } else {
            let seconds = settings.heal_after?.as_secs();
            let outlook = progress(*node, settings.group_count, metadata, observed);
            HealingState::Waiting {
                seconds_left: seconds.saturating_sub(outage.offline_ms / 1_000),
                blocker: if let HealingState::Blocked(cause) = outlook {
                    Some(cause)
                } else {
                    None
                },
            }
        };
        Some((*node, Healing { offline_since: outage.since, state }))
    };
    metadata.outages.iter().filter_map(describe).collect()
}

fn progress(
    dead: NodeId,
    group_count: u16,
    metadata: &Metadata,
    observed: &ClusterView,
) -> HealingState {
    let led: Vec<_> =
        (0..group_count).filter_map(|id| observed.leader_reports.get(&RaftGroupId(id))).collect();
    let left: Vec<_> = led.iter().filter(|led| led.voters.contains(&dead.0)).collect();
    if left.is_empty() && led.len() == usize::from(group_count) {
        return HealingState::Rebuilt;
    }
    let mut spares = metadata.data_nodes();
    spares.retain(|node| {
        observed.nodes.contains_key(node)
            && !metadata.drained.contains(node)
            && !metadata.is_dead(*node)
    });
    let copies = spares.iter().flat_map(|node| left.iter().map(move |led| (led, *node)));
    // In joint consensus the new replica is already among the voters.
    let copies: Vec<_> =
        copies.filter(|(led, node)| led.changing || !led.voters.contains(&node.0)).collect();
    let budget = CopyBudget::new(observed);
    HealingState::Blocked(if left.is_empty() {
        HealingBlocker::NoQuorum
    } else if copies.is_empty() {
        HealingBlocker::NoSpareNode
    } else if !copies.iter().any(|(led, node)| budget.fits(RaftGroupId(led.slot), *node)) {
        HealingBlocker::DiskReserve
    } else {
        return HealingState::Rebuilding { groups_left: left.len() };
    })
}

/// Logs the states that differ from the `reported` ones, other than in their progress.
pub(super) fn log_changes(
    states: BTreeMap<NodeId, Healing>,
    reported: &mut BTreeMap<NodeId, Healing>,
) {
    for (node, Healing { state, .. }) in &states {
        let is_reported = reported.get(node).is_some_and(|before| match before.state {
            HealingState::Blocked(_) => before.state == *state,
            other => other.name() == state.name(),
        });
        let node = node.0;
        match state {
            _ if is_reported => {}
            HealingState::Waiting { seconds_left, .. } => {
                tracing::info!(node, seconds_left, "node is offline; waiting before healing");
            }
            HealingState::Rebuilding { groups_left } => {
                tracing::warn!(node, groups_left, "node is dead; rebuilding its replicas");
            }
            HealingState::Blocked(reason) => tracing::warn!(node, %reason, "healing is blocked"),
            HealingState::Rebuilt => tracing::info!(node, "rebuilt the replicas of a dead node"),
            HealingState::Returned => tracing::info!(node, "dead node has returned"),
        }
    }
    *reported = states;
}
