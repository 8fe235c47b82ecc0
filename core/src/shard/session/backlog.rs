//! The input of connections that the [window](super::window) throttles.
//!
//! In a socket, the age of a send is unknown and its wait unbounded. So a throttled connection is still read, and its
//! input waits here with the time of its arrival. Under sustained overload, a backlog that has waited too long expires: its
//! sends are rejected without being decrypted, before their clients time out. The other frames are processed as usual, so heartbeats do not
//! wait longer either. Only a connection whose backlog is full is left to TCP's backpressure.

use std::{collections::VecDeque, mem};

use super::{Conn, ConnState, Sessions, window::Reading};
use crate::{
    effect::Effect,
    model::id::ConnId,
    shard::{context::Context, memory::Charge, schedule::Status},
    util::map::Map,
};

/// The longest wait of a send under overload. Its acknowledgement can then still arrive within 2 s.
const WAIT_US_MAX: u64 = 1_400_000;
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

/// The backlogs of all throttled connections.
#[derive(Debug, Default)]
pub(super) struct Backlogs {
    by_conn: Map<ConnId, Backlog>,
    /// Connections in which the last scan found expired input.
    expired: Vec<ConnId>,
    next_scan_ms: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    /// When the input arrived that the decoder still holds, because the connection was paused within it.
    remainder_us: Option<u64>,
    inputs: VecDeque<Input>,
    size: usize,
    is_socket_paused: bool,
}

/// The bytes of one read.
#[derive(Debug)]
struct Input {
    bytes: Vec<u8>,
    arrived_us: u64,
    charge: Charge,
}

impl Backlog {
    fn oldest_us(&self) -> Option<u64> {
        self.remainder_us.or_else(|| Some(self.inputs.front()?.arrived_us))
    }

    /// The oldest bytes to decode, and when they arrived. The decoder's remainder needs none.
    fn pop(&mut self) -> Option<(Vec<u8>, u64)> {
        if let Some(arrived_us) = self.remainder_us.take() {
            return Some((Vec::new(), arrived_us));
        }
        let Input { bytes, arrived_us, charge } = self.inputs.pop_front()?;
        self.size -= charge.size();
        Some((bytes, arrived_us))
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
        backlog.inputs.push_back(Input { bytes: bytes.to_vec(), arrived_us, charge });
        if backlog.size >= SIZE_MAX || ctx.memory.input.is_full() {
            backlog.set_socket_paused(ctx, conn, true);
        }
    }

