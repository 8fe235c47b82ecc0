//! Decides which connections may send (docs/operate/flow-control.md#connections).
//!
//! Every send that a shard admits delays the ones behind it, so what is in flight is limited to a *window*, which is
//! about what the shard stores in [`LATENCY_MS`]. Three rules apply it:
//!
//! - The connections that have unacknowledged sends share the window equally.
//! - A share is at least a few sends, so thousands of connections could still exceed the window many times. *Busy*
//!   connections, which have lately had many slow acknowledgements or expired sends, therefore have one window together.
//! - Enough calm connections can overload a shard too. While sends are slow, those that have just sent wait once the
//!   shard has more in flight than it stores in [`CROWD_LATENCY_MS`].
//!
//! Connections that the last two rules hold back take turns, with the least busy first.
//!
//! The input of a connection that may not send waits in its [backlog](super::backlog).

use std::collections::BTreeSet;

use super::{ConnState, Live, in_flight::InFlight};
use crate::{
    model::id::ConnId,
    shard::{context::Context, flow::Meter},
    util::recent_usage::RecentUsage,
};

/// The acknowledgement latency that a shard settles at if busy connections overload it.
const LATENCY_MS: u64 = 50;
/// The same if calm connections overload it.
const CROWD_LATENCY_MS: u64 = 200;
/// An acknowledgement that takes longer has waited in a queue.
const SLOW_US: u64 = 25_000;
/// The smallest window, which covers slow disks and distant peers.
const WINDOW_MIN: usize = 256 << 10;
/// The recent usage at which a connection is busy.
const BUSY_USAGE: usize = 1 << 10;
/// The most that one send adds to the usage. So becoming busy takes several sends, however large:
/// about one every 1.5 s.
const SEND_USAGE_MAX: usize = 384;
/// An expired send counts less than a stored one, so that equal senders take turns at being rejected.
const EXPIRED_USAGE: usize = SEND_USAGE_MAX / 2;
/// The usage that remains of one stored send after some seconds. Input of a connection with less is rarely a send.
const RECENT_USAGE: usize = 64;
/// The smallest share of a window. That of a busy connection can be larger, because their total is limited, and then
/// more of its acknowledgements share a write.
const SHARE_MIN: usize = 1 << 10;
const BUSY_SHARE_MIN: usize = 4 << 10;
/// The most that a calm connection counts, so that a few large payloads hold back nobody.
const CALM_SIZE_MAX: usize = 4 << 10;
/// A full window still admits one connection after this time without a send. Only that shows whether its sends are stuck.
const PROBE_INTERVAL_US: u64 = 100_000;
/// The window bytes charged per send in addition to its payload.
const SEND_OVERHEAD: usize = 256;

/// Whether a connection's frames are processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Active,
    /// It has used its share.
    Paused,
    /// It has room in its share, and waits for its turn.
    Queued,
    /// Its backlog is being processed, until it has used its share again.
    Resuming,
    /// Input that has waited too long is being processed, and its sends are rejected.
    Rejecting,
    /// The socket has closed, and its backlog is being processed regardless of its share.
    Final,
}

/// Which totals a connection's unacknowledged sends count in. That is decided at each send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Class {
    /// Sends were not slow, so an unloaded shard keeps no totals.
    #[default]
    Uncounted,
    Calm,
    Busy,
}

/// The state of a session that has sent. Most have not, and so do without it.
#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The bytes of its unacknowledged sends.
    size: u32,
    class: Class,
    /// The average times at which those sends arrived, and at which they were admitted.
    arrived_us: u64,
    admitted_us: u64,
    /// Its sends that were stored slowly or expired.
    usage: RecentUsage,
    /// Its key in the queue, while it is [`Reading::Queued`].
    rank: RecentUsage,
    /// The current second of the per-connection rate limit, and the sends counted in it.
    pub(super) second: u32,
    pub(super) count_in_second: u32,
}

impl Sender {
    /// Its bytes in the total of its class.
    fn counted_size(&self) -> usize {
        let size = self.size as usize;
        if self.class == Class::Calm { size.min(CALM_SIZE_MAX) } else { size }
    }

