//! Iterators that outlive their snapshot.
//!
//! An open snapshot retains every later version of every keyspace, with its memtables and files, so
//! memory and disk use grow with the writes until it is closed. fjall's iterators keep theirs open.
//! An iterator of lsm-tree owns the one version that it reads, and nothing else.

use std::{collections::BTreeMap, sync::Arc};

use fjall::{Keyspace, Snapshot, UserKey, UserValue};
use lsm_tree::{AbstractTree as _, Guard as _, IterGuardImpl, Memtable};

pub(crate) struct DetachedRows {
    rows: Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>,
    /// Keeps the database locked until the rows have deleted their obsolete files.
    _keyspace: Keyspace,
}

impl Iterator for DetachedRows {
    type Item = fjall::Result<(UserKey, UserValue)>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.rows.next()?.into_inner().map_err(fjall::Error::from))
    }
}

/// The rows with a prefix, as of `snapshot`.
pub(crate) fn prefix(snapshot: &Snapshot, keyspace: &Keyspace, prefix: &[u8]) -> DetachedRows {
    let rows = keyspace.tree.prefix(prefix, snapshot.seqno(), None);
    DetachedRows { rows, _keyspace: keyspace.clone() }
}

/// The active memtables of one moment, which iterators of that moment retain. They also retain any
/// that were being flushed, at most one per keyspace, which lsm-tree does not expose.
pub(crate) struct Memtables(Vec<Arc<Memtable>>);

impl Memtables {
    pub(crate) fn of<'a>(keyspaces: impl IntoIterator<Item = &'a Keyspace>) -> Self {
        Self(keyspaces.into_iter().map(|keyspace| keyspace.tree.active_memtable()).collect())
    }

    /// The size of the distinct memtables that are in `others` but not in this set.
    pub(crate) fn size_of_others(&self, others: impl Iterator<Item = Arc<Self>>) -> u64 {
        let mut sizes = BTreeMap::new();
        for other in others {
            sizes.extend(other.0.iter().map(|memtable| (Arc::as_ptr(memtable), memtable.size())));
        }
        for own in &self.0 {
            sizes.remove(&Arc::as_ptr(own));
        }
        sizes.into_values().sum()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use fjall::{Database, KeyspaceCreateOptions, KvSeparationOptions};

    use super::*;
    use crate::tests::small_dir;

    #[test]
    fn rows_survive_compaction_without_retaining_later_memtables() {
        let dir = small_dir();
        let database = Database::builder(dir.path()).max_cached_files(Some(10)).open().unwrap();
        let separation = KvSeparationOptions::default().separation_threshold(100);
        let options = || KeyspaceCreateOptions::default().with_kv_separation(Some(separation));
        let keyspace = database.keyspace("rows", options).unwrap();
        let tree = &keyspace.tree;
        let write = |keys: &[&str], byte: u8| {
            keys.iter().for_each(|key| keyspace.insert(*key, vec![byte; 500]).unwrap());
        };
        write(&["a1", "b"], 1);
        tree.flush_active_memtable(0).unwrap();
        write(&["a2"], 1);
        let rows = prefix(&database.snapshot(), &keyspace, b"a");
        assert_eq!(database.supervisor.snapshot_tracker.open_snapshots(), 0);

        let memtables = [2, 3, 4].map(|byte| {
            write(&["a1", "a2", "a3", "b"], byte);
            let memtable = Arc::downgrade(&tree.active_memtable());
            tree.flush_active_memtable(u64::MAX).unwrap();
            tree.major_compact(u64::MAX, u64::MAX).unwrap();
            memtable
        });
        assert_eq!(memtables.map(|memtable| memtable.strong_count() > 0), [true, false, false]);
        let rows = rows.map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec()));
        assert_eq!(
            rows.collect::<Vec<_>>(),
            [b"a1", b"a2"].map(|key| (key.to_vec(), vec![1; 500]))
        );
    }
}
