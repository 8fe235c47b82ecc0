//! Reasons to keep leadership off a node. They never affect votes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use jindou_core::model::id::{NodeId, RaftGroupId};

/// Shared by the groups of a shard.
#[derive(Default)]
pub(crate) struct Eligibility {
    is_shutting_down: Cell<bool>,
    is_replication_paused: Cell<bool>,
    avoided_until_ms: Cell<u64>,
    drained: RefCell<BTreeSet<NodeId>>,
    /// The replicas that lack undelivered messages, and would close sessions if they led (G8).
    delivery_gaps: RefCell<BTreeSet<RaftGroupId>>,
}

impl Eligibility {
    /// This node rejects leadership transfers from now on.
    pub(crate) fn begin_shutdown(&self) {
        self.is_shutting_down.set(true);
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.get()
    }

    pub(crate) fn set_replication_paused(&self, is_paused: bool) {
        self.is_replication_paused.set(is_paused);
    }

    pub(crate) fn is_replication_paused(&self) -> bool {
        self.is_replication_paused.get()
    }

    pub(super) fn avoid_until(&self, until_ms: u64) {
        self.avoided_until_ms.set(until_ms);
    }

    /// Whether the rebalancer should not move leadership to this node.
    pub(crate) fn is_avoided(&self, now_ms: u64) -> bool {
        self.is_shutting_down() || now_ms < self.avoided_until_ms.get()
    }

    pub(super) fn set_can_redeliver(&self, raft_group: RaftGroupId, can_redeliver: bool) {
        let mut gaps = self.delivery_gaps.borrow_mut();
        if can_redeliver {
            gaps.remove(&raft_group);
        } else {
            gaps.insert(raft_group);
        }
    }

    pub(crate) fn can_redeliver(&self, raft_group: RaftGroupId) -> bool {
        !self.delivery_gaps.borrow().contains(&raft_group)
    }

    pub(crate) fn set_drained(&self, nodes: BTreeSet<NodeId>) {
        self.drained.replace(nodes);
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.borrow().contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avoidance_expires_but_shutdown_does_not() {
        let state = Eligibility::default();
        state.avoid_until(10);
        assert!(state.is_avoided(9) && !state.is_avoided(10));
        state.begin_shutdown();
        assert!(state.is_avoided(u64::MAX));
    }
}
