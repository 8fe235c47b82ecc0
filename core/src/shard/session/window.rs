//! Decides which connections may send (docs/operate/flow-control.md#connections).
//!
//! Every send that a shard admits delays the ones behind it, so what is in flight is limited to a *window*, which is
//! about what the shard completes in [`LATENCY_MS`]. Two rules apply it:
//!
//! - The connections that have unacknowledged sends share the window equally.
//! - A share is at least a few sends, so thousands of connections could still exceed the window many times. *Busy*
//!   connections, which have lately had many slow acknowledgements, therefore have one window together, and take turns
//!   with the least busy first. Other connections never wait for that, even if stuck sends fill the window.
//!
//! The input of a connection that may not send waits in its [backlog](super::backlog).

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{ConnState, Live};
use crate::{
    model::id::ConnId,
    shard::{context::Context, flow::Meter},
    util::recent_usage::RecentUsage,
};

/// The acknowledgement latency that an overloaded shard settles at.
const LATENCY_MS: u64 = 50;
/// An acknowledgement that takes longer has waited in a queue.
const SLOW_US: u64 = 25_000;
/// The smallest window, which covers slow disks and distant peers.
const WINDOW_MIN: usize = 256 << 10;
/// The recent usage at which a connection is busy, and the most that one send adds to it. So it takes several sends,
/// however large: about one every 1.5 s.
const BUSY_USAGE: usize = 1 << 10;
const SEND_USAGE_MAX: usize = 384;
/// The smallest share of a window. That of a busy connection can be larger, because their total is limited, and then
/// more of its acknowledgements share a write.
const SHARE_MIN: usize = 1 << 10;
const BUSY_SHARE_MIN: usize = 4 << 10;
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

/// The state of a session that has sent. Most have not, and so do without it.
#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The bytes of its unacknowledged sends.
    size: u32,
    /// Whether they count against the window of busy connections.
    is_busy: bool,
    /// The average time at which they arrived.
    since_us: u64,
    /// Its sends that were stored slowly.
    usage: RecentUsage,
    /// The current second of the per-connection rate limit, and the sends counted in it.
    pub(super) second: u32,
    pub(super) count_in_second: u32,
}

impl Sender {
    fn busy_size(&self) -> usize {
        if self.is_busy { self.size as usize } else { 0 }
    }
}

impl Live {
    /// Its usage, if that makes it busy.
    #[inline]
    pub(super) fn busy_usage(&self, ctx: &Context) -> Option<RecentUsage> {
        self.sender.as_ref().map(|sender| sender.usage).filter(|usage| is_busy(ctx, *usage))
    }

    fn unacknowledged_size(&self) -> usize {
        self.sender.as_ref().map_or(0, |sender| sender.size as usize)
    }
}

#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// Connections with unacknowledged sends.
    pub(super) senders: usize,
    /// The unacknowledged bytes of connections that were busy at their last send.
    busy_size: usize,
    acknowledged: Meter<LATENCY_MS>,
    queue: BinaryHeap<Reverse<(RecentUsage, ConnId)>>,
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
            if now_us >= self.end_us {
                self.start_us = now_us;
            }
            self.end_us = now_us + Self::GAP_US;
        }
        is_slow
    }

    /// How long it has lasted; 0 if it has ended.
    pub(super) fn age_us(&self, now_us: u64) -> u64 {
        if now_us < self.end_us { now_us - self.start_us } else { 0 }
    }
}

fn is_busy(ctx: &Context, usage: RecentUsage) -> bool {
    usage.reaches(BUSY_USAGE, ctx.now.mono_us)
}

impl SendWindow {
    fn size(&self, ctx: &Context) -> usize {
        let measured = self.acknowledged.recent(ctx.now.mono_ms);
        measured.max(WINDOW_MIN).min(ctx.memory.sends.limit() / 4)
    }

    /// Whether busy connections have filled their window. Sends that wait for a hook take nothing from the cluster.
    fn is_full(&self, ctx: &Context) -> bool {
        let moderated = ctx.hooks.size() + ctx.hooks.count() * SEND_OVERHEAD;
        self.busy_size >= self.size(ctx) + moderated
    }

