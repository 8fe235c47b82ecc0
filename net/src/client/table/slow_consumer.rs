//! Keeps the output of all connections within the shard's limit.
//!
//! | Output above | Response |
//! |---|---|
//! | an eighth of the limit | any unfinished send counts as a backlog, so viewers skip sooner |
//! | half of it | the shard is congested, as long as that output keeps leaving |
//! | the limit | the connections that have waited longest are closed |
//!
//! Waiting helps only readers that make progress, so frozen ones delay nobody.

use jindou_core::{
    effect::{BACKLOGGED_SIZE, Event, Lag},
    model::id::ConnId,
    util::map::Map,
};

use super::{Conn, ConnTable, Phase, find};

/// The slowest reader that counts as [`Lag::Draining`], in bytes per second.
const DRAINING_RATE_MIN: usize = 256 << 10;
/// How long a reader counts as draining before it has shown its speed, and at most after it last has.
const READER_GRACE_US: u64 = 100_000;
const READER_CREDIT_US_MAX: u64 = 500_000;
/// Congestion lasts while the output would leave within this many seconds.
const DRAIN_SECONDS_MAX: usize = 40;
const SHARD_CREDIT_US_MAX: u64 = 50_000;
const CHECK_INTERVAL_MS: u64 = 50;
/// Connections closed per turn. Each costs a system call.
const EVICT_COUNT_MAX: usize = 512;

/// Whether output leaves at a required rate: each byte that does moves a deadline.
#[derive(Default)]
struct Progress {
    until_us: u64,
}

impl Progress {
    fn add(&mut self, size: usize, rate: usize, credit_us_max: u64, now_us: u64) {
        let earned_us = size as u64 * 1_000_000 / rate.max(1) as u64;
        self.until_us = (self.until_us.max(now_us) + earned_us).min(now_us + credit_us_max);
    }

    fn is_enough(&self, now_us: u64) -> bool {
        now_us < self.until_us
    }
}

/// The progress of sockets that have been full.
#[derive(Default)]
pub(super) struct Watchlist {
    all: Progress,
    /// The connections with over a quarter of their limit.
    readers: Map<ConnId, Progress>,
    check_at_ms: u64,
}

impl Conn {
    pub(super) fn backlog_size(&self) -> usize {
        self.sending_size + self.output.len()
    }
}

impl ConnTable {
    /// The event for the state machine, if a connection has fallen behind, changed its speed or caught up.
    pub(crate) fn lag_change(&mut self, id: ConnId, now_us: impl FnOnce() -> u64) -> Option<Event> {
        let is_scarce = self.output_size > self.settings.output_total_size_max / 8;
        let conn = find(&mut self.slab, self.shard, id).filter(|conn| conn.phase == Phase::Open)?;
        let (size, readers) = (conn.backlog_size(), &mut self.watchlist.readers);
        let lag = if size > self.settings.output_size_max / 4 {
            let now_us = now_us();
            let progress =
                readers.entry(id).or_insert(Progress { until_us: now_us + READER_GRACE_US });
            Some(if progress.is_enough(now_us) { Lag::Draining } else { Lag::Slow })
        } else {
            if conn.lag.is_some() {
                readers.swap_remove(&id);
            }
            (size > BACKLOGGED_SIZE || (is_scarce && conn.sending_size > 0)).then_some(Lag::Slow)
        };
        (std::mem::replace(&mut conn.lag, lag) != lag)
            .then_some(Event::Backlogged { conn: id, lag })
    }

    /// Records that a socket that was full has accepted more.
    pub(crate) fn on_progress(&mut self, id: ConnId, size: usize, now_us: u64) {
        let Watchlist { all, readers, check_at_ms: _ } = &mut self.watchlist;
        let rate = self.settings.output_total_size_max / 2 / DRAIN_SECONDS_MAX;
        all.add(size, rate, SHARD_CREDIT_US_MAX, now_us);
        if let Some(progress) = readers.get_mut(&id) {
            progress.add(size, DRAINING_RATE_MIN, READER_CREDIT_US_MAX, now_us);
        }
    }

    /// Whether much output waits, and waiting would reduce it.
    pub(crate) fn is_congested(&self, now_us: u64) -> bool {
        self.output_size > self.settings.output_total_size_max / 2
            && self.watchlist.all.is_enough(now_us)
    }

    /// When [`ConnTable::check_readers`] has work.
    pub(super) fn readers_deadline(&self) -> Option<u64> {
        (!self.watchlist.readers.is_empty()).then_some(self.watchlist.check_at_ms)
    }

