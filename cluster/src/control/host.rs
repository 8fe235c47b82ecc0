//! The control plane's interface to its node.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use jindou_core::{
    effect::{Now, ProbeResult, RemoteTarget},
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, ShardId},
    },
    release::PREVIOUS,
    request::{Reply, Request, Target},
};

use super::{
    HostError,
    message::{ControlRequest, ControlResponse, DiskReport},
    metadata::Metadata,
    recovery::disk_rollback::DiskPositions,
};
use crate::{Router, multi_raft::Groups, placement::replica_count};

/// The cluster-related part of a node's configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    pub shard_count: u16,
    pub group_count: u16,
    /// The advertised address for peer links.
    pub addr: Option<String>,
    /// The advertised API URL.
    pub api_url: String,
    /// The initial members, including this node. Empty for a single node or one that joins through
    /// a seed.
    pub members: Vec<(NodeId, String)>,
    /// A member to join through.
    pub seed: Option<(NodeId, String)>,
    /// Links use mutual TLS, so every caller has a certificate from the cluster's CA.
    pub has_peer_tls: bool,
    /// A hash of the settings that all nodes must share.
    pub fingerprint: u64,
    /// The name and a hash of each cluster-wide setting that differs from its baseline value.
    pub cluster_wide: Vec<(&'static str, u64)>,
    /// This node's failure domain, if configured.
    pub zone: Option<String>,
    /// Replicas per Raft group, if configured.
    pub replica_count: Option<usize>,
    /// The time offline after which a member's replicas are rebuilt elsewhere; `None`: never.
    pub heal_after: Option<Duration>,
    /// The newest entry format that this release can read.
    pub format: u8,
    /// Keeps the cluster in the previous release's format.
    pub has_upgrade_hold: bool,
    /// This release's version.
    pub version: String,
    /// The time of the last disk write before this start, in Unix ms by the clock at that time.
    pub written_ms: Option<i64>,
    /// Differs between a data directory and a file-level copy of it; `None` if the file system
    /// cannot distinguish them.
    pub directory_id: Option<u64>,
    /// Which of `data` and `backups` do not outlive the container or a reboot.
    pub volatile: Vec<String>,
}

impl Settings {
    /// Replicas per Raft group in a cluster of `node_count` nodes.
    pub fn replicas(&self, node_count: usize) -> usize {
        let rule = replica_count(node_count);
        self.replica_count.unwrap_or(rule).clamp(1, node_count.max(1))
    }

    /// The entry format in which this node holds the cluster.
    pub(super) fn held_format(&self) -> Option<u8> {
        self.has_upgrade_hold.then_some(PREVIOUS.entry_format)
    }

    /// Replicas per Raft group among the nodes that stay. A healed node does not raise the default.
    pub fn target_replicas(&self, metadata: &Metadata) -> usize {
        self.wanted_replicas(metadata).min(metadata.data_nodes().len().max(1))
    }

    /// The same, once a node has been removed.
    pub fn target_replicas_without(&self, metadata: &Metadata, removed: NodeId) -> usize {
        let mut nodes = metadata.data_nodes();
        nodes.retain(|node| *node != removed);
        self.wanted_replicas_among(metadata, &nodes).min(nodes.len().max(1))
    }

    /// Replicas per Raft group, if there were enough nodes.
    pub fn wanted_replicas(&self, metadata: &Metadata) -> usize {
        self.wanted_replicas_among(metadata, &metadata.data_nodes())
    }

    fn wanted_replicas_among(&self, metadata: &Metadata, nodes: &[NodeId]) -> usize {
        let living = nodes.iter().filter(|node| !metadata.is_vacated(**node));
        self.replica_count.unwrap_or_else(|| replica_count(living.count().max(3)))
    }

    /// A node's configured address.
    pub(super) fn configured_addr(&self, node: NodeId) -> Option<&String> {
        let listed = self.members.iter().chain(&self.seed);
        listed.into_iter().find(|(id, _)| *id == node).map(|(_, addr)| addr)
    }
}

