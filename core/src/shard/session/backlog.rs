//! The input of connections that the [window](super::window) throttles.
//!
//! In a socket, the age of a send is unknown and its wait unbounded. So a throttled connection is still read, and its
//! input waits here with the time of its arrival. Under sustained overload, sends that have waited too long are rejected
//! without being decrypted, before their clients time out. The other frames are processed as usual, so heartbeats do not
//! wait longer either. Only a connection whose backlog is full is left to TCP's backpressure.

use std::{cmp::Reverse, collections::VecDeque, mem};

use super::{Conn, ConnState, Sessions, window::Reading};
use crate::{
    effect::Effect,
    model::id::ConnId,
    request::Overload,
    shard::{context::Context, memory::Charge, schedule::Status},
    util::map::Map,
};

/// The longest wait of a send under overload. Its acknowledgement can then still arrive within 2 s.
const WAIT_US_MAX: u64 = 1_400_000;
/// When a send expires, so do those of its connection that are this old. The rejections then share a write.
const BATCH_WAIT_US: u64 = 900_000;
/// How often backlogs are checked for expired input.
const SCAN_INTERVAL_MS: u64 = 100;
/// The bytes of a backlog at which its socket is paused. A connection that is served more than this within the longest
/// wait is never rejected.
const SIZE_MAX: usize = 256 << 10;
/// The bytes charged per read in addition to its data.
const READ_OVERHEAD: usize = 64;
/// The connections that get their turn in one step, and the bytes after which no further one does. The same limits
/// apply to connections whose input expires.
const CONNECTIONS_PER_STEP_MAX: usize = 64;
const SIZE_PER_STEP_MAX: usize = 256 << 10;
/// A shard whose sends wait this long is reported as overloaded, for `REPORT_MS` and with so many senders.
const OVERLOAD_WAIT_US: u64 = 500_000;
const REPORT_MS: u64 = 5_000;
const REPORT_COUNT_MAX: usize = 10;

/// The backlogs of all throttled connections.
#[derive(Debug, Default)]
pub(super) struct Backlogs {
    by_conn: Map<ConnId, Backlog>,
    /// Connections in which the last scan found expired input.
    expired: Vec<ConnId>,
    next_scan_ms: u64,
    /// The latest wait that indicated overload, and until when it is reported.
    overload_wait_us: u64,
    overloaded_until_ms: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    /// The read that was being decoded when the connection was paused. The decoder holds its remainder.
    remainder: Option<Input>,
    inputs: VecDeque<Input>,
    size: usize,
    is_socket_paused: bool,
}

/// The bytes of one read.
#[derive(Debug)]
struct Input {
    bytes: Vec<u8>,
    arrived_us: u64,
    charge: Option<Charge>,
}

impl Backlog {
    fn oldest_us(&self) -> Option<u64> {
        self.remainder.as_ref().or(self.inputs.front()).map(|input| input.arrived_us)
    }

    fn pop(&mut self) -> Option<Input> {
        let input = self.remainder.take().or_else(|| self.inputs.pop_front())?;
        self.size -= input.charge.as_ref().map_or(0, Charge::size);
        Some(input)
    }

    fn set_socket_paused(&mut self, ctx: &mut Context, conn: ConnId, is_paused: bool) {
        if mem::replace(&mut self.is_socket_paused, is_paused) != is_paused {
            ctx.out.effects.push(Effect::Reading { conn, is_paused });
        }
    }
}

impl Backlogs {
    fn of(&mut self, ctx: &mut Context, conn: ConnId) -> &mut Backlog {
        self.by_conn.entry(conn).or_insert_with(|| {
            ctx.metrics.flow.read_pauses += 1;
            Backlog::default()
        })
    }

    /// Keeps input of a throttled connection.
    fn push(&mut self, ctx: &mut Context, conn: ConnId, bytes: &[u8], arrived_us: u64) {
        let backlog = self.of(ctx, conn);
        let charge = ctx.memory.input.charge(READ_OVERHEAD + bytes.len());
        backlog.size += charge.size();
        backlog.inputs.push_back(Input { bytes: bytes.to_vec(), arrived_us, charge: Some(charge) });
        if backlog.size >= SIZE_MAX || ctx.memory.input.is_full() {
            backlog.set_socket_paused(ctx, conn, true);
        }
    }

    /// Notes that a connection was paused. `remainder_us`: when the input that its decoder still holds arrived.
    pub(super) fn on_paused(&mut self, ctx: &mut Context, conn: ConnId, remainder_us: Option<u64>) {
        let remainder = |arrived_us| Input { bytes: Vec::new(), arrived_us, charge: None };
        self.of(ctx, conn).remainder = remainder_us.map(remainder);
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.by_conn.swap_remove(&conn);
    }

