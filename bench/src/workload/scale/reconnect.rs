//! Connections that move to another node when they are closed.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::{
    args::CommonArgs,
    client::{Profile, Sink},
    engine::{Engine, connections::Connections as _},
    workload::{messages::dial, setup::register},
};

/// The shortest wait before a reconnect.
const BACKOFF_MS: usize = 50;
/// Reconnects of many clients are spread over this time.
const JITTER_MS: usize = 1_000;

pub(super) struct Pool<'a> {
    pub(super) engine: Engine<'a>,
    /// The uid and current node of each connection.
    users: Vec<(String, usize)>,
    node_count: usize,
    /// Reconnect time and connection.
    waiting: BTreeSet<(u64, usize)>,
}

impl<'a> Pool<'a> {
    /// Logs all users in.
    pub(super) fn connect(
        common: &CommonArgs,
        profile: &'a Profile,
        clock: Instant,
        uids: Vec<String>,
    ) -> anyhow::Result<Self> {
        register(common, &uids)?;
        Ok(Pool {
            engine: dial(common, profile, clock, &uids, None)?.0,
            users: uids.into_iter().zip(0..).collect(),
            node_count: common.target.authorities.len(),
            waiting: BTreeSet::new(),
        })
    }

    /// Writes, then reads with a timeout. Returns the connections that were closed or failed to reconnect.
    pub(super) fn turn(
        &mut self,
        timeout: Duration,
        sink: &mut impl Sink,
    ) -> anyhow::Result<Vec<usize>> {
        let now = self.engine.now();
        while self.waiting.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, at)) = self.waiting.pop_first()
            && let Some((uid, node)) = self.users.get_mut(at)
        {
            *node = next_node(at, *node, self.node_count);
            if self.engine.open(at, uid, *node).is_err() {
                self.retry_later(at);
            }
        }
        self.engine.flush();
        self.engine.turn(timeout, sink)?;
        let closed: Vec<usize> = self.engine.take_closed().into_iter().map(|(at, _)| at).collect();
        closed.iter().for_each(|at| self.retry_later(*at));
        Ok(closed)
    }

    fn retry_later(&mut self, at: usize) {
        let delay = (BACKOFF_MS + at % JITTER_MS) as u64 * 1_000_000;
        self.waiting.insert((self.engine.now() + delay, at));
    }
}

/// Spreads the connections of one node evenly over the others.
fn next_node(at: usize, node: usize, count: usize) -> usize {
    (node + 1 + (at / count).checked_rem(count - 1).unwrap_or(0)) % count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_a_dead_node_spread_over_the_others() {
        assert_eq!([2, 5, 8, 11].map(|at| next_node(at, at, 3)), [0, 1, 0, 1]);
        assert_eq!(next_node(7, 7, 1), 0);
    }
}
