//! The network between hosts: latency, packet loss and partitions.

use std::{cell::RefCell, collections::BTreeMap};

use jindou_core::model::id::NodeId;

use crate::runtime::SimRng;

const MILLISECOND: u64 = 1_000_000;
/// The range of simulated TCP retransmission delays.
const RESEND_MIN_NS: u64 = 200 * MILLISECOND;
const RESEND_MAX_NS: u64 = 1_600 * MILLISECOND;

/// One direction between two hosts.
#[derive(Clone, Copy, Debug)]
pub struct NetworkPath {
    /// All packets are dropped.
    pub is_partitioned: bool,
    /// Minimum latency.
    pub min_us: u64,
    /// Maximum latency.
    pub max_us: u64,
    /// Packet loss. A lost packet delays its data and everything after it.
    pub loss_percent: u64,
}

impl Default for NetworkPath {
    fn default() -> Self {
        Self { is_partitioned: false, min_us: 30, max_us: 400, loss_percent: 0 }
    }
}

/// All paths between nodes. Clients are unaffected and can reach every running host.
pub struct Fabric {
    all: RefCell<BTreeMap<(NodeId, NodeId), NetworkPath>>,
    /// Until when each direction is transmitting, if bandwidth is bounded.
    busy_ns: RefCell<BTreeMap<(NodeId, NodeId), u64>>,
    rng: RefCell<SimRng>,
}

impl Fabric {
    /// Creates a healthy network.
    pub fn new(rng: SimRng) -> Self {
        Self { all: RefCell::default(), busy_ns: RefCell::default(), rng: RefCell::new(rng) }
    }

    /// Changes one direction.
    pub fn set(&self, from: NodeId, to: NodeId, wire: NetworkPath) {
        self.all.borrow_mut().insert((from, to), wire);
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.all.borrow_mut().clear();
    }

    fn path(&self, from: NodeId, to: NodeId) -> NetworkPath {
        self.all.borrow().get(&(from, to)).copied().unwrap_or_default()
    }

    /// How long the next packet takes.
    pub fn delay_ns(&self, from: NodeId, to: NodeId) -> u64 {
        let wire = self.path(from, to);
        let mut rng = self.rng.borrow_mut();
        let latency_ns = rng.between(wire.min_us, wire.max_us) * 1_000;
        let is_lost = wire.loss_percent > 0 && rng.chance(wire.loss_percent);
        latency_ns + if is_lost { RESEND_MIN_NS } else { 0 }
    }

    /// Reserves one direction for a transmission, after those reserved before. Returns when it ends.
    pub fn reserve(&self, from: NodeId, to: NodeId, now_ns: u64, duration_ns: u64) -> u64 {
        let mut all = self.busy_ns.borrow_mut();
        let busy_ns = all.entry((from, to)).or_default();
        *busy_ns = now_ns.max(*busy_ns) + duration_ns;
        *busy_ns
    }

    /// Returns the retransmission delay if the path is partitioned.
    pub fn stall_ns(&self, from: NodeId, to: NodeId) -> Option<u64> {
        let is_cut = self.path(from, to).is_partitioned;
        is_cut.then(|| self.rng.borrow_mut().between(RESEND_MIN_NS, RESEND_MAX_NS))
    }
}
