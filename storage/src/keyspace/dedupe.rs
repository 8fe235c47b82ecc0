//! `dedupe`: the deduplication window, which gives a retried send its original response (G4).
//!
//! ```text
//! key    raft group u16 | entry index u64
//! value  version u8 = 1 | 40-byte records: digest u128 | id i64 | seq u64 | time i64, Unix ms
//! ```
//!
//! One row per entry that stored messages with a client key. Read in full at startup, and deleted
//! on apply once the window has passed the entry.

use jindou_core::model::{id::RaftGroupId, row::DedupeRecord};

use crate::{
    codec::{Cursor, Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "dedupe";
const VERSION: u8 = 1;
const RECORD_SIZE: usize = 40;

pub(crate) fn key(raft_group: RaftGroupId, index: u64) -> Vec<u8> {
    Writer::with_capacity(10).raft_group(raft_group).u64(index).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.u64()?)))
}

pub(crate) fn encode(records: &[DedupeRecord]) -> Vec<u8> {
    let value = Writer::with_capacity(1 + records.len() * RECORD_SIZE).u8(VERSION);
    records
        .iter()
        .fold(value, |value, record| {
            value.u128(record.digest).i64(record.id).u64(record.seq).i64(record.time_ms)
        })
        .finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<Vec<DedupeRecord>, StorageError> {
    let parse = || {
        let mut value = Cursor::new(value);
        value.version(VERSION)?;
        let (records, rest) = value.rest().as_chunks::<RECORD_SIZE>();
        if !rest.is_empty() {
            return None;
        }
        let record = |bytes: &[u8; RECORD_SIZE]| {
            let mut bytes = Cursor::new(bytes);
            Some(DedupeRecord {
                digest: bytes.u128()?,
                id: bytes.i64()?,
                seq: bytes.u64()?,
                time_ms: bytes.i64()?,
            })
        };
        records.iter().map(record).collect()
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "value"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_dedupe;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, index: u64, records in any_dedupe()) {
            prop_assert_eq!(parse_key(&key(RaftGroupId(raft_group), index)).unwrap(), (RaftGroupId(raft_group), index));
            prop_assert_eq!(decode(&encode(&records)).unwrap(), records);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
