//! Keeps the output of all connections within the shard's limit.
//!
//! | Output above | Response |
//! |---|---|
//! | an eighth of the limit | any unfinished send counts as a backlog, so rooms skip and groups slow down sooner |
//! | a quarter of it | the progress of readers is sampled |
//! | half of it | fan-out is suspended, and stalled readers are disconnected, largest backlog first |
//! | the limit | a large write disconnects a client whose previous send is still in flight |
//! | twice the limit | a large write disconnects any client |
//!
//! Progress is what the client's TCP has acknowledged.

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
/// The same for a backlog within the fair size. TCP reopens a window in steps that may exceed it.
const FAIR_STALL_MS: u64 = 5_000;
const PROGRESS_DIVISOR: usize = 8;
/// Connections sampled, and disconnected, per check. Each costs a system call.
const SAMPLE_COUNT_MAX: usize = 2_048;
const EVICT_COUNT_MAX: usize = 512;

/// The readers with the largest backlogs at the last check.
#[derive(Default)]
pub(super) struct Watchlist {
    check_at_ms: u64,
    /// Whether fan-out has been suspended since.
    was_congested: bool,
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
    /// The event for the state machine, if a connection has become backlogged or has caught up.
    pub(crate) fn backlog_change(&mut self, id: ConnId) -> Option<Event> {
        let is_scarce = self.output_size > self.settings.output_total_size_max / 8;
        let conn = self.get(id).filter(|conn| conn.phase == Phase::Open)?;
        let is_backlogged =
            conn.backlog_size() > BACKLOGGED_SIZE || (is_scarce && conn.sending_size > 0);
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

    /// Disconnects stalled readers if they hold up fan-out. Returns those that the machine considers open.
    pub(crate) fn evict_stalled(&mut self, now_ms: u64) -> Vec<ConnId> {
        let mut evicted = Vec::new();
        if self.excess_size() == 0 && !self.watchlist.targets.is_empty() {
            // They would be overdue at the start of the next burst.
            self.watchlist.targets.clear();
        }
        self.watchlist.was_congested |= self.is_congested();
        if self.eviction_deadline().is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return evicted;
        }
        self.watchlist.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let was_congested = std::mem::take(&mut self.watchlist.was_congested);
        let mut excess_size = if was_congested { self.excess_size() } else { 0 };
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
            let is_fair = size <= self.settings.output_fair_size;
            let target = unmet.unwrap_or(Target {
                acked_size: acked_size + size.div_ceil(PROGRESS_DIVISOR) as u64,
                deadline_ms: now_ms + if is_fair { FAIR_STALL_MS } else { STALL_MS },
            });
            if target.deadline_ms <= now_ms {
                stalled.push(id);
            }
            self.watchlist.targets.insert(id, target);
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        net::{TcpListener, TcpStream},
        sync::Arc,
    };

    use jindou_core::model::id::ShardId;

    use super::*;
    use crate::{
        admission::Admission,
        runtime::{probe::DriverKind, rt, uring_size::UringSize},
    };

    /// Whether a send that never progresses counts as a backlog, and when it is evicted.
    fn stall(size: usize, output_total_size_max: usize) -> (bool, Option<u64>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, peer) = listener.accept().unwrap();
        let permit = Admission::new(0, 0).admit(&stream, peer.ip()).unwrap();
        rt::build(DriverKind::Epoll, UringSize::default()).unwrap().block_on(async {
            let settings = NetSettings { output_total_size_max, ..NetSettings::default() };
            let mut conns = ConnTable::new(ShardId(0), settings, Arc::default());
            let (_read, write) = rt::split(monoio::net::TcpStream::from_std(stream).unwrap());
            let (id, mut sends) = (conns.insert(write, permit, None, 0).unwrap(), Vec::new());
            conns.write(id, &vec![0; size]);
            conns.flush(|send| sends.push(send));
            let is_backlogged = conns.backlog_change(id).is_some();
            (is_backlogged, (0..20_000).find(|now_ms| conns.evict_stalled(*now_ms) == [id]))
        })
    }

    #[test]
    fn backlogs_are_reported_early_and_evicted_only_if_they_hold_up_fan_out() {
        assert_eq!(stall(1_000, 8_000), (false, None));
        assert_eq!(stall(1_001, 8_000), (true, None));
        assert_eq!(stall(4_001, 8_000), (true, Some(5_000)));
        assert_eq!(stall(400_000, 800_000), (true, None));
        assert_eq!(stall(400_001, 800_000), (true, Some(1_000)));
    }
}
