//! WAL handling at startup: replays the previous process's records, then resets the files.

use std::{fs::File, path::Path, sync::Arc};

use super::{
    WalShared,
    file::{self, RecoveredWal},
    record::{Append, RecordHeader},
};
use crate::{error::OpenError, keyspace::raft_log::log_meta::WalRow, raft_log::store::LogStore};

/// An initialized WAL that no shard has claimed.
type NewWal = (File, Arc<WalShared>);

/// Replays appends after the checkpoint into the log database.
pub(in crate::raft_log) fn recover(store: &mut LogStore, path: &Path) -> Result<(), OpenError> {
    let failed = |e| OpenError::from_engine(path, e);
    for (number, row) in store.wals().map_err(|e| OpenError::from_read(path, e))? {
        let RecoveredWal { appends, records } = file::read(path, number, row)?;
        if !appends.is_empty() {
            tracing::info!(wal = number, appends = appends.len(), "replaying write-ahead log");
        }
        let mut batch = store.batch().map_err(failed)?;
        for (checkpoint, Append { group, entries }) in appends {
            for (index, entry) in entries {
                // Truncation forces a checkpoint, so a stored entry with this index is identical.
                if !store.covers(group, index) {
                    batch.append(group, index, &entry);
                }
            }
            if batch.is_full() {
                batch.wal(number, WalRow { checkpoint, ..row });
                store.commit(batch).map_err(failed)?;
                batch = store.batch().map_err(failed)?;
            }
        }
        batch.wal(number, WalRow { records, ..WalRow::default() });
        store.commit(batch).map_err(failed)?;
    }
    Ok(())
}

/// Initializes `count` WALs if the file system supports them. Each starts with an empty record, so
/// a file without records is corrupt. Also returns the lifetime record count of all WALs.
pub(in crate::raft_log) fn initialize(
    store: &mut LogStore,
    path: &Path,
    count: u16,
) -> Result<(Vec<NewWal>, u64), OpenError> {
    let mut rows = store.wals().map_err(|e| OpenError::from_read(path, e))?;
    let mut total = rows.values().map(|row| row.records).sum();
    let mut wals = Vec::new();
    let failed = |e| OpenError::from_engine(path, e);
    let mut batch = store.batch().map_err(failed)?;
    for number in 0..count {
        let records = rows.get(&number).map_or(0, |row| row.records) + 1;
        let head = RecordHeader { salt: file::salt(), number: records, first: 1 };
        let Some(file) = file::initialize(path, number, head)? else {
            tracing::info!(path = %path.display(), "file system does not support direct I/O; write-ahead logs disabled");
            break;
        };
        rows.remove(&number);
        total += 1;
        let shared = WalShared::new(number, head.salt, records);
        batch.wal(number, shared.row(0));
        wals.push((file, Arc::new(shared)));
    }
    store.commit(batch).map_err(failed)?;
    rows.into_keys().try_for_each(|number| file::remove(path, number))?;
    Ok((wals, total))
}
