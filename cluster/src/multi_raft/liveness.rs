//! A shard's view of which nodes are alive.
//!
//! Liveness is tracked per node, not per group: links exchange pings, and all groups on the shard
//! share the result.
//!
//! - A **received** ping starts a promise: for a while, this node will not vote to replace leaders
//!   on the sender.
//! - An **acknowledged** ping proves that such a promise started after it was sent. Leases are
//!   built on this.
//!
//! Promises use this node's clock and leases the leader's; only durations are compared.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use openraft::Instant as _;

use crate::adapter::runtime::Instant;

#[derive(Default)]
struct PeerLiveness {
    /// When the node's last ping arrived.
    last_ping: Option<Instant>,
    /// The links to the node are up.
    up: bool,
    /// When the last acknowledged ping was sent (milliseconds of [`Liveness::now_ms`]).
    acked_ms: Option<u64>,
    /// The start of the current streak of acknowledgements, during which the node's promise cannot
    /// have lapsed.
    since: Option<Instant>,
}

pub(crate) struct Liveness {
    /// When this node started. Earlier promises are unknown.
    pub(crate) started: Instant,
    pub(crate) promise: Duration,
    pub(crate) lease: Duration,
    /// Simultaneous readings of the owner's clock and the runtime's.
    clock: Cell<(u64, Instant)>,
    peers: RefCell<BTreeMap<u64, PeerLiveness>>,
}

impl Liveness {
    pub(crate) fn new(promise: Duration, lease: Duration) -> Self {
        let started = Instant::now();
        Self { started, promise, lease, clock: Cell::new((0, started)), peers: RefCell::default() }
    }

    /// Records a reading of the owner's clock.
    pub(crate) fn sync_clock(&self, now_ms: u64) {
        self.clock.set((now_ms, Instant::now()));
    }

    /// Estimates the owner's clock. Never ahead of it by more than the drift between the clocks.
    pub(crate) fn now_ms(&self) -> u64 {
        let (ms, at) = self.clock.get();
        ms.saturating_add(millis(at.elapsed()))
    }

    /// Converts a runtime instant to the owner's clock.
    pub(crate) fn ms_at(&self, at: Instant) -> u64 {
        let left = at.saturating_duration_since(Instant::now());
        self.now_ms().saturating_add(millis(left))
    }

    /// Records a ping from a node.
    pub(crate) fn on_ping(&self, node: u64) {
        self.peers.borrow_mut().entry(node).or_default().last_ping = Some(Instant::now());
    }

    /// When the promise to a node expires; `None` if it has never pinged.
    pub(crate) fn promised_until(&self, node: u64) -> Option<Instant> {
        self.peers.borrow().get(&node)?.last_ping.map(|last_ping| last_ping + self.promise)
    }

    /// Records the acknowledgement of a ping sent at `sent_ms`. Returns whether this starts a new
    /// streak, which invalidates the groups' knowledge of the node's votes.
    pub(crate) fn on_ping_ack(&self, node: u64, sent_ms: u64) -> bool {
        let now_ms = self.now_ms();
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(node).or_default();
        // The previous promise lasts at least until `acked_ms` plus its duration, so it has not
        // lapsed if this acknowledgement arrives earlier. Half the difference between promise and
        // lease is a margin for clock drift and late calls.
        let margin = self.promise.saturating_sub(self.lease) / 2;
        let lapses_ms = peer.acked_ms.map(|ms| ms + millis(self.promise.saturating_sub(margin)));
        let is_continuous =
            peer.since.is_some() && lapses_ms.is_some_and(|lapses| now_ms <= lapses);
        if !is_continuous {
            peer.since = Some(Instant::now());
            peer.acked_ms = Some(sent_ms);
        } else if peer.acked_ms < Some(sent_ms) {
            peer.acked_ms = Some(sent_ms);
        }
        !is_continuous
    }

    /// The start of the node's acknowledgement streak, and the send time of its last acknowledged
    /// ping.
    pub(crate) fn ack_streak(&self, node: u64) -> Option<(Instant, u64)> {
        let peers = self.peers.borrow();
        let peer = peers.get(&node)?;
        Some((peer.since?, peer.acked_ms?))
    }

    /// The links to a node came up or went down.
    pub(crate) fn set_up(&self, node: u64, up: bool) {
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(node).or_default();
        peer.up = up;
        peer.since = None;
    }

    /// Whether the node is reachable: its links are up, or it pinged recently.
    pub(crate) fn is_live(&self, node: u64) -> bool {
        let last_ping = self.promised_until(node).is_some_and(|until| Instant::now() < until);
        last_ping || self.peers.borrow().get(&node).is_some_and(|peer| peer.up)
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use openraft::AsyncRuntime as _;

    use super::*;
    use crate::Runtime;

    #[test]
    fn ack_streak_ends_on_gap_or_link_change() {
        Runtime::new(1).block_on(async {
            // A thousand times the production values, because real time passes during the test.
            let liveness = Liveness::new(Duration::from_secs(600), Duration::from_secs(450));
            liveness.sync_clock(1_000_000);
            assert!(liveness.on_ping_ack(2, 990_000));
            liveness.sync_clock(1_500_000);
            assert!(!liveness.on_ping_ack(2, 1_490_000), "the promise of 990 s still held");
            assert_eq!(liveness.ack_streak(2).map(|(_, sent)| sent), Some(1_490_000));
            liveness.sync_clock(2_020_000);
            assert!(liveness.on_ping_ack(2, 2_010_000), "after 525 s it may have lapsed");
            liveness.sync_clock(2_100_000);
            liveness.set_up(2, false);
            assert!(liveness.ack_streak(2).is_none());
            liveness.set_up(2, true);
            assert!(liveness.on_ping_ack(2, 2_090_000));
        });
    }
}
