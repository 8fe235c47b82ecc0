//! When sends are slow, an operator needs to know which shard is overloaded, and by whom. So a
//! shard remembers its longest recent wait, and the manager shows it with the busiest senders.

use std::cmp::Reverse;

use super::Sessions;
use crate::{request::Overload, shard::context::Context};

/// A shard whose sends wait this long is reported as overloaded.
const WAIT_MS_MIN: u64 = 500;
/// How long it is reported after the last such wait.
const REPORT_MS: u64 = 5_000;
/// The most senders that a report names.
const SENDERS_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct RecentOverload {
    /// The longest recent wait, and when it ended.
    wait_ms: u64,
    longest_at_ms: u64,
    reported_until_ms: u64,
}

impl RecentOverload {
    /// Input has been processed after waiting this long because of overload.
    pub(super) fn on_wait(&mut self, wait_ms: u64, now_ms: u64) {
        if wait_ms < WAIT_MS_MIN {
            return;
        }
        if wait_ms >= self.wait_ms || now_ms >= self.longest_at_ms + REPORT_MS {
            (self.wait_ms, self.longest_at_ms) = (wait_ms, now_ms);
        }
        self.reported_until_ms = now_ms + REPORT_MS;
    }
}

impl Sessions {
    /// The recent overload of this shard, if any.
    pub(crate) fn overload(&self, ctx: &Context) -> Option<Overload> {
        let RecentOverload { wait_ms, reported_until_ms, .. } = self.recent_overload;
        if ctx.now.mono_ms >= reported_until_ms {
            return None;
        }
        let sessions = self.conns.iter().flatten().filter_map(|entry| entry.link.session.live());
        let busy = sessions.filter_map(|live| Some((Reverse(live.busy_usage(ctx)?), &live.uid)));
        let mut busy = Vec::from_iter(busy);
        busy.sort_unstable();
        let senders = busy.iter().take(SENDERS_MAX).map(|(_, uid)| uid.to_string()).collect();
        Some(Overload { wait_ms, busy_count: busy.len() as u64, senders })
    }
}