    /// The throttled connections.
    pub(super) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.by_conn.keys().copied()
    }

    #[inline]
    pub(super) fn report(&self, status: &mut Status) {
        status.has_work |= !self.expired.is_empty();
        status.wake_at((!self.by_conn.is_empty()).then_some(self.next_scan_ms));
    }

    pub(super) fn check_invariants<'a>(
        &self,
        links: impl Iterator<Item = &'a ConnState>,
        used: usize,
    ) {
        let throttled = Vec::from_iter(links.filter(|link| link.is_throttled()));
        assert!(throttled.iter().all(|link| self.by_conn.contains_key(&link.conn)), "no backlog");
        assert_eq!(self.by_conn.len(), throttled.len(), "throttled connections");
        let size: usize = self.by_conn.values().map(|backlog| backlog.size).sum();
        assert_eq!(used, size, "bytes of backlogs");
    }
}

impl Sessions {
    /// Processes input that waited `unread_us` in its socket, or keeps it until the connection's turn.
    #[inline]
    pub(super) fn on_input(
        &mut self,
        ctx: &mut Context,
        mut entry: Box<Conn>,
        bytes: &mut [u8],
        unread_us: u32,
    ) {
        let (conn, now_us) = (entry.link.conn, ctx.now.mono_us);
        let arrived_us = now_us.saturating_sub(unread_us.into());
        if entry.link.reading == Reading::Active {
            self.window.pressure.on_delay(unread_us.into(), now_us);
            self.window.on_input(ctx, &mut entry.link);
        }
        if entry.link.is_throttled() {
            self.backlogs.push(ctx, conn, bytes, arrived_us);
            self.put_conn(entry);
        } else if unread_us == 0 {
            self.read_frames(ctx, entry, bytes, 0);
        } else {
            self.read_delayed(ctx, entry, bytes, arrived_us, WAIT_US_MAX);
        }
    }

    /// How long input has waited because of overload. A sender that delays no other is only slowed.
    fn overload_wait_us(&self, conn: ConnId, arrived_us: u64, now_us: u64) -> u64 {
        let throttled = &self.backlogs.by_conn;
        if throttled.len() <= 1 && (throttled.contains_key(&conn) || self.window.senders <= 1) {
            return 0;
        }
        (now_us - arrived_us).min(self.window.pressure.age_us(now_us))
    }

    /// Processes input that has waited. Its sends are rejected if that was for `wait_us_max` of overload.
    fn read_delayed(
        &mut self,
        ctx: &mut Context,
        mut entry: Box<Conn>,
        bytes: &mut [u8],
        arrived_us: u64,
        wait_us_max: u64,
    ) {
        let (conn, waited_us) = (entry.link.conn, ctx.now.mono_us - arrived_us);
        if waited_us > 0 {
            ctx.metrics.read_waits.record(waited_us);
        }
        let overload_wait_us = self.overload_wait_us(conn, arrived_us, ctx.now.mono_us);
        if overload_wait_us >= OVERLOAD_WAIT_US {
            self.backlogs.overload_wait_us = overload_wait_us;
            self.backlogs.overloaded_until_ms = ctx.now.mono_ms + REPORT_MS;
        }
        let waited_us = u32::try_from(waited_us).unwrap_or(u32::MAX);
        if overload_wait_us < wait_us_max {
            return self.read_frames(ctx, entry, bytes, waited_us);
        }
        let before = mem::replace(&mut entry.link.reading, Reading::Rejecting);
        self.read_frames(ctx, entry, bytes, waited_us);
        if let Some(link) = Self::find_mut(&mut self.conns, conn) {
            link.reading = before;
        }
    }

    /// Processes the oldest input of a connection. Returns false if it has none, or has closed.
    fn read_oldest(&mut self, ctx: &mut Context, conn: ConnId, wait_us_max: u64) -> bool {
        let Some(backlog) = self.backlogs.by_conn.get_mut(&conn) else {
            return false;
        };
        let Some(Input { mut bytes, arrived_us, .. }) = backlog.pop() else {
            return false;
        };
        if backlog.size <= SIZE_MAX / 2 && !ctx.memory.input.is_full() {
            backlog.set_socket_paused(ctx, conn, false);
        }
        let Some(entry) = self.take_conn(conn) else {
            return false;
        };
        self.read_delayed(ctx, entry, &mut bytes, arrived_us, wait_us_max);
        true
    }

    /// Whether [`Self::serve_backlogs`] may have work.
    #[inline]
    pub(crate) fn has_backlogs(&self, ctx: &Context) -> bool {
        !self.backlogs.by_conn.is_empty()
            || !self.backlogs.expired.is_empty()
            || self.window.has_turn(ctx)
    }

