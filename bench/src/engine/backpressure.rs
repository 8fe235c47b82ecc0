//! Open-loop sends that are due while the server does not read their connection. They wait as timestamps, not as
//! encoded frames, so they cost little and RECVACKs pass them.

use std::collections::{BTreeMap, VecDeque};

/// Unwritten bytes above which a connection counts as blocked.
pub(crate) const BACKLOG_MAX: usize = 16 << 10;
/// How long a send waits for a blocked connection before it counts as not offered, ns.
pub(crate) const WAIT_MAX: u64 = 1_000_000_000;

/// Due times of deferred sends, ns, by sender. No queue is empty.
#[derive(Default)]
pub(crate) struct Deferred(BTreeMap<usize, VecDeque<u64>>);

impl Deferred {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn senders(&self) -> Vec<usize> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn push(&mut self, sender: usize, due: u64) {
        self.0.entry(sender).or_default().push_back(due);
    }

    /// Takes the sender's oldest send.
    pub(crate) fn pop(&mut self, sender: usize) -> Option<u64> {
        let queue = self.0.get_mut(&sender)?;
        let due = queue.pop_front();
        if queue.is_empty() {
            self.0.remove(&sender);
        }
        due
    }

    /// Drops the sends that were due before `limit` and returns their number.
    pub(crate) fn expire(&mut self, limit: u64) -> u64 {
        let mut count = 0;
        self.0.retain(|_, queue| {
            while queue.front().is_some_and(|due| *due < limit) {
                queue.pop_front();
                count += 1;
            }
            !queue.is_empty()
        });
        count
    }
}
