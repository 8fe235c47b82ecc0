//! Attributes the tables and blobs of keyspaces to the Raft groups whose IDs start their keys.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use fjall::Keyspace;
use lsm_tree::{AbstractTree as _, Table, ValueType};

use super::blob::parse_pointer;

/// Bytes by Raft group.
type Sizes = BTreeMap<u16, u64>;

#[derive(Default)]
pub(crate) struct GroupSizes {
    keyspaces: Vec<Keyspace>,
    /// The tables with several groups that have been scanned, by keyspace index and table ID.
    scanned: BTreeMap<(usize, u64), Sizes>,
}

impl GroupSizes {
    pub(crate) fn new(keyspaces: Vec<Keyspace>) -> Self {
        Self { keyspaces, scanned: BTreeMap::new() }
    }

    /// Scans new tables, the largest first, and starts no scan after `time`. Returns `None` while
    /// more than an eighth of the data is not attributed. Reporting corruption is left to the scrub.
    pub(crate) fn measure(&mut self, time: Duration) -> Option<Sizes> {
        let mut tables = Vec::new();
        for (index, keyspace) in self.keyspaces.iter().enumerate() {
            for table in keyspace.tree.current_version().iter_tables() {
                let size = table.metadata.file_size + table.referenced_blob_bytes().unwrap_or(0);
                tables.push((size, (index, table.id()), table.clone()));
            }
        }
        tables.sort_by_key(|(size, ..)| Reverse(*size));
        let (start, mut known) = (Instant::now(), std::mem::take(&mut self.scanned));
        let (mut sizes, mut unknown_size) = (Sizes::new(), 0);
        for (size, id, table) in tables {
            let range = &table.metadata.key_range;
            let scan = || (start.elapsed() < time).then(|| split(&table, size).ok())?;
            if let Some(group) =
                group_of(range.min()).filter(|id| Some(*id) == group_of(range.max()))
            {
                *sizes.entry(group).or_default() += size;
            } else if let Some(shares) = known.remove(&id).or_else(scan) {
                shares.iter().for_each(|(group, size)| *sizes.entry(*group).or_default() += size);
                self.scanned.insert(id, shares);
            } else {
                unknown_size += size;
            }
        }
        (unknown_size <= sizes.values().sum::<u64>() / 7).then_some(sizes)
    }
}

fn group_of(key: &[u8]) -> Option<u16> {
    key.first_chunk().copied().map(u16::from_be_bytes)
}

/// Divides a table's size in proportion to its groups' rows. Reads no blob, and bypasses the cache.
fn split(table: &Table, size: u64) -> lsm_tree::Result<Sizes> {
    let mut shares = Sizes::new();
    for row in table.scan()? {
        let row = row?;
        let Some(group) = group_of(&row.key.user_key) else { continue };
        let is_pointer = row.key.value_type == ValueType::Indirection;
        let blob = is_pointer.then(|| parse_pointer(&row.value)).flatten();
        let value_size = blob.map_or(row.value.len() as u64, |[_, _, stored_size, _]| stored_size);
        *shares.entry(group).or_default() += row.key.user_key.len() as u64 + value_size;
    }
    let total = u128::from(shares.values().sum::<u64>());
    for share in shares.values_mut() {
        *share = u64::try_from(u128::from(*share) * u128::from(size) / total).unwrap_or(size);
    }
    Ok(shares)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use fjall::Database;
    use xxhash_rust::xxh3::xxh3_128;

    use super::*;
    use crate::{
        keyspace,
        state::{Partition, table_options},
        tests::small_dir,
    };

    #[test]
    fn shared_tables_are_split_by_their_rows_and_blobs() {
        let dir = small_dir();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let options = || table_options(keyspace::Table::Message, Partition::SOLE);
        let keyspace = database.keyspace("rows", options).unwrap();
        let write = |group: u16, count: u16, size: u16| {
            for row in 0..count {
                let word = |at: u16| xxh3_128([row, at].map(u16::to_be_bytes).as_flattened());
                let value: Vec<u8> = (0..size / 16).map(word).flat_map(u128::to_le_bytes).collect();
                keyspace.insert([group, row].map(u16::to_be_bytes).concat(), value).unwrap();
            }
        };
        write(1, 1_000, 208);
        write(2, 50, 40_000);
        keyspace.tree.flush_active_memtable(0).unwrap();
        write(3, 100, 4_000);
        keyspace.tree.flush_active_memtable(0).unwrap();
        let mut groups = GroupSizes::new(vec![keyspace.clone()]);
        assert_eq!(groups.measure(Duration::ZERO), None);
        for time in [Duration::MAX, Duration::ZERO] {
            let sizes = groups.measure(time).unwrap().into_iter();
            let sizes: Vec<_> = sizes.map(|(group, size)| (group, size / 100_000)).collect();
            assert_eq!(sizes, [(1, 2), (2, 20), (3, 4)]);
        }
    }
}
