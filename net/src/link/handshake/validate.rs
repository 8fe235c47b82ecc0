//! Handshake fields and checks that both ends of a link share.

use jindou_core::{model::id::NodeId, release};

use crate::link::{
    Inner, LinkRejection, RejectionCode,
    hello::{DiskPositions, Endpoint, VERSION_MAX, VERSION_MIN},
};

impl Inner {
    /// This end of a link.
    pub(crate) fn local_endpoint(&self, has_secret: bool) -> Endpoint {
        Endpoint {
            node: self.settings.node,
            incarnation: self.settings.incarnation,
            shard: self.handle.shard().0,
            shard_count: self.settings.shard_count,
            raft_group_count: self.settings.raft_group_count,
            cluster_id: self.identity.cluster_id(),
            has_secret,
            nonce: self.identity.nonce(),
        }
    }

    /// This node's disk position and the last known position of `other`.
    pub(crate) fn disk_positions(&self, other: Option<NodeId>) -> DiskPositions {
        let gatekeeper = self.identity.gatekeeper();
        let other = other.map_or(0, |other| gatekeeper.peer_disk_position(other));
        DiskPositions { own: gatekeeper.disk_position(), other }
    }

    /// Rejects a peer from a different cluster.
    pub(crate) fn validate_cluster_id(
        &self,
        side: &Endpoint,
        disks: &DiskPositions,
    ) -> Result<(), LinkRejection> {
        let (own, other) = (self.identity.cluster_id(), side.cluster_id);
        if own != 0 && other != 0 && own != other {
            let message = format!(
                "node {} belongs to cluster {other:016x} ({} disk writes) and node {} to cluster {own:016x} ({} disk writes): check the peer addresses; to join one node to the other's cluster, start it with an empty data directory",
                side.node.0,
                disks.writes(),
                self.settings.node.0,
                self.disk_positions(None).writes()
            );
            return Err(LinkRejection::new(RejectionCode::Cluster, message));
        }
        Ok(())
    }

    /// Requires equal Raft group counts. A node without data adopts its peers' count.
    pub(crate) fn validate_group_count(&self, side: &Endpoint) -> Result<(), LinkRejection> {
        let (own, other) = (self.settings.raft_group_count, side.raft_group_count);
        if own != other {
            let message = format!(
                "node {} has {other} Raft groups but node {} has {own}: a node without data adopts its peer's count, and an existing cluster keeps its own; if this persists, compare their cluster.slotCount",
                side.node.0, self.settings.node.0
            );
            return Err(LinkRejection::new(RejectionCode::RaftGroupCount, message));
        }
        Ok(())
    }
}

pub(crate) fn too_old(peer: &str) -> LinkRejection {
    let previous = release::PREVIOUS.name;
    let message = format!(
        "{peer} runs a release older than {previous}, which is too old for a rolling upgrade: stop all nodes and then upgrade them, or upgrade all nodes to {previous} first"
    );
    LinkRejection::new(RejectionCode::Version, message)
}

pub(crate) fn version_mismatch(peer: NodeId, min: u8, max: u8) -> LinkRejection {
    if max < VERSION_MIN {
        return too_old(&format!("node {}", peer.0));
    }
    let message = format!(
        "link versions {min} to {max} are incompatible with {VERSION_MIN} to {VERSION_MAX}: upgrade one release at a time"
    );
    LinkRejection::new(RejectionCode::Version, message)
}

pub(crate) fn secret_mismatch(a: NodeId, b: NodeId) -> LinkRejection {
    let message = format!(
        "nodes {} and {} have different secrets: set the same WK_CLUSTER_SECRET on all nodes",
        a.0, b.0
    );
    LinkRejection::new(RejectionCode::Secret, message)
}

pub(crate) fn secret_missing(node: NodeId) -> LinkRejection {
    let message = format!(
        "node {} has no secret: set the WK_CLUSTER_SECRET that the other nodes have",
        node.0
    );
    LinkRejection::new(RejectionCode::Secret, message)
}
