//! Encodes a Raft group's in-memory rows for snapshots, hashes and scans.

use std::collections::BTreeMap;

use bytes::Bytes;
use fjall::UserValue;
use jindou_core::model::{id::RaftGroupId, row::Rows, scan::Scan};
use jindou_model::store::MemoryRows;

use crate::{
    error::StorageError,
    keyspace::{self, RawRow, Table},
    scan::{self, KeyRange, Keys, RowIter, RowSource},
    state::{hash::StateHash, snapshot::chunk::ChunkWriter},
};

/// All encoded rows, ordered by table and key.
fn raw_rows(group: &MemoryRows, raft_group: RaftGroupId) -> Result<Vec<RawRow>, StorageError> {
    let mut raw: Vec<RawRow> =
        group.rows().map(|row| keyspace::encode(raft_group, &row)).collect::<Result<_, _>>()?;
    raw.extend(group.applied.map(|at| keyspace::encode_applied(raft_group, at)));
    let offset = |table| Table::ALL.iter().position(|other| *other == table);
    raw.sort_by(|a, b| (offset(a.table), &a.key).cmp(&(offset(b.table), &b.key)));
    Ok(raw)
}

pub(super) fn chunks(
    group: &MemoryRows,
    raft_group: RaftGroupId,
) -> Result<Vec<Bytes>, StorageError> {
    let mut writer = ChunkWriter::new(raft_group);
    let mut chunks = Vec::new();
    for row in raw_rows(group, raft_group)? {
        let value = row.value.unwrap_or_default();
        chunks.extend(writer.add(row.table, &row.key, &value));
    }
    chunks.push(writer.finish());
    Ok(chunks)
}

pub(super) fn hash(group: &MemoryRows, raft_group: RaftGroupId) -> Result<u128, StorageError> {
    let mut hash = StateHash::default();
    for row in raw_rows(group, raft_group)? {
        hash.add(row.table, &row.key, &row.value.unwrap_or_default());
    }
    Ok(hash.finish())
}

pub(super) fn scan(group: &MemoryRows, scan: &Scan) -> Result<Rows, StorageError> {
    let rows = raw_rows(group, scan.raft_group)?.into_iter();
    let rows = rows.map(|row| ((row.table, row.key), row.value.unwrap_or_default()));
    scan::page(&RawRows(rows.collect()), scan).map(Rows::Scanned)
}

/// A Raft group's encoded rows.
struct RawRows(BTreeMap<(Table, Vec<u8>), Vec<u8>>);

impl RowSource for RawRows {
    fn keys(&self, table: Table, range: KeyRange) -> Keys<'_> {
        Box::new(self.rows(table, range).map(|row| row.map(|(key, _)| key)))
    }

    fn rows(&self, table: Table, range: KeyRange) -> RowIter<'_> {
        let rows = self.0.iter().filter(move |((of, key), _)| {
            *of == table && std::ops::RangeBounds::contains(&range.0, key)
        });
        Box::new(rows.map(|((_, key), value)| Ok((key.as_slice().into(), value.as_slice().into()))))
    }

    fn value(&self, table: Table, key: &[u8]) -> Result<Option<UserValue>, StorageError> {
        Ok(self.0.get(&(table, key.to_vec())).map(|value| value.as_slice().into()))
    }

    fn candidate_seqs(&self, raft_group: RaftGroupId, id: i64) -> Result<Vec<u64>, StorageError> {
        let mut seqs = Vec::new();
        for row in self.rows(Table::Message, KeyRange::with_prefix(&raft_group.0.to_be_bytes())) {
            let (key, value) = row?;
            let (_, channel, seq) = keyspace::message::parse_key(&key)?;
            if keyspace::message::decode(&channel, seq, &value)?.id == id {
                seqs.push(seq);
            }
        }
        Ok(seqs)
    }
}
