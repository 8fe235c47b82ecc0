//! `list`: a channel's members, denylist and allowlist, and a temporary channel's recipients.
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id | list u8 | uid (remainder)
//!        list: 0 members, 1 deny, 2 allow, 3 recipients
//! value  version u8 = 1 | added i64, Unix ms
//! ```
//!
//! Written and deleted by list commands, and read in full with the channel.

use jindou_core::model::{
    channel_info::List,
    id::{ChannelId, Name, RaftGroupId},
};

use crate::{
    codec::{Cursor, Writer, channel_prefix, name_bytes, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "list";
const VERSION: u8 = 1;

fn list_code(list: List) -> u8 {
    match list {
        List::Members => 0,
        List::Deny => 1,
        List::Allow => 2,
        List::Recipients => 3,
    }
}

fn list_from_code(code: u8) -> Option<List> {
    Some(match code {
        0 => List::Members,
        1 => List::Deny,
        2 => List::Allow,
        3 => List::Recipients,
        _ => return None,
    })
}

/// The key prefix of all lists of a channel.
pub(crate) fn prefix(
    raft_group: RaftGroupId,
    channel: &ChannelId,
) -> Result<Vec<u8>, StorageError> {
    Ok(channel_prefix(NAME, raft_group, channel)?.finish())
}

/// List and uid of a key that begins with `prefix`.
pub(crate) fn parse_item(prefix: &[u8], key: &[u8]) -> Result<(List, Name), StorageError> {
    let parse = || {
        let mut key = Cursor::new(key.strip_prefix(prefix)?);
        Some((list_from_code(key.u8()?)?, key.trailing_name()?))
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    channel: &ChannelId,
    list: List,
    uid: &str,
) -> Result<Vec<u8>, StorageError> {
    let uid = name_bytes(NAME, uid)?;
    Ok(channel_prefix(NAME, raft_group, channel)?.u8(list_code(list)).bytes(uid).finish())
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, ChannelId, List, Name), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        Some((key.raft_group()?, key.channel()?, list_from_code(key.u8()?)?, key.trailing_name()?))
    })
}

pub(crate) fn encode(added_ms: i64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION).i64(added_ms).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<i64, StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION)?.i64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_channel, any_list, any_name};

    proptest! {
        #[test]
        fn encoding_round_trips(
            raft_group: u16,
            channel in any_channel(),
            list in any_list(),
            uid in any_name(),
            at: i64,
        ) {
            let key = key(RaftGroupId(raft_group), &channel, list, &uid).unwrap();
            let prefix = prefix(RaftGroupId(raft_group), &channel).unwrap();
            prop_assert_eq!(parse_item(&prefix, &key).unwrap(), (list, uid.clone()));
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), channel, list, uid));
            prop_assert_eq!(decode(&encode(at)).unwrap(), at);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes), parse_item(b"x", &bytes));
        }
    }
}
