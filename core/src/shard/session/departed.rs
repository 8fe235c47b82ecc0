//! Master sessions that have just closed. Their presence owner counts them as online until it learns
//! of that, so messages already on their way must raise `msg.offline` here.

use crate::{
    effect::Now,
    model::{
        id::{ConnId, Name},
        message::SharedMessage,
    },
    shard::{
        context::Context,
        memory::{BudgetQueue, Budgeted, Memory},
        task::Task,
    },
    util::map::{Map, Set},
};

/// Longer than a push is queued or retransmitted.
const RETENTION_MS: u64 = 30_000;
/// The oldest records are dropped beyond this fraction of the budget for unacknowledged RECVs.
const BUDGET_DIVISOR: usize = 4;

pub(crate) struct Departed {
    /// Oldest first.
    queue: BudgetQueue<Departure>,
    /// Each connection's position in `queue`, counting the records that have expired.
    positions: Map<ConnId, usize>,
    expired_count: usize,
}

struct Departure {
    conn: ConnId,
    uid: Name,
    /// The IDs of the messages already reported.
    reported: Set<i64>,
    due_ms: u64,
    /// When its presence owner stopped counting it as online, once that is known.
    end: Option<Now>,
}

impl Budgeted for Departure {
    /// Includes the overhead of the hash tables.
    fn size(&self) -> usize {
        size_of::<Self>() + 32 + self.uid.len() + 24 * self.reported.len()
    }
}

impl Departed {
    pub(super) fn new(memory: &Memory) -> Self {
        Self {
            queue: BudgetQueue::new(&memory.unacked),
            positions: Map::default(),
            expired_count: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn insert(&mut self, conn: ConnId, uid: Name, now: Now) {
        self.positions.insert(conn, self.expired_count + self.queue.len());
        let (due_ms, end) = (now.mono_ms + RETENTION_MS, Some(now));
        self.queue.push_back(Departure { conn, uid, reported: Set::default(), due_ms, end });
        self.expire(now.mono_ms);
    }

    pub(crate) fn set_end(&mut self, conn: ConnId, end: Option<Now>) {
        if let Some(index) = self.index_of(conn) {
            self.queue.update(index, |departure| departure.end = end);
        }
    }

    /// Whether a message's own offline event may have omitted this session's user. The login cutoff
    /// excludes the time on a link, so the wall clocks decide too.
    pub(crate) fn was_online(&self, conn: ConnId, cutoff_ms: i64, unix_ms: i64) -> bool {
        let is_before = |end: Now| cutoff_ms <= end.clock_ms() || unix_ms <= end.unix_ms;
        let departure = self.index_of(conn).and_then(|index| self.queue.get(index));
        departure.is_some_and(|departure| departure.end.is_none_or(is_before))
    }

    pub(super) fn contains(&self, conn: ConnId) -> bool {
        self.positions.contains_key(&conn)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Name, ConnId)> {
        self.queue.iter().map(|departure| (&departure.uid, departure.conn))
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let size_max = self.queue.account().limit() / BUDGET_DIVISOR;
        while let is_full = self.queue.size() > size_max
            && let Some(oldest) = self.queue.pop_front_if(|first| is_full || first.due_ms <= now_ms)
        {
            self.positions.swap_remove(&oldest.conn);
            self.expired_count += 1;
        }
        self.queue.shrink_if_empty();
    }

    fn index_of(&self, conn: ConnId) -> Option<usize> {
        Some(self.positions.get(&conn)? - self.expired_count)
    }

    /// Handles a push to a connection that no longer exists.
    #[cold]
    pub(super) fn on_push(&self, ctx: &mut Context, conn: ConnId, message: &SharedMessage) {
        if let Some(departure) = self.index_of(conn).and_then(|index| self.queue.get(index))
            && message.is_stored()
            && !message.is_before_login()
            && !departure.reported.contains(&message.id)
        {
            let (uid, messages) = (departure.uid.clone(), vec![message.clone()]);
            ctx.tasks.push_back(Task::Unacknowledged { uid, messages, lost: Some(conn) });
        }
    }

    /// Removes the messages that were already reported for `conn`, and records the others.
    pub(crate) fn deduplicate(&mut self, conn: ConnId, messages: &mut Vec<SharedMessage>) {
        if let Some(index) = self.index_of(conn) {
            self.queue.update(index, |departure| {
                messages.retain(|message| departure.reported.insert(message.id));
            });
        }
    }

    /// The bytes that it should have charged to the budget.
    pub(super) fn audit(&self) -> usize {
        assert_eq!(self.positions.len(), self.queue.len(), "departed sessions");
        self.queue.audit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        memory_budget::Budget,
        model::{id::ShardId, message::Message},
    };

    #[test]
    fn reported_ids_count_towards_the_limit() {
        let memory = Memory::new(Budget(1 << 20));
        let mut departed = Departed::new(&memory);
        let conn = |index| ConnId::new(ShardId(0), index, 1);
        let report = |departed: &mut Departed, index| {
            let mut messages =
                (0..100).map(|id| Message { id, ..Message::example() }.into()).collect();
            departed.deduplicate(conn(index), &mut messages);
            messages.len()
        };
        for index in 0..100 {
            departed.insert(conn(index), "ann".into(), Now::default());
            assert_eq!(report(&mut departed, index), 100);
        }
        departed.expire(0);
        assert!((1..=memory.unacked.limit() / BUDGET_DIVISOR).contains(&memory.unacked.used()));
        assert_eq!([report(&mut departed, 0), report(&mut departed, 99)], [100, 0]);
        departed.expire(RETENTION_MS);
        assert_eq!(memory.unacked.used(), 0);
    }
}
