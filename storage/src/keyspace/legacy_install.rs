//! `install`: markers of interrupted snapshot installs in formats 1 and 2. Later formats use the
//! snapshot's file name.
//!
//! ```text
//! key    raft group u16
//! value  version u8 = 1 | chunk count u32
//! ```
//!
//! Startup migrates the markers and deletes the keyspace.

use jindou_core::model::id::RaftGroupId;

use crate::{
    codec::{Cursor, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "install";
const VERSION: u8 = 1;

#[cfg(test)]
pub(crate) fn key(raft_group: RaftGroupId) -> Vec<u8> {
    raft_group.0.to_be_bytes().to_vec()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<RaftGroupId, StorageError> {
    let mut key = Cursor::new(key);
    let raft_group = key.raft_group().filter(|_| key.end().is_some());
    raft_group.ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

#[cfg(test)]
pub(crate) fn encode(chunk_count: u32) -> Vec<u8> {
    crate::codec::Writer::with_capacity(5).u8(VERSION).u32(chunk_count).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u32, StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION)?.u32())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, chunk_count: u32) {
            prop_assert_eq!(parse_key(&key(RaftGroupId(raft_group))).unwrap(), RaftGroupId(raft_group));
            prop_assert_eq!(decode(&encode(chunk_count)).unwrap(), chunk_count);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