/// The services that a shard provides to the control plane.
pub trait Host: 'static {
    /// The shard's Raft groups.
    fn groups(&self) -> &Groups;
    /// The leader table.
    fn router(&self) -> &Router;
    /// Disk positions, shared by all shards.
    fn positions(&self) -> &Arc<DiskPositions>;
    /// The shard's ID.
    fn shard(&self) -> ShardId;
    /// The current time.
    fn now(&self) -> Now;
    /// Generates unpredictable bytes.
    fn random_bytes(&self) -> Result<[u8; 32], HostError>;

    /// The last measurement of the disk. Unlimited by default.
    fn disk(&self) -> DiskReport {
        DiskReport { data_size: 0, room: u64::MAX }
    }

    /// The bytes that a replica has on disk, once they have been measured.
    fn group_size(&self, _raft_group: u16) -> Option<u64> {
        None
    }

    /// Starts accepting peer connections.
    fn listen(&self) -> Result<(), HostError>;
    /// Maintains links to a node at any of these addresses. An empty list closes them.
    fn set_peer(&self, node: NodeId, addresses: Vec<String>);
    /// The current peers, and whether their links are up.
    fn peers(&self) -> Vec<(NodeId, bool)>;
    /// The peers whose links have been rejected since they were last up, unless only temporarily,
    /// with the reasons.
    fn rejections(&self) -> Vec<(NodeId, String)> {
        Vec::new()
    }
    /// Whether the data directory records that this node was removed from the cluster.
    fn has_removal_marker(&self) -> bool {
        false
    }
    /// Durably creates or deletes that marker. A failure is only logged.
    fn set_removal_marker(&self, _is_removed: bool) {}
    /// Sets the cluster ID and secret used in handshakes.
    fn set_identity(&self, cluster_id: u64, secret: Option<&Bytes>);
    /// Sets the entry format that all nodes can read.
    fn set_format(&self, format: u8);
    /// The newest entry format that the data directory may contain.
    fn directory_format(&self) -> u8;
    /// Durably raises it, which locks out the previous release.
    fn raise_directory_format(&self, format: u8) -> LocalBoxFuture<'_, Result<(), HostError>>;
    /// Sets the content epoch, whose seqs a group skips before it accepts a write.
    fn set_content_epoch(&self, epoch: u64);
    /// Sets the time for retention and expiry.
    fn set_cluster_time(&self, time: ClusterTime);
    /// Sends [`jindou_core::effect::Event::Probed`] to every shard of this node.
    fn set_probe_result(&self, result: &ProbeResult);
    /// Sets the timestamp range for message IDs: [`jindou_core::effect::Event::IdRangeReserved`].
    fn set_id_times(&self, after_ms: i64, until_ms: i64);

    /// Sends a request to a shard of a member.
    fn request_member(
        &self,
        to: NodeId,
        place: RemoteTarget,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, HostError>>;
    /// Sends a request to an address, before links exist. Also returns the responder's ID.
    fn request_address(
        &self,
        addr: String,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), HostError>>;
    /// Sends a request to another shard of this node.
    fn request_shard(
        &self,
        shard: ShardId,
        request: ControlRequest,
    ) -> LocalBoxFuture<'static, ControlResponse>;
    /// Sends a request to the core.
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'static, Reply>;

    /// Passes a query from another node's API to this shard's API.
    fn report(&self, query: String) -> LocalBoxFuture<'static, Result<String, HostError>>;

    /// Restarts this empty node with another Raft group count. Called repeatedly until the restart,
    /// and never if all nodes have the same count.
    fn restart_with_group_count(&self, _raft_group_count: u16) {}

    /// Restarts this empty node if adopting a slot count gives it this [`Settings::fingerprint`].
    fn restart_with_fingerprint(&self, _fingerprint: u64) {}

    /// The names of what a restore has paused in this cluster.
    fn pauses(&self) -> Vec<String> {
        Vec::new()
    }
    /// Rejects logins on this node at once, until the metadata group ends the pause.
    fn pause_logins(&self) {}
    /// Stores the pauses of the cluster that this node is joining. It must not join after an error.
    fn adopt_pauses(&self, _names: &[String]) -> Result<(), HostError> {
        Ok(())
    }

    /// Reports to the operator what this node is waiting for; `None` clears the message.
    fn set_waiting(&self, text: Option<String>);
    /// Reports which nodes must return before writes resume; `None` clears the message.
    fn set_quorum_loss(&self, text: Option<String>);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::metadata::{Member, MemberStatus};

    #[test]
    fn removal_can_lower_the_replica_count() {
        let after_removal = |replica_count, node_count| {
            let mut metadata = Metadata::default();
            for node in (1..=node_count).map(NodeId) {
                let (addr, api_url) = Default::default();
                let member = Member { addr, api_url, status: MemberStatus::Joined, created_at: 0 };
                metadata.nodes.insert(node, member);
            }
            let settings = Settings { replica_count, ..super::super::tests::settings(1) };
            settings.target_replicas_without(&metadata, NodeId(1))
        };
        assert_eq!([2, 3, 4, 5, 6].map(|nodes| after_removal(None, nodes)), [1, 2, 3, 3, 5]);
        assert_eq!(after_removal(Some(5), 5), 4);
    }

    #[test]
    fn replica_count_is_configured_or_follows_node_count() {
        let own = super::super::tests::settings(1);
        assert_eq!([1, 3, 4, 5].map(|nodes| own.replicas(nodes)), [1, 3, 3, 5]);
        let fixed = Settings { replica_count: Some(3), ..own };
        assert_eq!([1, 5].map(|nodes| fixed.replicas(nodes)), [1, 3]);
    }
}
