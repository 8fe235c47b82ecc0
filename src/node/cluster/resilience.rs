//! Assesses the cluster's fault tolerance and healing for the API.

use jindou_api::{Healing, NodeResilience, Resilience, Tolerance, UpgradeHold};
use jindou_cluster::{
    METADATA_GROUP,
    control::{self, ClusterView, HealingState, metadata::Metadata},
};
use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    release::PREVIOUS,
};

use super::ClusterAdmin;

impl ClusterAdmin {
    /// Queries each node once. `None` until this node belongs to a cluster.
    pub(in crate::node) async fn resilience(&self) -> Option<Resilience> {
        let observed = self.control.observe_cluster().await;
        Some(self.assess(&observed)).filter(|resilience| resilience.cluster_id != 0)
    }

    pub(super) fn assess(&self, observed: &ClusterView) -> Resilience {
        let group_count = self.control.settings().group_count;
        let healing = self.control.healing(observed);
        let settings = self.control.settings();
        let drift = self.control.metadata().read(|all| observed.setting_drift(settings, all));
        let may_upgrade = observed.leader_reports.contains_key(&METADATA_GROUP)
            && observed.nodes.values().all(|report| report.vitals.held_format.is_none());
        let describe = |metadata: &Metadata, id: NodeId| {
            let report = observed.nodes.get(&id);
            let vitals = report.map(|report| &report.vitals);
            let served = report.and_then(|report| report.served).map_or(u64::MAX, u64::from);
            let is_dead = metadata.outages.get(&id).is_some_and(|outage| outage.is_dead);
            let replicas = || replica_count(observed, group_count, id);
            NodeResilience {
                zone: metadata.zones.get(&id).cloned(),
                hold: vitals.and_then(|it| it.held_format).map(|_| hold_view(metadata, observed)),
                awaited: may_upgrade && report.is_none() && metadata.format < settings.format,
                volatile: vitals.map(|vitals| vitals.volatile.clone()).unwrap_or_default(),
                differing: drift.get(&id).cloned().unwrap_or_default(),
                unserved: (u64::from(group_count) + 1).saturating_sub(served),
                healing: healing.get(&id).map(|state| healing_view(state, is_dead, replicas())),
            }
        };
        let is_removed = self.control.check_membership(observed).is_err();
        self.control.metadata().read(|metadata| Resilience {
            cluster_id: metadata.cluster_id,
            tolerates: observed
                .tolerance(&metadata.zones, group_count)
                .map(|tolerance| Tolerance { nodes: tolerance.nodes, zones: tolerance.zones }),
            is_relabelling: metadata.relabelled_at.is_some(),
            is_removed,
            nodes: metadata.nodes.keys().map(|id| (*id, describe(metadata, *id))).collect(),
        })
    }
}

/// The number of Raft groups in which a node is known to be a voter.
fn replica_count(observed: &ClusterView, group_count: u16, node: NodeId) -> u64 {
    let raft_groups = (0..group_count).map(RaftGroupId).chain([METADATA_GROUP]);
    let reports = raft_groups.filter_map(|raft_group| observed.report(raft_group));
    reports.map(|report| u64::from(report.voters.contains(&node.0))).sum()
}

/// Ignores the format that a node says it holds: after a rollback, that is one release older.
fn hold_view(metadata: &Metadata, observed: &ClusterView) -> UpgradeHold {
    let formats = observed.nodes.values().map(|report| report.vitals.directory_format);
    let newest = formats.fold(metadata.committed_format(), u8::max);
    if newest > PREVIOUS.entry_format { UpgradeHold::TooLate } else { UpgradeHold::Active }
}

fn healing_view(healing: &control::Healing, was_declared_dead: bool, replicas: u64) -> Healing {
    let (seconds, reason) = match healing.state {
        HealingState::Waiting { seconds_left, blocker } => {
            (seconds_left, blocker.map_or("", control::HealingBlocker::name))
        }
        HealingState::Blocked(blocker) => (0, blocker.name()),
        HealingState::Rebuilding { .. } | HealingState::Rebuilt | HealingState::Returned => (0, ""),
    };
    Healing {
        state: healing.state.name().to_owned(),
        since: healing.offline_since,
        dead: was_declared_dead && healing.state != HealingState::Returned,
        seconds,
        replicas,
        reason: reason.to_owned(),
        message: healing.state.to_string(),
    }
}
