//! Decides what a rewrite does with each row of a table.
//!
//! Only rows in tables count as evidence, so a crash cannot undo the reason for dropping a row.
//! Open snapshots keep reading the old version of the keyspace.

use std::collections::BTreeSet;

use fjall::{AbstractTree as _, UserKey, UserValue};
use lsm_tree::{InternalValue, Table, ValueType, table::filter::standard_bloom};

use super::Rewriter;
use crate::{StorageError, fjall_internals::blob, purge::Result};

/// Maps a value to a shorter one, if there is one. An empty value drops the row, which
/// must have no older version.
pub(crate) type Shrink<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// What a sweep over a keyspace changes.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// Drops rows that have a newer version or a tombstone.
    Shadowed,
    /// Drops tombstones that hide nothing.
    Tombstones,
    /// Moves values out of these blob files.
    Relocate(&'a BTreeSet<u64>),
    Shrink(Shrink<'a>),
    /// Keeps every row; only the layout of the table changes.
    Copy,
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    Drop,
    Relocate,
    Replace(UserValue),
}

/// The location of a row's value.
pub(super) struct BlobPointer {
    pub(super) file: u64,
    pub(super) stored_size: u64,
    pub(super) size: u64,
}

impl BlobPointer {
    pub(super) fn of(row: &InternalValue) -> Result<Option<Self>> {
        if row.key.value_type != ValueType::Indirection {
            return Ok(None);
        }
        let [_, file, stored_size, size] = blob::parse_pointer(&row.value)
            .ok_or_else(|| StorageError::Unreadable("invalid blob pointer".into()))?;
        Ok(Some(Self { file, stored_size, size }))
    }
}

/// A table with its surroundings in one version of the keyspace, whose files it keeps on disk.
pub(super) struct Input {
    pub(super) table: Table,
    /// The overlapping tables of each run that is searched before the table's.
    newer: Vec<Vec<Table>>,
    /// The same for the table's run and all later ones.
    older: Vec<Vec<Table>>,
    pub(super) blob_files: Vec<lsm_tree::BlobFile>,
    pub(super) is_paced: bool,
}

impl Rewriter<'_> {
    /// Returns `None` if a compaction has consumed the table.
    pub(super) fn input(&self, id: u64, is_paced: bool) -> Option<Input> {
        let version = self.keyspace.tree.current_version();
        let table = version.iter_tables().find(|table| table.id() == id)?.clone();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let mut newer: Vec<_> =
            runs.map(|run| run.get_overlapping(&table.metadata.key_range).to_vec()).collect();
        let own = newer.iter().position(|run| run.iter().any(|table| table.id() == id))?;
        let older = newer.split_off(own);
        let blob_files = version.blob_files.iter().cloned().collect();
        Some(Input { table, newer, older, blob_files, is_paced })
    }

    /// The table's rows in order.
    pub(super) fn verdicts<'a>(
        &'a self,
        input: &'a Input,
        goal: Goal<'a>,
    ) -> Result<impl Iterator<Item = Result<(InternalValue, Verdict)>> + 'a> {
        let mut is_shadowed = input.shadow_test();
        // fjall deletes a journal only if a table has a row as new as the journal's last.
        let newest = self.keyspace.tree.get_highest_persisted_seqno();
        Ok(input.table.scan()?.map(move |row| {
            let row = row?;
            if input.is_paced {
                self.pacer.on_row(row.value.len())?;
            }
            let is_old = row.key.seqno < self.seqno;
            let verdict = match goal {
                Goal::Shadowed if is_shadowed(&row)? && is_old => Verdict::Drop,
                Goal::Tombstones if is_old && row.is_tombstone() && !input.has_older(&row)? => {
                    Verdict::Drop
                }
                Goal::Relocate(files)
                    if BlobPointer::of(&row)?.is_some_and(|to| files.contains(&to.file)) =>
                {
                    Verdict::Relocate
                }
                Goal::Shrink(shrink) if is_old && row.key.value_type == ValueType::Value => {
                    let value = shrink(&row.value);
                    let is_empty = value.as_deref().unwrap_or(&row.value).is_empty();
                    if is_empty && Some(row.key.seqno) < newest {
                        Verdict::Drop
                    } else {
                        value.map_or(Verdict::Keep, |value| Verdict::Replace(value.into()))
                    }
                }
                Goal::Shadowed
                | Goal::Tombstones
                | Goal::Relocate(_)
                | Goal::Shrink(_)
                | Goal::Copy => Verdict::Keep,
            };
            Ok((row, verdict))
        }))
    }
}

impl Input {
    /// Returns a test for a newer version, to be called with every row of the table in order.
    fn shadow_test(&self) -> impl FnMut(&InternalValue) -> Result<bool> {
        let first = self.table.metadata.key_range.min();
        let runs = self.newer.iter();
        let mut runs: Vec<_> = runs
            .map(|run| run.iter().flat_map(move |table| table.range(first.clone()..)).peekable())
            .collect();
        let mut previous: Option<UserKey> = None;
        move |row: &InternalValue| {
            let key = &row.key.user_key;
            let mut is_shadowed = previous.replace(key.clone()).as_ref() == Some(key);
            for run in &mut runs {
                while let Some(other) =
                    run.next_if(|next| !next.as_ref().is_ok_and(|next| next.key.user_key > *key))
                {
                    let other = other?.key;
                    is_shadowed |= other.user_key == *key && other.seqno > row.key.seqno;
                }
            }
            Ok(is_shadowed)
        }
    }

    fn has_older(&self, row: &InternalValue) -> Result<bool> {
        let key = &row.key.user_key;
        let hash = standard_bloom::Builder::get_hash(key);
        for run in &self.older {
            let index = run.partition_point(|table| table.metadata.key_range.max() < key);
            if let Some(table) = run.get(index)
                && table.metadata.key_range.contains_key(key)
                && table.get(key, row.key.seqno, hash)?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
