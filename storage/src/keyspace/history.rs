//! `history`: a channel's change state, and the extra rows of [`jindou_core::history`].
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id | extra key (remainder; empty for the state)
//! value  state: version u8 = 128 | counter u64 | floor u64 | swept u64 | flags u8
//!               | max age u64 | max count u64                  only with a policy
//!               | version u64 | count u64                      only with tracked members
//!        extra: version u8 = 128 | value (remainder)
//! flags  1 has user views, 2 has a policy, 4 has seq gaps, 8 has tracked members
//! ```
//!
//! The state is written by every patch, gap and change of tracked members.
//! It is never deleted: its floor is the last seq of a
//! fully trimmed channel. It sorts first, so a seek to a channel never meets deleted rows.

use bytes::Bytes;
use jindou_core::model::{
    change::{HistoryState, MemberSummary, Policy},
    id::{ChannelId, RaftGroupId},
    row::Row,
};

use crate::{
    codec::{NAME_SIZE_MAX, Writer, channel_prefix, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "history";
/// No message index entry starts with this byte, so a repair can recognize the keyspace.
const VERSION: u8 = 128;
const HAS_USER_VIEWS: u8 = 1;
const HAS_POLICY: u8 = 2;
const HAS_GAPS: u8 = 4;
const HAS_MEMBERS: u8 = 8;
const EXTRA_KEY_SIZE_MAX: usize = 2 * NAME_SIZE_MAX;

/// An empty `extra` gives the state's key, which is also the prefix of the channel's rows.
pub(crate) fn key(
    raft_group: RaftGroupId,
    channel: &ChannelId,
    extra: &[u8],
) -> Result<Vec<u8>, StorageError> {
    if extra.len() > EXTRA_KEY_SIZE_MAX {
        return Err(StorageError::corrupt(NAME, "extra key is too long"));
    }
    Ok(channel_prefix(NAME, raft_group, channel)?.bytes(extra).finish())
}

pub(crate) fn encode_state(state: &HistoryState) -> Vec<u8> {
    let HistoryState { counter, floor, swept, policy, has_user_views, has_gaps, members } = *state;
    let has_members = members != MemberSummary::default();
    let flags = (u8::from(has_user_views) * HAS_USER_VIEWS)
        | (u8::from(policy.is_some()) * HAS_POLICY)
        | (u8::from(has_gaps) * HAS_GAPS)
        | (u8::from(has_members) * HAS_MEMBERS);
    let mut value =
        Writer::with_capacity(58).u8(VERSION).u64(counter).u64(floor).u64(swept).u8(flags);
    if let Some(policy) = policy {
        value = value.u64(policy.max_age).u64(policy.max_count);
    }
    if has_members {
        value = value.u64(members.version).u64(members.count);
    }
    value.finish()
}

pub(crate) fn decode_state(value: &[u8]) -> Result<HistoryState, StorageError> {
    parse_exact(NAME, "state", value, |value| {
        let (counter, floor, swept) = (value.version(VERSION)?.u64()?, value.u64()?, value.u64()?);
        let flags = value
            .u8()
            .filter(|flags| flags & !(HAS_USER_VIEWS | HAS_POLICY | HAS_GAPS | HAS_MEMBERS) == 0)?;
        let policy = match flags & HAS_POLICY {
            0 => None,
            _ => Some(Policy { max_age: value.u64()?, max_count: value.u64()? }),
        };
        let members = match flags & HAS_MEMBERS {
            0 => MemberSummary::default(),
            _ => MemberSummary { version: value.u64()?, count: value.u64()? },
        };
        let (has_user_views, has_gaps) = (flags & HAS_USER_VIEWS != 0, flags & HAS_GAPS != 0);
        Some(HistoryState { counter, floor, swept, policy, has_user_views, has_gaps, members })
    })
}

pub(crate) fn encode_extra(value: &[u8]) -> Vec<u8> {
    [&[VERSION], value].concat()
}

pub(crate) fn decode_extra(value: &[u8]) -> Result<Bytes, StorageError> {
    parse_exact(NAME, "extra", value, |value| {
        Some(Bytes::copy_from_slice(value.version(VERSION)?.rest()))
    })
}

pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<(RaftGroupId, Row), StorageError> {
    let (raft_group, channel, extra) =
        parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.channel()?, key.rest())))?;
    let row = if extra.is_empty() {
        Row::HistoryState { channel, state: decode_state(value)? }
    } else {
        Row::Extra {
            channel,
            key: Bytes::copy_from_slice(extra),
            value: Some(decode_extra(value)?),
        }
    };
    Ok((raft_group, row))
}
