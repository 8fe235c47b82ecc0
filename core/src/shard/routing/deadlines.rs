//! Deadlines for the requests that a delay would turn against a later one, such as an addition that
//! undoes the removal after it (G9).
//!
//! A deadline is given in the leader's monotonic time, so wall clocks do not matter. A leader rejects
//! a request whose deadline has passed, and returns its time. A requester that is still waiting then
//! knows a lower bound of that clock, and tries again.

use std::sync::Arc;

use super::Context;
use crate::{
    model::id::NodeId,
    peer::envelope::{ShardRequest, TimedRequest},
    release::format,
};

/// A request expires this fraction of the timeout before its caller gives up.
const MARGIN_DIVISOR: u64 = 20;
/// A reading is used for this many timeouts. The margin then covers a drift of 0.5%.
const READING_TIMEOUTS: u64 = 10;

/// A peer's `Now::mono_ms`, and this node's when that arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    peer_ms: u64,
    local_ms: u64,
}

impl Context {
    /// The last time at which a leader may accept a request that times out at `timeout_ms`.
    pub(super) fn accept_until_ms(&self, timeout_ms: u64) -> u64 {
        timeout_ms.saturating_sub(self.settings.request_ms / MARGIN_DIVISOR)
    }

    /// Adds a deadline to a request for `node`, if it needs one.
    pub(super) fn with_deadline(
        &self,
        request: Arc<ShardRequest>,
        node: NodeId,
        timeout_ms: u64,
    ) -> Arc<ShardRequest> {
        let ShardRequest::Api(inner) = &*request else { return request };
        let is_local = node == self.settings.node;
        if !inner.is_harmful_if_late() || !(is_local || self.format >= format::RELEASE_0_6) {
            return request;
        }
        let until_ms = self.accept_until_ms(timeout_ms);
        let deadline_ms = if is_local {
            until_ms
        } else if let Some(reading) = self.recent_reading(node) {
            reading.peer_ms.saturating_add(until_ms).saturating_sub(reading.local_ms)
        } else {
            // This deadline has passed on any clock, so the leader responds with its time.
            0
        };
        let timed = TimedRequest { request: inner.clone(), deadline_ms };
        Arc::new(ShardRequest::Timed(Box::new(timed)))
    }

    /// The last reading of a peer's clock, unless that clock may have drifted too far since.
    fn recent_reading(&self, node: NodeId) -> Option<ClockReading> {
        let reading = self.routing.peer(node)?.clock?;
        let age_max_ms = READING_TIMEOUTS * self.settings.request_ms;
        (self.now.mono_ms < reading.local_ms + age_max_ms).then_some(reading)
    }

    pub(super) fn on_clock_read(&mut self, node: NodeId, peer_ms: u64) {
        if let Some(peer) = self.routing.peers.get_mut(&node) {
            peer.clock = Some(ClockReading { peer_ms, local_ms: self.now.mono_ms });
        }
    }
}
