//! Replacements and range deletions, whose keys depend on the stored rows. They are resolved once
//! per commit, so a run is rewritten once however many of its messages changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included},
};

use fjall::{Guard, Keyspace, Readable as _, Snapshot};
use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    row::Row,
};

use super::{
    Change,
    histories::{Histories, pack},
};
use crate::{
    error::{StorageError, read_error},
    keyspace::{Table, message, run, stream},
    state::{messages::containing_row, store::Tables},
};

type Result<T> = std::result::Result<T, StorageError>;

/// A run is split once more than one in this many of its messages have been changed.
const SPLIT_RATIO: usize = 6;
/// Messages per part of a split run.
const PART_COUNT_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Rewrites {
    channels: BTreeMap<(RaftGroupId, ChannelId), ChannelRewrite>,
    /// The key prefixes of deleted streams.
    streams: BTreeSet<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct ChannelRewrite {
    /// New values by seq and ID. After a repair, log replay may give a seq to another message.
    replaced: BTreeMap<(u64, i64), Vec<u8>>,
    /// Deletes the seqs above the first, up to the second.
    deleted: Option<(u64, u64)>,
}

impl Rewrites {
    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.streams.is_empty()
    }

    /// Records a replacement or range deletion. Returns `false` for other rows.
    pub(super) fn add(&mut self, raft_group: RaftGroupId, row: &Row) -> Result<bool> {
        if let Row::ReplaceMessage(new) = row {
            let rewrite = self.channels.entry((raft_group, new.channel.clone())).or_default();
            rewrite.replaced.insert((new.seq, new.id), message::encode(new));
        } else if let Row::DeleteMessages { channel, after, through } = row {
            if after < through {
                let rewrite = self.channels.entry((raft_group, channel.clone())).or_default();
                let (low, high) = rewrite.deleted.unwrap_or((*after, *through));
                rewrite.deleted = Some((low.min(*after), high.max(*through)));
            }
        } else if let Row::DeleteStream(key) = row {
            self.streams.insert(stream::prefix(raft_group, key)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Updates the pending rows, and adds the changes to the rows in `view`.
    pub(super) fn resolve(
        self,
        view: &Snapshot,
        tables: &Tables,
        histories: &mut Histories,
        changes: &mut Vec<Change>,
    ) -> Result<()> {
        let mut resolved = Vec::new();
        for (owner, rewrite) in &self.channels {
            histories.rewrite(owner, rewrite);
            let prefix = message::prefix(owner.0, &owner.1)?;
            rewrite.resolve(view, tables.get(Table::Message), &prefix, &mut resolved)?;
        }
        for prefix in &self.streams {
            delete(Table::Stream, view.prefix(tables.get(Table::Stream), prefix), &mut resolved)?;
        }
        resolved.append(changes);
        *changes = resolved;
        Ok(())
    }
}

impl ChannelRewrite {
    /// The lowest seq that is not deleted.
    pub(super) fn first_kept(&self) -> u64 {
        self.deleted.map_or(0, |(_, through)| through.saturating_add(1))
    }

    pub(super) fn replacement(&self, seq: u64, old: &[u8]) -> Option<&[u8]> {
        self.replaced.get(&(seq, message::id_of(old)?)).map(Vec::as_slice)
    }

    fn resolve(
        &self,
        view: &Snapshot,
        keyspace: &Keyspace,
        prefix: &[u8],
        changes: &mut Vec<Change>,
    ) -> Result<()> {
        let key = |seq| message::join_key(prefix, seq);
        if let Some((after, through)) = self.deleted {
            let rows = view.range(keyspace, (Excluded(key(after)), Included(key(through))));
            delete(Table::Message, rows, changes)?;
        }
        // The first remaining row may be a run that starts with deleted messages.
        let cut = self.deleted.map(|_| self.first_kept());
        let mut next = self.first_kept();
        for seq in cut.into_iter().chain(self.replaced.keys().map(|(seq, _)| *seq)) {
            if seq >= next {
                let Some(row) = containing_row(view, keyspace, &key(seq)) else { break };
                next = self.rewrite_row(row, prefix, changes)?.saturating_add(1);
            }
        }
        Ok(())
    }

    /// Returns the row's last seq. That message is kept, so the row's key is overwritten even if
    /// the run has to be split.
    fn rewrite_row(&self, row: Guard, prefix: &[u8], changes: &mut Vec<Change>) -> Result<u64> {
        let (key, value) = row.into_inner().map_err(read_error)?;
        let (last, run) = (message::seq_of(&key)?, run::decode(&key, &value)?);
        let old: Vec<_> =
            run.as_ref().map_or_else(|| vec![(last, &*value)], |run| run.messages().collect());
        let kept = old.iter().filter(|(seq, _)| *seq >= self.first_kept());
        let new: Vec<_> =
            kept.map(|&(seq, old)| (seq, self.replacement(seq, old).unwrap_or(old))).collect();
        if new != old {
            repack(prefix, &old, &new, changes);
        }
        Ok(last)
    }
}

/// Splits a run that keeps changing, because each change compresses and journals all of it, and
/// leaves a version that reads step over. Other runs stay whole, which is faster to page through.
fn repack(prefix: &[u8], old: &[(u64, &[u8])], new: &[(u64, &[u8])], changes: &mut Vec<Change>) {
    let revised = old.iter().filter(|(_, value)| message::is_revised(value)).count();
    let count_max = if revised * SPLIT_RATIO > old.len() { PART_COUNT_MAX } else { usize::MAX };
    for part in new.chunks(count_max) {
        pack(prefix, part.iter().copied(), changes);
    }
}

/// Reads only keys, so that blob files are not touched.
fn delete(table: Table, rows: fjall::Iter, changes: &mut Vec<Change>) -> Result<()> {
    for row in rows {
        changes.push(Change { table, key: row.key().map_err(read_error)?, value: None });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn only_a_frequently_changed_run_is_split() {
        let original = [&[1][..], &[0; 26]].concat();
        let decoded = message::decode(&ChannelId::new("g", 2), 1, &original).unwrap();
        let deleted = message::encode(&decoded.to_deleted());
        let deleted_through = |last: u64| -> Vec<_> {
            let value = |seq| if seq <= last { deleted.as_slice() } else { original.as_slice() };
            (1..=18).map(|seq| (seq, value(seq))).collect()
        };
        let rows = |before, after| -> Vec<_> {
            let mut changes = Vec::new();
            repack(b"g", &deleted_through(before), &deleted_through(after), &mut changes);
            let seqs = |Change { key, value, .. }| {
                let last = message::seq_of(&key).unwrap();
                run::decode(&key, &value.unwrap()).unwrap().map_or(last..=last, |run| run.seqs())
            };
            changes.into_iter().map(seqs).collect()
        };
        assert_eq!([rows(0, 18), rows(3, 4)].concat(), [1..=18, 1..=18]);
        assert_eq!(rows(4, 5), [1..=8, 9..=16, 17..=17, 18..=18]);
    }
}
