//! Cluster status and administration: the /cluster routes for nodes, slots and replicas
//! (docs/reference/manager-api.md#cluster).
//!
//! Each node responds from its own view, so HTTP requests are never forwarded and cannot loop.
//! `view` defines that view, `nodes` and `slots` render it in v2's format, and `change` validates
//! changes.

pub(crate) mod change;
pub(crate) mod channel_change;
pub(crate) mod integrity;
pub(crate) mod metadata_keys;
pub(crate) mod nodes;
pub(crate) mod peer_query;
pub(crate) mod raft_log;
pub(crate) mod recover;
pub(crate) mod resilience;
pub(crate) mod routes;
pub(crate) mod slots;
pub(crate) mod stats;
mod view;

use jindou_core::model::id::NodeId;

use crate::{protocol::response::ApiError, state::ApiState};

#[cfg(test)]
pub(crate) mod tests;

pub use self::{
    change::next_leader,
    view::{
        ClusterChange, ClusterView, LogEntryView, LogPage, LogQuery, NodeStatus, NodeView,
        RaftGroupView, Recovery, RecoveryOptions, ReplicaRole, ReplicaView, Verification,
    },
};
pub(crate) use self::{
    change::{MigrateBody, ReplaceBody},
    recover::RecoverBody,
};

/// This node's view of the cluster, with nodes and Raft groups sorted.
pub(crate) async fn view(api: &ApiState) -> Result<ClusterView, ApiError> {
    let mut view = api.node.cluster().await.map_err(ApiError::Other)?;
    view.nodes.sort_by_key(|node| node.id);
    view.raft_groups.sort_by_key(|raft_group| raft_group.id);
    Ok(view)
}

/// Parses a slot number and finds its Raft group.
fn find_slot<'a>(view: &'a ClusterView, text: &str) -> Result<(u16, &'a RaftGroupView), ApiError> {
    let number = text.parse().ok();
    let found = number.and_then(|number| Some((number, view.layout().group_of_slot(number)?)));
    let found = found.and_then(|(number, raft_group)| Some((number, view.raft_group(raft_group)?)));
    found.ok_or(ApiError::Static("slot not found"))
}

/// Parses a node ID and finds the member.
fn find_node<'a>(view: &'a ClusterView, text: &str) -> Result<&'a NodeView, ApiError> {
    let id = text.parse().ok().map(NodeId);
    id.and_then(|id| view.member(id)).ok_or(ApiError::Static("node not found"))
}

/// A node ID in v2's format: 0 for none.
fn raw_node_id(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

fn raw_node_ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}
