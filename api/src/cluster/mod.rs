//! The cluster for operators and the manager's pages: /cluster/… of nodes, slots and their
//! replicas (docs/http-api.md#cluster), and the changes of it.
//!
//! Any node answers with what it finds out itself, so nothing is forwarded and nothing can go round
//! in a circle. `view` is what the node says, `nodes` and `slots` write it as v2 does, `change`
//! judges what is asked to be changed.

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

/// What this node sees, with nodes and slots in order.
pub(crate) async fn view(api: &Api) -> Result<ClusterView, Refusal> {
    let mut view = api.node.cluster().await.map_err(Refusal::Told)?;
    view.nodes.sort_by_key(|node| node.id);
    view.slots.sort_by_key(|slot| slot.slot);
    Ok(view)
}

/// The number that a text names, and its slot.
fn slot_of<'a>(view: &'a ClusterView, text: &str) -> Result<(u16, &'a SlotView), Refusal> {
    let number = text.parse().ok();
    let found = number.and_then(|number| Some((number, view.numbering().numbered(number)?)));
    let found = found.and_then(|(number, slot)| Some((number, view.slot(slot)?)));
    found.ok_or(Refusal::Rule("slot not found"))
}

/// The member that a text names.
fn node_of<'a>(view: &'a ClusterView, text: &str) -> Result<&'a NodeView, Refusal> {
    let id = text.parse().ok().map(NodeId);
    id.and_then(|id| view.member(id)).ok_or(Refusal::Rule("node not found"))
}

/// A node id as v2 writes it: 0 for none.
fn number(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

/// Node ids as numbers.
fn numbers(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

/// For fields that v2 leaves out when they are zero.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
