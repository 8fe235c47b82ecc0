//! `stream`: content appended to messages after sending (AI output, docs/reference/http-api.md#streams).
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id
//!        | client_msg_no length u16 | client_msg_no | part
//! part   0                                          stream header
//!        1 | substream (remainder)                  substream metadata
//!        2 | length u16 | substream | number u32    text segment, in order
//!        3 | length u16 | substream | u8            content: 0 stored, 1 live
//! value  version u8 = 1, then
//!        0: from | message id i64 | seq u64 | version u64 | size u64
//!           | claimed i64, Unix ms | owner: kind u8, id
//!           | last event i64, Unix ms                only if it is timed
//!        1: status u8 | seq u64 | event id | event type | visibility
//!           | occurred i64, Unix ms | snapshot u8 | text size u64 | part count u32
//!           | live size u64 | stored size u64 | end reason u8 | error
//!        2: digest count u16 | (event id digest u64 | content digest u64) … | text
//!        3: JSON (remainder)
//!        strings: LEB128 length, UTF-8
//! ```
//!
//! An entry writes each changed part once; for text, only the last segment (about 1 KiB). Applying
//! an event reads the header, substreams and last segments; clients read everything. Rows live as
//! long as the message or, without one, until `max_age` or an erasure deletes them.
//!
//! The empty channel holds claims, which map a client message number to its channel and are stored
//! in that number's Raft group.

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, Name, RaftGroupId},
    stream::{
        EventDigest, SnapshotSource, StreamHead, StreamKey, StreamPart, Substream, SubstreamStatus,
    },
};

