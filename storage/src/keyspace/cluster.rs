//! `cluster`: cluster metadata (secrets, placement) in the metadata group; in other groups, the
//! users reported as online.
//!
//! ```text
//! key    raft group u16 | key (remainder, UTF-8)
//! value  version u8 = 1 | opaque bytes
//! ```
//!
//! Written on apply and read in full at startup. Metadata is permanent; an online row is deleted
//! when the user is reported offline.

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use crate::{
    codec::{Cursor, Writer, name_bytes},
    error::StorageError,
};

pub(crate) const NAME: &str = "cluster";
const VERSION: u8 = 1;

pub(crate) fn key(raft_group: RaftGroupId, name: &str) -> Result<Vec<u8>, StorageError> {
    let name = name_bytes(NAME, name)?;
    Ok(Writer::with_capacity(2 + name.len()).raft_group(raft_group).bytes(name).finish())
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, String), StorageError> {
    let parse = || {
        let mut key = Cursor::new(key);
        let raft_group = key.raft_group()?;
        Some((raft_group, String::from_utf8(key.rest().to_vec()).ok()?))
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

pub(crate) fn encode(value: &[u8]) -> Vec<u8> {
    Writer::with_capacity(1 + value.len()).u8(VERSION).bytes(value).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<Bytes, StorageError> {
    match value {
        [VERSION, value @ ..] => Ok(Bytes::copy_from_slice(value)),
        _ => Err(StorageError::corrupt(NAME, "value")),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, name: String, value: Vec<u8>) {
            let key = key(RaftGroupId(raft_group), &name).unwrap();
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), name));
            prop_assert_eq!(decode(&encode(&value)).unwrap(), value);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
