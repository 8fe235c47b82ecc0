//! `dated`: an index of channels, users and devices by creation time.
//!
//! ```text
//! key    raft group u16 | kind u8 | created u64, Unix ns | name (remainder)
//! name   kind 1: channel kind u8 | id     kind 2: uid     kind 3: device flag u8 | uid
//! value  version u8 = 1
//! ```
//!
//! Written with the entity's first row, and lives as long. Read by scans.

use jindou_core::model::{
    id::{ChannelId, Name, RaftGroupId},
    row::TimeIndexed,
};

use crate::{
    codec::{Cursor, Writer, name_bytes, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "dated";
const VERSION: u8 = 1;

/// The kind of indexed entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Channel = 1,
    User = 2,
    Device = 3,
}

/// The key prefix of one entity kind.
pub(crate) fn prefix(raft_group: RaftGroupId, kind: Kind) -> Vec<u8> {
    Writer::with_capacity(16).raft_group(raft_group).u8(kind as u8).finish()
}

/// The key prefix of a timestamp. Times before 1970 are clamped to 0.
pub(crate) fn time_prefix(raft_group: RaftGroupId, kind: Kind, created_ns: i64) -> Vec<u8> {
    let created = u64::try_from(created_ns).unwrap_or(0);
    Writer::from_vec(prefix(raft_group, kind)).u64(created).finish()
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    entity: &TimeIndexed,
    created_ns: i64,
) -> Result<Vec<u8>, StorageError> {
    let start_key = |kind| Writer::from_vec(time_prefix(raft_group, kind, created_ns));
    Ok(match entity {
        TimeIndexed::Channel(channel) => {
            start_key(Kind::Channel).u8(channel.kind).bytes(name_bytes(NAME, &channel.id)?)
        }
        TimeIndexed::User(uid) => start_key(Kind::User).bytes(name_bytes(NAME, uid)?),
        TimeIndexed::Device(uid, flag) => {
            start_key(Kind::Device).u8(*flag).bytes(name_bytes(NAME, uid)?)
        }
    }
    .finish())
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, TimeIndexed, i64), StorageError> {
    let parse = || -> Option<(RaftGroupId, TimeIndexed, i64)> {
        let mut key = Cursor::new(key);
        let (raft_group, kind) = (key.raft_group()?, key.u8()?);
        let created_ns = i64::try_from(key.u64()?).ok()?;
        let name = |key: &mut Cursor<'_>| -> Option<Name> { key.trailing_name() };
        let entity = match kind {
            1 => {
                let kind = key.u8()?;
                TimeIndexed::Channel(ChannelId { kind, id: name(&mut key)? })
            }
            2 => TimeIndexed::User(name(&mut key)?),
            3 => {
                let flag = key.u8()?;
                TimeIndexed::Device(name(&mut key)?, flag)
            }
            _ => return None,
        };
        Some((raft_group, entity, created_ns))
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

pub(crate) fn encode() -> Vec<u8> {
    vec![VERSION]
}

pub(crate) fn decode(value: &[u8]) -> Result<(), StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION).map(|_| ()))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_entity;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, entity in any_entity(), at in 0..i64::MAX) {
            let key = key(RaftGroupId(raft_group), &entity, at).unwrap();
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), entity, at));
            prop_assert!(decode(&encode()).is_ok());
        }

        #[test]
        fn keys_sort_by_time(entity in any_entity(), a in 0..i64::MAX, b in 0..i64::MAX) {
            let key = |at| key(RaftGroupId(1), &entity, at).unwrap();
            prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
