//! Connection draining: clients are disconnected gradually, each once it has no pending send. In a
//! cluster they reconnect to another node.

use super::Sessions;
use crate::{model::id::ConnId, shard::context::Context, util::map::Set};

/// How long a draining node keeps accepting client sends. Without a limit, a continuous sender
/// would keep it from becoming idle.
const SERVE_MS: u64 = 500;
/// The interval between scans for connections with no pending send.
const POLL_MS: u64 = 20;
/// Connections closed per scan, or more if needed to finish in time. Pacing spreads out the
/// reconnections to other nodes.
const CLOSE_COUNT: u64 = 64;

#[derive(Debug)]
pub(super) struct Drain {
    /// The deadline at which all remaining connections are closed.
    end_ms: u64,
    poll_ms: u64,
    /// The number of connections closed per scan.
    share: u64,
}

impl Drain {
    pub(super) fn due_ms(&self) -> u64 {
        self.poll_ms
    }
}

impl Sessions {
    /// Starts draining. Clients are served a little longer, in a cluster through the new leaders.
    pub(crate) fn start_drain(&mut self, ctx: &Context) {
        let now = ctx.now.mono_ms;
        let polls = SERVE_MS / POLL_MS;
        let share = CLOSE_COUNT.max(self.connection_count.div_ceil(polls - polls / 5));
        self.drain = Some(Drain { end_ms: now + SERVE_MS, poll_ms: now, share });
    }

    /// Closes the next connections that have no pending send, or all connections at the deadline.
    pub(super) fn continue_drain(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let Some(drain) = self.drain.as_mut().filter(|drain| drain.poll_ms <= now) else {
            return;
        };
        drain.poll_ms = now + POLL_MS;
        let (is_over, share) = (drain.end_ms <= now, drain.share);
        if is_over {
            self.close_all(ctx);
        } else {
            let waiting = ctx.routing.conns_with_pending_sends().chain(ctx.hooks.conns());
            let waiting: Set<ConnId> = waiting.chain(self.throttled()).collect();
            let share = usize::try_from(share).unwrap_or(usize::MAX);
            let conns = self.conns.iter().flatten().map(|entry| entry.link.conn);
            let free = conns.filter(|conn| !waiting.contains(conn)).take(share);
            for conn in free.collect::<Vec<ConnId>>() {
                self.kick(ctx, conn, None);
            }
        }
        if is_over || self.connection_count == 0 {
            self.drain = None;
        }
    }
}
