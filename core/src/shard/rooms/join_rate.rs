//! Limits each connection's joins, because one small request costs the leader a ticket check and the
//! shard a whole backlog. Other connections are unaffected, so an audience can arrive at once.

use crate::{
    model::id::ConnId,
    util::map::{Map, shrink_if_sparse},
};

/// Twice the rooms that a connection may watch.
const BURST_COUNT: u64 = 32;
/// The time in which one join is earned back.
const INTERVAL_MS: u64 = 250;
/// The approximate bytes of a table's entry.
const ENTRY_SIZE: usize = 40;

/// When each recent joiner has its whole burst again.
#[derive(Debug, Default)]
pub(super) struct JoinRate(Map<ConnId, u64>);

impl JoinRate {
    /// Counts a join, unless it exceeds the limit.
    pub(super) fn try_spend(&mut self, conn: ConnId, now_ms: u64) -> bool {
        let full_ms = self.0.entry(conn).or_default();
        let next_ms = now_ms.max(*full_ms) + INTERVAL_MS;
        let is_allowed = next_ms <= now_ms + BURST_COUNT * INTERVAL_MS;
        if is_allowed {
            *full_ms = next_ms;
        }
        is_allowed
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, full_ms| *full_ms > now_ms);
        shrink_if_sparse(&mut self.0);
    }

    pub(super) fn size(&self) -> usize {
        ENTRY_SIZE * self.0.len()
    }
}
