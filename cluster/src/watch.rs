//! Drives the groups from link events and timer ticks.

use std::{rc::Rc, time::Duration};

use jindou_core::{
    effect::Event,
    id::{NodeId, SlotId},
};

use crate::{group::Group, groups::Groups, liveness::millis, runtime::spawn};

/// The interval between calls to [`Groups::tick`] when nothing is due.
const TICK_MS: u64 = 100;

impl Groups {
    /// Records a ping from any shard of a node. For the next [`crate::Options::promise_ms`], this
    /// shard does not vote to replace leaders on that node. `now_ms` is the owner's monotonic
    /// clock.
    pub fn heard(&self, from: NodeId, now_ms: u64) {
        self.0.liveness.observe(now_ms);
        self.0.liveness.heard(from.0);
    }

    /// Records that every shard of a node that shares groups with this shard has acknowledged a
    /// ping sent at or after `sent_ms` (local monotonic clock). Leases depend on this, so pass the
    /// oldest value among those links.
    pub fn peer_answered(&self, node: NodeId, sent_ms: u64) {
        if self.0.liveness.answered(node.0, sent_ms) {
            self.call_on(node);
        }
    }

    /// The links to a node came up or went down.
    pub fn peer(&self, node: NodeId, up: bool) {
        self.0.liveness.set_up(node.0, up);
        if up {
            self.call_on(node);
        }
    }

    /// Records that a node connected with a new incarnation; call it before
    /// [`Groups::set_peer_up`]. The node is alive but has lost all leadership, and without this
    /// call its followers would keep waiting for it.
    pub fn restarted(&self, node: NodeId) {
        for group in self.0.groups.borrow().values() {
            group.restarted(node.0);
        }
    }

    /// Sends a heartbeat in each locally led group that has a replica on the node.
    fn call_on(&self, node: NodeId) {
        for group in self.0.groups.borrow().values() {
            if group.is_leader() && group.has_member(node.0) {
                group.call_on(node.0);
            }
        }
    }

    /// Drives elections, leases (emitting [`Event::Leases`] on change) and post-commit heartbeats.
    /// Returns the deadline for the next call, or `u64::MAX` if this node is the sole voter of all
    /// its groups. Times are milliseconds of the owner's monotonic clock.
    pub fn tick(&self, now_ms: u64) -> u64 {
        let liveness = &self.0.liveness;
        liveness.observe(now_ms);
        let mut due_ms = u64::MAX;
        let mut leases: Vec<(SlotId, u64)> = Vec::new();
        let groups: Vec<Rc<Group>> = self.0.groups.borrow().values().cloned().collect();
        for group in &groups {
            if group.is_removed() {
                self.leave(group);
                continue;
            }
            group.observe_progress(now_ms);
            if group.is_alone() || !group.runs() {
                continue;
            }
            let due = group.pulse().map_or(u64::MAX, |at| liveness.ms_at(at));
            due_ms = due_ms.min(due.max(now_ms + 1)).min(now_ms + TICK_MS);
            let lease = group.compute_lease(liveness);
            if group.is_leading() && group.lease_ms.replace(lease) != lease {
                leases.push((group.shared.slot, lease));
            }
        }
        if !leases.is_empty() {
            (self.0.setup.sink)(Event::Leases(leases));
        }
        due_ms
    }

    /// Keeps the rebalancer from moving leadership here for a while. The replicas still vote, and may win elections.
    pub fn avoid_leading(&self, duration: Duration) {
        let liveness = &self.0.liveness;
        liveness.avoided_until_ms.set(liveness.now_ms() + millis(duration));
    }

    /// Closes a replica that its leader has removed.
    fn leave(&self, group: &Rc<Group>) {
        let (groups, slot) = (self.clone(), group.shared.slot);
        tracing::info!(raft_group = slot.0, "replica removed from this node");
        spawn(async move { groups.close(slot).await });
    }
}

impl Group {
    /// Resets the backoff for a node and sends a heartbeat.
    fn call_on(self: &Rc<Self>, node: u64) {
        let group = self.clone();
        spawn(async move {
            let raft = group.raft();
            let trigger = raft.trigger();
            let _ = trigger.reset_backoff([node]).await;
            let _ = trigger.heartbeat().await;
        });
    }
}
