//! Offline verification and repair of a data directory (docs/operate/disk-failures.md).
//!
//! fjall modifies a database on open and fails at the first corrupt block, so the files are read
//! directly (`fjall_internals`). A repair writes new databases next to the originals. The caller
//! understands Raft and supplies the [`RebuildPlan`].

mod history;
mod inventory;
mod log;
mod rebuild;
pub(crate) mod swap;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use jindou_core::model::id::{LogId, NodeId, RaftGroupId, SlotLayout};

pub(crate) use self::rebuild::{clamp_cursor, write_log};
pub use self::{
    inventory::{Inventory, SalvagedGroup},
    log::GroupLog,
};
use crate::{
    data_dir::{DataDir, FORMAT_FILE},
    fjall_internals::{
        journal::{Unsynced, salvage::AtGap},
        offline_reader::OfflineDatabase,
    },
    keyspace::Table,
    state::{Partition, partition::layout, snapshot::install::COMMITTED_EXTENSION},
};
pub use crate::{disk::finding::Finding, error::SalvageError};

type Result<T> = std::result::Result<T, SalvageError>;
type Partitions = BTreeMap<Partition, OfflineDatabase>;

/// The Raft state to write along with the salvaged rows.
#[derive(Default)]
pub struct RebuildPlan {
    /// Raft groups that lost log entries, and so possibly the newest messages of any channel.
    pub incomplete_groups: Vec<RaftGroupId>,
    /// The applied position and membership of each Raft group.
    pub positions: BTreeMap<RaftGroupId, (LogId, Bytes)>,
    pub logs: BTreeMap<u16, GroupLog>,
}

/// Everything that is readable in a data directory. Holds its lock.
pub struct Salvage {
    pub node: NodeId,
    pub layout: SlotLayout,
    pub log_findings: Vec<Finding>,
    pub logs: BTreeMap<u16, GroupLog>,
    pub inventory: Inventory,
    state: Partitions,
    state_findings: Vec<Finding>,
    dir: DataDir,
}

impl Salvage {
    /// Verifies every checksum and decodes every row.
    pub fn open(root: &Path) -> Result<Self> {
        let (dir, node, layout) = DataDir::open_existing(root)?;
        let mut log = OfflineDatabase::open(dir.log(), Unsynced::Last)?;
        let logs = log::read(&mut log)?;
        let (count, record_finding) = layout::recover(root)?;
        let mut state = Partitions::new();
        for partition in Partition::all(count.max(1)) {
            let mut database =
                OfflineDatabase::open(layout::database(root, partition), Unsynced::Tail)?;
            if database.findings.is_empty() {
                Finding::catch(layout::check_exists(root, partition), &mut database.findings)?;
            }
            state.insert(partition, database);
        }
        let inventory = Inventory::scan(&mut state, layout.group_count)?;
        let findings = state.values().flat_map(|database| database.findings.clone());
        let state_findings = record_finding.into_iter().chain(findings).collect();
        Ok(Self {
            node,
            layout,
            log_findings: log.findings,
            logs,
            inventory,
            state,
            state_findings,
            dir,
        })
    }

    pub fn state_findings(&self) -> &[Finding] {
        &self.state_findings
    }

    /// The kinds of rows that corrupt files may have held. Indexes are not listed: a repair rebuilds them.
    pub fn affected_keyspaces(&self) -> Vec<&'static str> {
        let is_affected = |table: &Table| {
            self.state.values().any(|database| inventory::is_affected(database, *table))
        };
        Table::ALL.into_iter().filter(is_affected).map(Table::name).collect()
    }

    /// The last log entry that is known to be applied, even if the group's position is lost. All
    /// later entries must be replayed: applying one twice is better than discarding it.
    pub fn last_applied_index(&self, raft_group: RaftGroupId, log: Option<&GroupLog>) -> u64 {
        let Some(state) = self.inventory.raft_groups.get(&raft_group) else { return 0 };
        let is_journal_corrupt = self.state.iter().any(|(partition, database)| {
            partition.holds(raft_group) && database.is_journal_corrupt
        });
        // A purged entry was applied, but a corrupt journal may have lost its rows.
        let purged = log
            .and_then(|log| log.purged.as_ref())
            .filter(|_| state.is_position_stale && !is_journal_corrupt);
        let applied = state.applied.map_or(0, |applied| applied.index);
        applied.max(state.last_row_index).max(purged.map_or(0, |(index, _)| *index))
    }

    /// Whether the next startup will replace the group's rows with a received snapshot.
    pub fn has_pending_snapshot(&self, raft_group: RaftGroupId) -> bool {
        self.dir.install().join(format!("{}.{COMMITTED_EXTENSION}", raft_group.0)).exists()
    }

    /// If only state journals are corrupt, rolls their partitions back to before the corruption, provided that `can_replay`
    /// finds all later entries in the logs. Returns whether it did; then nothing is lost.
    pub fn roll_back(&mut self, can_replay: impl FnOnce(&Self) -> bool) -> Result<bool> {
        // Each corrupt journal is one finding.
        let count = self.with_corrupt_journal().count();
        if count == 0 || self.state_findings.len() + self.log_findings.len() > count {
            return Ok(false);
        }
        self.with_corrupt_journal().try_for_each(|database| database.read_journals(AtGap::Stop))?;
        let older = Inventory::scan(&mut self.state, self.layout.group_count)?;
        let newest = std::mem::replace(&mut self.inventory, older);
        let is_ahead =
            self.with_corrupt_journal().any(|database| database.has_tables_ahead_of_journal());
        if !is_ahead && can_replay(self) {
            self.inventory.unknown_losses.clear();
            return Ok(true);
        }
        self.with_corrupt_journal().try_for_each(|database| database.read_journals(AtGap::Skip))?;
        self.inventory = newest;
        Ok(false)
    }

    fn with_corrupt_journal(&mut self) -> impl Iterator<Item = &mut OfflineDatabase> {
        self.state.values_mut().filter(|database| database.is_journal_corrupt)
    }

    /// See [`DataDir::entry_format`]. A repair does not change it.
    pub fn entry_format(&self) -> u8 {
        self.dir.entry_format()
    }

    /// Replaces the databases with rebuilt ones, or with none if there is no plan. Returns where the originals are.
    pub fn replace(mut self, plan: Option<&RebuildPlan>) -> Result<PathBuf> {
        self.inventory
            .incomplete_groups
            .extend(plan.iter().flat_map(|plan| &plan.incomplete_groups));
        let root = self.dir.root();
        // The node could not write files that root has created.
        let owner = root.join(FORMAT_FILE).metadata()?.uid();
        if owner != rustix::process::geteuid().as_raw() {
            return Err(SalvageError::OtherOwner(owner));
        }
        let target = swap::begin(root)?;
        if let Some(plan) = plan
            && let Err(error) = rebuild::write(&target, &self.state, &self.inventory, plan)
        {
            swap::recover(root)?;
            return Err(error);
        }
        self.dir.raise_format(self.entry_format())?;
        Ok(swap::commit(root)?)
    }
}