    /// Notes that a connection was paused. `remainder_us`: when the input that its decoder still holds arrived.
    pub(super) fn on_paused(&mut self, ctx: &mut Context, conn: ConnId, remainder_us: Option<u64>) {
        self.of(ctx, conn).remainder_us = remainder_us;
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
        } else if self.has_expired(conn, arrived_us, now_us) {
            entry.link.reading = Reading::Rejecting;
            self.read_delayed(ctx, entry, bytes, arrived_us);
            self.set_reading(conn, Reading::Active);
        } else {
            self.read_delayed(ctx, entry, bytes, arrived_us);
        }
    }

    /// Does nothing if the connection has closed.
    fn set_reading(&mut self, conn: ConnId, reading: Reading) {
        if let Some(link) = Self::find_mut(&mut self.conns, conn) {
            link.reading = reading;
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

    fn has_expired(&self, conn: ConnId, arrived_us: u64, now_us: u64) -> bool {
        self.overload_wait_us(conn, arrived_us, now_us) >= WAIT_US_MAX
    }

    /// Processes input that has waited.
    fn read_delayed(
        &mut self,
        ctx: &mut Context,
        entry: Box<Conn>,
        bytes: &mut [u8],
        arrived_us: u64,
    ) {
        let waited_us = ctx.now.mono_us - arrived_us;
        if waited_us > 0 {
            ctx.metrics.read_waits.record(waited_us);
        }
        let overload_wait_us = self.overload_wait_us(entry.link.conn, arrived_us, ctx.now.mono_us);
        self.recent_overload.on_wait(overload_wait_us / 1_000, ctx.now.mono_ms);
        self.read_frames(ctx, entry, bytes, u32::try_from(waited_us).unwrap_or(u32::MAX));
    }

    /// Processes the oldest input of a connection. Returns false if it has none, or has closed.
    fn read_oldest(&mut self, ctx: &mut Context, conn: ConnId) -> bool {
        let Some(backlog) = self.backlogs.by_conn.get_mut(&conn) else {
            return false;
        };
        let Some((mut bytes, arrived_us)) = backlog.pop() else {
            return false;
        };
        if backlog.size <= SIZE_MAX / 2 && !ctx.memory.input.is_full() {
            backlog.set_socket_paused(ctx, conn, false);
        }
        let Some(entry) = self.take_conn(conn) else {
            return false;
        };
        self.read_delayed(ctx, entry, &mut bytes, arrived_us);
        true
    }

    /// Whether [`Self::serve_backlogs`] may have work.
    #[inline]
    pub(crate) fn has_backlogs(&self) -> bool {
        !self.backlogs.by_conn.is_empty() || !self.backlogs.expired.is_empty()
    }

    /// Gives queued connections their turns, and rejects the sends that have waited too long.
    pub(crate) fn serve_backlogs(&mut self, ctx: &mut Context) {
        self.serve_some(ctx, |sessions, ctx| sessions.window.next_turn(ctx), Self::resume);
        if self.backlogs.expired.is_empty() && ctx.now.mono_ms >= self.backlogs.next_scan_ms {
            self.backlogs.next_scan_ms = ctx.now.mono_ms + SCAN_INTERVAL_MS;
            let all = self.backlogs.by_conn.iter();
            let expired = all.filter(|(conn, backlog)| self.is_expired(ctx, **conn, backlog));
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

    fn is_expired(&self, ctx: &Context, conn: ConnId, backlog: &Backlog) -> bool {
        backlog
            .oldest_us()
            .is_some_and(|since_us| self.has_expired(conn, since_us, ctx.now.mono_us))
    }

    /// Processes a connection's backlog until it is empty or the connection has used its share.
    fn resume(&mut self, ctx: &mut Context, conn: ConnId) {
        if let Some(link) = Self::find_mut(&mut self.conns, conn) {
            link.reading = Reading::Resuming;
            link.mark_active(ctx.now.mono_ms);
        }
        while self.read_oldest(ctx, conn) {
            if self.find(conn).is_none_or(ConnState::is_throttled) {
                return;
            }
        }
        self.end_throttling(ctx, conn);
    }

    /// Makes a connection whose backlog is empty active again.
    fn end_throttling(&mut self, ctx: &mut Context, conn: ConnId) {
        self.set_reading(conn, Reading::Active);
        if let Some(mut backlog) = self.backlogs.by_conn.swap_remove(&conn) {
            backlog.set_socket_paused(ctx, conn, false);
        }
    }

    /// Rejects all waiting sends of a connection, in one write. It also loses its place in the queue, which would
    /// otherwise age until it is ahead of calm connections.
    fn expire(&mut self, ctx: &mut Context, conn: ConnId) {
        // It may have had its turn since the scan.
        let backlog = self.backlogs.by_conn.get(&conn);
        if !backlog.is_some_and(|backlog| self.is_expired(ctx, conn, backlog)) {
            return;
        }
        let Some(link) = Self::find_mut(&mut self.conns, conn) else {
            return;
        };
        self.window.dequeue(link);
        let before = mem::replace(&mut link.reading, Reading::Rejecting);
        while self.read_oldest(ctx, conn) {}
        if before == Reading::Paused {
            self.set_reading(conn, before);
        } else {
            self.end_throttling(ctx, conn);
        }
    }

    /// A client may close without waiting for acknowledgements, and what it sent before still counts. Only its sends
    /// are rejected, if closing would let them overtake waiting connections or take the memory of others.
    pub(super) fn read_final_frames(&mut self, ctx: &mut Context, conn: ConnId) {
        let Some(link) = Self::find_mut(&mut self.conns, conn).filter(|link| link.is_throttled())
        else {
            return;
        };
        self.window.dequeue(link);
        let would_overtake = self.window.would_overtake(ctx, link);
        loop {
            let has_room = ctx.memory.sends.used() < ctx.memory.sends.limit() / 2;
            let may_send = has_room && !would_overtake;
            self.set_reading(conn, if may_send { Reading::Final } else { Reading::Rejecting });
            if !self.read_oldest(ctx, conn) {
                return self.submit_sends(ctx);
            }
        }
    }

    /// The connections whose input waits.
    pub(crate) fn throttled(&self) -> impl Iterator<Item = ConnId> {
        self.backlogs.conns()
    }
}
