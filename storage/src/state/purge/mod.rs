//! The purge of one state partition. It runs beside the state thread, which only does short tasks
//! for it.

mod held;
mod index;

use std::{fs, path::Path};

use fjall::{Database, Keyspace, Readable as _};
use jindou_core::model::id::{LogId, RaftGroupId};

pub(crate) use self::held::Held;
pub(crate) use super::writer::lower_priority;
use super::{
    DiskState,
    store::{StateStore, Tables},
};
pub(crate) use crate::fjall_internals::rewrite::Extent;
use crate::{
    StorageError,
    disk::fatal_error::FatalAlarm,
    error::read_error,
    fjall_internals::{
        database,
        flush_scheduler::Sealer,
        journal::retire::{self, Padding},
        rewrite::{Rewriter, unpartitioned_tables},
    },
    keyspace::{self, Stored, Table, commit},
    purge::{Pacer, PurgeError, Result, spare_size},
};

/// The approximate size of a message's index entries.
const INDEX_SIZE_PER_MESSAGE: u64 = 32;
const RECLAIM_STEP_SIZE: u64 = 1 << 20;

pub(crate) struct StatePurge<'a> {
    state: &'a DiskState,
    tables: Tables,
    sealer: Sealer,
    alarm: FatalAlarm,
    pub(crate) path: &'a Path,
    database: Database,
}

/// The applied position of every Raft group in a partition.
pub(super) fn positions(
    store: &StateStore,
) -> std::result::Result<Vec<(RaftGroupId, LogId)>, StorageError> {
    let mut positions = Vec::new();
    for row in store.snapshot().iter(store.tables().get(Table::Applied)) {
        let (key, value) = row.into_inner().map_err(read_error)?;
        if *key != commit::KEY
            && let (raft_group, Stored::Applied(at)) =
                keyspace::decode(Table::Applied, &key, &value)?
        {
            positions.push((raft_group, at));
        }
    }
    Ok(positions)
}

impl<'a> StatePurge<'a> {
    pub(crate) fn new(state: &'a DiskState) -> Result<Self> {
        let (tables, sealer, database) = state.with_store(|store| {
            Ok((store.tables().clone(), store.sealer(), store.database().clone()))
        })?;
        let alarm = state.run(|writer| Ok(writer.alarm()))?;
        Ok(Self { state, tables, sealer, alarm, path: &state.options.path, database })
    }

