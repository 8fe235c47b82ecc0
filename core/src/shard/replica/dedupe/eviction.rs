//! The leader's choice of the records that an entry evicts.
//!
//! Wall clocks can jump, and a new leader's may be ahead of its predecessor's. A record's age is
//! therefore the time for which this replica has held it. The leader picks the oldest entry to keep,
//! and writes a window that reaches back exactly to that entry's time.

use std::collections::VecDeque;

use super::Dedupe;
use crate::entry::DedupeWindow;

/// The minimum interval between two marks.
const MARK_MS: i64 = 1_000;
/// The time between two stored entries counts towards their age up to this, because it may be a clock jump.
const STORED_GAP_MS_MAX: i64 = 250;
/// An entry may evict twice the records that it can add, and this many per millisecond since the
/// previous entry. A backlog thus shrinks without stalling the shard or its storage.
const CATCH_UP_PER_MS: u64 = 16;
const CATCH_UP_MAX: u64 = 8_192;
/// Eviction by count spares this many more records, for the entries that are still in flight.
const IN_FLIGHT_MAX: u64 = 65_536;

/// Evicts nothing.
const UNLIMITED: DedupeWindow = DedupeWindow { count_max: u64::MAX, ms: u64::MAX };

/// A checkpoint of the records that this replica had applied.
#[derive(Debug)]
pub(super) struct Mark {
    /// `Now::mono_ms`. It can be negative for records that were loaded from storage.
    at_ms: i64,
    /// The number of the record after the last applied one.
    end: u64,
}

#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// Oldest first.
    pub(super) marks: VecDeque<Mark>,
    /// The eviction of the entry spans before this number has been proposed.
    planned: u64,
    planned_ms: u64,
}

impl Dedupe {
    /// Records a checkpoint of the entries that this replica has applied.
    pub(crate) fn mark(&mut self, mono_ms: u64) {
        let (first, next) = (self.records.first_number(), self.records.next_number());
        let (marks, mono_ms) = (&mut self.eviction.marks, mono_ms.cast_signed());
        let is_due = |last: &Mark| last.at_ms + MARK_MS <= mono_ms && last.end < next;
        if first < next && marks.back().is_none_or(is_due) {
            while marks.front().is_some_and(|mark| mark.end <= first) {
                marks.pop_front();
            }
            marks.push_back(Mark { at_ms: mono_ms, end: next });
        }
    }

    /// Dates the loaded records. If all counted as new, a busy window would double after a restart.
    pub(super) fn mark_loaded(&mut self, mono_ms: u64) {
        let numbers = self.entries.first_number()..self.entries.next_number();
        let (marks, mut held_ms) = (&mut self.eviction.marks, mono_ms.cast_signed());
        let mut later_ms = i64::MIN;
        for span in numbers.rev().filter_map(|number| self.entries.get(number)) {
            held_ms -= later_ms.saturating_sub(span.time_ms).clamp(0, STORED_GAP_MS_MAX);
            later_ms = span.time_ms;
            if marks.front().is_none_or(|next| held_ms + MARK_MS <= next.at_ms) {
                marks.push_front(Mark { at_ms: held_ms, end: span.end });
            }
        }
    }

    /// The number before which this replica has held all records for `age_ms`.
    fn aged_until(&self, age_ms: u64, mono_ms: u64) -> u64 {
        let marks = &self.eviction.marks;
        let is_old = |mark: &Mark| mono_ms.saturating_add_signed(-mark.at_ms) >= age_ms;
        if !marks.front().is_some_and(is_old) {
            return 0;
        }
        marks.get(marks.partition_point(is_old) - 1).map_or(0, |mark| mark.end)
    }

    /// Whether this replica has held any record for `age_ms`.
    pub(super) fn has_aged(&self, age_ms: u64, mono_ms: u64) -> bool {
        self.records.first_number() < self.aged_until(age_ms, mono_ms)
    }

    /// The number of the first record that belongs to this entry span.
    fn start_of(&self, span: u64) -> u64 {
        let previous = span.checked_sub(1).and_then(|number| self.entries.get(number));
        previous.map_or(self.records.first_number(), |previous| previous.end)
    }

    /// The window for an entry of `command_count` commands that is proposed at `unix_ms`. It evicts
    /// only records that this replica has held for `age_ms`.
    pub(crate) fn plan_eviction(
        &mut self,
        age_ms: u64,
        command_count: usize,
        unix_ms: i64,
        mono_ms: u64,
    ) -> DedupeWindow {
        let elapsed_ms = mono_ms.saturating_sub(self.eviction.planned_ms);
        let catch_up = elapsed_ms.saturating_mul(CATCH_UP_PER_MS).min(CATCH_UP_MAX);
        let mut kept = self.eviction.planned.max(self.entries.first_number());
        let aged_until = self.aged_until(age_ms, mono_ms);
        let limit = self.start_of(kept) + 4 * command_count as u64 + catch_up;
        while self.start_of(kept) < limit
            && self.entries.get(kept).is_some_and(|span| span.end <= aged_until)
        {
            kept += 1;
        }
        (self.eviction.planned, self.eviction.planned_ms) = (kept, mono_ms);
        if kept == self.entries.first_number() {
            return UNLIMITED;
        }
        let after_last_ms = self.entries.back().map_or(0, |last| last.time_ms.saturating_add(1));
        let oldest_ms = self.entries.get(kept).map_or(after_last_ms, |span| span.time_ms);
        let ms = u64::try_from(unix_ms.saturating_sub(oldest_ms)).unwrap_or(0);
        // After the clock has been set back, the oldest entries seem new, so only a count removes them.
        let future_ms = oldest_ms.min(unix_ms).saturating_add_unsigned(age_ms);
        if self.entries.front().is_some_and(|oldest| oldest.time_ms > future_ms) {
            let needed = self.records.next_number() - self.start_of(kept) + IN_FLIGHT_MAX;
            let gradual = (self.records.len() as u64).saturating_sub(CATCH_UP_MAX);
            return DedupeWindow { count_max: needed.max(gradual), ms };
        }
        DedupeWindow { ms, ..UNLIMITED }
    }
}