    /// Gives queued connections their turns, and rejects the sends that have waited too long.
    pub(crate) fn serve_backlogs(&mut self, ctx: &mut Context) {
        self.serve_some(ctx, |sessions, ctx| sessions.window.next_turn(ctx), Self::resume);
        if self.backlogs.expired.is_empty() && ctx.now.mono_ms >= self.backlogs.next_scan_ms {
            self.backlogs.next_scan_ms = ctx.now.mono_ms + SCAN_INTERVAL_MS;
            let all = self.backlogs.by_conn.iter();
            let expired =
                all.filter(|(conn, backlog)| self.has_waited(ctx, **conn, backlog, WAIT_US_MAX));
            self.backlogs.expired = expired.map(|(conn, _)| *conn).collect();
        }
        self.serve_some(ctx, |sessions, _| sessions.backlogs.expired.pop(), Self::expire);
    }

    /// Serves the connections that `next` gives, within the limits of a step.
    fn serve_some(
        &mut self,
        ctx: &mut Context,
        next: impl Fn(&mut Self, &Context) -> Option<ConnId>,
        serve: impl Fn(&mut Self, &mut Context, ConnId),
    ) {
        let size_before = ctx.memory.input.used();
        for _ in 0..ctx.settings.capped(CONNECTIONS_PER_STEP_MAX) {
            let Some(conn) = next(self, ctx) else { return };
            serve(self, ctx, conn);
            if ctx.memory.input.used() + SIZE_PER_STEP_MAX <= size_before {
                return;
            }
        }
    }

    fn has_waited(&self, ctx: &Context, conn: ConnId, backlog: &Backlog, wait_us: u64) -> bool {
        let waited_us = |arrived_us| self.overload_wait_us(conn, arrived_us, ctx.now.mono_us);
        backlog.oldest_us().is_some_and(|arrived_us| waited_us(arrived_us) >= wait_us)
    }

    /// Processes a connection's backlog until it is empty or the connection has used its share.
    fn resume(&mut self, ctx: &mut Context, conn: ConnId) {
        let Some(link) = Self::find_mut(&mut self.conns, conn) else {
            return;
        };
        link.reading = Reading::Resuming;
        link.mark_active(ctx.now.mono_ms);
        while self.read_oldest(ctx, conn, WAIT_US_MAX) {
            if self.find(conn).is_none_or(ConnState::is_throttled) {
                return;
            }
        }
        if let Some(link) = Self::find_mut(&mut self.conns, conn) {
            link.reading = Reading::Active;
        }
        if let Some(mut backlog) = self.backlogs.by_conn.swap_remove(&conn) {
            backlog.set_socket_paused(ctx, conn, false);
        }
    }

    /// Rejects a connection's old sends. It keeps its place in the queue.
    fn expire(&mut self, ctx: &mut Context, conn: ConnId) {
        while let Some(backlog) = self.backlogs.by_conn.get(&conn)
            && self.has_waited(ctx, conn, backlog, BATCH_WAIT_US)
        {
            self.read_oldest(ctx, conn, BATCH_WAIT_US);
        }
    }

    /// A client may close without waiting for acknowledgements. What it sent before still counts, unless closing would
    /// let it overtake waiting connections or take the memory of others.
    pub(super) fn read_final_frames(&mut self, ctx: &mut Context, conn: ConnId) {
        let Some(link) = Self::find_mut(&mut self.conns, conn).filter(|link| link.is_throttled())
        else {
            return;
        };
        let own_count = usize::from(link.reading == Reading::Queued);
        if self.window.queue_len() > own_count {
            return;
        }
        link.reading = Reading::Final;
        while ctx.memory.sends.used() < ctx.memory.sends.limit() / 2
            && self.read_oldest(ctx, conn, WAIT_US_MAX)
        {}
        self.submit_sends(ctx);
    }

    /// The connections whose input waits.
    pub(crate) fn throttled(&self) -> impl Iterator<Item = ConnId> {
        self.backlogs.conns()
    }

    /// The recent overload of this shard, if any.
    pub(crate) fn overload(&self, ctx: &Context) -> Option<Overload> {
        if ctx.now.mono_ms >= self.backlogs.overloaded_until_ms {
            return None;
        }
        let sessions = self.conns.iter().flatten().filter_map(|entry| entry.link.session.live());
        let busy = sessions.filter_map(|live| Some((Reverse(live.busy_usage(ctx)?), &live.uid)));
        let mut busy = Vec::from_iter(busy);
        busy.sort_unstable();
        let senders = busy.iter().take(REPORT_COUNT_MAX).map(|(_, uid)| uid.to_string()).collect();
        let wait_ms = self.backlogs.overload_wait_us / 1_000;
        Some(Overload { wait_ms, busy_count: busy.len() as u64, senders })
    }
}
