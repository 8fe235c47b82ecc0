//! `outbox`: changes destined for other Raft groups.
//!
//! ```text
//! key    raft group u16 | target group u16 | entry index u64     delivery order per target
//! value  version u8 = 1 | archived changes, opaque
//! ```
//!
//! Written with the entry that caused them, read in full at startup, and deleted once the target
//! has committed them.

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "outbox";
const VERSION: u8 = 1;

pub(crate) fn key(raft_group: RaftGroupId, target: RaftGroupId, index: u64) -> Vec<u8> {
    Writer::with_capacity(12).raft_group(raft_group).raft_group(target).u64(index).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, RaftGroupId, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.raft_group()?, key.u64()?)))
}

pub(crate) fn encode(changes: &[u8]) -> Vec<u8> {
    Writer::with_capacity(1 + changes.len()).u8(VERSION).bytes(changes).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<Bytes, StorageError> {
    match value {
        [VERSION, changes @ ..] => Ok(Bytes::copy_from_slice(changes)),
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
        fn encoding_round_trips(raft_group: u16, target: u16, index: u64, changes: Vec<u8>) {
            let (raft_group, target) = (RaftGroupId(raft_group), RaftGroupId(target));
            let key = key(raft_group, target, index);
            prop_assert_eq!(parse_key(&key).unwrap(), (raft_group, target, index));
            prop_assert_eq!(decode(&encode(&changes)).unwrap(), changes);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
