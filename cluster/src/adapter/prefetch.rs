//! Limits the bytes of committed entries that wait for the state machine.
//!
//! openraft collects committed entries long before it applies them, and limits only their count.
//! Beyond [`SIZE_MAX`] it gets entries without their payloads, which are read again, once, when
//! they are applied.

use std::{ops::Range, vec};

use openraft::EntryPayload;

use crate::types::{EntryBytes, RaftEntry, RaftLogId};

const SIZE_MAX: usize = 1 << 20;

/// The accounting for one group. Entries are held and released in index order.
#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// Payload bytes that openraft holds.
    size: usize,
    /// The index of the last entry whose payload was dropped.
    last_dropped: u64,
    /// The rest of the last read, kept for the following entries.
    reread: vec::IntoIter<RaftEntry>,
}

impl Prefetch {
    /// Counts an entry that openraft will hold until it is applied, or drops its payload.
    pub(super) fn hold(&mut self, mut entry: RaftEntry) -> RaftEntry {
        if let EntryPayload::Normal(bytes) = &mut entry.payload {
            if self.size >= SIZE_MAX {
                *bytes = EntryBytes::default();
                self.last_dropped = entry.log_id.index;
            }
            self.size += bytes.len();
        }
        entry
    }

    /// Returns a held entry with its payload, or the range to read and pass to [`Self::refill`].
    pub(super) fn release(&mut self, entry: RaftEntry) -> Result<RaftEntry, Range<u64>> {
        let EntryPayload::Normal(bytes) = &entry.payload else { return Ok(entry) };
        if !bytes.is_empty() {
            // The replay at startup does not prefetch.
            self.size = self.size.saturating_sub(bytes.len());
            return Ok(entry);
        }
        let index = entry.log_id.index;
        self.take_reread(entry.log_id).ok_or(index..self.last_dropped.max(index) + 1)
    }

    /// Keeps the entries that were read, and returns the one with this ID.
    pub(super) fn refill(&mut self, read: Vec<RaftEntry>, log_id: RaftLogId) -> Option<RaftEntry> {
        self.reread = read.into_iter();
        self.take_reread(log_id)
    }

    fn take_reread(&mut self, log_id: RaftLogId) -> Option<RaftEntry> {
        let entry = self.reread.find(|read| read.log_id == log_id);
        if self.reread.as_slice().is_empty() {
            // Frees the buffer.
            self.reread = vec::IntoIter::default();
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::LogId;

    use super::*;
    use crate::{codec::log_record::entry_size, types::to_raft};

    fn entry(index: u64) -> RaftEntry {
        RaftEntry {
            log_id: to_raft(LogId { term: 1, node: 1, index }),
            payload: EntryPayload::Normal(EntryBytes::new(vec![7; SIZE_MAX / 2].into())),
        }
    }

    #[test]
    fn only_dropped_payloads_are_read_again_and_only_once() {
        let (mut prefetch, mut reads) = (Prefetch::default(), Vec::new());
        let mut apply = |prefetch: &mut Prefetch, held: RaftEntry| {
            let log_id = held.log_id;
            let applied = prefetch.release(held).map(Some).unwrap_or_else(|range| {
                reads.push((range.start, range.end));
                prefetch.refill(range.map(entry).collect(), log_id)
            });
            let applied = applied.map(|applied| (applied.log_id, entry_size(&applied)));
            assert_eq!(applied, Some((log_id, entry_size(&entry(log_id.index)))));
        };
        let [first, rest @ ..] = [1, 2, 3, 4, 5].map(|index| prefetch.hold(entry(index)));
        apply(&mut prefetch, first);
        let last = prefetch.hold(entry(6));
        for held in rest.into_iter().chain([last]) {
            apply(&mut prefetch, held);
        }
        assert_eq!(reads, [(3, 6)]);
        assert_eq!(prefetch.size, 0);
    }
}
