//! `received`: the last outbox index applied from each source group, for deduplication.
//!
//! ```text
//! key    raft group u16 | source group u16
//! value  version u8 = 1 | entry index u64 in the source group
//! ```
//!
//! Written when outbox changes are applied, and read in full at startup. One permanent row per pair
//! of groups.

use jindou_core::model::id::RaftGroupId;

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "received";
const VERSION: u8 = 1;

pub(crate) fn key(raft_group: RaftGroupId, source: RaftGroupId) -> Vec<u8> {
    Writer::with_capacity(4).raft_group(raft_group).raft_group(source).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, RaftGroupId), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.raft_group()?)))
}

pub(crate) fn encode(index: u64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION).u64(index).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION)?.u64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, source: u16, index: u64) {
            let (raft_group, source) = (RaftGroupId(raft_group), RaftGroupId(source));
            prop_assert_eq!(parse_key(&key(raft_group, source)).unwrap(), (raft_group, source));
            prop_assert_eq!(decode(&encode(index)).unwrap(), index);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
