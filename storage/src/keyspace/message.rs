//! `message`: channel history.
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id | seq u64
//! value  version u8 = 1 | id i64 | timestamp i64 | flags u8 | setting u8 | expire u32
//!        | from | client_msg_no | topic | stream_no  (each: LEB128 length, UTF-8)
//!        | payload (remainder)
//!        version 4 has a revision before the payload:
//!        | message version u64 | updated i64, Unix ms | flags u8: 1 deleted, 2 recalled
//!        | revoker, if recalled
//! ```
//!
//! Written on apply, replaced by changes and deleted after a trim. Read for history pages, summaries
//! and a channel's last seq, which is its last key or its floor (`history.rs`), whichever is higher.
//!
//! Several messages may share a row (`run.rs`), so read them through `state/messages.rs`. Values
//! from [`SEPARATED_SIZE_MIN`] bytes are stored in blob files, so compaction moves only a pointer.

use std::sync::Arc;

use bytes::Bytes;
use jindou_core::model::{
    change::Revision,
    id::{ChannelId, Name, RaftGroupId},
    message::{Message, SharedMessage},
};

use crate::{
    codec::{Cursor, Writer, channel_prefix, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "message";
const VERSION: u8 = 1;
/// Versions 2 and 3 are runs.
const REVISED: u8 = 4;
const IS_DELETED: u8 = 1;
const IS_RECALLED: u8 = 2;
/// The key-value separation threshold: a 256-byte payload plus its header. Reading a channel's last
/// 50 messages takes 36 µs inline and 108 µs separated; write amplification is 6.1 and 2.5.
pub(crate) const SEPARATED_SIZE_MIN: u32 = 256 + 96;

/// The key prefix of a channel's messages.
pub(crate) fn prefix(
    raft_group: RaftGroupId,
    channel: &ChannelId,
) -> Result<Vec<u8>, StorageError> {
    Ok(channel_prefix(NAME, raft_group, channel)?.finish())
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    channel: &ChannelId,
    seq: u64,
) -> Result<Vec<u8>, StorageError> {
    Ok(channel_prefix(NAME, raft_group, channel)?.u64(seq).finish())
}

/// Counts the Raft group, kind, length, ID and seq.
pub(crate) fn key_size(channel: &ChannelId) -> usize {
    channel.id.len() + 13
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, ChannelId, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.channel()?, key.u64()?)))
}

/// Splits a key into its channel prefix and seq.
pub(crate) fn split_key(key: &[u8]) -> Option<(&[u8], u64)> {
    key.split_last_chunk().map(|(prefix, seq)| (prefix, u64::from_be_bytes(*seq)))
}

pub(crate) fn join_key(prefix: &[u8], seq: u64) -> Vec<u8> {
    [prefix, &seq.to_be_bytes()].concat()
}

/// Extracts the seq without parsing the channel.
pub(crate) fn seq_of(key: &[u8]) -> Result<u64, StorageError> {
    split_key(key).map(|(_, seq)| seq).ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

/// Extracts the ID from a single message's value.
pub(crate) fn id_of(value: &[u8]) -> Option<i64> {
    Cursor::new(value.get(1..)?).i64()
}

/// Whether a single message's value has a revision.
pub(crate) fn is_revised(value: &[u8]) -> bool {
    value.first() == Some(&REVISED)
}

/// Upper bound on the value size without a revision: 23 fixed bytes, four lengths of up to five
/// bytes, the strings and the payload.
pub(crate) fn encoded_size_max(message: &Message) -> usize {
    let Message { from, client_msg_no, topic, stream_no, payload, .. } = message;
    let strings: [&str; _] = [from, client_msg_no, topic, stream_no];
    43 + strings.iter().map(|text| text.len()).sum::<usize>() + payload.len()
}

pub(crate) fn encode(message: &Message) -> Vec<u8> {
    write(Writer::with_capacity(encoded_size_max(message)), message).finish()
}

pub(crate) fn write(out: Writer, message: &Message) -> Writer {
    let out = out
        .u8(if message.revision.is_some() { REVISED } else { VERSION })
        .i64(message.id)
        .i64(message.timestamp)
        .u8(message.flags)
        .u8(message.setting)
        .u32(message.expire)
        .string(&message.from)
        .string(&message.client_msg_no)
        .string(&message.topic)
        .string(&message.stream_no);
    match &message.revision {
        Some(revision) => write_revision(out, revision),
        None => out,
    }
    .bytes(&message.payload)
}

fn write_revision(out: Writer, revision: &Revision) -> Writer {
    let Revision { version, updated_ms, revoker, is_deleted } = revision;
    let out = out.u64(*version).i64(*updated_ms);
    let flags = if *is_deleted { IS_DELETED } else { 0 };
    match revoker {
        Some(revoker) => out.u8(flags | IS_RECALLED).string(revoker),
        None => out.u8(flags),
    }
}

fn parse_revision(value: &mut Cursor<'_>) -> Option<Box<Revision>> {
    let (version, updated_ms) = (value.u64()?, value.i64()?);
    let flags = value.u8().filter(|flags| flags & !(IS_DELETED | IS_RECALLED) == 0)?;
    let revoker = if flags & IS_RECALLED == 0 { None } else { Some(value.string()?.into()) };
    Some(Box::new(Revision { version, updated_ms, revoker, is_deleted: flags & IS_DELETED != 0 }))
}

pub(crate) fn decode(
    channel: &ChannelId,
    seq: u64,
    value: &[u8],
) -> Result<SharedMessage, StorageError> {
    let parse = || {
        let mut value = Cursor::new(value);
        let version = value.u8().filter(|version| [VERSION, REVISED].contains(version))?;
        Some(Message {
            id: value.i64()?,
            seq,
            channel: channel.clone(),
            timestamp: value.i64()?,
            flags: value.u8()?,
            setting: value.u8()?,
            expire: value.u32()?,
            from: Name::from(value.string()?),
            client_msg_no: Name::from(value.string()?),
            topic: value.string()?.into(),
            stream_no: value.string()?.into(),
            display_channel_id: None,
            revision: if version == REVISED { Some(parse_revision(&mut value)?) } else { None },
            payload: Bytes::copy_from_slice(value.rest()),
        })
    };
    parse()
        .map(Arc::new)
        .ok_or_else(|| StorageError::corrupt(NAME, format!("message {seq} of {}", channel.id)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_channel, any_message};

    proptest! {
        #[test]
        fn encoding_round_trips(message in any_message(), raft_group: u16) {
            let key = key(RaftGroupId(raft_group), &message.channel, message.seq).unwrap();
            let (decoded_group, channel, seq) = parse_key(&key).unwrap();
            prop_assert_eq!(decoded_group, RaftGroupId(raft_group));
            prop_assert_eq!(seq_of(&key).unwrap(), seq);
            prop_assert!(key.starts_with(&prefix(decoded_group, &channel).unwrap()));
            let decoded = decode(&channel, seq, &encode(&message)).unwrap();
            prop_assert_eq!(&*decoded, &message);
        }

        #[test]
        fn keys_sort_by_seq(channel in any_channel(), a: u64, b: u64) {
            let (x, y) = (key(RaftGroupId(1), &channel, a).unwrap(), key(RaftGroupId(1), &channel, b).unwrap());
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = parse_key(&bytes);
            let _ = decode(&ChannelId::new("g", 2), 1, &bytes);
        }
    }
}