    fn add_usage(&mut self, size: usize, now_us: u64) {
        self.usage.add(size.min(SEND_USAGE_MAX), now_us);
    }
}

/// Includes `time_us` in the average of `count` times.
fn add_to_average(average_us: &mut u64, time_us: u64, count: u32) {
    let step_us = time_us.wrapping_sub(*average_us).cast_signed() / i64::from(count.max(1));
    *average_us = average_us.saturating_add_signed(step_us);
}

impl Live {
    /// Its usage, if that makes it busy.
    #[inline]
    pub(super) fn busy_usage(&self, ctx: &Context) -> Option<RecentUsage> {
        self.sender.as_ref().map(|sender| sender.usage).filter(|usage| is_busy(ctx, *usage))
    }

    /// A send has expired. It counts as usage, or a connection would become calm by being rejected.
    pub(super) fn on_expired(&mut self, ctx: &Context) {
        self.sender.get_or_insert_default().add_usage(EXPIRED_USAGE, ctx.now.mono_us);
    }

    fn unacknowledged_size(&self) -> usize {
        self.sender.as_ref().map_or(0, |sender| sender.size as usize)
    }
}

#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// Connections with unacknowledged sends.
    pub(super) senders: usize,
    calm: InFlight,
    busy: InFlight,
    /// The latest admission time of any send, and of one that has been stored.
    admitted_until_us: u64,
    stored_until_us: u64,
    stored: Meter<LATENCY_MS>,
    crowd_stored: Meter<CROWD_LATENCY_MS>,
    queue: BTreeSet<(RecentUsage, ConnId)>,
    pub(super) pressure: Pressure,
}

/// The current period in which sends are slow. An outage does not count, because nothing is stored during it.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    start_us: u64,
    /// It ends then, unless another send is slow.
    end_us: u64,
}

impl Pressure {
    const GAP_US: u64 = 1_000_000;

    /// Returns whether a send with this delay is slow.
    pub(super) fn on_delay(&mut self, delay_us: u64, now_us: u64) -> bool {
        let is_slow = delay_us >= SLOW_US;
        if is_slow {
            if !self.is_on(now_us) {
                self.start_us = now_us;
            }
            self.end_us = now_us + Self::GAP_US;
        }
        is_slow
    }

    fn is_on(&self, now_us: u64) -> bool {
        now_us < self.end_us
    }

    /// How long it has lasted; 0 if it has ended.
    pub(super) fn age_us(&self, now_us: u64) -> u64 {
        if self.is_on(now_us) { now_us - self.start_us } else { 0 }
    }
}

fn is_busy(ctx: &Context, usage: RecentUsage) -> bool {
    usage.reaches(BUSY_USAGE, ctx.now.mono_us)
}

/// The window for the bytes that were recently stored.
fn window_size(ctx: &Context, stored_size: usize) -> usize {
    stored_size.max(WINDOW_MIN).min(ctx.memory.sends.limit() / 4)
}

impl SendWindow {
    fn size(&self, ctx: &Context) -> usize {
        window_size(ctx, self.stored.recent(ctx.now.mono_ms))
    }

    /// Whether there is room for the sends of a connection with this usage.
    fn has_room(&self, ctx: &Context, usage: RecentUsage) -> bool {
        if ctx.now.mono_us >= self.admitted_until_us + PROBE_INTERVAL_US {
            return true;
        }
        // Sends that wait for a hook delay no others.
        let moderated = ctx.hooks.size() + ctx.hooks.count() * SEND_OVERHEAD;
        let (busy_size, busy_size_max) = (self.busy.size(self.stored_until_us), self.size(ctx));
        if is_busy(ctx, usage) && busy_size >= busy_size_max + moderated {
            return false;
        }
        // Busy connections alone never fill the window of all.
        let size = busy_size.min(busy_size_max) + self.calm.size(self.stored_until_us);
        let stored_size = self.crowd_stored.recent(ctx.now.mono_ms);
        let size_max = window_size(ctx, stored_size).max(busy_size_max + WINDOW_MIN / 2);
        !self.pressure.is_on(ctx.now.mono_us) || size < size_max + moderated
    }

