//! `applied`: a Raft group's applied position and membership.
//!
//! ```text
//! key    raft group u16 | kind u8: 0 position, 1 membership
//! value  position:   version u8 = 1 | term u64 | node u64 | index u64
//!        membership: version u8 = 1 | opaque bytes
//! ```
//!
//! Written in every batch, so rows and position are atomic. Read at startup. Lives as long as the
//! group.

use bytes::Bytes;
use jindou_core::model::id::{LogId, RaftGroupId};

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "applied";
const VERSION: u8 = 1;

/// Selects one of a Raft group's two rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKind {
    Position,
    Membership,
}

pub(crate) fn key(raft_group: RaftGroupId, kind: RowKind) -> Vec<u8> {
    let kind = match kind {
        RowKind::Position => 0,
        RowKind::Membership => 1,
    };
    Writer::with_capacity(3).raft_group(raft_group).u8(kind).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, RowKind), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        let raft_group = key.raft_group()?;
        let kind = match key.u8()? {
            0 => RowKind::Position,
            1 => RowKind::Membership,
            _ => return None,
        };
        Some((raft_group, kind))
    })
}

pub(crate) fn encode_position(applied: LogId) -> Vec<u8> {
    Writer::with_capacity(25)
        .u8(VERSION)
        .u64(applied.term)
        .u64(applied.node)
        .u64(applied.index)
        .finish()
}

pub(crate) fn decode_position(value: &[u8]) -> Result<LogId, StorageError> {
    parse_exact(NAME, "position", value, |value| {
        value.version(VERSION)?;
        Some(LogId { term: value.u64()?, node: value.u64()?, index: value.u64()? })
    })
}

pub(crate) fn encode_membership(membership: &[u8]) -> Vec<u8> {
    Writer::with_capacity(1 + membership.len()).u8(VERSION).bytes(membership).finish()
}

pub(crate) fn decode_membership(value: &[u8]) -> Result<Bytes, StorageError> {
    match value {
        [VERSION, membership @ ..] => Ok(Bytes::copy_from_slice(membership)),
        _ => Err(StorageError::corrupt(NAME, "membership")),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, term: u64, node: u64, index: u64, members: Vec<u8>) {
            for kind in [RowKind::Position, RowKind::Membership] {
                prop_assert_eq!(parse_key(&key(RaftGroupId(raft_group), kind)).unwrap(), (RaftGroupId(raft_group), kind));
            }
            let applied = LogId { term, node, index };
            prop_assert_eq!(decode_position(&encode_position(applied)).unwrap(), applied);
            prop_assert_eq!(decode_membership(&encode_membership(&members)).unwrap(), members);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode_position(&bytes), decode_membership(&bytes));
        }
    }
}
