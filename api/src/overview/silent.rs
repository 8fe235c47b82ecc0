//! Infers slot status for nodes that are reachable but send no status report, such as older
//! releases during an upgrade.

use std::collections::BTreeSet;

use jindou_core::id::NodeId;

use super::{Status, Statuses};
use crate::{api::Api, cluster::ClusterView};

/// The combined status of those nodes' slots; `None` if there are none or no cluster view is
/// available.
pub(super) async fn status(api: &Api, told: &Statuses) -> Option<Status> {
    let reached = told.values().flat_map(|status| &status.peers).filter(|peer| peer.is_up);
    let silent: BTreeSet<NodeId> =
        reached.map(|peer| peer.id).filter(|id| !told.contains_key(id)).map(NodeId).collect();
    if silent.is_empty() {
        return None;
    }
    let view = api.node.cluster().await.ok()?;
    Some(of_slots(&view, &silent))
}

fn of_slots(view: &ClusterView, leaders: &BTreeSet<NodeId>) -> Status {
    let mut status = Status::default();
    for (_, slot) in view.numbered() {
        if !slot.leader.is_some_and(|leader| leaders.contains(&leader) && view.is_online(leader)) {
            continue;
        }
        let lives = |voter: &&NodeId| view.is_in_sync(slot, **voter);
        let live: Vec<u64> = slot.voters.iter().filter(lives).map(|voter| voter.0).collect();
        status.led += u64::from(!slot.is_stalled);
        status.short += u64::from(view.is_degraded(slot));
        status.moving += u64::from(slot.changing || !slot.learners.is_empty());
        if slot.voters.len() == 1 {
            status.alone.extend(live);
        } else if live.len() <= slot.voters.len() / 2 + 1 {
            status.needed.extend(live);
        }
    }
    status
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::cluster::tests::three;

    /// The inferred status of node 1003, which leads one of three slots.
    fn told_for(view: &ClusterView) -> Status {
        of_slots(view, &[NodeId(1003)].into())
    }

    #[test]
    fn slots_count_as_if_their_leader_had_told() {
        let mut view = three();
        assert_eq!(told_for(&view), Status { led: 1, ..Status::default() });
        let set = |view: &mut ClusterView, id: u64, online: bool| {
            view.nodes.iter_mut().find(|node| node.id.0 == id).unwrap().online = online;
        };
        set(&mut view, 1001, false);
        let needed = vec![1003, 1002];
        let short = Status { led: 1, short: 1, needed, ..Status::default() };
        assert_eq!(told_for(&view), short, "two of three are left");
        set(&mut view, 1003, false);
        assert_eq!(told_for(&view), Status::default(), "an offline node leads nothing");
    }
}