use crate::{
    codec::{Cursor, NAME_SIZE_MAX, Writer, channel_prefix, name_bytes, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "stream";
const VERSION: u8 = 1;

const HEAD: u8 = 0;
const SUBSTREAM: u8 = 1;
const TEXT: u8 = 2;
const CONTENT: u8 = 3;

/// The key prefix of all parts of a stream.
pub(crate) fn prefix(raft_group: RaftGroupId, stream: &StreamKey) -> Result<Vec<u8>, StorageError> {
    Ok(start_key(raft_group, stream)?.finish())
}

/// The key range of the header and substream metadata.
pub(crate) fn metadata_range(
    raft_group: RaftGroupId,
    stream: &StreamKey,
) -> Result<std::ops::Range<Vec<u8>>, StorageError> {
    Ok(start_key(raft_group, stream)?.u8(HEAD).finish()
        ..start_key(raft_group, stream)?.u8(TEXT).finish())
}

/// The key prefix of a substream's text segments.
pub(crate) fn text_prefix(
    raft_group: RaftGroupId,
    stream: &StreamKey,
    substream: &str,
) -> Result<Vec<u8>, StorageError> {
    Ok(length_prefixed(start_key(raft_group, stream)?.u8(TEXT), substream)?.finish())
}

pub(crate) fn substream_key(
    raft_group: RaftGroupId,
    stream: &StreamKey,
    substream: &str,
) -> Result<Vec<u8>, StorageError> {
    Ok(start_key(raft_group, stream)?.u8(SUBSTREAM).bytes(name_bytes(NAME, substream)?).finish())
}

fn start_key(raft_group: RaftGroupId, stream: &StreamKey) -> Result<Writer, StorageError> {
    length_prefixed(channel_prefix(NAME, raft_group, &stream.channel)?, &stream.client_msg_no)
}

fn length_prefixed(writer: Writer, name: &str) -> Result<Writer, StorageError> {
    let bytes = name_bytes(NAME, name)?;
    let size = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    Ok(writer.u16(size).bytes(bytes))
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    stream: &StreamKey,
    part: &StreamPart,
) -> Result<Vec<u8>, StorageError> {
    let key = start_key(raft_group, stream)?;
    Ok(match part {
        StreamPart::Head(_) => key.u8(HEAD),
        StreamPart::Substream { key: substream, .. } => {
            key.u8(SUBSTREAM).bytes(name_bytes(NAME, substream)?)
        }
        StreamPart::Text { key: substream, number, .. } => {
            length_prefixed(key.u8(TEXT), substream)?.u32(*number)
        }
        StreamPart::Content { key: substream, is_live, .. } => {
            length_prefixed(key.u8(CONTENT), substream)?.u8(u8::from(*is_live))
        }
    }
    .finish())
}

pub(crate) fn encode(part: &StreamPart) -> Vec<u8> {
    let writer = Writer::with_capacity(part.size() + 32).u8(VERSION);
    match part {
        StreamPart::Head(head) => {
            let writer = writer
                .string(&head.from)
                .i64(head.message_id)
                .u64(head.seq)
                .u64(head.version)
                .u64(head.size)
                .i64(head.claimed_ms)
                .u8(head.owner.kind)
                .string(&head.owner.id);
            if head.updated_ms == 0 { writer } else { writer.i64(head.updated_ms) }
        }
        StreamPart::Substream { substream, .. } => writer
            .u8(match substream.status {
                SubstreamStatus::Open => 0,
                SubstreamStatus::Closed => 1,
                SubstreamStatus::Error => 2,
                SubstreamStatus::Cancelled => 3,
            })
            .u64(substream.seq)
            .string(&substream.event_id)
            .string(&substream.event_type)
            .string(&substream.visibility)
            .i64(substream.occurred_ms)
            .u8(match substream.snapshot {
                SnapshotSource::None => 0,
                SnapshotSource::Text => 1,
                SnapshotSource::Live => 2,
                SnapshotSource::Stored => 3,
            })
            .u64(substream.text_size)
            .u32(substream.part_count)
            .u64(substream.live_size)
            .u64(substream.stored_size)
            .u8(substream.end_reason)
            .string(&substream.error),
        StreamPart::Text { events, text, .. } => {
            let count = u16::try_from(events.len()).unwrap_or(u16::MAX).min(u16::MAX / 2);
            let events = events.iter().take(count.into());
            let writer = writer.u16(2 * count);
            events
                .fold(writer, |writer, event| writer.u64(event.id).u64(event.content))
                .bytes(text.as_bytes())
        }
        StreamPart::Content { json, .. } => writer.bytes(json),
    }
    .finish()
}

/// The key suffix that identifies a stream part.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PartKey {
    Head,
    Substream(Name),
    Text(Name, u32),
    Content(Name, bool),
}

impl PartKey {
    pub(crate) fn of(part: &StreamPart) -> Self {
        match part {
            StreamPart::Head(_) => Self::Head,
            StreamPart::Substream { key, .. } => Self::Substream(key.clone()),
            StreamPart::Text { key, number, .. } => Self::Text(key.clone(), *number),
            StreamPart::Content { key, is_live, .. } => Self::Content(key.clone(), *is_live),
        }
    }
}

fn parse_key(key: &[u8]) -> Result<(RaftGroupId, StreamKey, PartKey), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        let raft_group = key.raft_group()?;
        let channel = key.channel()?;
        let stream = StreamKey { channel, client_msg_no: key.name()? };
        let part_key = match key.u8()? {
            HEAD => PartKey::Head,
            SUBSTREAM => PartKey::Substream(key.trailing_name()?),
            TEXT => PartKey::Text(key.name()?, key.u32()?),
            CONTENT => {
                let substream = key.name()?;
                PartKey::Content(
                    substream,
                    match key.u8()? {
                        0 => false,
                        1 => true,
                        _ => return None,
                    },
                )
            }
            _ => return None,
        };
        Some((raft_group, stream, part_key))
    })
}

/// Decodes a row's key and value.
pub(crate) fn decode(
    key: &[u8],
    value: &[u8],
) -> Result<(RaftGroupId, StreamKey, StreamPart), StorageError> {
    let (raft_group, stream, part_key) = parse_key(key)?;
    let part = parse_exact(NAME, "value", value, |value| {
        value.version(VERSION)?;
        Some(match part_key {
            PartKey::Head => StreamPart::Head(decode_head(value)?),
            PartKey::Substream(key) => {
                StreamPart::Substream { key, substream: decode_substream(value)? }
            }
            PartKey::Text(key, number) => {
                let count = value.u16()?;
                let digests = (0..count).map(|_| value.u64()).collect::<Option<Vec<u64>>>()?;
                let (events, _) = digests.as_chunks();
                let events = events.iter().map(|&[id, content]| EventDigest { id, content });
                let text = std::str::from_utf8(value.rest()).ok()?.to_owned();
                StreamPart::Text { key, number, events: events.collect(), text }
            }
            PartKey::Content(key, is_live) => {
                let json = Bytes::copy_from_slice(value.rest());
                StreamPart::Content { key, is_live, json }
            }
        })
    })?;
    Ok((raft_group, stream, part))
}

