//! Collects readable Raft log entries from the log database and the write-ahead logs.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Finding, Result};
use crate::{
    fjall_internals::offline_reader::OfflineDatabase,
    keyspace::raft_log::{
        log_entry, log_generation,
        log_meta::{self, MetaKind, WalRow},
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

pub(super) fn read(database: &mut OfflineDatabase) -> Result<BTreeMap<u16, GroupLog>> {
    let mut generations = Vec::new();
    for id in database.keyspace_ids() {
        let (mut order, mut rows) = (None, Vec::new());
        database.for_each(id, |row| {
            let value = row.value.unwrap_or_default();
            if *row.key == log_generation::HEAD_KEY {
                order = log_generation::decode(&value).ok();
            }
            rows.push((row.key, value));
            Ok(())
        })?;
        // In an intact database, a keyspace without its head row was being cleared.
        if order.is_some() || !database.findings.is_empty() {
            generations.push((order.unwrap_or(u64::MAX), rows));
        }
    }
    database.check_last_commit();
    generations.sort_by_key(|(order, _)| *order);

    let (mut logs, mut wals) = (BTreeMap::<u16, GroupLog>::new(), BTreeMap::new());
    for (key, value) in generations.into_iter().flat_map(|(_, rows)| rows) {
        if let Ok((group, index)) = log_entry::parse_key(&key) {
            logs.entry(group).or_default().entries.insert(index, Bytes::from_owner(value));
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
    add_wals(database, wals, &mut logs)?;
    Ok(logs)
}

fn add_wals(
    database: &mut OfflineDatabase,
    mut wals: BTreeMap<u16, WalRow>,
    logs: &mut BTreeMap<u16, GroupLog>,
) -> Result<()> {
    if database.findings.is_empty() {
        for (number, row) in &wals {
            Finding::catch(wal::read(&database.path, *number, *row), &mut database.findings)?;
        }
    } else {
        // The WAL metadata rows may be lost or stale, and so may checkpointed entries.
        for number in 0..=u16::MAX {
            match wal::stored_salt(&database.path, number)? {
                Some(salt) => wals.extend([(number, WalRow { salt, ..WalRow::default() })]),
                None if wals.contains_key(&number) => {}
                None => break,
            }
        }
    }
    for (number, row) in wals.into_iter().filter(|(_, row)| row.salt != 0) {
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
