//! `sent`: the last seq that a user sent to a channel.
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id | uid (remainder)
//! value  version u8 = 1 | seq u64
//! ```
//!
//! Overwritten with each message, and kept when the history is trimmed. Summaries read it because
//! a user's own messages are never unread.

use jindou_core::model::id::{ChannelId, Name, RaftGroupId};

use crate::{
    codec::{Writer, channel_prefix, name_bytes, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "sent";
const VERSION: u8 = 1;

pub(crate) fn key(
    raft_group: RaftGroupId,
    channel: &ChannelId,
    uid: &str,
) -> Result<Vec<u8>, StorageError> {
    let uid = name_bytes(NAME, uid)?;
    Ok(channel_prefix(NAME, raft_group, channel)?.bytes(uid).finish())
}

/// Builds the key from the channel's message key prefix.
pub(crate) fn join_key(prefix: &[u8], uid: &str) -> Vec<u8> {
    [prefix, uid.as_bytes()].concat()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, ChannelId, Name), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        Some((key.raft_group()?, key.channel()?, key.trailing_name()?))
    })
}

pub(crate) fn encode(seq: u64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION).u64(seq).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION)?.u64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_channel, any_name};

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, channel in any_channel(), uid in any_name(), seq: u64) {
            let key = key(RaftGroupId(raft_group), &channel, &uid).unwrap();
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), channel, uid));
            prop_assert_eq!(decode(&encode(seq)).unwrap(), seq);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
