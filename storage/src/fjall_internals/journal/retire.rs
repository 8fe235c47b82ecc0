//! Gets rid of the active journal of an open database.
//!
//! fjall starts a new journal only at a flush, and only if the active one exceeds 64 MB. So that
//! one is padded with ordinary commits, which delete a long key that never exists.

use std::{io, path::Path, time::Duration};

use fjall::{Keyspace, OwnedWriteBatch, UserKey};

use super::{journals_in, number_of};
use crate::purge::{Pacer, PurgeError, Result, spare_size};

const ROTATION_SIZE: usize = 64_000_000;
const PADDING_KEY: [u8; 4 << 10] = [6; _];

/// The padding bytes in one commit.
#[derive(Clone, Copy)]
pub(crate) struct Padding(usize);

impl Padding {
    /// Sends wait for the fsync of a commit, so it is small unless the deadline leaves no time for
    /// hundreds of them.
    pub(crate) fn for_deadline(deadline: Duration) -> Self {
        Self(if deadline < Duration::from_secs(30) { 4 << 20 } else { 256 << 10 })
    }

    /// The memtable keeps only one of the rows.
    pub(crate) fn add_to(self, batch: &mut OwnedWriteBatch, keyspace: &Keyspace) {
        let key = UserKey::from(PADDING_KEY);
        (0..self.0 / key.len()).for_each(|_| batch.remove(keyspace, key.clone()));
    }
}

/// The number of the active journal.
pub(crate) fn active(database: &Path) -> io::Result<u64> {
    Ok(journals_in(database)?.last().and_then(|path| number_of(path)).unwrap_or(0))
}

/// Returns once the journals up to `last` are deleted. `flush` flushes all memtables.
pub(crate) fn delete_through(
    database: &Path,
    last: u64,
    padding: Padding,
    pacer: &Pacer,
    commit: impl Fn(Padding) -> Result<()>,
    flush: impl Fn() -> Result<()>,
) -> Result<()> {
    for written in (0..ROTATION_SIZE).step_by(padding.0) {
        if active(database)? > last {
            break;
        }
        if spare_size(database) < (ROTATION_SIZE - written) as u64 {
            return Err(PurgeError::NoSpace);
        }
        commit(padding)?;
        pacer.pause()?;
    }
    pacer.wait_for("journals to be flushed", || {
        let is_deleted = journals_in(database)?.iter().all(|path| number_of(path) > Some(last));
        if !is_deleted {
            // An empty memtable is not flushed.
            commit(Padding(PADDING_KEY.len()))?;
            flush()?;
        }
        Ok(is_deleted)
    })
}
