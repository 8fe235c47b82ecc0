//! A read-only view of the intact parts of a closed fjall database.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use fjall::{UserKey, UserValue};
use lsm_tree::{InternalValue, ValueType, merge::Merger};

use super::{blob, manifest::CATALOG, table::TableRows};
use crate::{
    disk::{
        bad_blocks,
        finding::Finding,
        sync_marker::{self, SyncMarker},
    },
    error::SalvageError,
    fjall_internals::{
        data_files,
        journal::{self, Change, Unsynced, salvage::AtGap},
    },
    keyspace::commit,
};

type Result<T> = std::result::Result<T, SalvageError>;

const VERSION_MARKER: &[u8] = b"FJL\x03";

/// The newest readable version of a row.
pub(crate) struct SalvagedRow {
    pub(crate) key: UserKey,
    /// `None`: it was in a blob file, and is lost.
    pub(crate) value: Option<UserValue>,
    pub(crate) seqno: u64,
}

#[derive(Default)]
struct Keyspace {
    /// With their base sequence numbers.
    tables: Vec<(PathBuf, u64)>,
    journaled: BTreeMap<UserKey, InternalValue>,
    /// Older rows were cleared.
    first_seqno: u64,
}

pub(crate) struct OfflineDatabase {
    pub(crate) path: PathBuf,
    pub(crate) findings: Vec<Finding>,
    pub(crate) names: BTreeMap<u64, UserValue>,
    pub(crate) is_catalog_corrupt: bool,
    pub(crate) is_journal_corrupt: bool,
    keyspaces: BTreeMap<u64, Keyspace>,
    synced: SyncMarker,
    journal_seqno: u64,
    /// The highest sequence number and commit number among the rows read so far.
    newest_seqno: Cell<u64>,
    last_commit: Cell<u64>,
}

impl OfflineDatabase {
    /// Verifies all files.
    pub(crate) fn open(path: PathBuf, unsynced: Unsynced) -> Result<Self> {
        let mut findings = Vec::new();
        let synced = Finding::catch(sync_marker::read(&path), &mut findings)?.unwrap_or_default();
        let checked = Finding::catch(journal::check(&path, synced, unsynced), &mut findings)?;
        let mut this = Self {
            path,
            findings,
            names: BTreeMap::new(),
            is_catalog_corrupt: false,
            is_journal_corrupt: checked.is_none(),
            keyspaces: BTreeMap::new(),
            synced,
            journal_seqno: 0,
            newest_seqno: Cell::new(0),
            last_commit: Cell::new(0),
        };
        let on_disk = data_files::numbered(&data_files::keyspaces_dir(&this.path), "")?;
        if on_disk.len() <= 1 && synced.last == 0 && this.findings.is_empty() {
            // The first start was interrupted.
            return Ok(this);
        }
        let version = this.path.join("version");
        if !bad_blocks::read(&version, 0, 4096)?.bytes.starts_with(VERSION_MARKER) {
            this.findings.push(Finding::new(&version, "the version marker is missing or corrupt"));
        }
        let before = this.findings.len();
        this.add_keyspace(CATALOG)?;
        this.is_catalog_corrupt = this.findings.len() > before;
        this.names = this.read_names()?;
        // A keyspace without a name was being created or deleted.
        let unnamed = on_disk.iter().map(|(id, _)| *id).filter(|_| this.is_catalog_corrupt);
        for id in unnamed.chain(this.names.keys().copied()).collect::<Vec<_>>() {
            if !this.keyspaces.contains_key(&id) {
                this.add_keyspace(id)?;
            }
        }
        this.read_journals(if this.is_journal_corrupt { AtGap::Skip } else { AtGap::Stop })?;
        Ok(this)
    }

    fn keyspace_path(&self, id: u64) -> PathBuf {
        data_files::keyspaces_dir(&self.path).join(id.to_string())
    }

    /// Whether a keyspace may have lost rows: one of its files is corrupt, or one that all share.
    pub(crate) fn is_affected(&self, id: u64) -> bool {
        let (all, own) = (data_files::keyspaces_dir(&self.path), self.keyspace_path(id));
        self.findings
            .iter()
            .filter(|finding| finding.path != self.path.join("version"))
            .any(|Finding { path, .. }| !path.starts_with(&all) || path.starts_with(&own))
    }

    fn add_keyspace(&mut self, id: u64) -> io::Result<()> {
        let path = self.keyspace_path(id);
        let mut tables = Vec::new();
        if let Some(files) = data_files::list(&path)? {
            for file in files {
                let problem = file.verify(&mut |_| Ok(()))?;
                self.findings.extend(problem.map(|reason| Finding::new(&file.path, reason)));
                tables.extend(file.base_seqno.map(|seqno| (file.path, seqno)));
            }
        } else {
            self.findings.push(Finding::new(&path, "the manifest is missing or corrupt"));
            tables = tables_without_manifest(&path)?;
        }
        self.keyspaces.insert(id, Keyspace { tables, ..Keyspace::default() });
        Ok(())
    }