    /// Whether the sends of a connection with this usage would exceed a window or overtake lighter ones.
    fn must_wait(&self, ctx: &Context, usage: RecentUsage) -> bool {
        if let Some((lightest, _)) = self.queue.first()
            && *lightest < usage.rank(ctx.now.mono_us)
        {
            return true;
        }
        !self.has_room(ctx, usage)
    }

    /// Whether a connection that is not queued would get ahead of those that are, if its sends were admitted now.
    pub(super) fn would_overtake(&self, ctx: &Context, link: &ConnState) -> bool {
        let sender = link.session.live().and_then(|live| live.sender.as_ref());
        !self.queue.is_empty() && sender.is_some_and(|sender| self.must_wait(ctx, sender.usage))
    }

    /// Whether a connection uses at least `1 / divisor` of its share.
    fn uses_share(&self, ctx: &Context, live: &Live, divisor: usize) -> bool {
        let size = live.unacknowledged_size() * divisor;
        let is_busy = live.sender.as_ref().is_some_and(|sender| sender.class == Class::Busy);
        let share_min = if is_busy { BUSY_SHARE_MIN } else { SHARE_MIN };
        live.waiting as usize * divisor >= ctx.settings.connection_window_max
            || (size >= share_min && size * (self.senders + self.queue.len()) >= self.size(ctx))
    }

    fn enqueue(&mut self, ctx: &Context, link: &mut ConnState) {
        if let Some(live) = link.session.live_mut() {
            let sender = live.sender.get_or_insert_default();
            sender.rank = sender.usage.rank(ctx.now.mono_us);
            self.queue.insert((sender.rank, link.conn));
            link.reading = Reading::Queued;
        }
    }

    /// Takes a connection out of the queue, if it is there.
    pub(super) fn dequeue(&mut self, link: &ConnState) {
        if let Some(sender) = link.session.live().and_then(|live| live.sender.as_ref()) {
            self.queue.remove(&(sender.rank, link.conn));
        }
    }

    /// Queues an active connection that has new input, if it has lately sent under load and must wait.
    #[inline]
    pub(super) fn on_input(&mut self, ctx: &Context, link: &mut ConnState) {
        let Some(sender) = link.session.live().and_then(|live| live.sender.as_ref()) else {
            return;
        };
        let is_counted = sender.size > 0 && sender.class != Class::Uncounted;
        let has_sent = is_counted || sender.usage.reaches(RECENT_USAGE, ctx.now.mono_us);
        if has_sent && self.must_wait(ctx, sender.usage) {
            self.enqueue(ctx, link);
        }
    }

    /// Accounts for a send, and pauses its connection if that fills its share. It arrived `waited_us` ago.
    pub(super) fn on_send(
        &mut self,
        ctx: &Context,
        link: &mut ConnState,
        payload_size: usize,
        waited_us: u32,
    ) {
        // Time in the backlog does not count, or a connection that waits would stay busy because it waits.
        let unread_us = if link.reading == Reading::Active { waited_us } else { 0 };
        let Some(live) = link.session.live_mut() else {
            return;
        };
        let sender = live.sender.get_or_insert_default();
        self.remove(sender);
        let now_us = ctx.now.mono_us;
        add_to_average(&mut sender.arrived_us, now_us - u64::from(unread_us), live.waiting);
        add_to_average(&mut sender.admitted_us, now_us, live.waiting);
        self.admitted_until_us = now_us;
        let size = u32::try_from(SEND_OVERHEAD + payload_size).unwrap_or(u32::MAX);
        sender.size = sender.size.saturating_add(size);
        sender.class = if is_busy(ctx, sender.usage) {
            Class::Busy
        } else if self.pressure.is_on(now_us) {
            Class::Calm
        } else {
            Class::Uncounted
        };
        self.add(sender);
        let may_pause = matches!(link.reading, Reading::Active | Reading::Resuming);
        if may_pause && self.uses_share(ctx, live, 1) {
            link.reading = Reading::Paused;
        }
    }

