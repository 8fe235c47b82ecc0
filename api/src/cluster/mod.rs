//! Cluster status and administration: the /cluster routes for nodes, slots and replicas
//! (docs/http-api.md#cluster).
//!
//! Each node responds from its own view, so HTTP requests are never forwarded and cannot loop.
//! `view` defines that view, `nodes` and `slots` render it in v2's format, and `change` validates
//! changes.

pub(crate) mod change;
pub(crate) mod channel_change;
pub(crate) mod integrity;
pub(crate) mod logs;
pub(crate) mod nodes;
pub(crate) mod slots;
mod view;

use jindou_core::id::NodeId;

#[cfg(test)]
pub(crate) mod tests;

pub use self::change::next_leader;
pub(crate) use self::change::{MigrateBody, RecoverBody, ReplaceBody};
pub use self::integrity::Verification;
pub use self::logs::{LogEntryView, LogPage, LogQuery};
pub use self::view::{
    ClusterChange, ClusterView, NodeStatus, NodeView, Recovery, ReplicaRole, ReplicaView, SlotView,
};

use crate::{api::Api, response::Refusal};

/// This node's view of the cluster, with nodes and Raft groups sorted.
pub(crate) async fn view(api: &Api) -> Result<ClusterView, Refusal> {
    let mut view = api.node.cluster().await.map_err(Refusal::Told)?;
    view.nodes.sort_by_key(|node| node.id);
    view.slots.sort_by_key(|slot| slot.slot);
    Ok(view)
}

/// Parses a slot number and finds its Raft group.
fn slot_of<'a>(view: &'a ClusterView, text: &str) -> Result<(u16, &'a SlotView), Refusal> {
    let number = text.parse().ok();
    let found = number.and_then(|number| Some((number, view.numbering().numbered(number)?)));
    let found = found.and_then(|(number, slot)| Some((number, view.slot(slot)?)));
    found.ok_or(Refusal::Rule("slot not found"))
}

/// Parses a node ID and finds the member.
fn node_of<'a>(view: &'a ClusterView, text: &str) -> Result<&'a NodeView, Refusal> {
    let id = text.parse().ok().map(NodeId);
    id.and_then(|id| view.member(id)).ok_or(Refusal::Rule("node not found"))
}

/// A node ID in v2's format: 0 for none.
fn number(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

fn numbers(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

/// For fields that v2 omits when zero.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
