//! Atomically replaces one table of an open keyspace.
//!
//! lsm-tree has no such operation and no constructor for a version, its list of files. So the next
//! version is assembled in a scratch tree from the same file handles, and appended to the
//! keyspace's history if that has not changed meanwhile. Readers and crashes see one version or
//! the other, as with a compaction.

use std::{
    fs, io, mem,
    sync::{Arc, atomic::Ordering},
};

use fjall::{AbstractTree as _, AnyTree, Database, Keyspace};
use lsm_tree::{
    BlobFile, Config, SequenceNumberCounter, Table, blob_tree::FragmentationMap,
    compaction::MoveDown,
};

use super::{Rewriter, tables};
use crate::purge::Result;

/// In the database's directory. It only ever holds manifests.
const SCRATCH_DIR: &str = "scratch";

/// The files that replace a table. They are deleted on drop, unless installed.
pub(super) struct Output {
    tree: AnyTree,
    /// Has no key that the old table lacks. `None` if no row is left.
    pub(super) table: Option<Table>,
    pub(super) blob_files: Vec<BlobFile>,
    /// The blobs to which only the old table points.
    pub(super) garbage: FragmentationMap,
}

impl Output {
    pub(super) fn new(keyspace: &Keyspace) -> Self {
        let (table, blob_files, garbage) = Default::default();
        Self { tree: keyspace.tree.clone(), table, blob_files, garbage }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.table.iter().for_each(delete_when_unused);
        for file in &self.blob_files {
            // The next startup deletes it otherwise.
            let _ = fs::remove_file(file.path());
            if let Some(cache) = &self.tree.tree_config().descriptor_table {
                cache.remove_for_blob_file(&(self.tree.id(), file.id()).into());
            }
        }
    }
}

pub(super) fn delete_when_unused(table: &Table) {
    table.is_deleted.store(true, Ordering::Release);
}

impl Rewriter<'_> {
    /// Returns `false` if a compaction has consumed the table.
    pub(super) fn swap(&self, old: &Table, mut output: Output) -> Result<bool> {
        let mut is_swapped = false;
        self.pacer.wait_for("a pause between compactions", || {
            is_swapped = self.try_swap(old, &mut output)?;
            Ok(is_swapped || tables(self.keyspace).iter().all(|table| table.id() != old.id()))
        })?;
        self.remove_scratch()?;
        Ok(is_swapped)
    }

    fn try_swap(&self, old: &Table, output: &mut Output) -> Result<bool> {
        let tree = &self.keyspace.tree;
        // Keeps the current manifest until the next one is durable.
        let pin = self.database.snapshot();
        let (memtable, base) = (tree.active_memtable(), tree.current_version());
        // A compaction whose input disappears leaks its output. None starts on a version for which
        // the strategy has nothing to do.
        let strategy = self.keyspace.config.compaction_strategy.clone();
        tree.compact(strategy, watermark(self.database)).map_err(|e| self.fatal(&e))?;
        // Frequent flushes would otherwise overtake every attempt.
        let _no_seal = self.sealer.suspend();
        if is_compacting(self.keyspace)
            || tree.sealed_memtable_count() > 0
            || tree.current_version().id() != base.id()
            || base.iter_tables().all(|table| table.id() != old.id())
        {
            return Ok(false);
        }
        let scratch = self.assemble(old, output)?;
        let mut next = scratch.get_version_history_lock().latest_version();

        // Excludes the L0 compactor.
        let _no_flush = tree.get_flush_lock();
        let mut history = tree.get_version_history_lock();
        let latest = history.latest_version();
        // The ID of a version can only be read through a tree, and this one is locked.
        scratch.get_version_history_lock().append_version(latest.clone());
        if scratch.current_version().id() != base.id()
            || !Arc::ptr_eq(&latest.active_memtable, &memtable)
        {
            return Ok(false);
        }
        next.active_memtable = memtable;
        history.append_version(next);
        drop(history);
        (output.table, output.blob_files) = Default::default();
        // Registering nothing writes the manifest.
        if let Err(e) = tree.register_tables(&[], None, None, &[], 0) {
            mem::forget(pin);
            return Err(self.fatal(&e));
        }
        delete_when_unused(old);
        Ok(true)
    }

    /// Returns a tree with the keyspace's current files, except for the replacement.
    fn assemble(&self, old: &Table, output: &Output) -> Result<AnyTree> {
        self.remove_scratch()?;
        let (tree, seqno) = (&self.keyspace.tree, self.database.supervisor.seqno.clone());
        let scratch =
            Config::new(self.path.join(SCRATCH_DIR), seqno, SequenceNumberCounter::default())
                .with_kv_separation(tree.tree_config().kv_separation_opts.clone())
                .open()?;
        // Version IDs name the manifests, so they continue from the keyspace's.
        let latest = tree.get_version_history_lock().latest_version();
        scratch.get_version_history_lock().append_version(latest);
        let base = scratch.current_version();
        scratch.clear()?;
        let replace = |table: &Table| {
            if table.id() == old.id() { output.table.clone() } else { Some(table.clone()) }
        };
        let levels: Vec<_> = (0..).zip(base.iter_levels()).collect();
        for (number, level) in levels.into_iter().rev() {
            for run in level.iter().rev() {
                let run: Vec<Table> = run.iter().filter_map(replace).collect();
                scratch.register_tables(&run, None, None, &[], 0)?;
                if number > 0 {
                    scratch.compact(Arc::new(MoveDown(0, number)), 0)?;
                }
            }
        }
        let files: Vec<_> = base.blob_files.iter().chain(&output.blob_files).cloned().collect();
        if !files.is_empty() {
            let mut garbage = base.gc_stats().clone();
            output.garbage.clone().merge_into(&mut garbage);
            scratch.register_tables(&[], Some(&files), Some(garbage), &[], 0)?;
        }
        Ok(scratch)
    }

    fn remove_scratch(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path.join(SCRATCH_DIR)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

/// No snapshot reads below this sequence number.
pub(super) fn watermark(database: &Database) -> u64 {
    database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
}

fn is_compacting(keyspace: &Keyspace) -> bool {
    match &keyspace.tree {
        AnyTree::Standard(tree) => tree.is_compacting(),
        AnyTree::Blob(tree) => tree.index.is_compacting(),
    }
}
