//! Collects readable Raft log entries from the log database and the write-ahead logs.

use std::collections::BTreeMap;

use bytes::Bytes;
use fjall::{UserKey, UserValue};

use super::{Finding, Result};
use crate::{
    fjall_internals::offline_reader::OfflineDatabase,
    keyspace::raft_log::{
        log_entry, log_generation,
        log_meta::{self, MetaKind, WalRow},
        log_relocated,
    },
    raft_log::wal::file as wal,
};

/// The log of one group.
#[derive(Clone, Default)]
pub struct GroupLog {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    /// The last purged index and its mark.
    pub purged: Option<(u64, Bytes)>,
    /// In a salvaged log these may have gaps, and include purged entries that were not overwritten yet.
    pub entries: BTreeMap<u64, Bytes>,
}

/// The readable rows of one keyspace.
struct Generation {
    id: u64,
    order: Option<u64>,
    last_commit: u64,
    rows: Vec<(UserKey, UserValue)>,
}

/// The generations, oldest first.
fn generations(database: &mut OfflineDatabase) -> Result<Vec<Generation>> {
    let mut generations = Vec::new();
    for id in database.keyspace_ids() {
        let (mut order, mut rows) = (None, Vec::new());
        let last_commit = database.for_each(id, |row| {
            let value = row.value.unwrap_or_default();
            if *row.key == log_generation::HEAD_KEY {
                order = log_generation::decode(&value).ok();
            }
            rows.push((row.key, value));
            Ok(())
        })?;
        generations.push(Generation { id, order, last_commit, rows });
    }
    database.check_last_commit();
    // An intact keyspace without a header row was being cleared.
    generations.retain(|one| one.order.is_some() || database.is_affected(one.id));
    // Only the active generation records commits, so their numbers place one without a header.
    generations.sort_by_key(|one| one.last_commit);
    let mut previous = None;
    for generation in &mut generations {
        generation.order = generation.order.or(previous);
        previous = previous.max(generation.order);
    }
    generations.sort_by_key(|one| one.order);
    Ok(generations)
}

pub(super) fn read(database: &mut OfflineDatabase) -> Result<BTreeMap<u16, GroupLog>> {
    let (mut logs, mut wals) = (BTreeMap::<u16, GroupLog>::new(), BTreeMap::new());
    for Generation { id, rows, .. } in generations(database)? {
        let is_intact = !database.is_affected(id);
        // In reverse, so that relocation rows precede the entries.
        for (key, value) in rows.into_iter().rev() {
            if let Ok((group, index)) = log_entry::parse_key(&key) {
                logs.entry(group).or_default().entries.insert(index, Bytes::from_owner(value));
            } else if is_intact && let Ok((group, first)) = log_relocated::parse_key(&key) {
                // A relocated entry that this generation lacks was truncated.
                let range = first..=log_relocated::decode(&value)?;
                logs.entry(group).or_default().entries.retain(|index, _| !range.contains(index));
            } else if let Ok((number, kind)) = log_meta::parse_key(&key) {
                let log = logs.entry(number).or_default();
                match kind {
                    MetaKind::Vote => log.vote = Some(log_meta::decode(&value)?),
                    MetaKind::Committed => log.committed = Some(log_meta::decode(&value)?),
                    MetaKind::Purged => {
                        log.purged = log.purged.take().max(Some(log_meta::decode_purged(&value)?));
                    }
                    MetaKind::Wal => wals.extend([(number, log_meta::decode_wal(&value)?)]),
                }
            }
        }
    }
    add_wals(database, &wals, &mut logs)?;
    Ok(logs)
}

fn add_wals(
    database: &mut OfflineDatabase,
    wals: &BTreeMap<u16, WalRow>,
    logs: &mut BTreeMap<u16, GroupLog>,
) -> Result<()> {
    let is_intact = database.findings.is_empty();
    let mut runs = Vec::new();
    for number in 0..=u16::MAX {
        let row = wals.get(&number).copied().unwrap_or_default();
        // A corrupt database may have lost the newest salt, and checkpointed entries.
        let newer_salt = if is_intact { None } else { wal::stored_salt(&database.path, number)? };
        match newer_salt.filter(|salt| *salt != row.salt) {
            Some(salt) => runs.push((number, WalRow { salt, ..WalRow::default() })),
            None => {
                Finding::catch(wal::read(&database.path, number, row), &mut database.findings)?;
            }
        }
        if row.salt != 0 {
            runs.push((number, if is_intact { row } else { WalRow { checkpoint: 0, ..row } }));
        }
    }
    for (number, row) in runs {
        // Newest first: an index is appended again after a truncation.
        for (at, append) in wal::salvage(&database.path, number, row.salt)?.into_iter().rev() {
            let log = logs.entry(append.group).or_default();
            let purged = log.purged.as_ref().map(|(index, _)| *index);
            for (index, entry) in append.entries {
                // Any other entry that the database lacks was truncated.
                if at > row.checkpoint || Some(index) <= purged {
                    log.entries.entry(index).or_insert(entry);
                }
            }
        }
    }
    Ok(())
}
