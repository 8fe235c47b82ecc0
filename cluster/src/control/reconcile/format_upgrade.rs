//! Decides when the cluster may switch to a newer entry format.

use jindou_core::release::PREVIOUS;

use crate::control::{metadata::Metadata, reconcile::cluster_view::ClusterView};

/// The newest entry format that all nodes can read, if all have reported and it is newer than the
/// current one.
pub(super) fn format_upgrade(metadata: &Metadata, observed: &ClusterView) -> Option<u8> {
    let formats = metadata.nodes.keys().map(|node| Some(observed.nodes.get(node)?.format));
    let format = formats.collect::<Option<Vec<u8>>>()?.into_iter().min()?;
    (format > metadata.format.max(1)).then_some(format)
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
            "writes are suspended until every member has been upgraded; start these nodes on this release, or remove them"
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
        metadata::{Member, MemberStatus},
    };

    #[test]
    fn format_is_upgraded_once_all_nodes_support_it() {
        let member = Member {
            addr: String::new(),
            api_url: String::new(),
            status: MemberStatus::Joined,
            created_at: 0,
        };
        let nodes = [1, 2, 3].map(|id| (NodeId(id), member.clone())).into();
        let mut metadata = Metadata { nodes, ..Metadata::default() };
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
        assert_eq!(format_upgrade(&metadata, &observed), Some(2));
        metadata.format = 2;
        assert_eq!(format_upgrade(&metadata, &observed), None);
    }
}
