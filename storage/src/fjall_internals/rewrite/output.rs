//! Writes the replacement of a table.

use std::{collections::BTreeMap, fs, path::PathBuf};

use fjall::{
    AbstractTree as _, CompressionType,
    config::{BloomConstructionPolicy, FilterPolicyEntry},
};
use lsm_tree::{InternalValue, Table, ValueType, blob_tree::FragmentationEntry, table::Writer};

use super::{
    Rewriter,
    swap::{Output, delete_when_unused},
    verdict::{BlobPointer, Goal, Input, Verdict},
};
use crate::{StorageError, data_dir::sync_dir, fjall_internals::blob, purge::Result};

/// Blob count, size and stored size by blob file.
#[derive(Default)]
struct BlobUsage(BTreeMap<u64, (usize, u64, u64)>);

impl BlobUsage {
    fn add(&mut self, row: &InternalValue) -> Result<()> {
        if let Some(BlobPointer { file, size, stored_size }) = BlobPointer::of(row)? {
            let sum = self.0.entry(file).or_default();
            *sum = (sum.0 + 1, sum.1 + size, sum.2 + stored_size);
        }
        Ok(())
    }
}

impl Rewriter<'_> {
    /// Estimates the size of the new files; `None` if the table would not change.
    pub(super) fn output_size(&self, input: &Input, goal: Goal<'_>) -> Result<Option<u64>> {
        if matches!(goal, Goal::Copy) {
            return Ok(Some(fs::metadata(&*input.table.path)?.len()));
        }
        let (mut changes, mut kept_size, mut relocated_size) = (false, 0, 0);
        for row in self.verdicts(input, goal)? {
            let (row, verdict) = row?;
            changes |= verdict != Verdict::Keep;
            let size = (row.key.user_key.len() + row.value.len()) as u64;
            if verdict != Verdict::Drop {
                kept_size += size;
            }
            if verdict == Verdict::Relocate {
                relocated_size += size + BlobPointer::of(&row)?.map_or(0, |to| to.stored_size);
            }
        }
        Ok(changes.then_some(kept_size.min(input.table.metadata.file_size) + relocated_size))
    }

    pub(super) fn write(&self, input: &Input, goal: Goal<'_>) -> Result<Output> {
        let mut output = Output::new(self.keyspace);
        let pointers = match goal {
            Goal::Relocate(_) => self.write_blobs(input, goal, &mut output)?,
            Goal::Shadowed | Goal::Tombstones | Goal::Shrink(_) | Goal::Copy => Vec::new(),
        };
        let id = self.keyspace.tree.get_next_table_id();
        self.write_table(id, input, goal, &pointers, &mut output).inspect_err(|_| {
            let _ = fs::remove_file(self.table_path(id));
        })?;
        Ok(output)
    }

    /// Copies the relocated values. Returns temporary tables with their new pointers.
    fn write_blobs(&self, input: &Input, goal: Goal<'_>, to: &mut Output) -> Result<Vec<Table>> {
        let resolve = |row: Result<(InternalValue, Verdict)>| -> Result<Option<InternalValue>> {
            let (mut row, Verdict::Relocate) = row? else { return Ok(None) };
            let value = blob::read(self.keyspace.path(), &row.key.user_key, &row.value)?
                .ok_or_else(|| StorageError::Unreadable("corrupt blob".into()))?;
            if input.is_paced {
                self.pacer.on_row(value.len())?;
            }
            (row.key.value_type, row.value) = (ValueType::Value, value.into());
            Ok(Some(row))
        };
        // lsm-tree would leak its files after an error in the stream.
        let mut failure = None;
        let rows = self.verdicts(input, goal)?.map(resolve);
        let rows = rows.map_while(|row| row.map_err(|e| failure = Some(e)).ok()).flatten();
        let written = self.keyspace.tree.flush_to_tables(rows.map(Ok));
        let (pointers, files) = written.map_err(|e| self.fatal(&e))?.unwrap_or_default();
        pointers.iter().for_each(delete_when_unused);
        to.blob_files = files.unwrap_or_default();
        // lsm-tree does not fsync this directory.
        sync_dir(&self.keyspace.path().join("blobs"))?;
        failure.map_or(Ok(pointers), Err)
    }

    fn write_table(
        &self,
        id: u64,
        input: &Input,
        goal: Goal<'_>,
        pointers: &[Table],
        to: &mut Output,
    ) -> Result<()> {
        let mut writer = self.table_writer(id)?;
        let mut pointers = pointers.iter().flat_map(Table::iter);
        let (mut live, mut garbage) = (BlobUsage::default(), BlobUsage::default());
        for row in self.verdicts(input, goal)? {
            let (row, verdict) = row?;
            if verdict != Verdict::Keep {
                garbage.add(&row)?;
            }
            let row = match verdict {
                Verdict::Keep => row,
                Verdict::Drop => continue,
                Verdict::Replace(value) => InternalValue { value, ..row },
                Verdict::Relocate => {
                    let moved = pointers.next().transpose()?.filter(|moved| moved.key == row.key);
                    moved
                        .ok_or_else(|| StorageError::Unreadable("blob was not relocated".into()))?
                }
            };
            live.add(&row)?;
            writer.write(row)?;
        }
        for (file, (count, size, stored_size)) in live.0 {
            writer.link_blob_file(file, count, size, stored_size);
        }
        for (file, (count, size, stored_size)) in garbage.0 {
            to.garbage.insert(file, FragmentationEntry::new(count, size, stored_size));
        }
        if let Some((_, checksum)) = writer.finish()? {
            let (tree, path) = (&self.keyspace.tree, self.table_path(id));
            let config = tree.tree_config();
            let (cache, files) = (config.cache.clone(), config.descriptor_table.clone());
            to.table =
                Some(Table::recover(path, checksum, 0, tree.id(), cache, files, false, false)?);
        }
        Ok(())
    }

    /// Uses the settings of the last level.
    fn table_writer(&self, id: u64) -> Result<Writer> {
        let config = self.keyspace.tree.tree_config();
        let filter = match config.filter_policy.last() {
            Some(FilterPolicyEntry::Bloom(policy)) => *policy,
            Some(FilterPolicyEntry::None) | None => BloomConstructionPolicy::BitsPerKey(0.0),
        };
        Ok(Writer::new(self.table_path(id), id, config.level_count - 1)?
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_bloom_policy(filter)
            .use_data_block_size(config.data_block_size_policy.last().copied().unwrap_or(4 << 10))
            .use_data_block_compression(CompressionType::Lz4))
    }

    pub(super) fn table_path(&self, id: u64) -> PathBuf {
        self.keyspace.path().join("tables").join(id.to_string())
    }
}