    /// A send is acknowledged. It is assumed to be of its connection's average size and age. Rejections and timeouts
    /// say nothing about the shard's capacity.
    pub(super) fn on_acknowledged(
        &mut self,
        ctx: &Context,
        link: &mut ConnState,
        is_success: bool,
    ) {
        let Some(live) = link.session.live_mut() else {
            return;
        };
        let (sender, now_us) = (live.sender.get_or_insert_default(), ctx.now.mono_us);
        self.remove(sender);
        let size = sender.size / live.waiting.max(1);
        sender.size -= size;
        self.add(sender);
        live.waiting = live.waiting.saturating_sub(1);
        if is_success {
            self.stored.add(size as usize, ctx.now.mono_ms);
            self.crowd_stored.add(size as usize, ctx.now.mono_ms);
            self.stored_until_us = self.stored_until_us.max(sender.admitted_us);
            if self.pressure.on_delay(now_us.saturating_sub(sender.arrived_us), now_us) {
                sender.add_usage(size as usize, now_us);
            }
        }
        if link.reading == Reading::Paused && !self.uses_share(ctx, live, 2) {
            self.enqueue(ctx, link);
        }
    }

    fn total_of(&mut self, class: Class) -> Option<&mut InFlight> {
        match class {
            Class::Uncounted => None,
            Class::Calm => Some(&mut self.calm),
            Class::Busy => Some(&mut self.busy),
        }
    }

    fn add(&mut self, sender: &Sender) {
        self.senders += usize::from(sender.size > 0);
        if let Some(total) = self.total_of(sender.class) {
            total.add(sender.counted_size(), sender.admitted_us);
        }
    }

    fn remove(&mut self, sender: &Sender) {
        self.senders -= usize::from(sender.size > 0);
        if let Some(total) = self.total_of(sender.class) {
            total.remove(sender.counted_size(), sender.admitted_us);
        }
    }

    pub(super) fn on_closed(&mut self, link: &ConnState) {
        self.dequeue(link);
        if let Some(sender) = link.session.live().and_then(|live| live.sender.as_ref()) {
            self.remove(sender);
        }
    }

    /// Whether it is the turn of a queued connection.
    #[inline]
    pub(super) fn has_turn(&self, ctx: &Context) -> bool {
        self.queue.first().is_some_and(|(rank, _)| self.has_room(ctx, *rank))
    }

    /// Takes the connection whose turn it is out of the queue.
    pub(super) fn next_turn(&mut self, ctx: &Context) -> Option<ConnId> {
        if !self.has_turn(ctx) {
            return None;
        }
        let (_, conn) = self.queue.pop_first()?;
        Some(conn)
    }

    /// Recomputes the totals from all connections.
    pub(super) fn check_invariants<'a>(&self, links: impl Iterator<Item = &'a ConnState>) {
        let mut totals = Self::default();
        for link in links {
            let Some(live) = link.session.live() else { continue };
            live.sender.iter().for_each(|sender| totals.add(sender));
            assert!(
                live.waiting > 0 || live.unacknowledged_size() == 0,
                "send window of an idle connection"
            );
            match (link.reading, &live.sender) {
                (Reading::Active, _) => {}
                (Reading::Paused, _) if live.waiting > 0 => {}
                (Reading::Queued, Some(sender)) => {
                    _ = totals.queue.insert((sender.rank, link.conn))
                }
                (reading, _) => unreachable!("a connection is stuck in {reading:?}"),
            }
        }
        assert_eq!(self.senders, totals.senders, "connections that share the send window");
        assert_eq!([&self.calm, &self.busy], [&totals.calm, &totals.busy], "bytes in flight");
        assert_eq!(self.queue, totals.queue, "connections that wait for their turn");
    }
}

impl ConnState {
    pub(super) fn is_throttled(&self) -> bool {
        matches!(self.reading, Reading::Paused | Reading::Queued)
    }
}