    /// The connections that wait for their turn.
    pub(super) fn queue_len(&self) -> usize {
        self.queue.len()
    }

    /// Whether a connection uses at least `1 / divisor` of its share.
    fn uses_share(&self, ctx: &Context, live: &Live, divisor: usize) -> bool {
        let size = live.unacknowledged_size() * divisor;
        let is_busy = live.sender.as_ref().is_some_and(|sender| sender.is_busy);
        let share_min = if is_busy { BUSY_SHARE_MIN } else { SHARE_MIN };
        live.waiting as usize * divisor >= ctx.settings.connection_window_max
            || (size >= share_min && size * (self.senders + self.queue.len()) >= self.size(ctx))
    }

    fn enqueue(&mut self, ctx: &Context, link: &mut ConnState, usage: RecentUsage) {
        self.queue.push(Reverse((usage.rank(ctx.now.mono_us), link.conn)));
        link.reading = Reading::Queued;
    }

    /// Queues an active connection that has new input, if it is busy and would overtake others or exceed the window.
    #[inline]
    pub(super) fn on_input(&mut self, ctx: &Context, link: &mut ConnState) {
        if let Some(usage) = link.session.live().and_then(|live| live.busy_usage(ctx))
            && (!self.queue.is_empty() || self.is_full(ctx))
        {
            self.enqueue(ctx, link, usage);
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
        let lead_us = (ctx.now.mono_us - u64::from(unread_us)).wrapping_sub(sender.since_us);
        let step_us = lead_us.cast_signed() / i64::from(live.waiting.max(1));
        sender.since_us = sender.since_us.saturating_add_signed(step_us);
        let size = u32::try_from(SEND_OVERHEAD + payload_size).unwrap_or(u32::MAX);
        sender.size = sender.size.saturating_add(size);
        sender.is_busy = is_busy(ctx, sender.usage);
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
            self.acknowledged.add(size as usize, ctx.now.mono_ms);
            if self.pressure.on_delay(now_us.saturating_sub(sender.since_us), now_us) {
                sender.usage.add(SEND_USAGE_MAX.min(size as usize), now_us);
            }
        }
        let usage = sender.usage;
        if link.reading == Reading::Paused && !self.uses_share(ctx, live, 2) {
            self.enqueue(ctx, link, usage);
        }
    }

    fn add(&mut self, sender: &Sender) {
        self.senders += usize::from(sender.size > 0);
        self.busy_size += sender.busy_size();
    }

    /// Takes a session out of the totals.
    pub(super) fn remove(&mut self, sender: &Sender) {
        self.senders -= usize::from(sender.size > 0);
        self.busy_size -= sender.busy_size();
    }

    /// Whether it is the turn of a queued connection.
    #[inline]
    pub(super) fn has_turn(&self, ctx: &Context) -> bool {
        let next = self.queue.peek();
        next.is_some_and(|Reverse((rank, _))| !self.is_full(ctx) || !is_busy(ctx, *rank))
    }

    /// The connection whose turn it is. It may have closed.
    pub(super) fn next_turn(&mut self, ctx: &Context) -> Option<ConnId> {
        let Reverse((_, conn)) = self.has_turn(ctx).then(|| self.queue.pop())??;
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
            let will_be_read = match link.reading {
                Reading::Active => true,
                Reading::Paused => live.waiting > 0,
                Reading::Queued => self.queue.iter().any(|Reverse((_, conn))| *conn == link.conn),
                Reading::Resuming | Reading::Rejecting | Reading::Final => false,
            };
            assert!(will_be_read, "a connection is stuck in {:?}", link.reading);
        }
        assert_eq!(self.senders, totals.senders, "connections that share the send window");
        assert_eq!(self.busy_size, totals.busy_size, "bytes of busy connections");
    }
}

impl ConnState {
    pub(super) fn is_throttled(&self) -> bool {
        matches!(self.reading, Reading::Paused | Reading::Queued)
    }
}
