//! Empties and deletes blob files that hold garbage.
//!
//! lsm-tree does so only if a quarter of a file is garbage and one compaction happens to include
//! every table that points to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fjall::AbstractTree as _;
use lsm_tree::{blob_tree::FragmentationMap, compaction::PullDown};

use super::{
    Rewriter,
    swap::watermark,
    verdict::{Goal, Input},
};
use crate::purge::Result;

/// One sweep relocates an eighth of the keyspace, or this much, if there is space.
const SWEEP_SIZE_MIN: u64 = 64 << 20;
/// Smaller files are merged into the next file that is written for their table.
const SMALL_FILE_SIZE: u64 = 4 << 20;

/// The blob files to rewrite.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All with any garbage.
    Everything,
    /// Those of which a fifth is garbage.
    Worthwhile,
}

impl Rewriter<'_> {
    pub(super) fn rewrite_blob_files(&self, extent: Extent) -> Result<()> {
        let mut files = self.fragmented_files(extent)?.into_iter().peekable();
        while let Some((first, mut size)) = files.next() {
            let size_max =
                SWEEP_SIZE_MIN.max(self.keyspace.disk_space() / 8).min((self.spare_size)() / 2);
            let mut ids = BTreeSet::from([first]);
            while let Some((id, more)) = files.next_if(|(_, more)| size + more <= size_max) {
                ids.insert(id);
                size += more;
            }
            self.sweep(Goal::Relocate(&ids))?;
            self.pacer.wait_for("blob files to become unused", || {
                self.delete_dead_blob_files()?;
                let version = self.keyspace.tree.current_version();
                Ok(!ids.iter().any(|id| version.blob_files.contains_key(*id)))
            })?;
        }
        Ok(())
    }

    /// Any merge drops the files without live blobs. L1 is empty below several terabytes.
    pub(super) fn delete_dead_blob_files(&self) -> Result<()> {
        if self.keyspace.fragmented_blob_bytes() > 0 {
            let (tree, merge) = (&self.keyspace.tree, Arc::new(PullDown(1, 1)));
            tree.compact(merge, watermark(self.database)).map_err(|e| self.fatal(&e))?;
        }
        self.await_deletions()
    }

    /// IDs and live sizes, the file with the largest share of garbage first.
    fn fragmented_files(&self, extent: Extent) -> Result<Vec<(u64, u64)>> {
        let version = self.keyspace.tree.current_version();
        let mut live = BTreeMap::<u64, u64>::new();
        for table in version.iter_tables() {
            for link in table.list_blob_file_references()?.unwrap_or_default() {
                *live.entry(link.blob_file_id).or_default() += link.on_disk_bytes;
            }
        }
        let mut files = Vec::new();
        for (id, entry) in version.gc_stats().iter() {
            // Only a map reveals the size of an entry.
            let mut garbage = FragmentationMap::default();
            garbage.insert(*id, *entry);
            let size = live.get(id).copied().unwrap_or(0);
            let live_percent = 100 * size / (size + garbage.stale_bytes()).max(1);
            if extent == Extent::Everything || live_percent < 80 {
                files.push((live_percent, *id, size));
            }
        }
        files.sort_unstable();
        Ok(files.into_iter().map(|(_, id, size)| (id, size)).collect())
    }
}

impl Input {
    /// Those of `wanted` to which the table points. If there are any, adds the small files that
    /// only this table uses; every rewrite would leave another one otherwise.
    pub(super) fn files_to_relocate(&self, wanted: &BTreeSet<u64>) -> Result<BTreeSet<u64>> {
        let mut links = self.table.list_blob_file_references()?.unwrap_or_default();
        let is_affected = links.iter().any(|link| wanted.contains(&link.blob_file_id));
        let counts: BTreeMap<_, _> =
            self.blob_files.iter().map(|file| (file.id(), file.len())).collect();
        let mut budget = if is_affected { 2 * SMALL_FILE_SIZE } else { 0 };
        links.retain(|link| {
            let is_merged = link.on_disk_bytes < budget.min(SMALL_FILE_SIZE)
                && counts.get(&link.blob_file_id) == Some(&(link.len as u64));
            budget -= if is_merged { link.on_disk_bytes } else { 0 };
            is_merged || wanted.contains(&link.blob_file_id)
        });
        Ok(links.iter().map(|link| link.blob_file_id).collect())
    }
}
