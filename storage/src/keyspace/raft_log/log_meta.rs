//! `log-<n>`, metadata rows: each group's vote, commit position and purge mark, and each WAL's
//! checkpoint.
//!
//! ```text
//! key    2 u8 | group u16 | kind u8: 0 vote, 1 committed, 2 purged
//!        2 u8 | WAL number u16 | 3
//! value  version u8 = 1 | vote, committed: opaque bytes
//!                         purged: index u64 | opaque mark
//!                         WAL: salt u64 | checkpoint u64 | records u64
//! ```
//!
//! Votes and purge marks are fsynced before they are acknowledged. Commit positions piggyback on a
//! later fsync, and a checkpoint is written with the entries it covers. Every generation starts
//! with a copy of all rows, so startup reads only the newest.

use bytes::Bytes;

use crate::{
    codec::{Cursor, Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "log meta";
const TAG: u8 = 2;
const VERSION: u8 = 1;

/// The kind of metadata row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetaKind {
    Vote,
    Committed,
    Purged,
    Wal,
}

/// The persistent state of a write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalRow {
    /// The salt of valid records; 0 if the file holds nothing needed.
    pub(crate) salt: u64,
    /// The last append that recovery does not need from the WAL.
    pub(crate) checkpoint: u64,
    /// The lifetime record count when this salt was generated.
    pub(crate) records: u64,
}

/// The range of all rows.
pub(crate) const ROWS: std::ops::Range<[u8; 1]> = [TAG]..[TAG + 1];

pub(crate) fn key(group: u16, kind: MetaKind) -> [u8; 4] {
    let [high, low] = group.to_be_bytes();
    let kind = match kind {
        MetaKind::Vote => 0,
        MetaKind::Committed => 1,
        MetaKind::Purged => 2,
        MetaKind::Wal => 3,
    };
    [TAG, high, low, kind]
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(u16, MetaKind), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        key.version(TAG)?;
        let group = key.u16()?;
        let kind = match key.u8()? {
            0 => MetaKind::Vote,
            1 => MetaKind::Committed,
            2 => MetaKind::Purged,
            3 => MetaKind::Wal,
            _ => return None,
        };
        Some((group, kind))
    })
}

pub(crate) fn encode(bytes: &[u8]) -> Vec<u8> {
    Writer::with_capacity(1 + bytes.len()).u8(VERSION).bytes(bytes).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<Bytes, StorageError> {
    match value {
        [VERSION, bytes @ ..] => Ok(Bytes::copy_from_slice(bytes)),
        _ => Err(StorageError::corrupt(NAME, "value")),
    }
}

pub(crate) fn encode_purged(index: u64, mark: &[u8]) -> Vec<u8> {
    Writer::with_capacity(9 + mark.len()).u8(VERSION).u64(index).bytes(mark).finish()
}

pub(crate) fn decode_purged(value: &[u8]) -> Result<(u64, Bytes), StorageError> {
    let parse = || {
        let mut value = Cursor::new(value);
        value.version(VERSION)?;
        Some((value.u64()?, Bytes::copy_from_slice(value.rest())))
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "purge mark"))
}

pub(crate) fn encode_wal(row: WalRow) -> Vec<u8> {
    let WalRow { salt, checkpoint, records } = row;
    Writer::with_capacity(25).u8(VERSION).u64(salt).u64(checkpoint).u64(records).finish()
}

pub(crate) fn decode_wal(value: &[u8]) -> Result<WalRow, StorageError> {
    parse_exact(NAME, "write-ahead log", value, |value| {
        value.version(VERSION)?;
        Some(WalRow { salt: value.u64()?, checkpoint: value.u64()?, records: value.u64()? })
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(group: u16, index: u64, salt: u64, bytes: Vec<u8>) {
            for kind in [MetaKind::Vote, MetaKind::Committed, MetaKind::Purged, MetaKind::Wal] {
                prop_assert_eq!(parse_key(&key(group, kind)).unwrap(), (group, kind));
            }
            prop_assert_eq!(decode(&encode(&bytes)).unwrap(), bytes.clone());
            let purged = decode_purged(&encode_purged(index, &bytes)).unwrap();
            prop_assert_eq!(purged, (index, Bytes::from(bytes)));
            let row = WalRow { salt, checkpoint: index, records: salt ^ index };
            prop_assert_eq!(decode_wal(&encode_wal(row)).unwrap(), row);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes), decode_purged(&bytes), decode_wal(&bytes));
        }
    }
}
