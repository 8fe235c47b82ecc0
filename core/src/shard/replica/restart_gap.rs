//! Detects entries that only this node had applied before it restarted (G8). Followers apply later
//! than their leader, so they cannot return its last messages, and it does not replay them.
//!
//! The gap matters only if this node is the next leader. Any other applies those entries first, and
//! redelivers their messages.
//!
//! Only held and mixed clusters need this. Delete after 0.5.0, with `buffer_sharing`.

use super::Replicas;
use crate::{
    model::id::{NodeId, RaftGroupId, ShardAddr, ShardId},
    peer::envelope::Envelope,
    shard::{METADATA_GROUP, context::Context},
};

/// The entries of a Raft group whose messages may be in no redelivery buffer.
#[derive(Clone, Copy, Debug)]
pub(super) enum RestartGap {
    /// This replica has applied `first..=last`, and none that reported has. The range may be empty.
    Entries { first: u64, last: u64 },
    /// The group has had a leader since this node started, so reports are ignored.
    Settled,
}

impl Replicas {
    /// Tells a node that may have restarted where [`Self::share_undelivered`] ends.
    pub(crate) fn report_applied(&self, ctx: &mut Context, node: NodeId) {
        let Some(peer) = ctx.routing.peer(node) else { return };
        for (raft_group, state) in self.untracked().filter(|(id, _)| *id != METADATA_GROUP) {
            let to = ShardAddr { node, shard: ShardId::of(raft_group, peer.shard_count) };
            let first = state.redelivery.first_since(peer.since_ms).unwrap_or(state.applied + 1);
            ctx.send_to(to, Envelope::UndeliveredOmitted { raft_group, first, last: 0 });
        }
    }

    /// Records that another replica, which outlived this node's restart, has applied the entries
    /// before `next`.
    pub(crate) fn on_applied_report(&mut self, raft_group: RaftGroupId, next: u64) {
        let Some(state) = self.by_id.get(&raft_group) else {
            return;
        };
        let reported = RestartGap::Entries { first: next, last: state.applied };
        let gap = self.restart_gaps.entry(raft_group).or_insert(reported);
        if let RestartGap::Entries { first, .. } = gap {
            *first = next.max(*first);
        }
    }

    /// Records that a Raft group has a leader. Returns whether there was a gap until now.
    pub(crate) fn settle_restart_gap(&mut self, raft_group: RaftGroupId) -> bool {
        let gap = self.restart_gaps.insert(raft_group, RestartGap::Settled);
        matches!(gap, Some(RestartGap::Entries { first, last }) if first <= last)
    }
}
