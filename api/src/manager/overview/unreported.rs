//! Infers slot status for nodes that are reachable but whose status report failed or timed out.

use std::collections::BTreeSet;

use jindou_core::model::id::NodeId;

use super::{StatusReport, Statuses};
use crate::{cluster::ClusterView, state::ApiState};

/// The combined status of those nodes' slots; `None` if there are none or no cluster view is
/// available.
pub(super) async fn status(api: &ApiState, reported: &Statuses) -> Option<StatusReport> {
    let reached = reported.values().flat_map(|status| &status.peers).filter(|peer| peer.is_up);
    let unreported: BTreeSet<NodeId> =
        reached.map(|peer| peer.id).filter(|id| !reported.contains_key(id)).map(NodeId).collect();
    if unreported.is_empty() {
        return None;
    }
    let view = api.node.cluster().await.ok()?;
    Some(infer_status(&view, &unreported))
}

fn infer_status(view: &ClusterView, leaders: &BTreeSet<NodeId>) -> StatusReport {
    let mut status = StatusReport::default();
    for (_, raft_group) in view.by_slot() {
        if !raft_group
            .leader
            .is_some_and(|leader| leaders.contains(&leader) && view.is_online(leader))
        {
            continue;
        }
        let is_live = |voter: &&NodeId| view.is_in_sync(raft_group, **voter);
        let live: Vec<u64> =
            raft_group.voters.iter().filter(is_live).map(|voter| voter.0).collect();
        status.led += u64::from(!raft_group.is_stalled);
        status.short += u64::from(view.is_degraded(raft_group));
        status.moving += u64::from(raft_group.changing || !raft_group.learners.is_empty());
        if raft_group.voters.len() == 1 {
            status.alone.extend(live);
        } else if live.len() <= raft_group.voters.len() / 2 + 1 {
            status.needed.extend(live);
        }
    }
    status
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::cluster::tests::three_nodes;

    /// The inferred status of node 1003, which leads one of three slots.
    fn inferred(view: &ClusterView) -> StatusReport {
        infer_status(view, &[NodeId(1003)].into())
    }

    #[test]
    fn status_is_inferred_from_cluster_view() {
        let mut view = three_nodes();
        assert_eq!(inferred(&view), StatusReport { led: 1, ..StatusReport::default() });
        let set = |view: &mut ClusterView, id: u64, online: bool| {
            view.nodes.iter_mut().find(|node| node.id.0 == id).unwrap().online = online;
        };
        set(&mut view, 1001, false);
        let needed = vec![1003, 1002];
        let short = StatusReport { led: 1, short: 1, needed, ..StatusReport::default() };
        assert_eq!(inferred(&view), short, "two of three are left");
        set(&mut view, 1003, false);
        assert_eq!(inferred(&view), StatusReport::default(), "an offline node leads nothing");
    }
}
