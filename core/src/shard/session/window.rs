//! Per-connection flow control (docs/operate/flow-control.md). The connections that have unacknowledged sends share the shard's
//! send window equally. One that has used its share is not read, so TCP slows its client down.

use std::collections::VecDeque;

use super::{ConnState, Live, Sessions};
use crate::{
    effect::Effect,
    model::id::ConnId,
    shard::{context::Context, flow::Meter},
};

/// The acknowledgement latency that an overloaded shard settles at.
const LATENCY_MS: u64 = 100;
/// The smallest window, which covers slow disks and distant peers. Up to four shards divide it, because their delivery
/// credit is divided too and sends would outrun it.
const WINDOW_MIN: usize = 1 << 20;
/// The smallest share of a window.
const SHARE_MIN: usize = 1 << 10;
/// The window bytes charged per send in addition to its payload.
const SEND_OVERHEAD: usize = 256;
/// Connections resumed in one turn.
const RESUMED_PER_STEP_MAX: usize = 64;

/// Whether a connection's frames are processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Active,
    Paused,
    /// Still paused, and queued in [`SendWindow::resumable`].
    Resumable,
    /// Buffered frames are being processed; the socket is still paused.
    Resuming,
    /// The socket has closed: buffered frames are processed regardless of the window.
    Final,
}

#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// Connections with unacknowledged sends.
    pub(super) senders: usize,
    acknowledged: Meter<LATENCY_MS>,
    pub(super) resumable: VecDeque<ConnId>,
}

impl SendWindow {
    /// Whether a connection uses at least `1 / divisor` of its share.
    fn uses_share(&self, ctx: &Context, live: &Live, divisor: usize) -> bool {
        let size = live.waiting_size as usize * divisor;
        let window = || {
            let measured = self.acknowledged.recent(ctx.now.mono_ms);
            let min = WINDOW_MIN / usize::from(ctx.settings.shard_count.clamp(1, 4));
            measured.max(min).min(ctx.memory.sends.limit() / 4)
        };
        live.waiting as usize * divisor >= ctx.settings.connection_window_max
            || (size >= SHARE_MIN && size * self.senders >= window())
    }

    /// Accounts for a send that has been read, and pauses its connection if that fills its share.
    pub(super) fn on_send(&mut self, ctx: &mut Context, link: &mut ConnState, payload_size: usize) {
        let Some(live) = link.session.live_mut() else {
            return;
        };
        self.senders += usize::from(live.waiting_size == 0);
        let size = u32::try_from(SEND_OVERHEAD + payload_size).unwrap_or(u32::MAX);
        live.waiting_size = live.waiting_size.saturating_add(size);
        if link.reading == Reading::Final || !self.uses_share(ctx, live, 1) {
            return;
        }
        if std::mem::replace(&mut link.reading, Reading::Paused) == Reading::Active {
            ctx.metrics.flow.read_pauses += 1;
            ctx.out.effects.push(Effect::Reading { conn: link.conn, is_paused: true });
        }
    }

    /// A send is acknowledged. It is assumed to be of its connection's average size.
    pub(super) fn on_acknowledged(&mut self, ctx: &Context, link: &mut ConnState) {
        let Some(live) = link.session.live_mut() else {
            return;
        };
        let size = live.waiting_size / live.waiting.max(1);
        live.waiting = live.waiting.saturating_sub(1);
        live.waiting_size -= size;
        self.senders -= usize::from(size > 0 && live.waiting_size == 0);
        self.acknowledged.add(size as usize, ctx.now.mono_ms);
        if link.reading == Reading::Paused && !self.uses_share(ctx, live, 2) {
            link.reading = Reading::Resumable;
            self.resumable.push_back(link.conn);
        }
    }

    pub(super) fn on_session_end(&mut self, live: &Live) {
        self.senders -= usize::from(live.waiting_size > 0);
    }
}

impl ConnState {
    pub(super) fn is_paused(&self) -> bool {
        matches!(self.reading, Reading::Paused | Reading::Resumable)
    }
}

impl Sessions {
    /// Whether [`Self::resume`] has work.
    #[inline]
    pub(crate) fn has_resumable(&self) -> bool {
        !self.window.resumable.is_empty()
    }

    /// Processes the buffered frames of connections that have room again, then resumes their sockets.
    pub(crate) fn resume(&mut self, ctx: &mut Context) {
        for _ in 0..ctx.settings.capped(RESUMED_PER_STEP_MAX) {
            let Some(conn) = self.window.resumable.pop_front() else {
                return;
            };
            let Some(mut entry) = self.take_conn(conn) else {
                continue;
            };
            entry.link.reading = Reading::Resuming;
            entry.link.mark_active(ctx.now.mono_ms);
            self.read_frames(ctx, entry, &mut []);
            if let Some(mut entry) = self.take_conn(conn) {
                if entry.link.reading == Reading::Resuming {
                    entry.link.reading = Reading::Active;
                    ctx.out.effects.push(Effect::Reading { conn, is_paused: false });
                }
                self.put_conn(entry);
            }
        }
    }

    /// A client may close without waiting for acknowledgements; what it sent before still counts.
    pub(super) fn read_final_frames(&mut self, ctx: &mut Context, conn: ConnId) {
        if self.find(conn).is_some_and(ConnState::is_paused)
            && let Some(mut entry) = self.take_conn(conn)
        {
            entry.link.reading = Reading::Final;
            self.read_frames(ctx, entry, &mut []);
            self.submit_sends(ctx);
        }
    }
}
