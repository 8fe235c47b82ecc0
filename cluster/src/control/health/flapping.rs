//! Detects that this node keeps losing its links, in outages that are too short to count singly.
//!
//! The rounds of probes cannot see this: a link can fail and recover within one round, and each
//! shard has its own links, of which a short outage breaks only some.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use jindou_core::model::id::NodeId;

use super::SETTLE_MS;

/// Shards that keep up notice an outage within this time of each other.
const SAME_OUTAGE_MS: u64 = 1_000;
/// Outages that are further apart are unrelated.
pub(super) const REPEAT_MS: u64 = 10_000;

#[derive(Debug)]
struct Outage {
    start_ms: u64,
    is_repeated: bool,
}

/// The last outage of the links to each peer, on any shard. Times are `Now::mono_ms`.
#[derive(Debug, Default)]
pub(in crate::control) struct LinkOutages(Mutex<BTreeMap<NodeId, Outage>>);

impl LinkOutages {
    pub(in crate::control) fn record(&self, peer: NodeId, now_ms: u64) {
        let mut outages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        outages.retain(|_, outage| now_ms < outage.start_ms + REPEAT_MS);
        let last_ms = outages.get(&peer).map(|outage| outage.start_ms);
        if last_ms.is_none_or(|last_ms| now_ms >= last_ms + SAME_OUTAGE_MS) {
            outages.insert(peer, Outage { start_ms: now_ms, is_repeated: last_ms.is_some() });
        }
    }

    /// The outages of a peer that has restarted say nothing about this node's links.
    pub(in crate::control) fn forget(&self, peer: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&peer);
    }

    /// Whether the links to more peers flap than are up and stable. Otherwise the fault is theirs.
    pub(super) fn is_flapping(&self, peers: &[(NodeId, bool)], now_ms: u64) -> bool {
        let outages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let flaps = |peer: &NodeId| {
            let outage = outages.get(peer);
            outage.is_some_and(|outage| outage.is_repeated && now_ms < outage.start_ms + SETTLE_MS)
        };
        let start_ms = |peer: &NodeId| outages.get(peer).map_or(0, |outage| outage.start_ms);
        let flapping = peers.iter().filter(|(peer, _)| flaps(peer));
        let last_ms = flapping.clone().map(|(peer, _)| start_ms(peer)).max().unwrap_or(0);
        // A peer that stopped only afterwards, as in a rolling restart, was stable during the flaps.
        let stable = peers.iter().filter(|(peer, is_up)| {
            !flaps(peer) && (*is_up || start_ms(peer) >= last_ms + SAME_OUTAGE_MS)
        });
        flapping.count() > stable.count()
    }
}
