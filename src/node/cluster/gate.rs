//! Peer admission and disk position exchange for link handshakes, backed by the control plane.

use std::sync::Arc;

use jindou_cluster::control::{
    Common, Positions,
    admission::{Caller, Refused, admit},
};
use jindou_core::id::{NodeId, Slots};
use jindou_net::link::{Gatekeeper, HelloInfo, Purpose, Refusal, RefusalCode};

use crate::node::health::NodeHealth;

/// Shared by all shards of the node.
pub(super) struct Gate {
    pub(super) common: Arc<Common>,
    pub(super) positions: Arc<Positions>,
    pub(super) health: Arc<NodeHealth>,
    pub(super) slots: Slots,
}

impl Gatekeeper for Gate {
    fn admit(&self, hello: &HelloInfo) -> Result<(), Refusal> {
        if self.health.is_disk_stalled() {
            let text = format!("the disk of node {} is stalled", self.common.settings.node.0);
            return Err(Refusal::new(RefusalCode::Later, text));
        }
        let caller = Caller {
            node: hello.node,
            cluster_id: hello.cluster_id,
            is_proven: hello.is_proven,
            is_peer: hello.purpose == Purpose::Bundle,
            seen: hello.disks.other,
        };
        let Common { settings, metadata, .. } = &*self.common;
        metadata
            .read(|metadata| admit(settings, metadata, &self.positions, &caller))
            .map_err(refusal)
    }

    fn history(&self) -> Vec<u8> {
        self.positions.history()
    }

    fn merge_history(&self, node: NodeId, history: &[u8]) -> Result<(), Refusal> {
        self.positions.merge_history(node, history).map_err(refusal)
    }

    fn run(&self) -> [u64; 2] {
        self.positions.run()
    }

    fn missed_by(&self, node: NodeId, cluster_id: u64) {
        self.common.set_missed_by(node, cluster_id);
    }

    fn see_slot_count(&self, slot_count: Option<u16>, is_fixed: bool) {
        let slot_count = slot_count.unwrap_or(self.slots.number_count);
        // Otherwise the peer has a different cluster.slotCount and is incompatible.
        if slot_count != 0 && self.slots.number_count.is_multiple_of(slot_count) {
            self.common.see_slot_count(slot_count, is_fixed);
        }
    }

    fn disk(&self) -> u64 {
        self.positions.own()
    }

    fn disk_of(&self, node: NodeId) -> u64 {
        self.positions.seen_of(node)
    }

    fn see_disk(&self, node: NodeId, at: u64, run: [u64; 2]) {
        self.positions.see(node, at);
        self.positions.see_run(node, run, at);
    }
}

fn refusal(refused: Refused) -> Refusal {
    match refused {
        Refused::Later(text) => Refusal::new(RefusalCode::Later, text),
        Refused::Stranger(text) => Refusal::new(RefusalCode::NotMember, text),
        Refused::Forked(text) => Refusal::new(RefusalCode::Cluster, text),
    }
}
