//! Merges the versions of a conversation that the slot log and the nodes' tables have.
//!
//! WuKongIM reorders the writes in a batch of entries, so the log decides up to its first gap.
//! Beyond that, the newest write wins, and the newest creation time shows a lost removal.

use std::collections::BTreeMap;

use jindou_core::model::id::Name;

use super::versions::{Key, Version, Versions};
use crate::model::{Channel, Conversation, Snapshot};

#[derive(Default)]
pub(super) struct Conversations {
    /// The last logged deletion positions, also of rows whose creation the log has lost.
    pub(super) hidden: BTreeMap<(Name, Channel), u64>,
    /// Omits the rows that the tables only confirm.
    candidates: BTreeMap<(Name, Channel), Candidates>,
}

struct Candidates {
    logged: Option<Conversation>,
    /// The distinct rows of the tables that are newer than the last logged removal.
    stored: Vec<Conversation>,
}

pub(super) fn time_ms(row: &Conversation) -> i64 {
    row.created_ms.max(row.updated_ms)
}

/// A write that was applied after its row's removal and new creation has the older update time.
fn age(row: &Conversation) -> (i64, i64, u64, i64) {
    (time_ms(row), row.updated_ms, row.read_to, row.created_ms)
}

impl Conversations {
    /// Notes a table's row, before it changes the `replayed` one.
    pub(super) fn add(
        &mut self,
        key: (Name, Channel),
        row: Conversation,
        replayed: Option<Conversation>,
        version: &Version,
    ) {
        let is_removed = version.removed_ms > 0 && time_ms(&row) <= version.removed_ms;
        if is_removed || (replayed == Some(row) && time_ms(&row) <= version.explained_ms) {
            return;
        }
        let new = Candidates { logged: replayed, stored: Vec::new() };
        let stored = &mut self.candidates.entry(key).or_insert(new).stored;
        if !stored.contains(&row) {
            stored.push(row);
        }
    }

    pub(super) fn merge_into(self, snapshot: &mut Snapshot, versions: &Versions) {
        for (key @ (uid, channel), candidates) in &self.candidates {
            let [version, hiding] = [Key::Conversation, Key::Hidden]
                .map(|key| versions.get(key(uid, channel)).unwrap_or_default());
            let hidden = self.hidden.get(key).map(|seq| (hiding.time_ms, *seq));
            if let Some(row) = snapshot.conversation_mut(uid, channel) {
                *row = candidates.merge(&version, hidden);
            }
        }
    }
}

impl Candidates {
    /// `hidden` is the time and position of the last logged deletion.
    fn merge(&self, version: &Version, hidden: Option<(i64, u64)>) -> Conversation {
        let Version { removed_ms, explained_ms, .. } = *version;
        let logged = self.logged.unwrap_or_default();
        let precedes_log =
            |row: &Conversation| (removed_ms + 1..logged.created_ms).contains(&row.created_ms);
        // Some writes keep the timestamps.
        let is_unexplained = |row: &&Conversation| {
            time_ms(row) > explained_ms
                || precedes_log(row)
                || (row.created_ms, row.updated_ms) == (logged.created_ms, logged.updated_ms)
        };
        let mut merged = logged;
        if let Some(newest) = self.stored.iter().filter(is_unexplained).max_by_key(|row| age(row)) {
            if age(newest) > age(&logged) {
                (merged.read_to, merged.updated_ms) = (newest.read_to, newest.updated_ms);
            } else if precedes_log(newest) {
                // The entry that seems to create the row may have had no effect.
                merged.read_to = logged.read_to.max(newest.read_to);
            }
            let is_recreated = newest.created_ms > explained_ms.max(removed_ms);
            if self.logged.is_none() || precedes_log(newest) || is_recreated {
                merged.created_ms = newest.created_ms;
            }
        }
        let since_ms = merged.created_ms.max(removed_ms);
        if merged.created_ms != logged.created_ms {
            merged.deleted_to = hidden.filter(|(ms, _)| *ms >= since_ms).map_or(0, |(_, seq)| seq);
        }
        let current = self.stored.iter().filter(|row| time_ms(row) >= since_ms);
        merged.deleted_to = current.map(|row| row.deleted_to).fold(merged.deleted_to, u64::max);
        merged
    }
}
