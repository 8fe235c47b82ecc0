//! The snapshot chunk format.
//!
//! ```text
//! chunk  magic "JDSN" | version u8 = 1 | last u8: 0 or 1 | raft group u16 | ordinal u32
//!        | crc u32 | rows
//! row    table u8 | key size u32 | value size u32 | key | value
//! ```
//!
//! The CRC-32 covers the header and rows. Rows are ordered by `Table::ALL`, then by key, so equal
//! states produce equal chunks.

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use crate::{
    codec::{Cursor, Writer},
    error::StorageError,
    keyspace::{self, Stored, Table},
};

const MAGIC: &[u8; 4] = b"JDSN";
const VERSION: u8 = 1;
const HEADER_SIZE: usize = 16;
/// The target chunk size.
const CHUNK_SIZE: usize = 1 << 20;
/// Hard limit: covers the target size plus the largest possible row.
pub(crate) const CHUNK_SIZE_MAX: usize = 64 << 20;

/// Puts rows into chunks.
pub(crate) struct ChunkWriter {
    raft_group: RaftGroupId,
    ordinal: u32,
    rows: Writer,
}

impl ChunkWriter {
    pub(crate) fn new(raft_group: RaftGroupId) -> Self {
        Self { raft_group, ordinal: 0, rows: Writer::with_capacity(CHUNK_SIZE) }
    }

    /// Adds a row. Returns the chunk if it is now full.
    pub(crate) fn add(&mut self, table: Table, key: &[u8], value: &[u8]) -> Option<Bytes> {
        let rows = std::mem::replace(&mut self.rows, Writer::with_capacity(0));
        self.rows =
            rows.u8(table.code()).u32(size_of(key)).u32(size_of(value)).bytes(key).bytes(value);
        (self.rows.size() >= CHUNK_SIZE).then(|| self.close(false))
    }

    /// The last chunk.
    pub(crate) fn finish(mut self) -> Bytes {
        self.close(true)
    }

    pub(in crate::state) fn close(&mut self, last: bool) -> Bytes {
        let rows = std::mem::replace(&mut self.rows, Writer::with_capacity(CHUNK_SIZE)).finish();
        let head = Writer::with_capacity(HEADER_SIZE + rows.len())
            .bytes(MAGIC)
            .u8(VERSION)
            .u8(u8::from(last))
            .raft_group(self.raft_group)
            .u32(self.ordinal)
            .finish();
        let crc = checksum(&head, &rows);
        self.ordinal += 1;
        Writer::from_vec(head).u32(crc).bytes(&rows).finish().into()
    }
}

fn size_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

fn checksum(head: &[u8], rows: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(head);
    crc.update(rows);
    crc.finalize()
}

/// A validated row of a chunk.
pub(crate) struct ChunkRow<'a> {
    pub(crate) table: Table,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) stored: Stored,
}

/// A chunk whose checksum, Raft group and ordinal have been validated.
pub(crate) struct Chunk<'a> {
    pub(crate) rows: Vec<ChunkRow<'a>>,
    pub(crate) last: bool,
}

/// Reads a chunk that came from a peer or a file.
pub(crate) fn parse(
    bytes: &[u8],
    raft_group: RaftGroupId,
    ordinal: u32,
) -> Result<Chunk<'_>, StorageError> {
    let rejected = |reason: &str| StorageError::Chunk(reason.into());
    if bytes.len() > CHUNK_SIZE_MAX {
        return Err(rejected("too large"));
    }
    let (head, rest) =
        bytes.split_at_checked(HEADER_SIZE - 4).ok_or_else(|| rejected("too short"))?;
    let mut body = Cursor::new(rest);
    let crc = body.u32().ok_or_else(|| rejected("too short"))?;
    let mut rows = Cursor::new(body.rest());
    if checksum(head, rows.peek()) != crc {
        return Err(rejected("checksum mismatch"));
    }
    let mut head = Cursor::new(head);
    if head.take(4) != Some(MAGIC) || head.version(VERSION).is_none() {
        return Err(rejected("unknown format"));
    }
    let last = match head.u8() {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(rejected("unknown format")),
    };
    if head.raft_group() != Some(raft_group) {
        return Err(rejected("wrong Raft group"));
    }
    if head.u32() != Some(ordinal) {
        return Err(rejected("out of order"));
    }
    let mut parsed = Vec::new();
    while !rows.peek().is_empty() {
        let row = parse_row(&mut rows).ok_or_else(|| rejected("truncated row"))?;
        let (table, key, value) = row;
        let (row_raft_group, stored) = keyspace::decode(table, key, value)?;
        if row_raft_group != raft_group {
            return Err(rejected("row belongs to another Raft group"));
        }
        parsed.push(ChunkRow { table, key, value, stored });
    }
    Ok(Chunk { rows: parsed, last })
}

fn parse_row<'a>(rows: &mut Cursor<'a>) -> Option<(Table, &'a [u8], &'a [u8])> {
    let table = Table::from_code(rows.u8()?)?;
    let key_size = usize::try_from(rows.u32()?).ok()?;
    let value_size = usize::try_from(rows.u32()?).ok()?;
    Some((table, rows.take(key_size)?, rows.take(value_size)?))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_row;

    const RAFT_GROUP: RaftGroupId = RaftGroupId(5);

    proptest! {
        #[test]
        fn rows_round_trip_through_chunks(rows in prop::collection::vec(any_row(), 0..40)) {
            let mut writer = ChunkWriter::new(RAFT_GROUP);
            let mut chunks = Vec::new();
            let mut written = Vec::new();
            for row in &rows {
                let raw = keyspace::encode(RAFT_GROUP, row).unwrap();
                if let Some(value) = raw.value {
                    chunks.extend(writer.add(raw.table, &raw.key, &value));
                    written.push((raw.table, raw.key, value));
                }
            }
            chunks.push(writer.finish());
            let mut read = Vec::new();
            for (ordinal, chunk) in (0..).zip(&chunks) {
                let parsed = parse(chunk, RAFT_GROUP, ordinal).unwrap();
                prop_assert_eq!(parsed.last, usize::try_from(ordinal).unwrap() + 1 == chunks.len());
                let rows = parsed.rows.iter();
                read.extend(rows.map(|row| (row.table, row.key.to_vec(), row.value.to_vec())));
                prop_assert!(parse(chunk, RaftGroupId(6), ordinal).is_err());
                prop_assert!(parse(chunk, RAFT_GROUP, ordinal + 1).is_err());
            }
            prop_assert_eq!(read, written);
        }

        #[test]
        fn bit_flip_is_detected(row in any_row(), index: prop::sample::Index, bit in 0..8) {
            let mut writer = ChunkWriter::new(RAFT_GROUP);
            let raw = keyspace::encode(RAFT_GROUP, &row).unwrap();
            writer.add(raw.table, &raw.key, &raw.value.unwrap_or_default());
            let mut bytes = writer.finish().to_vec();
            let index = index.index(bytes.len());
            bytes[index] ^= 1u8 << bit;
            prop_assert!(parse(&bytes, RAFT_GROUP, 0).is_err());
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            prop_assert!(parse(&bytes, RAFT_GROUP, 0).is_err());
        }
    }
}
