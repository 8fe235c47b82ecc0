//! Iterators that outlive their snapshot.
//!
//! An open snapshot retains every later version of every keyspace, with its memtables and files, so
//! memory and disk use grow with the writes until it is closed. fjall's iterators keep theirs open.
//! An iterator of lsm-tree owns the one version that it reads, and nothing else.

use fjall::{Keyspace, Snapshot, UserKey, UserValue};
use lsm_tree::{AbstractTree as _, Guard as _};

pub(crate) type DetachedRows = Box<dyn Iterator<Item = fjall::Result<(UserKey, UserValue)>> + Send>;

/// The rows with a prefix, as of `snapshot`.
pub(crate) fn prefix(snapshot: &Snapshot, keyspace: &Keyspace, prefix: &[u8]) -> DetachedRows {
    let rows = keyspace.tree.prefix(prefix, snapshot.seqno(), None);
    Box::new(rows.map(|row| row.into_inner().map_err(fjall::Error::from)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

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
