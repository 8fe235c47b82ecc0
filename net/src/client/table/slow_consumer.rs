//! Keeps the output of all connections within the shard's limit.
//!
//! | Output above | Response |
//! |---|---|
//! | a quarter of the limit | stalled readers are disconnected, largest backlog first |
//! | half of it | the state machine suspends fan-out |
//! | the limit | a large write disconnects a client whose previous send is still in flight |
//! | twice the limit | a large write disconnects any client |
//!
//! Progress is what the client's TCP has acknowledged. It is sampled only above the first level.

use std::cmp::Reverse;

use jindou_core::{
    effect::{BACKLOGGED_SIZE, Event},
    model::id::ConnId,
    util::map::Map,
};

use super::{Conn, ConnTable, Phase};
use crate::{settings::NetSettings, sys};

const CHECK_INTERVAL_MS: u64 = 250;
/// A reader is stalled if it takes less than one part in [`PROGRESS_DIVISOR`] of its backlog in this time.
const STALL_MS: u64 = 1_000;
const PROGRESS_DIVISOR: usize = 8;
/// Connections sampled, and disconnected, per check. Each costs a system call.
const SAMPLE_COUNT_MAX: usize = 2_048;
const EVICT_COUNT_MAX: usize = 512;

/// The readers with the largest backlogs at the last check.
#[derive(Default)]
pub(super) struct Watchlist {
    check_at_ms: u64,
    targets: Map<ConnId, Target>,
}

/// The total that a reader must have acknowledged by a deadline.
struct Target {
    acked_size: u64,
    deadline_ms: u64,
}

impl Conn {
    fn backlog_size(&self) -> usize {
        self.sending_size + self.output.len()
    }

    /// Whether `size` more bytes may be queued while the shard holds `total_size`.
    pub(super) fn accepts(&self, size: usize, total_size: usize, settings: &NetSettings) -> bool {
        let factor = if self.sending_size > 0 { 1 } else { 2 };
        self.backlog_size() + size <= settings.output_size_max
            && (self.output.len() + size <= settings.output_fair_size
                || total_size + size <= settings.output_total_size_max.saturating_mul(factor))
    }
}

impl ConnTable {
    /// The event for the state machine, if a connection's output has crossed [`BACKLOGGED_SIZE`].
    pub(crate) fn backlog_change(&mut self, id: ConnId) -> Option<Event> {
        let conn = self.get(id).filter(|conn| conn.phase == Phase::Open)?;
        let is_backlogged = conn.backlog_size() > BACKLOGGED_SIZE;
        (std::mem::replace(&mut conn.is_backlogged, is_backlogged) != is_backlogged)
            .then_some(Event::Backlogged { conn: id, is_backlogged })
    }

    /// Whether fan-out should wait.
    pub(crate) fn is_congested(&self) -> bool {
        self.output_size > self.settings.output_total_size_max / 2
    }

    fn excess_size(&self) -> usize {
        self.output_size.saturating_sub(self.settings.output_total_size_max / 4)
    }

    /// When [`ConnTable::evict_stalled`] has work.
    pub(super) fn eviction_deadline(&self) -> Option<u64> {
        (self.excess_size() > 0).then_some(self.watchlist.check_at_ms)
    }

    /// Disconnects stalled readers if output is high. Returns those that the machine considers open.
    pub(crate) fn evict_stalled(&mut self, now_ms: u64) -> Vec<ConnId> {
        let mut evicted = Vec::new();
        if self.excess_size() == 0 && !self.watchlist.targets.is_empty() {
            // They would be overdue at the start of the next burst.
            self.watchlist.targets.clear();
        }
        if self.eviction_deadline().is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return evicted;
        }
        self.watchlist.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let mut excess_size = self.excess_size();
        for id in self.find_stalled(now_ms).into_iter().take(EVICT_COUNT_MAX) {
            let Some(conn) = self.get(id).filter(|_| excess_size > 0) else { break };
            excess_size = excess_size.saturating_sub(conn.backlog_size());
            if conn.phase == Phase::Open && conn.is_announced() {
                evicted.push(id);
            }
            self.counters.closed_slow.add(1);
            self.kill(id);
        }
        evicted
    }

    /// Updates the watchlist. Returns the readers that missed their target, largest backlog first.
    fn find_stalled(&mut self, now_ms: u64) -> Vec<ConnId> {
        let slots = self.slab.iter().zip(0..);
        let mut backlogs: Vec<_> = slots
            .filter_map(|(slot, number)| {
                let conn = slot.conn.as_deref()?;
                let id = ConnId::new(self.shard, number, slot.generation);
                let is_sending = conn.sending_size > 0 && conn.phase != Phase::Dead;
                is_sending.then_some((conn.backlog_size(), id, &conn.socket))
            })
            .collect();
        backlogs.sort_by_key(|(size, ..)| Reverse(*size));
        let mut previous = std::mem::take(&mut self.watchlist.targets);
        let mut stalled = Vec::new();
        for (size, id, socket) in backlogs.into_iter().take(SAMPLE_COUNT_MAX) {
            let acked_size = sys::acked_size(socket);
            let unmet = previous.swap_remove(&id).filter(|target| acked_size < target.acked_size);
            let target = unmet.unwrap_or(Target {
                acked_size: acked_size + size.div_ceil(PROGRESS_DIVISOR) as u64,
                deadline_ms: now_ms + STALL_MS,
            });
            if target.deadline_ms <= now_ms {
                stalled.push(id);
            }
            self.watchlist.targets.insert(id, target);
        }
        stalled
    }
}
