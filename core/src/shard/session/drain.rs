//! Connection draining: clients are disconnected gradually, each once it has no pending send. In a
//! cluster they reconnect to another node.

use super::Sessions;
use crate::{id::ConnId, map::Set, shard::context::Context};

/// How long a draining node keeps accepting client sends. Without a limit, a continuous sender
/// would keep it from becoming idle.
const SERVE_MS: u64 = 500;
/// The interval between scans for connections with no pending send.
const LOOK_MS: u64 = 20;
/// Connections closed per scan, or more if needed to finish in time. Pacing spreads out the
/// reconnections to other nodes.
const LEAVE_COUNT: u64 = 64;

#[derive(Debug)]
pub(super) struct Leaving {
    /// The deadline at which all remaining connections are closed.
    end_ms: u64,
    look_ms: u64,
    /// The number of connections closed per scan.
    share: u64,
}

impl Leaving {
    pub(super) fn due_ms(&self) -> u64 {
        self.look_ms
    }
}

impl Sessions {
    /// Starts draining. Clients are served a little longer, in a cluster through the new leaders.
    pub(crate) fn begin_to_leave(&mut self, ctx: &Context) {
        let now = ctx.now.mono_ms;
        let looks = SERVE_MS / LOOK_MS;
        let share = LEAVE_COUNT.max(self.connection_count.div_ceil(looks - looks / 5));
        self.leaving = Some(Leaving { end_ms: now + SERVE_MS, look_ms: now, share });
    }

    /// Whether connections remain to be drained.
    pub(crate) fn are_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Closes the next connections that have no pending send, or all connections at the deadline.
    pub(super) fn end_leaving(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let Some(leaving) = self.leaving.as_mut().filter(|leaving| leaving.look_ms <= now) else {
            return;
        };
        leaving.look_ms = now + LOOK_MS;
        let (is_over, share) = (leaving.end_ms <= now, leaving.share);
        if is_over {
            self.end_all(ctx);
        } else {
            let waiting = ctx.routing.sessions_that_wait().chain(ctx.hooks.conns());
            let waiting: Set<ConnId> = waiting.collect();
            let share = usize::try_from(share).unwrap_or(usize::MAX);
            let conns = self.conns.iter().flatten().map(|entry| entry.link.conn);
            let free = conns.filter(|conn| !waiting.contains(conn)).take(share);
            for conn in free.collect::<Vec<ConnId>>() {
                self.kick(ctx, conn, None);
            }
        }
        if is_over || self.connection_count == 0 {
            self.leaving = None;
        }
    }
}