    /// The keyspaces that can hold removed rows.
    fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        let tables = Table::ALL.into_iter().filter(|table| table.is_purged());
        let index = &self.tables.message_index;
        tables.map(|table| self.tables.get(table)).chain([
            &index.new,
            &index.sorted,
            &self.tables.channel_index,
        ])
    }

    /// The size of the tables and blob files.
    pub(crate) fn size(&self) -> u64 {
        self.keyspaces().map(Keyspace::disk_space).sum()
    }

    /// Estimates the number of messages, including those deleted since the last rewrite.
    pub(crate) fn message_count(&self) -> u64 {
        let index = &self.tables.message_index;
        let size = |keyspace: &Keyspace| keyspace.disk_space() + database::memtable_size(keyspace);
        size(&index.sorted).max(size(&index.new)) / INDEX_SIZE_PER_MESSAGE
    }

    /// Syncs, and reports the position of every Raft group as durable, even if it has not moved.
    pub(crate) fn sync_positions(&self) -> Result<Vec<(RaftGroupId, LogId)>> {
        Ok(self.state.run(|writer| writer.sync_positions())?)
    }

    pub(crate) fn active_journal(&self) -> Result<u64> {
        Ok(retire::active(self.path)?)
    }

    /// Clears all removals so far out of the tables and blob files.
    pub(crate) fn rewrite(&self, extent: Extent, prunes_index: bool, pacer: &Pacer) -> Result<()> {
        self.refresh_channel_index(pacer)?;
        if prunes_index {
            self.state.with_store(StateStore::merge_index)?;
        }
        let seqno = self.state.with_store(|store| Ok(store.database().seqno()))?;
        let spare_size = || self.spare_size();
        let sorted = &self.tables.message_index.sorted;
        let index = Rewriter { seqno, ..self.rewriter(sorted, &spare_size, pacer) };
        self.flush(pacer)?;
        let mut rewritten = Ok(());
        for keyspace in self.keyspaces() {
            match (Rewriter { keyspace, ..index }).drop_garbage(extent) {
                Err(PurgeError::Stopped) => return Err(PurgeError::Stopped),
                result => rewritten = rewritten.and(result),
            }
        }
        rewritten?;
        if prunes_index { self.prune_index(&index) } else { Ok(()) }
    }

    /// The keyspaces and IDs of the tables that need [`Self::upgrade_table`]. No new ones appear.
    pub(crate) fn outdated_tables(&self) -> Result<Vec<(Keyspace, u64)>> {
        let mut tables = Vec::new();
        for keyspace in database::keyspaces(&self.database)? {
            let ids = unpartitioned_tables(&keyspace);
            tables.extend(ids.into_iter().map(|id| (keyspace.clone(), id)));
        }
        Ok(tables)
    }

    /// Rewrites a table of an earlier release in the current layout. Call it until it returns
    /// `true`, when the old file is deleted.
    pub(crate) fn upgrade_table(
        &self,
        keyspace: &Keyspace,
        id: u64,
        pacer: &Pacer,
    ) -> Result<bool> {
        self.rewriter(keyspace, &|| self.spare_size(), pacer).partition_table(id)
    }

    fn spare_size(&self) -> u64 {
        spare_size(self.path) / u64::from(self.state.options.partition.count)
    }

    /// A rewriter that examines no row.
    fn rewriter<'r>(
        &'r self,
        keyspace: &'r Keyspace,
        spare_size: &'r dyn Fn() -> u64,
        pacer: &'r Pacer,
    ) -> Rewriter<'r> {
        let Self { database, path, sealer, alarm, .. } = self;
        Rewriter { database, path, keyspace, seqno: 0, spare_size, sealer, pacer, alarm }
    }

    /// The index names a channel until it is refreshed, even if that has no rows left.
    fn refresh_channel_index(&self, pacer: &Pacer) -> Result<()> {
        self.state.with_store(|store| {
            store.channel_index.force_refresh();
            Ok(())
        })?;
        pacer.wait_for("the channel index", || {
            Ok(self.state.with_store(|store| Ok(!store.channel_index.is_forced()))?)
        })
    }

    /// Writes all committed rows to tables, one keyspace at a time.
    fn flush(&self, pacer: &Pacer) -> Result<()> {
        for keyspace in database::keyspaces(&self.database)? {
            pacer.wait_for("a flush", || Ok(self.sealer.try_seal(&keyspace)?))?;
            pacer.wait_for("a flush", || Ok(keyspace.sealed_memtable_count() == 0))?;
        }
        Ok(())
    }

    pub(crate) fn delete_journals(&self, last: u64, padding: Padding, pacer: &Pacer) -> Result<()> {
        let commit = |padding: Padding| {
            Ok(self.state.with_store(move |store| {
                let mut batch = store.batch();
                padding.add_to(&mut batch, store.tables().get(Table::Applied));
                store.write(batch, 0).and_then(|()| store.write_back())
            })?)
        };
        retire::delete_through(self.path, last, padding, pacer, commit, || self.flush(pacer))
    }

    /// Frees deleted journals, which otherwise shrink only as fast as new rows are written.
    pub(crate) fn reclaim_journals(&self, pacer: &Pacer) -> Result<()> {
        let reclaimer = self.state.with_store(|store| Ok(store.reclaimer()))?;
        while reclaimer.reclaim(RECLAIM_STEP_SIZE) {
            pacer.pause()?;
        }
        Ok(())
    }

    /// Returns a check of whether the exports that are open now have ended. One may hold removed
    /// rows in a memtable, and no file.
    pub(crate) fn watch_exports(&self) -> Result<impl Fn() -> bool + use<>> {
        Ok(self.state.run(|writer| Ok(writer.watch_exports()))?)
    }

    /// Waits for the snapshots that are being received. An abandoned one may hold removed rows.
    pub(crate) fn await_installs(&self, pacer: &Pacer) -> Result<()> {
        let options = &self.state.options;
        for file in fs::read_dir(&options.install_path)?.collect::<Vec<_>>() {
            let file = file?;
            let raft_group = file.file_name().to_str().and_then(|name| name.parse().ok());
            if raft_group.is_some_and(|id| options.partition.holds(RaftGroupId(id))) {
                pacer.wait_for("a snapshot transfer", || {
                    self.sync_positions()?;
                    Ok(!file.path().try_exists()?)
                })?;
            }
        }
        Ok(())
    }
}
