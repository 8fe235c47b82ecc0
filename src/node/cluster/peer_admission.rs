//! Peer admission and disk position exchange for link handshakes, backed by the control plane.

use std::sync::Arc;

use jindou_cluster::control::{
    ControlShared, DiskPositions,
    admission::{AdmissionError, PeerHello, admit},
    layout::Negotiation,
};
use jindou_core::model::id::NodeId;
use jindou_net::link::{Gatekeeper, HelloInfo, LinkRejection, Purpose, RejectionCode};

use super::peer_secret::PeerSecret;
use crate::node::health::NodeHealth;

/// Shared by all shards of the node.
pub(super) struct PeerAdmission {
    pub(super) common: Arc<ControlShared>,
    pub(super) positions: Arc<DiskPositions>,
    pub(super) health: Arc<NodeHealth>,
    pub(super) negotiation: Arc<Negotiation>,
    pub(super) secret: Arc<PeerSecret>,
}

impl Gatekeeper for PeerAdmission {
    fn admit(&self, hello: &HelloInfo) -> Result<(), LinkRejection> {
        if self.health.is_disk_stalled() {
            let text = format!("the disk of node {} is stalled", self.common.settings.node.0);
            return Err(LinkRejection::new(RejectionCode::Later, text));
        }
        let caller = PeerHello {
            node: hello.node,
            cluster_id: hello.cluster_id,
            is_authenticated: hello.is_proven,
            is_peer: hello.purpose == Purpose::Bundle,
            seen: hello.disks.other,
        };
        let ControlShared { settings, metadata, .. } = &*self.common;
        metadata
            .read(|metadata| admit(settings, metadata, &self.positions, &caller))
            .map_err(to_link_rejection)
    }

    fn on_authenticated(&self, node: NodeId, uses_previous_secret: bool) {
        self.secret.on_authenticated(node, uses_previous_secret);
    }

    fn history(&self) -> Vec<u8> {
        self.common.history(&self.positions)
    }

    fn merge_history(&self, node: NodeId, history: &[u8]) -> Result<(), LinkRejection> {
        self.common.merge_history(&self.positions, node, history).map_err(to_link_rejection)
    }

    fn content_epoch(&self) -> u64 {
        self.common.metadata.content_epoch()
    }

    fn run(&self) -> [u64; 2] {
        self.positions.run()
    }

    fn on_dialled_as_member(&self, node: NodeId, cluster_id: u64) {
        self.common.set_claimed_by(node, cluster_id);
    }

    fn on_group_count_mismatch(&self, raft_group_count: u16, is_fixed: bool) {
        if let Some(count) = self.negotiation.classify(raft_group_count, is_fixed) {
            self.common.observe_group_count(count);
        }
    }

    fn disk_position(&self) -> u64 {
        self.positions.own()
    }

    fn peer_disk_position(&self, node: NodeId) -> u64 {
        self.positions.peer_position(node)
    }

    fn on_disk_position(&self, node: NodeId, at: u64, run: [u64; 2]) {
        self.secret.on_heartbeat(node);
        self.positions.observe(node, at);
        self.positions.observe_run(node, run, at);
    }
}

fn to_link_rejection(rejected: AdmissionError) -> LinkRejection {
    match rejected {
        AdmissionError::Retry(text) => LinkRejection::new(RejectionCode::Later, text),
        AdmissionError::Denied(text) => LinkRejection::new(RejectionCode::NotMember, text),
        AdmissionError::Forked(text) => LinkRejection::new(RejectionCode::Cluster, text),
    }
}