    /// Closes connections while the output exceeds its limit, and notices readers that have stopped.
    /// Returns the events for the state machine.
    pub(crate) fn check_readers(&mut self, now_us: u64) -> Vec<Event> {
        let mut events = Vec::new();
        if self.output_size > self.settings.output_total_size_max {
            self.evict(&mut events);
        }
        let now_ms = now_us / 1_000;
        if self.readers_deadline().is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            self.watchlist.check_at_ms = now_ms + CHECK_INTERVAL_MS;
            for id in Vec::from_iter(self.watchlist.readers.keys().copied()) {
                if self.phase(id) != Phase::Open {
                    self.watchlist.readers.swap_remove(&id);
                }
                events.extend(self.lag_change(id, || now_us));
            }
        }
        events
    }

    /// Frees an eighth of the limit, so that this scan is rare.
    fn evict(&mut self, events: &mut Vec<Event>) {
        let slots = self.slab.iter().zip(0..);
        let mut backlogs: Vec<_> = slots
            .filter_map(|(slot, number)| {
                // An aborted connection is about to release its send.
                let conn = slot.conn.as_deref().filter(|conn| conn.phase != Phase::Dead)?;
                let id = ConnId::new(self.shard, number, slot.generation);
                (conn.sending_size > 0).then_some((conn.send_number, conn.backlog_size(), id))
            })
            .collect();
        let total_size: usize = backlogs.iter().map(|(_, size, _)| size).sum();
        let mut excess_size =
            total_size.saturating_sub(self.settings.output_total_size_max / 8 * 7);
        // Closing the small ones would free little.
        let size_min = total_size / backlogs.len().max(1) / 2;
        backlogs.retain(|(_, size, _)| *size >= size_min);
        backlogs.sort_unstable();
        for (_, size, id) in backlogs.into_iter().take(EVICT_COUNT_MAX) {
            let Some(conn) = self.get(id).filter(|_| excess_size > 0) else { break };
            excess_size = excess_size.saturating_sub(size);
            if conn.phase == Phase::Open && conn.is_announced() {
                events.push(Event::Closed { conn: id });
            }
            self.counters.closed_slow.add(1);
            self.kill(id);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use std::{
        net::{TcpListener, TcpStream},
        sync::Arc,
    };

    use jindou_core::model::id::ShardId;

    use super::*;
    use crate::{
        admission::Admission,
        runtime::{probe::DriverKind, rt, uring_size::UringSize},
        settings::NetSettings,
    };

    /// Runs `check` on a table whose connections each began an endless send of these sizes, in turn.
    fn with_sends(sizes: &[usize], limit: usize, check: impl FnOnce(&mut ConnTable, Vec<ConnId>)) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        rt::build(DriverKind::Epoll, UringSize::default()).unwrap().block_on(async {
            let settings = NetSettings { output_total_size_max: limit, ..NetSettings::default() };
            let mut conns = ConnTable::new(ShardId(0), settings, Arc::default());
            let (mut ids, mut sockets, mut sends) = (Vec::new(), Vec::new(), Vec::new());
            for size in sizes {
                let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                let (stream, peer) = listener.accept().unwrap();
                let permit = Admission::new(0, 0).admit(&stream, peer.ip()).unwrap();
                let (read, write) = rt::split(monoio::net::TcpStream::from_std(stream).unwrap());
                let id = conns.insert(write, permit, None, 0).unwrap();
                conns.write(id, &vec![0; *size]);
                conns.flush(|send| sends.push(send));
                sockets.push((client, read));
                ids.push(id);
            }
            check(&mut conns, ids);
        });
    }

    fn lags(events: impl IntoIterator<Item = Event>) -> Vec<Option<Lag>> {
        let lag = |event| if let Event::Backlogged { lag, .. } = event { Some(lag) } else { None };
        events.into_iter().filter_map(lag).collect()
    }

    #[test]
    fn backlogs_are_reported_early_if_memory_is_scarce() {
        for (size, expected) in [(1_000, vec![]), (1_001, vec![Some(Lag::Slow)])] {
            with_sends(&[size], 8_000, |conns, ids| {
                assert_eq!(lags(conns.lag_change(ids[0], || 0)), expected);
            });
        }
    }

    #[test]
    fn reader_drains_only_while_it_makes_progress() {
        with_sends(&[2 << 20], 256 << 20, |conns, ids| {
            assert_eq!(lags(conns.lag_change(ids[0], || 0)), [Some(Lag::Draining)]);
            conns.on_progress(ids[0], DRAINING_RATE_MIN / 4, 0);
            assert_eq!(lags(conns.check_readers(300_000)), []);
            assert_eq!(lags(conns.check_readers(350_000)), [Some(Lag::Slow)]);
        });
    }

    #[test]
    fn g18_only_output_that_leaves_is_congestion() {
        with_sends(&[400_001], 800_000, |conns, ids| {
            assert!(!conns.is_congested(0));
            conns.on_progress(ids[0], 100, 0);
            assert_eq!([9_999, 10_000].map(|now_us| conns.is_congested(now_us)), [true, false]);
        });
    }

    #[test]
    fn g18_limit_closes_the_oldest_of_the_large_backlogs() {
        with_sends(&[10, 2_000, 2_000, 4_500], 8_000, |conns, ids| {
            for expected in [vec![ids[1]], vec![]] {
                let closed = conns.check_readers(0).into_iter().filter_map(|event| {
                    if let Event::Closed { conn } = event { Some(conn) } else { None }
                });
                assert_eq!(Vec::from_iter(closed), expected);
            }
        });
    }
}
