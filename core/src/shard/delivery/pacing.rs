//! Decides when a channel's writes wait, which slows its senders and no other channel
//! (docs/operate/flow-control.md#slow-readers).
//!
//! A reader that keeps up never waits for a slow one: that one is closed, and syncs. A channel waits
//! only while the server is the limit, in one of two ways:
//!
//! - The shard is short of output memory, and most of the channel's users are behind.
//! - All of its readers are behind, although many read quickly. They cannot all be the slow ones.

use crate::{
    effect::Lag,
    model::id::{ConnId, Name},
    shard::session::Sessions,
    util::map::{Map, Set},
};

/// The users who must read quickly, so that no single one with many devices can slow a channel.
const DRAINING_USERS_MIN: usize = 8;
const CHECK_INTERVAL_MS: u64 = 10;

/// Lets the shard sleep while all channels are paced.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// How many channels in a row have passed up their turn.
    count: usize,
    pub(super) resume_ms: u64,
}

impl Pacing {
    pub(super) fn on_turn(&mut self, is_paced: bool, channel_count: usize, now_ms: u64) {
        self.count = if is_paced { self.count + 1 } else { 0 };
        if self.count >= channel_count.max(1) {
            *self = Self { count: 0, resume_ms: now_ms + CHECK_INTERVAL_MS };
        }
    }
}

/// The state of a shard's client sockets.
#[derive(Clone, Copy)]
pub(crate) struct ClientOutput<'a> {
    pub(crate) lagging: &'a Map<ConnId, Lag>,
    /// See [`crate::effect::Inbox::is_output_congested`].
    pub(crate) is_congested: bool,
}

impl ClientOutput<'_> {
    /// Whether at least half of these connections' users have none that keeps up.
    pub(super) fn are_most_behind(self, sessions: &Sessions, conns: &[ConnId]) -> bool {
        let mut users: Map<&Name, bool> = Map::default();
        for conn in conns {
            if let Some(uid) = sessions.uid_of(*conn) {
                *users.entry(uid).or_insert(true) &= self.lagging.contains_key(conn);
            }
        }
        let behind_count = users.values().filter(|is_behind| **is_behind).count();
        behind_count > 0 && 2 * behind_count >= users.len()
    }

    /// Whether none of these connections keeps up, although many of their users read quickly.
    pub(super) fn are_all_outpaced(self, sessions: &Sessions, conns: &[ConnId]) -> bool {
        if self.lagging.len() < DRAINING_USERS_MIN {
            return false;
        }
        let mut draining = Set::default();
        for conn in conns {
            let Some(uid) = sessions.uid_of(*conn) else { continue };
            match self.lagging.get(conn) {
                None => return false,
                Some(Lag::Slow) => {}
                Some(Lag::Draining) => _ = draining.insert(uid),
            }
        }
        draining.len() >= DRAINING_USERS_MIN
    }
}