fn decode_head(value: &mut Cursor<'_>) -> Option<StreamHead> {
    Some(StreamHead {
        from: value.string()?.into(),
        message_id: value.i64()?,
        seq: value.u64()?,
        version: value.u64()?,
        size: value.u64()?,
        claimed_ms: value.i64()?,
        owner: {
            let kind = value.u8()?;
            ChannelId::new(value.string()?, kind)
        },
        updated_ms: match value.rest() {
            [] => 0,
            time => i64::from_be_bytes(time.try_into().ok()?),
        },
    })
}

fn decode_substream(value: &mut Cursor<'_>) -> Option<Substream> {
    Some(Substream {
        status: match value.u8()? {
            0 => SubstreamStatus::Open,
            1 => SubstreamStatus::Closed,
            2 => SubstreamStatus::Error,
            3 => SubstreamStatus::Cancelled,
            _ => return None,
        },
        seq: value.u64()?,
        event_id: value.string()?.into(),
        event_type: value.string()?.into(),
        visibility: value.string()?.into(),
        occurred_ms: value.i64()?,
        snapshot: match value.u8()? {
            0 => SnapshotSource::None,
            1 => SnapshotSource::Text,
            2 => SnapshotSource::Live,
            3 => SnapshotSource::Stored,
            _ => return None,
        },
        text_size: value.u64()?,
        part_count: value.u32()?,
        live_size: value.u64()?,
        stored_size: value.u64()?,
        end_reason: value.u8()?,
        error: value.string()?.into(),
    })
}

const _: () = assert!(jindou_core::model::stream::CLIENT_NO_SIZE_MAX <= NAME_SIZE_MAX);

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_name, any_stream, any_stream_part};

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, stream in any_stream(), part in any_stream_part()) {
            let key = key(RaftGroupId(raft_group), &stream, &part).unwrap();
            prop_assert!(key.starts_with(&prefix(RaftGroupId(raft_group), &stream).unwrap()));
            let is_metadata = matches!(part, StreamPart::Head(_) | StreamPart::Substream { .. });
            let metadata = metadata_range(RaftGroupId(raft_group), &stream).unwrap();
            prop_assert_eq!(metadata.contains(&key), is_metadata);
            if let StreamPart::Text { key: substream, .. } = &part {
                prop_assert!(key.starts_with(&text_prefix(RaftGroupId(raft_group), &stream, substream).unwrap()));
            }
            let decoded = decode(&key, &encode(&part)).unwrap();
            prop_assert_eq!(decoded, (RaftGroupId(raft_group), stream, part));
        }

        #[test]
        fn text_segments_sort_within_their_substream(
            stream in any_stream(),
            (substream, other) in (any_name(), any_name()),
            (a, b) in any::<(u32, u32)>(),
        ) {
            let text = |key: &Name, number| StreamPart::Text {
                key: key.clone(),
                number,
                events: Vec::new(),
                text: String::new(),
            };
            let key = |part: StreamPart| key(RaftGroupId(1), &stream, &part).unwrap();
            prop_assert_eq!(key(text(&substream, a)).cmp(&key(text(&substream, b))), a.cmp(&b));
            let prefix = text_prefix(RaftGroupId(1), &stream, &substream).unwrap();
            prop_assert_eq!(key(text(&other, a)).starts_with(&prefix), substream == other);
        }

        #[test]
        fn invalid_input_never_panics(key: Vec<u8>, value: Vec<u8>) {
            let _ = decode(&key, &value);
        }
    }
}
