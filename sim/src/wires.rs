//! The network between hosts: latency, packet loss and partitions.

use std::{cell::RefCell, collections::BTreeMap};

use jindou_core::id::NodeId;

use crate::runtime::Dice;

const MILLISECOND: u64 = 1_000_000;
/// The range of simulated TCP retransmission delays.
const RESEND_MIN_NS: u64 = 200 * MILLISECOND;
const RESEND_MAX_NS: u64 = 1_600 * MILLISECOND;

/// One direction between two hosts.
#[derive(Clone, Copy, Debug)]
pub struct Wire {
    /// All packets are dropped.
    pub is_cut: bool,
    /// Minimum latency.
    pub min_us: u64,
    /// Maximum latency.
    pub max_us: u64,
    /// Packet loss. A lost packet delays its data and everything after it.
    pub loss_percent: u64,
}

impl Default for Wire {
    fn default() -> Self {
        Self { is_cut: false, min_us: 30, max_us: 400, loss_percent: 0 }
    }
}

/// All paths between nodes. Clients are unaffected and can reach every running host.
pub struct Wires {
    all: RefCell<BTreeMap<(NodeId, NodeId), Wire>>,
    /// Until when each direction is transmitting, if bandwidth is bounded.
    busy_ns: RefCell<BTreeMap<(NodeId, NodeId), u64>>,
    dice: RefCell<Dice>,
}

impl Wires {
    /// Creates a healthy network.
    pub fn new(dice: Dice) -> Self {
        Self { all: RefCell::default(), busy_ns: RefCell::default(), dice: RefCell::new(dice) }
    }

    /// Changes one direction.
    pub fn set(&self, from: NodeId, to: NodeId, wire: Wire) {
        self.all.borrow_mut().insert((from, to), wire);
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.all.borrow_mut().clear();
    }

    fn wire(&self, from: NodeId, to: NodeId) -> Wire {
        self.all.borrow().get(&(from, to)).copied().unwrap_or_default()
    }

    /// How long the next packet takes.
    pub fn delay_ns(&self, from: NodeId, to: NodeId) -> u64 {
        let wire = self.wire(from, to);
        let mut dice = self.dice.borrow_mut();
        let way_ns = dice.between(wire.min_us, wire.max_us) * 1_000;
        let is_lost = wire.loss_percent > 0 && dice.chance(wire.loss_percent);
        way_ns + if is_lost { RESEND_MIN_NS } else { 0 }
    }

    /// Reserves one direction for a transmission, after those reserved before. Returns when it ends.
    pub fn reserve(&self, (from, to): (NodeId, NodeId), now_ns: u64, duration_ns: u64) -> u64 {
        let mut all = self.busy_ns.borrow_mut();
        let busy_ns = all.entry((from, to)).or_default();
        *busy_ns = now_ns.max(*busy_ns) + duration_ns;
        *busy_ns
    }

    /// Returns the retransmission delay if the path is partitioned.
    pub fn stall_ns(&self, from: NodeId, to: NodeId) -> Option<u64> {
        let is_cut = self.wire(from, to).is_cut;
        is_cut.then(|| self.dice.borrow_mut().between(RESEND_MIN_NS, RESEND_MAX_NS))
    }
}
