//! `conversation`: a user's state in a channel, and per-device command message cursors.
//!
//! ```text
//! key    raft group u16 | uid length u16 | uid | kind u8 | channel id (remainder)
//! value  version u8 = 1 | read_to u64 | deleted_to u64 | created i64 | updated i64, Unix ms
//!        version u8 = 2 | the same | fetched_to u64        if fetched_to is not 0
//!
//! A device with its own cursors (0xfe and 0xff never occur in UTF-8):
//! key    raft group u16 | uid length u16 | uid | 0 | 0xfe | device id (remainder)
//! value  version u8 = 3 | last request i64, Unix ms
//!
//! A device cursor that differs from the user's:
//! key    raft group u16 | uid length u16 | uid | kind u8 | 0xff | device id length u16
//!        | device id | channel id
//! value  version u8 = 4 | read_to u64 | pushed_after u64 | pushed_to u64 | fetched_to u64
//! ```
//!
//! Written on conversation changes, never per message, and read in full with the user. Rows belong
//! to the user's Raft group, not the channel's, and live until deleted.

use jindou_core::model::{
    command_position::CommandPosition,
    id::{ChannelId, RaftGroupId},
    row::{Conversation, Row},
};

use crate::{
    codec::{Cursor, Writer, name_bytes, name_prefix, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "conversation";
const VERSION: u8 = 1;
const VERSION_FETCHED: u8 = 2;
const VERSION_DEVICE: u8 = 3;
const VERSION_POSITION: u8 = 4;
const MARK_DEVICE: u8 = 0xfe;
const MARK_POSITION: u8 = 0xff;

/// The key prefix of a user's conversations.
pub(crate) fn prefix(raft_group: RaftGroupId, uid: &str) -> Result<Vec<u8>, StorageError> {
    Ok(name_prefix(NAME, raft_group, uid)?.finish())
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    uid: &str,
    channel: &ChannelId,
) -> Result<Vec<u8>, StorageError> {
    let id = name_bytes(NAME, &channel.id)?;
    Ok(name_prefix(NAME, raft_group, uid)?.u8(channel.kind).bytes(id).finish())
}

pub(crate) fn device_key(
    raft_group: RaftGroupId,
    uid: &str,
    device_id: &str,
) -> Result<Vec<u8>, StorageError> {
    let device_id = name_bytes(NAME, device_id)?;
    Ok(name_prefix(NAME, raft_group, uid)?.u8(0).u8(MARK_DEVICE).bytes(device_id).finish())
}

pub(crate) fn position_key(
    raft_group: RaftGroupId,
    uid: &str,
    device_id: &str,
    channel: &ChannelId,
) -> Result<Vec<u8>, StorageError> {
    let (device_id, id) = (name_bytes(NAME, device_id)?, name_bytes(NAME, &channel.id)?);
    let size = u16::try_from(device_id.len()).unwrap_or(u16::MAX);
    let key = name_prefix(NAME, raft_group, uid)?.u8(channel.kind).u8(MARK_POSITION);
    Ok(key.u16(size).bytes(device_id).bytes(id).finish())
}

/// Whether the value is that of a conversation, and not of a device or a channel that the user has left.
pub(crate) fn is_conversation(value: &[u8]) -> bool {
    let has_left = || value.ends_with(&Conversation::LEFT.to_be_bytes());
    match value.first() {
        Some(&VERSION_FETCHED) => !has_left(),
        version => version.is_none_or(|version| *version < VERSION_DEVICE),
    }
}

/// Decodes any of the three row kinds.
pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<(RaftGroupId, Row), StorageError> {
    parse_change(key, Some(value))
}

/// Like [`parse`], but without a value the result is a deletion.
pub(crate) fn parse_change(
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(RaftGroupId, Row), StorageError> {
    let corrupt = || StorageError::corrupt(NAME, "key");
    let mut key = Cursor::new(key);
    let mut head = || Some((key.raft_group()?, key.name()?, key.u8()?));
    let (raft_group, uid, kind) = head().ok_or_else(corrupt)?;
    let mark = key.peek().first().copied().filter(|byte| *byte >= MARK_DEVICE);
    if mark.is_some() {
        key.u8();
    }
    let row = if mark == Some(MARK_DEVICE) {
        let device_id = key.trailing_name().ok_or_else(corrupt)?;
        Row::CommandDevice { uid, device_id, requested_ms: value.map(decode_device).transpose()? }
    } else if mark == Some(MARK_POSITION) {
        let (device_id, id) = key.name().zip(key.trailing_name()).ok_or_else(corrupt)?;
        let (channel, position) = (ChannelId { id, kind }, value.map(decode_position).transpose()?);
        Row::CommandPosition { uid, device_id, channel, position }
    } else {
        let channel = ChannelId { id: key.trailing_name().ok_or_else(corrupt)?, kind };
        Row::Conversation { uid, channel, conversation: value.map(decode).transpose()? }
    };
    Ok((raft_group, row))
}

pub(crate) fn encode(conversation: &Conversation) -> Vec<u8> {
    let fetched = conversation.fetched_to;
    let value = Writer::with_capacity(41)
        .u8(if fetched == 0 { VERSION } else { VERSION_FETCHED })
        .u64(conversation.read_to)
        .u64(conversation.deleted_to)
        .i64(conversation.created_ms)
        .i64(conversation.updated_ms);
    if fetched == 0 { value.finish() } else { value.u64(fetched).finish() }
}

pub(crate) fn encode_device(requested_ms: i64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION_DEVICE).i64(requested_ms).finish()
}

fn decode_device(value: &[u8]) -> Result<i64, StorageError> {
    parse_exact(NAME, "device", value, |value| {
        if value.u8()? == VERSION_DEVICE { value.i64() } else { None }
    })
}

pub(crate) fn encode_position(position: &CommandPosition) -> Vec<u8> {
    Writer::with_capacity(33)
        .u8(VERSION_POSITION)
        .u64(position.read_to)
        .u64(position.pushed_after)
        .u64(position.pushed_to)
        .u64(position.fetched_to)
        .finish()
}

fn decode_position(value: &[u8]) -> Result<CommandPosition, StorageError> {
    parse_exact(NAME, "position", value, |value| {
        if value.u8()? != VERSION_POSITION {
            return None;
        }
        Some(CommandPosition {
            read_to: value.u64()?,
            pushed_after: value.u64()?,
            pushed_to: value.u64()?,
            fetched_to: value.u64()?,
        })
    })
}

fn decode(value: &[u8]) -> Result<Conversation, StorageError> {
    parse_exact(NAME, "value", value, |value| {
        let version = value.u8()?;
        let row = Conversation {
            read_to: value.u64()?,
            deleted_to: value.u64()?,
            created_ms: value.i64()?,
            updated_ms: value.i64()?,
            fetched_to: 0,
        };
        match version {
            VERSION => Some(row),
            VERSION_FETCHED => Some(Conversation { fetched_to: value.u64()?, ..row }),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_channel, any_conversation, any_name};

    proptest! {
        #[test]
        fn encoding_round_trips(
            raft_group: u16,
            uid in any_name(),
            channel in any_channel(),
            conversation in any_conversation(),
        ) {
            let key = key(RaftGroupId(raft_group), &uid, &channel).unwrap();
            prop_assert!(key.starts_with(&prefix(RaftGroupId(raft_group), &uid).unwrap()));
            let decoded = parse(&key, &encode(&conversation)).unwrap();
            let row = Row::Conversation { uid, channel, conversation: Some(conversation) };
            prop_assert_eq!(format!("{decoded:?}"), format!("{:?}", (RaftGroupId(raft_group), row)));
        }

        #[test]
        fn left_channel_is_not_a_conversation(conversation in any_conversation()) {
            prop_assert!(is_conversation(&encode(&conversation)));
            let left = Conversation { fetched_to: Conversation::LEFT, ..conversation };
            prop_assert!(!is_conversation(&encode(&left)));
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse(&bytes, &encode_device(0)), decode(&bytes));
            let _ = (decode_device(&bytes), decode_position(&bytes));
        }
    }
}
