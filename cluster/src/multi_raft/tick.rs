//! Drives the groups from link events and timer ticks.

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::NodeId;

use crate::{
    adapter::runtime::spawn,
    group::Group,
    multi_raft::{Groups, liveness::millis},
};

/// The interval between calls to [`Groups::tick`] when nothing is due. It equals the ping interval,
/// so that an idle shard wakes once for both.
const TICK_MS: u64 = 150;

impl Groups {
    /// Records a ping from any shard of a node. For the next [`crate::Options::promise_ms`], this
    /// shard does not vote to replace leaders on that node. `now_ms` is the owner's monotonic
    /// clock.
    pub fn on_ping(&self, from: NodeId, now_ms: u64) {
        self.0.liveness.sync_clock(now_ms);
        self.0.liveness.on_ping(from.0);
    }

    /// Records that every shard of a node that shares groups with this shard has acknowledged a
    /// ping sent at or after `sent_ms` (local monotonic clock). Leases depend on this, so pass the
    /// oldest value among those links.
    pub fn on_ping_ack(&self, node: NodeId, sent_ms: u64) {
        if self.0.liveness.on_ping_ack(node.0, sent_ms) {
            self.heartbeat_peer(node);
        }
        self.0.registry.all().iter().for_each(|group| group.renew_lease());
    }

    /// The links to a node came up or went down.
    pub fn set_peer_up(&self, node: NodeId, up: bool) {
        self.0.liveness.set_up(node.0, up);
        if up {
            self.heartbeat_peer(node);
        }
    }

    /// Records that a node connected with a new incarnation; call it before
    /// [`Groups::set_peer_up`]. The node is alive but has lost all leadership, and without this
    /// call its followers would keep waiting for it.
    pub fn on_peer_restart(&self, node: NodeId) {
        for group in self.0.registry.all() {
            group.on_peer_restart(node.0);
        }
    }

    /// Sends a heartbeat in each locally led group that has a replica on the node.
    fn heartbeat_peer(&self, node: NodeId) {
        for group in self.0.registry.all() {
            if group.is_leader() && group.has_member(node.0) {
                group.heartbeat_peer(node.0);
            }
        }
    }

    /// Drives elections, leases, post-commit heartbeats and log retention.
    /// Returns the deadline for the next call, or `u64::MAX` if this node is the sole voter of all
    /// its groups. Times are milliseconds of the owner's monotonic clock.
    pub fn tick(&self, now_ms: u64) -> u64 {
        let liveness = &self.0.liveness;
        liveness.sync_clock(now_ms);
        if let Some(wal) = &self.0.storage.wal {
            wal.poll_wipe();
        }
        let mut due_ms = u64::MAX;
        let groups: Vec<Rc<Group>> = self.0.registry.all();
        self.compact_if_due(&groups, now_ms);
        for group in &groups {
            if group.is_removed() {
                self.close_removed(group);
                continue;
            }
            group.observe_progress(now_ms);
            if group.is_sole_voter() || !group.is_running() {
                continue;
            }
            let due = group.tick().map_or(u64::MAX, |at| liveness.ms_at(at));
            due_ms = due_ms.min(due.max(now_ms + 1)).min(now_ms + TICK_MS);
            group.renew_lease();
        }
        due_ms
    }

    /// Keeps the rebalancer from moving leadership here for a while. The replicas still vote, and may win elections.
    pub fn avoid_leading(&self, duration: Duration) {
        self.0.eligibility.avoid_until(self.0.liveness.now_ms() + millis(duration));
    }

    /// Closes a replica that its leader has removed.
    fn close_removed(&self, group: &Rc<Group>) {
        let (groups, raft_group) = (self.clone(), group.shared.raft_group);
        tracing::info!(raft_group = raft_group.0, "replica removed from this node");
        spawn(async move { groups.close(raft_group).await });
    }
}
