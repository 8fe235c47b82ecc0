//! Decides when the cluster may switch to a newer entry format (decision 0014). The cluster first
//! commits it, then each node prepares its data directory, and then the cluster enables it.

use jindou_core::{entry::FORMAT_KEY, release::PREVIOUS};

use crate::control::{
    metadata::{Metadata, NEXT_FORMAT_KEY},
    reconcile::cluster_view::ClusterView,
};

/// The metadata key and value of the next step, which is logged. Every member must have reported,
/// even a dead one: it may run the previous release or have the hold.
pub(super) fn format_upgrade(
    metadata: &Metadata,
    observed: &ClusterView,
) -> Option<(&'static str, u8)> {
    let reports = metadata.nodes.keys().map(|node| observed.nodes.get(node));
    let reports = reports.collect::<Option<Vec<_>>>()?;
    let format = reports.iter().map(|report| report.format).min()?;
    if format > metadata.format.max(1) {
        tracing::info!(format, "all nodes support a newer entry format; enabling it");
        return Some((FORMAT_KEY, format));
    }
    let format = reports.iter().map(|report| report.vitals.readable_format).min()?;
    // A forced recovery can lose the commit after a node has acted on it.
    let is_held = reports.iter().any(|report| report.vitals.held_format.is_some())
        && reports.iter().all(|report| report.format < format);
    if is_held || format <= metadata.committed_format().max(1) {
        return None;
    }
    tracing::info!(format, "committing a newer entry format; rollback is no longer possible");
    Some((NEXT_FORMAT_KEY, format))
}

/// Shards write nothing while the format is older than the previous release's. Logs the members
/// that keep it there, whenever they differ from `reported`.
pub(super) fn warn_writes_suspended(
    metadata: &Metadata,
    observed: &ClusterView,
    reported: &mut Vec<u64>,
) {
    let is_suspended = metadata.format < PREVIOUS.entry_format;
    let absent = metadata.nodes.keys().filter(|node| !observed.nodes.contains_key(node));
    let nodes: Vec<u64> = absent.filter(|_| is_suspended).map(|node| node.0).collect();
    if !nodes.is_empty() && nodes != *reported {
        tracing::warn!(
            ?nodes,
            "writes are suspended until every member has started on this release; start these nodes, or remove them"
        );
    }
    *reported = nodes;
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::NodeId;

    use super::*;
    use crate::control::{
        NodeReport,
        message::Vitals,
        metadata::{Member, MemberStatus},
    };

    fn three_members() -> Metadata {
        let member = Member {
            addr: String::new(),
            api_url: String::new(),
            status: MemberStatus::Joined,
            created_at: 0,
        };
        let nodes = [1, 2, 3].map(|id| (NodeId(id), member.clone())).into();
        Metadata { nodes, ..Metadata::default() }
    }

    #[test]
    fn one_hold_prevents_the_commit_but_cannot_undo_it() {
        // Each node has a prepared format, a readable one and a hold.
        let step = |next_format, nodes: &[(u8, u8, Option<u8>)]| {
            let mut observed = ClusterView::default();
            for (id, &(format, readable_format, held_format)) in (1..).zip(nodes) {
                let vitals = Vitals { readable_format, held_format, ..Vitals::default() };
                observed.add(NodeId(id), NodeReport { format, vitals, ..NodeReport::default() });
            }
            format_upgrade(&Metadata { format: 9, next_format, ..three_members() }, &observed)
        };
        let (old, new, prepared) = ((9, 0, None), (9, 10, None), (10, 10, None));
        let (held, late) = ((9, 10, Some(9)), (10, 10, Some(9)));
        for blocked in [&[new, new][..], &[new, new, old], &[new, held, new]] {
            assert_eq!(step(0, blocked), None, "{blocked:?}");
        }
        assert_eq!(step(0, &[new; 3]), Some((NEXT_FORMAT_KEY, 10)));
        assert_eq!(step(0, &[prepared, held, new]), Some((NEXT_FORMAT_KEY, 10)));
        for last in [old, new, held] {
            assert_eq!(step(10, &[prepared, prepared, last]), None, "{last:?}");
        }
        assert_eq!(step(10, &[prepared, prepared, late]), Some((FORMAT_KEY, 10)));
    }

    #[test]
    fn format_is_upgraded_once_all_nodes_support_it() {
        let mut metadata = three_members();
        let mut observed = ClusterView::default();
        let report = |format| NodeReport { format, ..NodeReport::default() };
        observed.add(NodeId(1), report(3));
        observed.add(NodeId(2), report(1));
        assert_eq!(format_upgrade(&metadata, &observed), None, "node 3 has not reported");
        let mut reported = Vec::new();
        warn_writes_suspended(&metadata, &observed, &mut reported);
        assert_eq!(reported, [3]);
        let raised = Metadata { format: PREVIOUS.entry_format, ..metadata.clone() };
        warn_writes_suspended(&raised, &observed, &mut reported);
        assert!(reported.is_empty());
        observed.add(NodeId(3), report(2));
        assert_eq!(format_upgrade(&metadata, &observed), None, "node 2 supports only format 1");
        observed.add(NodeId(2), report(2));
        assert_eq!(format_upgrade(&metadata, &observed), Some((FORMAT_KEY, 2)));
        metadata.format = 2;
        assert_eq!(format_upgrade(&metadata, &observed), None);
    }
}
