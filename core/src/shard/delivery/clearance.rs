//! Keeps a multicast from reaching a session that has missed a push and is not closed yet (G8).
//!
//! A shard *clears* a node while it knows of no such session there. Multicasts to a node start only
//! if every shard has cleared it. A shard revokes its clearance ahead of the receipt for the missed
//! message, so the channel's leader has either the revocation or the message, which it repeats.

use super::Delivery;
use crate::{
    model::id::{NodeId, RaftGroupId, ShardAddr},
    peer::envelope::Envelope,
    shard::{context::Context, presence::Presence},
    util::map::Map,
};

#[derive(Debug, Default)]
pub(crate) struct Clearances {
    /// The nodes that this shard has cleared.
    own: Vec<NodeId>,
    /// The shards that are told when `own` changes, with the IDs of their requests.
    watchers: Map<ShardAddr, u64>,
    /// For each watched shard, the request's ID and the latest response.
    watched: Map<ShardAddr, (u64, Vec<NodeId>)>,
    /// The cached result of [`Self::cleared_by_all`].
    common: Option<Vec<NodeId>>,
}

impl Clearances {
    /// The nodes to which a multicast may start. Asks the shards that are not watched yet.
    pub(super) fn cleared_by_all(&mut self, ctx: &mut Context) -> &[NodeId] {
        self.common.get_or_insert_with(|| {
            if !ctx.routing.has_peers() {
                return vec![ctx.settings.node];
            }
            let (mut nodes, mut shards) = (self.own.clone(), ctx.routing.shards_alive());
            // A presence owner may be running although this node cannot reach it.
            for raft_group in (0..ctx.settings.raft_group_count).map(RaftGroupId) {
                match ctx.routing.shard_of(raft_group) {
                    None if ctx.routing.leader_of(raft_group).is_some() => nodes.clear(),
                    owner => shards.extend(owner),
                }
            }
            for shard in shards {
                let (_, cleared) = self.watched.entry(shard).or_insert_with(|| {
                    let id = ctx.next_number();
                    ctx.send_to(shard, Envelope::WatchClearance { from: ctx.me(), id });
                    (id, Vec::new())
                });
                nodes.retain(|node| cleared.contains(node));
            }
            nodes
        })
    }

    pub(crate) fn on_response(&mut self, by: ShardAddr, id: u64, nodes: Vec<NodeId>) {
        if let Some((_, cleared)) = self.watched.get_mut(&by).filter(|(own, _)| *own == id) {
            (*cleared, self.common) = (nodes, None);
        }
    }

    /// Discards the responses of shards whose revocations may be lost or late.
    pub(crate) fn discard(&mut self, is_outdated: impl Fn(ShardAddr) -> bool) {
        self.watched.retain(|shard, _| !is_outdated(*shard));
        self.on_routing_changed();
    }

    pub(crate) fn on_routing_changed(&mut self) {
        self.common = None;
    }

    /// Ends the watches in both directions. If the node has reconnected, both sides ask again.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.watchers.retain(|shard, _| shard.node != node);
        self.discard(|shard| shard.node == node);
    }

    pub(super) fn is_watched(&self) -> bool {
        !self.watchers.is_empty()
    }

    pub(super) fn revoke(&mut self, ctx: &mut Context, node: NodeId) {
        if self.own.contains(&node) {
            self.publish(ctx, self.own.iter().copied().filter(|other| *other != node).collect());
        }
    }

    fn publish(&mut self, ctx: &mut Context, nodes: Vec<NodeId>) {
        for (&to, &id) in &self.watchers {
            ctx.send_to(to, Envelope::Clearance { by: ctx.me(), id, nodes: nodes.clone() });
        }
        (self.own, self.common) = (nodes, None);
    }
}

impl Delivery {
    pub(crate) fn on_watch_clearance(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        from: ShardAddr,
        id: u64,
    ) {
        self.update_clearance(ctx, presence);
        self.clearances.watchers.insert(from, id);
        let nodes = self.clearances.own.clone();
        ctx.send_to(from, Envelope::Clearance { by: ctx.me(), id, nodes });
    }

    /// Clears the nodes that have no sessions left to close.
    pub(super) fn update_clearance(&mut self, ctx: &mut Context, presence: &Presence) {
        let is_clear = |node: &NodeId| {
            !self.missed.keys().any(|source| source.at.node == *node)
                && !self.completions.pending_closes.has_node(*node)
                && !presence.has_overlooked(ctx, *node)
        };
        let known = ctx.routing.peers().map(|(node, _)| node).chain([ctx.settings.node]);
        let nodes: Vec<NodeId> = known.filter(is_clear).collect();
        if nodes != self.clearances.own {
            self.clearances.publish(ctx, nodes);
        }
    }
}