    fn read_names(&self) -> Result<BTreeMap<u64, UserValue>> {
        let mut names = BTreeMap::new();
        self.for_each(CATALOG, |row| {
            let id = row.key.strip_prefix(b"n").and_then(|id| id.try_into().ok());
            names.extend(id.map(u64::from_be_bytes).zip(row.value));
            Ok(())
        })?;
        Ok(names)
    }

    /// Replaces the rows that come from journals.
    pub(crate) fn read_journals(&mut self, at_gap: AtGap) -> io::Result<()> {
        for keyspace in self.keyspaces.values_mut() {
            (keyspace.journaled, keyspace.first_seqno) = Default::default();
        }
        let salvaged = journal::salvage::read(&self.path, at_gap)?;
        self.journal_seqno = salvaged.last_seqno;
        self.newest_seqno.set(0);
        for (seqno, change) in salvaged.changes {
            let (Change::Row { keyspace, .. } | Change::Clear { keyspace }) = &change;
            let Some(keyspace) = self.keyspaces.get_mut(keyspace) else { continue };
            match change {
                Change::Row { key, value, .. } => {
                    let kind =
                        if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
                    let value = value.unwrap_or_default();
                    let row = InternalValue::from_components(key.clone(), value, seqno, kind);
                    keyspace.journaled.insert(key, row);
                }
                Change::Clear { .. } => {
                    (keyspace.journaled, keyspace.first_seqno) = (BTreeMap::new(), seqno);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn keyspace_ids(&self) -> impl Iterator<Item = u64> {
        self.keyspaces.keys().copied().filter(|id| *id != CATALOG)
    }

    /// Visits the live rows of a keyspace in key order, except the commit number, which it returns.
    pub(crate) fn for_each(
        &self,
        id: u64,
        mut visit: impl FnMut(SalvagedRow) -> Result<()>,
    ) -> Result<u64> {
        let Some(keyspace) = self.keyspaces.get(&id) else { return Ok(0) };
        let mut sources: Vec<Box<dyn Iterator<Item = _>>> =
            vec![Box::new(keyspace.journaled.values().cloned().map(Ok))];
        for (path, base_seqno) in &keyspace.tables {
            sources.push(Box::new(TableRows::new(path.clone(), *base_seqno)));
        }
        let (path, mut previous, mut number) = (self.keyspace_path(id), None, 0);
        for row in Merger::new(sources) {
            let InternalValue { key, value } = row.map_err(fjall::Error::from)?;
            let (key, seqno, kind) = (key.user_key, key.seqno, key.value_type);
            self.newest_seqno.update(|newest| newest.max(seqno));
            if previous.as_ref() >= Some(&key) || seqno < keyspace.first_seqno {
                continue;
            }
            previous = Some(key.clone());
            let value = match kind {
                ValueType::Tombstone | ValueType::WeakTombstone => continue,
                ValueType::Value if *key == commit::KEY => {
                    number = commit::decode(&value).unwrap_or(0);
                    self.last_commit.update(|last| last.max(number));
                    continue;
                }
                ValueType::Value => Some(value),
                // A journal may still hold what a blob file has lost.
                ValueType::Indirection => match keyspace.journaled.get(&key) {
                    Some(row) if row.key.seqno == seqno => Some(row.value.clone()),
                    Some(_) | None => blob::read(&path, &key, &value)?.map(Into::into),
                },
            };
            visit(SalvagedRow { key, value, seqno })?;
        }
        Ok(number)
    }

    /// After all rows were read: whether a table is newer than the last batch taken from the journals.
    pub(crate) fn has_tables_ahead_of_journal(&self) -> bool {
        self.newest_seqno.get() > self.journal_seqno
    }

    /// After all rows were read: reports synced commits that are neither in a journal nor in a table.
    pub(crate) fn check_last_commit(&mut self) {
        let (last, synced) = (self.last_commit.get(), self.synced.last);
        if last < synced && self.findings.is_empty() {
            let reason = format!("last commit is {last}, but commit {synced} was synced");
            self.findings.push(Finding::new(&self.path, reason));
        }
    }
}

/// Every table in the directory, with its base sequence number from any manifest that still parses.
fn tables_without_manifest(keyspace: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut seqnos = BTreeMap::new();
    for (_, manifest) in data_files::numbered(keyspace, "v")? {
        let manifest = bad_blocks::read(&manifest, 0, u64::MAX)?.bytes;
        for file in data_files::parse(keyspace, &manifest).unwrap_or_default() {
            seqnos.entry(file.path).or_insert(file.base_seqno.unwrap_or(0));
        }
    }
    let tables = data_files::numbered(&keyspace.join("tables"), "")?.into_iter();
    Ok(tables.map(|(_, path)| seqnos.remove_entry(&path).unwrap_or((path, 0))).collect())
}
