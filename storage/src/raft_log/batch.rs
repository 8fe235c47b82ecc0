//! A write batch of the log thread.

use std::collections::{BTreeMap, BTreeSet};

use fjall::{Keyspace, OwnedWriteBatch};

use super::{index::Segment, request::Access};
use crate::keyspace::raft_log::{
    log_entry,
    log_meta::{self, MetaKind, WalRow},
    log_relocated,
};

/// Approximate per-entry overhead in memory and in the journal.
pub(super) const ENTRY_OVERHEAD: u64 = 64;

/// Bytes per commit. Limits the work of one fsync.
const SIZE_MAX: u64 = 4 << 20;

/// Writes that are committed together.
pub(super) struct Batch {
    pub(super) rows: OwnedWriteBatch,
    pub(super) head: Keyspace,
    pub(super) order: u64,
    /// The generations that it writes to.
    pub(super) written: BTreeSet<u64>,
    pub(super) size: u64,
    /// Entry count and bytes per group.
    pub(super) usage: BTreeMap<u16, (u64, u64)>,
    pub(super) meta: BTreeMap<(u16, MetaKind), Vec<u8>>,
    pub(super) purged: BTreeMap<u16, u64>,
    pub(super) appended: Vec<(u16, u64)>,
    /// Ranges copied from an older generation.
    pub(super) relocated: Vec<(u16, Segment)>,
    pub(super) appended_groups: BTreeSet<u16>,
    pub(super) truncated: BTreeMap<u16, Option<u64>>,
}

impl Batch {
    pub(super) fn new(rows: OwnedWriteBatch, head: Keyspace, order: u64) -> Self {
        Self {
            rows,
            head,
            order,
            written: BTreeSet::from([order]),
            size: 0,
            usage: BTreeMap::new(),
            meta: BTreeMap::new(),
            purged: BTreeMap::new(),
            appended: Vec::new(),
            relocated: Vec::new(),
            appended_groups: BTreeSet::new(),
            truncated: BTreeMap::new(),
        }
    }

    /// Whether a request can join this batch. It must not depend on the batch's writes or repeat a
    /// key, because rows in a batch are unordered.
    pub(super) fn admits(&self, access: &Access) -> bool {
        match access {
            Access::Independent => true,
            Access::Append(group) => !self.truncated.contains_key(group),
            Access::ReadOrTruncate(group) => {
                !self.appended_groups.contains(group)
                    && !self.truncated.contains_key(group)
                    && !self.purged.contains_key(group)
                    && !self.meta.contains_key(&(*group, MetaKind::Vote))
            }
        }
    }

    /// Whether the batch has reached its size limit.
    pub(super) fn is_full(&self) -> bool {
        self.size >= SIZE_MAX
    }

    /// Whether there is nothing to commit. A generation's first batch is never empty.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.meta.is_empty()
    }

    pub(super) fn append(&mut self, group: u16, index: u64, entry: &[u8]) {
        self.count(group, entry.len());
        self.appended.push((group, index));
        self.appended_groups.insert(group);
        let key = log_entry::key(group, index);
        self.rows.insert(&self.head, key.as_slice(), entry);
    }

    fn count(&mut self, group: u16, size: usize) {
        let size = size as u64 + ENTRY_OVERHEAD;
        self.size += size;
        let usage = self.usage.entry(group).or_default();
        *usage = (usage.0 + 1, usage.1 + size);
    }

    /// Copies entries from an older generation.
    pub(super) fn relocate(
        &mut self,
        group: u16,
        segment: Segment,
        from: &Keyspace,
    ) -> fjall::Result<()> {
        let keys = log_entry::key(group, segment.first)..=log_entry::key(group, segment.last);
        for row in from.range(keys) {
            let (key, value) = row.into_inner()?;
            self.count(group, value.len());
            self.rows.insert(&self.head, key, value);
        }
        let key = log_relocated::key(group, segment.first);
        self.rows.insert(&self.head, key, log_relocated::encode(segment.last));
        self.relocated.push((group, segment));
        // Its entries must not be truncated in the batch that writes them.
        self.appended_groups.insert(group);
        Ok(())
    }

    pub(super) fn vote(&mut self, group: u16, vote: &[u8]) {
        let value = log_meta::encode(vote);
        self.meta.insert((group, MetaKind::Vote), value);
    }

    pub(super) fn committed(&mut self, group: u16, committed: &[u8]) {
        let value = log_meta::encode(committed);
        self.meta.insert((group, MetaKind::Committed), value);
    }

    pub(super) fn wal(&mut self, number: u16, row: WalRow) {
        self.meta.insert((number, MetaKind::Wal), log_meta::encode_wal(row));
    }
}
