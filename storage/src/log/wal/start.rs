//! WAL handling at startup: replays the previous process's records, then resets the files.

use std::{fs::File, path::Path, sync::Arc};

use super::{
    Common,
    file::{self, Left},
    record::{Append, Head},
};
use crate::{error::OpenError, keyspace::log_meta::WalRow, log::store::LogStore};

/// An initialized WAL that no shard has claimed.
type Begun = (File, Arc<Common>);

/// Replays appends after the checkpoint into the log database.
pub(in crate::log) fn recover(store: &mut LogStore, path: &Path) -> Result<(), OpenError> {
    let failed = |e| OpenError::of(path, e);
    for (number, row) in store.wals().map_err(|e| OpenError::found(path, e))? {
        let Left { appends, records } = file::read(path, number, row)?;
        if !appends.is_empty() {
            tracing::info!(wal = number, appends = appends.len(), "replaying write-ahead log");
        }
        let mut batch = store.batch().map_err(failed)?;
        for (taken, Append { group, entries }) in appends {
            for (index, entry) in entries {
                // Truncation forces a checkpoint, so a stored entry with this index is identical.
                if !store.knows(group, index) {
                    batch.append(group, index, &entry);
                }
            }
            if batch.is_full() {
                batch.wal(number, WalRow { taken, ..row });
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
pub(in crate::log) fn begin(
    store: &mut LogStore,
    path: &Path,
    count: u16,
) -> Result<(Vec<Begun>, u64), OpenError> {
    let mut rows = store.wals().map_err(|e| OpenError::found(path, e))?;
    let mut total = rows.values().map(|row| row.records).sum();
    let mut begun = Vec::new();
    let failed = |e| OpenError::of(path, e);
    let mut batch = store.batch().map_err(failed)?;
    for number in 0..count {
        let records = rows.get(&number).map_or(0, |row| row.records) + 1;
        let head = Head { salt: file::salt(), number: records, first: 1 };
        let Some(file) = file::begin(path, number, head)? else {
            tracing::info!(path = %path.display(), "file system does not support direct I/O; write-ahead logs disabled");
            break;
        };
        rows.remove(&number);
        total += 1;
        let common = Common::new(number, head.salt, records);
        batch.wal(number, common.row(0));
        begun.push((file, Arc::new(common)));
    }
    store.commit(batch).map_err(failed)?;
    rows.into_keys().try_for_each(|number| file::remove(path, number))?;
    Ok((begun, total))
}
