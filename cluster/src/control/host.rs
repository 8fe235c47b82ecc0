//! What the control plane needs of the node around it.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use jindou_core::{
    effect::{Now, Place},
    id::{NodeId, ShardId},
    request::{Reply, Request, Target},
};

use super::{
    message::{ControlRequest, ControlResponse},
    positions::Positions,
};
use crate::{Router, groups::Groups, placement::replica_count};

/// What of a node's configuration concerns the cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    pub shard_count: u16,
    pub slot_count: u16,
    /// Where others reach its links.
    pub addr: Option<String>,
    /// Where others reach its API.
    pub api_url: String,
    /// Members at the first start, this node included; empty: a single node, or one that joins.
    pub members: Vec<(NodeId, String)>,
    /// A member to join through.
    pub seed: Option<(NodeId, String)>,
    /// Of the settings that all nodes must share.
    pub fingerprint: u64,
    /// Copies of each slot, if fixed.
    pub replica_count: Option<usize>,
    /// The newest format of entries that this release reads.
    pub format: u8,
    /// What this release is called.
    pub version: String,
    /// When this node wrote to its disk last before it was started, in Unix ms of its clock of then.
    pub written_ms: Option<i64>,
    /// Differs between a data directory and a file-level copy of it; `None`: the file system cannot tell.
    pub directory_id: Option<u64>,
}

impl Settings {
    /// How many replicas a slot has on so many nodes.
    pub fn replicas(&self, node_count: usize) -> usize {
        let rule = replica_count(node_count);
        self.replica_count.unwrap_or(rule).clamp(1, node_count.max(1))
    }

    /// Where the configuration says that a node is.
    pub(super) fn configured_addr(&self, node: NodeId) -> Option<&String> {
        let listed = self.members.iter().chain(&self.seed);
        listed.into_iter().find(|(id, _)| *id == node).map(|(_, addr)| addr)
    }
}

/// A shard of a node, as its part of the control plane sees it.
pub trait Host: 'static {
    /// Its replicas.
    fn groups(&self) -> &Groups;
    /// Who leads what.
    fn router(&self) -> &Router;
    /// How far disks are; the same on all shards.
    fn positions(&self) -> &Arc<Positions>;
    /// Its number.
    fn shard(&self) -> ShardId;
    /// Its clocks.
    fn now(&self) -> Now;
    /// Bytes that nobody can foresee.
    fn draw(&self) -> Result<[u8; 32], String>;

    /// Lets other nodes in.
    fn listen(&self) -> Result<(), String>;
    /// Keeps links to a node at whichever of these addresses it is; none: ends them.
    fn set_peer(&self, node: NodeId, addresses: Vec<String>);
    /// Nodes that links are kept to, and whether they are up.
    fn peers(&self) -> Vec<(NodeId, bool)>;
    /// What hellos say from now on.
    fn identify(&self, cluster_id: u64, secret: Option<&Bytes>);
    /// All nodes read entries of this format.
    fn set_format(&self, format: u8);
    /// Message ids may stand for these times: [`jindou_core::effect::Event::IdTimes`].
    fn set_id_times(&self, after_ms: i64, until_ms: i64);

    /// Asks a shard of a member.
    fn ask_member(
        &self,
        to: NodeId,
        place: Place,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, String>>;
    /// Asks whoever listens at an address, before there are links. Returns who has answered.
    fn ask_address(
        &self,
        addr: String,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), String>>;
    /// Asks another shard of this node.
    fn ask_shard(
        &self,
        shard: ShardId,
        request: ControlRequest,
    ) -> LocalBoxFuture<'static, ControlResponse>;
    /// Asks the rules.
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'static, Reply>;

    /// Asks the API of this shard what another node's wants to know.
    fn report(&self, asked: String) -> LocalBoxFuture<'static, Result<String, String>>;

    /// This node has nothing yet: it ends, and begins again with so many slots. Asked for until it does. Where all nodes
    /// have the same it never is.
    fn begin_again(&self, _slot_count: u16) {}

    /// What this node waits for, for its operator; `None`: nothing any more.
    fn set_waiting(&self, text: Option<String>);
    /// What must come back before writes are taken again ([`super::outlook`]); `None`: nothing.
    fn set_missing(&self, text: Option<String>);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replica_count_is_the_configured_one_or_follows_the_nodes() {
        let own = super::super::tests::settings(1);
        assert_eq!([1, 3, 4, 5].map(|nodes| own.replicas(nodes)), [1, 3, 3, 5]);
        let fixed = Settings { replica_count: Some(3), ..own };
        assert_eq!([1, 5].map(|nodes| fixed.replicas(nodes)), [1, 3]);
    }
}
