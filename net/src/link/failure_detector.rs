//! Periodic pings, link timeouts and dead-peer detection.

use std::{
    rc::{Rc, Weak},
    time::Duration,
};

use jindou_core::{
    effect::{Now, PeerState},
    model::id::NodeId,
    util::timer_alignment::aligned_delay_ms,
};

use super::{Inner, peer::Bundle};

/// A tick delayed to this many periods times out no peer, because pongs may be waiting unread.
const LATE_COUNT: u64 = 3;
/// After a false positive (the same incarnation reconnects), the timeout doubles for this long.
/// Otherwise CPU-starved nodes keep resetting each other, which costs more CPU.
const STRAINED_MS: u64 = 30_000;

/// The peer's timeout, given this shard's own delay `late_ms` and the peer's last reconnect at
/// `returned_ms`.
fn silence_max_ms(timeout_ms: u64, late_ms: u64, returned_ms: Option<u64>, now_ms: u64) -> u64 {
    let is_strained = returned_ms.is_some_and(|at| now_ms <= at + STRAINED_MS);
    timeout_ms * if is_strained { 2 } else { 1 } + late_ms
}

/// Ticks for as long as the links live.
pub(crate) async fn tick(links: Weak<Inner>) {
    let start = links.upgrade().map(|inner| (inner.settings.ping_ms.max(1), inner.now_ms()));
    let Some((period_ms, mut before_ms)) = start else {
        return;
    };
    let mut delay_ms = period_ms;
    loop {
        monoio::time::sleep(Duration::from_millis(delay_ms)).await;
        let Some(inner) = links.upgrade() else {
            return;
        };
        if inner.is_stopped.get() {
            return;
        }
        let Now { mono_ms: now_ms, unix_ms, .. } = inner.handle.now();
        let late_ms = now_ms.saturating_sub(before_ms + delay_ms);
        let is_late = late_ms >= (LATE_COUNT - 1) * period_ms;
        before_ms = now_ms;
        delay_ms = aligned_delay_ms(period_ms, unix_ms);
        inner.deadlines.sweep(now_ms);
        inner.ping_all(now_ms, late_ms, is_late);
        inner.declare_dead(now_ms);
        inner.check_relay_targets();
        if !is_late {
            inner.close_idle(now_ms);
        }
    }
}

impl Inner {
    fn ping_all(self: &Rc<Self>, now_ms: u64, late_ms: u64, is_late: bool) {
        let timeout_ms = self.settings.timeout_ms;
        let peers = self.peers.borrow();
        let bundles = peers.values().filter_map(|peer| {
            let silence_max_ms = silence_max_ms(timeout_ms, late_ms, peer.returned_ms, now_ms);
            Some((peer.bundle.clone()?, silence_max_ms))
        });
        let bundles: Vec<(Rc<Bundle>, u64)> = bundles.collect();
        drop(peers);
        for (bundle, silence_max_ms) in bundles {
            let silent_ms = bundle.silent_ms(now_ms);
            if silent_ms > silence_max_ms && !is_late {
                self.reset(&bundle, &format!("no response for {silent_ms} ms"));
            } else {
                self.ping(&bundle);
            }
        }
    }

    /// Declares peers dead after `dead_ms`. Also closes their incoming links, so that they notice
    /// the outage even if only one direction failed.
    fn declare_dead(&self, now_ms: u64) {
        let mut dead: Vec<NodeId> = Vec::new();
        for (&node, peer) in self.peers.borrow_mut().iter_mut() {
            let is_down = peer.bundle.is_none() && !peer.is_dead;
            if is_down && now_ms >= peer.down_ms + self.settings.dead_ms {
                peer.is_dead = true;
                dead.push(node);
            }
        }
        for node in dead {
            self.close_incoming(node, |_| true);
            self.inbound.peer(node, PeerState::Dead);
        }
    }

    fn close_idle(&self, now_ms: u64) {
        for accepted in self.accepted.borrow().iter() {
            if accepted.is_silent(now_ms, self.settings.silence_ms) {
                self.flush_intake(accepted.node());
                accepted.close();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_extends_after_lag_or_reconnect() {
        assert_eq!(silence_max_ms(600, 0, None, 100_000), 600);
        assert_eq!(silence_max_ms(600, 140, None, 100_000), 740);
        assert_eq!(silence_max_ms(600, 0, Some(80_000), 100_000), 1_200);
        assert_eq!(silence_max_ms(600, 0, Some(60_000), 100_000), 600);
    }
}
