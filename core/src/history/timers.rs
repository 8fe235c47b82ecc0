//! Deferred deletion: of expired content, and of edit results after the retry window.
//!
//! A send cannot update the start of the timer index, and its expiry may lie before that start. It
//! therefore appends to a queue in seq order, from which maintenance moves it to the index. Neither
//! is ever scanned from a deleted prefix.

use bytes::Bytes;

use super::{
    StoreResult,
    draft::Draft,
    keys::{self, Index, Part},
    limits::WORK_MAX,
    values::Value,
    view::View,
};
use crate::model::message::Message;

/// Rows that a step takes from the queue, and from the index.
const STEP_ROWS_MAX: usize = 1_024;
/// A queue up to this length is cheaper to reread than to move.
const IDLE_QUEUE_MAX: usize = 16;

/// The extra row to write with a new message, if it expires.
pub fn expiry_row(message: &Message) -> Option<(Bytes, Bytes)> {
    expiry_time(message).map(|time| (keys::new_expiry(message.seq).into(), time.encode()))
}

/// [`Message::expires_at`] as an index position.
pub(super) fn expiry_time(message: &Message) -> Option<u64> {
    message.expires_at().map(|time| time.max(1).cast_unsigned())
}

impl View<'_> {
    /// The first seqs in the queue, with their times.
    fn unscheduled(&self, count_max: usize) -> StoreResult<Vec<(u64, u64)>> {
        let from = keys::new_expiry(self.head.scheduled.max(self.state.swept).saturating_add(1));
        self.numbered(from, keys::new_expiry(u64::MAX)).take(count_max).collect()
    }

    pub(super) fn has_timer_work(&self) -> StoreResult<bool> {
        Ok(self.next_timer()?.is_some_and(|time| time == 0 || self.has_reached(time)))
    }

    /// The Unix time of the next work, or 0 if the queue must be moved.
    pub(super) fn next_timer(&self) -> StoreResult<Option<u64>> {
        let queue = self.unscheduled(IDLE_QUEUE_MAX + 1)?;
        if queue.len() > IDLE_QUEUE_MAX {
            return Ok(Some(0));
        }
        let times = queue.into_iter().map(|(_, time)| time).chain([self.head.timers]);
        Ok(times.filter(|time| *time > 0).min())
    }
}

impl Draft<'_> {
    /// Returns whether work may remain.
    pub(super) fn run_timers(&mut self) -> StoreResult<bool> {
        let work_end = self.view.work() + WORK_MAX;
        let must_stop = |draft: &Self| draft.is_full() || draft.view.work() >= work_end;

        let now = u64::try_from(self.view.time.quorum_ms / 1000).unwrap_or(0);
        let (from, to) = self.view.bounds(Index::Timers, 0..=now);
        let due = self.view.scan(from, to).take(STEP_ROWS_MAX).collect::<StoreResult<Vec<_>>>()?;
        for (key, _) in &due {
            if must_stop(self) {
                return Ok(true);
            }
            let (seq, request) = (keys::number(key, 1)?, keys::number(key, 2)?);
            self.delete_timer(keys::number(key, 0)?, seq, request);
            if request == 0 {
                self.expire_seq(seq)?;
            } else {
                self.delete(Part::PastEdit(request).key(seq));
            }
        }

        let queue = self.view.unscheduled(STEP_ROWS_MAX)?;
        for &(seq, time) in &queue {
            if must_stop(self) {
                return Ok(true);
            }
            self.delete(keys::new_expiry(seq));
            self.view.head.scheduled = seq;
            if self.view.has_reached(time) {
                self.expire_seq(seq)?;
            } else {
                self.start_timer(time, seq, 0);
            }
        }
        Ok(due.len().max(queue.len()) == STEP_ROWS_MAX)
    }

    /// Deletes the queue row or timer of a swept message.
    pub(super) fn cancel_expiry(&mut self, message: &Message) -> StoreResult<()> {
        let Some(time) = expiry_time(message) else { return Ok(()) };
        if message.seq > self.view.head.scheduled {
            self.delete(keys::new_expiry(message.seq));
        } else if self.view.get::<()>(&keys::timer(time, message.seq, 0))?.is_some() {
            self.delete_timer(time, message.seq, 0);
        }
        Ok(())
    }
}
