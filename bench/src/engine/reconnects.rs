//! Planned reconnects that keep delivery verification exact. A client first stops sending, and new
//! messages become optional for it. It disconnects only once all earlier messages are settled, so
//! a reconnect never excuses a lost one.

use std::collections::{BTreeMap, HashSet};

use crate::{
    content::mix,
    engine::{DIAL_TIMEOUT, nanos, schedule::Schedule},
};

/// Time between batches, in ns. Each one scans the ledgers.
const BATCH_INTERVAL: u64 = 50_000_000;
/// Clients that reconnect at once. Each send checks all of them.
const AWAY_MAX: usize = 256;

/// The reconnects of one thread. Times are in ns.
#[derive(Default)]
pub(crate) struct Reconnects {
    pub(crate) schedule: Option<Schedule>,
    /// Attempts per reconnect, and the failed ones of each reconnecting client.
    pub(crate) tries: u32,
    failures: BTreeMap<usize, u32>,
    /// Reconnecting clients, each with the time of its dial once it has disconnected.
    pub(super) away: BTreeMap<usize, Option<u64>>,
    /// The last login of each client that has reconnected; `u64::MAX` if it is away or lost.
    pub(super) online_since: BTreeMap<usize, u64>,
    /// Each client's earlier sessions: the login, unless it was the first, and when it began to leave.
    pub(super) past_sessions: BTreeMap<usize, Vec<(Option<u64>, u64)>>,
    /// The receiver, sender and client seq of each optional delivery.
    pub(super) optional: HashSet<(usize, usize, u32)>,
    batch_start: u64,
    next_check: u64,
}

impl Reconnects {
    /// Moves a failed connection to the next batch, if it was logging in and has attempts left.
    pub(super) fn retry(&mut self, conn_id: usize) -> bool {
        let failures = self.failures.entry(conn_id).or_default();
        *failures = failures.saturating_add(1);
        *failures < self.tries && self.away.get_mut(&conn_id).and_then(Option::take).is_some()
    }

    /// Retries the logins that got no response, and returns their number.
    pub(super) fn retry_expired(&mut self, now: u64) -> usize {
        let is_expired = |dialled: u64| now > dialled + nanos(DIAL_TIMEOUT);
        let expired = self.away.iter().filter(|(_, dialled)| dialled.is_some_and(is_expired));
        let expired: Vec<usize> = expired.map(|(conn_id, _)| *conn_id).collect();
        expired.into_iter().filter(|conn_id| self.retry(*conn_id)).count()
    }

    /// Returns the clients, out of `count`, to reconnect now, and selects the next batch.
    /// `is_settled` tells whether all messages that were due up to a time are.
    pub(super) fn advance(
        &mut self,
        now: u64,
        count: usize,
        is_settled: impl Fn(u64) -> bool,
    ) -> Vec<usize> {
        let Some(schedule) = self.schedule.as_mut().filter(|_| now >= self.next_check) else {
            return Vec::new();
        };
        self.next_check = now + BATCH_INTERVAL;
        let leaving = self.away.iter().filter(|(_, dialled)| dialled.is_none());
        let leaving: Vec<usize> = leaving.map(|(conn_id, _)| *conn_id).collect();
        if !leaving.is_empty() && !is_settled(self.batch_start) {
            return Vec::new();
        }
        self.away.extend(leaving.iter().map(|conn_id| (*conn_id, Some(now))));
        self.batch_start = now;
        while self.away.len() < AWAY_MAX.min(count / 2)
            && let Some(due) = schedule.take(now)
        {
            let first = (mix(due) >> 32) as usize;
            let mut candidates = (first..first + count).map(|n| n % count);
            if let Some(conn_id) = candidates.find(|n| self.online_since.get(n) != Some(&u64::MAX))
            {
                let login = self.online_since.insert(conn_id, u64::MAX);
                self.past_sessions.entry(conn_id).or_default().push((login, now));
                self.away.insert(conn_id, None);
                self.failures.remove(&conn_id);
            }
        }
        leaving
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_login_is_retried_within_the_limit() {
        let (mut all, timeout) =
            (Reconnects { tries: 2, ..Reconnects::default() }, nanos(DIAL_TIMEOUT));
        let retries = [timeout, timeout + 1, timeout + 1].map(|now| {
            all.away.insert(3, Some(0));
            all.retry_expired(now)
        });
        assert_eq!(retries, [0, 1, 0]);
    }
}
