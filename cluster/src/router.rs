//! This node's leader table, used for forwarding and /health. All shards share it, and each updates
//! the entries of its own groups.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use jindou_core::model::id::{NodeId, RaftGroupId, ShardId};

use crate::types::{GroupId, METADATA_GROUP};

/// Leaders by group. Entries may be stale; a node that no longer leads rejects the request.
#[derive(Clone, Debug)]
pub struct Router {
    node: NodeId,
    shard_count: u16,
    /// By group ID, according to the local replica; 0 if there is no replica or it knows no leader.
    leaders: Arc<[AtomicU64]>,
    /// By group ID, according to other nodes.
    learned: Arc<[AtomicU64]>,
    /// By group ID; 1 if this node is the serving leader or follows a known one.
    ready: Arc<[AtomicU64]>,
}

/// The destination of a group's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// To this shard of this node.
    Local(ShardId),
    /// To another node.
    Node(NodeId),
    /// No leader is known: retry.
    Unknown,
}

impl Router {
    /// Creates an empty table for the data groups and the metadata group.
    pub fn new(node: NodeId, shard_count: u16, raft_group_count: u16) -> Self {
        let table = || (0..=raft_group_count).map(|_| AtomicU64::new(0)).collect();
        Self { node, shard_count, leaders: table(), learned: table(), ready: table() }
    }

    /// The leader's node, if one is known.
    pub fn leader(&self, raft_group: RaftGroupId) -> Option<NodeId> {
        let index = usize::from(GroupId::of(raft_group).0);
        let lookup = |table: &[AtomicU64]| {
            table
                .get(index)
                .map(|leader| leader.load(Ordering::Relaxed))
                .filter(|leader| *leader != 0)
        };
        lookup(&self.leaders).or_else(|| lookup(&self.learned)).map(NodeId)
    }

    /// Routes a group's commands.
    pub fn route(&self, raft_group: RaftGroupId) -> Route {
        match self.leader(raft_group) {
            // The metadata group runs on the first shard.
            Some(leader) if leader == self.node && raft_group == METADATA_GROUP => {
                Route::Local(ShardId(0))
            }
            Some(leader) if leader == self.node => {
                Route::Local(ShardId::of(raft_group, self.shard_count))
            }
            Some(leader) => Route::Node(leader),
            None => Route::Unknown,
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Records a leader learned from peers. It is used when there is no local replica, or the
    /// replica knows no leader because it missed its removal.
    pub fn learn(&self, raft_group: RaftGroupId, leader: Option<NodeId>) {
        if let Some(index) = self.learned.get(usize::from(GroupId::of(raft_group).0)) {
            let leader = leader.filter(|leader| *leader != self.node);
            index.store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
        }
    }

    /// The number of groups that this node serves or can route to.
    pub fn ready(&self) -> usize {
        let is_set = |flag: &AtomicU64| flag.load(Ordering::Relaxed) != 0;
        let both = self.ready.iter().zip(self.learned.iter());
        both.filter(|(ready, learned)| is_set(ready) || is_set(learned)).count()
    }

    /// The number of groups, including the metadata group.
    pub fn count(&self) -> usize {
        self.leaders.len()
    }

    pub(crate) fn set(&self, group: GroupId, leader: Option<u64>, ready: bool) {
        let index = usize::from(group.0);
        if let (Some(index), Some(flag)) = (self.leaders.get(index), self.ready.get(index)) {
            index.store(leader.unwrap_or(0), Ordering::Relaxed);
            flag.store(u64::from(ready), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_to_the_leader() {
        let router = Router::new(NodeId(7), 2, 4);
        assert_eq!(router.count(), 5);
        assert_eq!(router.route(RaftGroupId(3)), Route::Unknown);
        router.set(GroupId::of(RaftGroupId(3)), Some(7), true);
        router.set(GroupId::METADATA, Some(8), true);
        assert_eq!(router.route(RaftGroupId(3)), Route::Local(ShardId(1)));
        assert_eq!(router.route(METADATA_GROUP), Route::Node(NodeId(8)));
        router.set(GroupId::METADATA, Some(7), true);
        assert_eq!(router.route(METADATA_GROUP), Route::Local(ShardId(0)));
        assert_eq!(router.ready(), 2);
        // A removed replica knows no leader, but peers do.
        router.set(GroupId::of(RaftGroupId(1)), None, false);
        router.learn(RaftGroupId(1), Some(NodeId(9)));
        assert_eq!((router.leader(RaftGroupId(1)), router.ready()), (Some(NodeId(9)), 3));
        assert_eq!(router.leader(RaftGroupId(200)), None);
    }
}
