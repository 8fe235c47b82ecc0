//! `channel_index`: what a query across channels needs to know about each, without visiting it.
//! Derived data, which is excluded from snapshots, hashes and backups.
//!
//! ```text
//! status  raft group u16 | 0                    version u8 = 1 | first queue row u64
//!                                               | during a backfill: stage u8 | last key
//! queue   raft group u16 | 1 | number u64       version u8 = 1 | channel …
//! bucket  raft group u16 | 2 | digest u32       version u8 = 1 | summary …
//! marker  raft group u16 | 2 | digest u128
//! trace   raft group u16 | 3 | uid digest u32 | digest u32 | for a list item: key digest u64
//! entry   raft group u16 | 4 + order | position u32 | digest u32
//!
//! channel  kind u8 | id length u16 | id
//! summary  channel | last seq | timestamp (both LEB128) | message id i64; all 0 without messages
//!          | one bit per order that has a position u8 | position u32 …
//! ```
//!
//! A channel's *digest* is a 128-bit hash, of which most rows hold the first 32 bits. Channels that
//! share them share a bucket, and its entries are the union of their positions. A collision
//! therefore only adds a false positive. The same holds for traces, because only those of list
//! items are ever deleted.
//!
//! A summary is exact unless its channel has a marker. Each such channel is in a queue row.

use std::collections::BTreeSet;

use jindou_core::{
    history::{Triggers, uid_of_extra},
    model::{
        id::{ChannelId, RaftGroupId},
        stream::StreamPart,
    },
};
use siphasher::sip128::SipHasher13;

use super::prefix_filter::prefix_of;
use crate::{
    codec::{Cursor, Writer, parse_exact},
    error::StorageError,
    keyspace::{Table, stream},
};

type Result<T> = std::result::Result<T, StorageError>;

pub(crate) const NAME: &str = "channel_index";
const VERSION: u8 = 1;

const STATUS: u8 = 0;
const QUEUE: u8 = 1;
const BUCKET: u8 = 2;
const TRACE: u8 = 3;
const FIRST_ORDER: u8 = 4;
/// The order by highest message ID. Those of [`Triggers`] precede it.
pub(crate) const BY_ID: u8 = 4;

/// The tables whose rows a summary depends on.
pub(crate) const SUMMARIZED: [Table; 4] =
    [Table::Message, Table::List, Table::Stream, Table::History];
/// The tables whose rows leave traces. Backfill stages are numbered in this order, from 1.
pub(crate) const TRACED: [Table; 4] = [Table::Sent, Table::List, Table::Stream, Table::History];

fn start(raft_group: RaftGroupId, tag: u8) -> Writer {
    Writer::with_capacity(19).raft_group(raft_group).u8(tag)
}

pub(crate) fn digest(raft_group: RaftGroupId, bytes: &[u8]) -> u128 {
    SipHasher13::new_with_keys(raft_group.0.into(), 0).hash(bytes).as_u128()
}

pub(crate) fn short_digest(raft_group: RaftGroupId, bytes: &[u8]) -> u32 {
    (digest(raft_group, bytes) >> 96) as u32
}

/// Splits the key of a channel's row into its Raft group, its encoded channel and the rest. Encoded
/// channels sort in storage order.
pub(crate) fn split_key(key: &[u8]) -> Option<(RaftGroupId, &[u8], &[u8])> {
    let (prefix, rest) = key.split_at_checked(prefix_of(Table::Message, key)?.len())?;
    let (raft_group, channel) = prefix.split_first_chunk()?;
    Some((RaftGroupId(u16::from_be_bytes(*raft_group)), channel, rest))
}

pub(crate) fn encode_channel(channel: &ChannelId) -> Result<Vec<u8>> {
    Ok(Writer::with_capacity(3 + channel.id.len()).channel(NAME, channel)?.finish())
}

pub(crate) fn decode_channel(channel: &[u8]) -> Result<ChannelId> {
    parse_exact(NAME, "channel", channel, Cursor::channel)
}

fn take_channel<'a>(value: &mut Cursor<'a>) -> Option<&'a [u8]> {
    let size = Cursor::new(value.peek().get(1..)?).u16()?;
    value.take(3 + usize::from(size))
}

/// Parses a versioned value that is a sequence of items.
fn parse_items<'a, T>(
    part: &'static str,
    value: &'a [u8],
    item: impl Fn(&mut Cursor<'a>) -> Option<T>,
) -> Result<Vec<T>> {
    parse_exact(NAME, part, value, |value| {
        value.version(VERSION)?;
        std::iter::from_fn(|| value.end().is_none().then(|| item(value))).collect()
    })
}

/// A Raft group without this row has not started its backfill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    /// Scans of the queue begin here, past the tombstones of its earlier rows.
    pub(crate) first_queued: u64,
    /// `None` once the group is complete.
    pub(crate) backfill: Option<Progress>,
}

/// Stage 0 summarizes the channels, and each later one traces a table of [`TRACED`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) stage: u8,
    /// The last channel or key that is done; empty at the start of a stage.
    pub(crate) last: Vec<u8>,
}

impl Status {
    pub(crate) fn key(raft_group: RaftGroupId) -> Vec<u8> {
        start(raft_group, STATUS).finish()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let value = Writer::with_capacity(9).u8(VERSION).u64(self.first_queued);
        match &self.backfill {
            Some(Progress { stage, last }) => value.u8(*stage).bytes(last).finish(),
            None => value.finish(),
        }
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self> {
        parse_exact(NAME, "status", value, |value| {
            let first_queued = value.version(VERSION)?.u64()?;
            let backfill = value.u8().map(|stage| Progress { stage, last: value.rest().to_vec() });
            Some(Self { first_queued, backfill })
        })
    }
}

pub(crate) fn queue_key(raft_group: RaftGroupId, number: u64) -> Vec<u8> {
    start(raft_group, QUEUE).u64(number).finish()
}

pub(crate) fn encode_queued(channels: &[Vec<u8>]) -> Vec<u8> {
    [vec![VERSION], channels.concat()].concat()
}

pub(crate) fn decode_queued(value: &[u8]) -> Result<Vec<&[u8]>> {
    parse_items("queue row", value, take_channel)
}

/// Sorts next to the channel's bucket, so that reading both takes one block.
pub(crate) fn marker_key(raft_group: RaftGroupId, digest: u128) -> Vec<u8> {
    start(raft_group, BUCKET).u128(digest).finish()
}

pub(crate) fn bucket_key(raft_group: RaftGroupId, short_digest: u32) -> Vec<u8> {
    start(raft_group, BUCKET).u32(short_digest).finish()
}

/// A channel's last message, if that is above the floor. It may have been edited or removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) seq: u64,
    pub(crate) id: i64,
    /// In seconds.
    pub(crate) timestamp: i64,
}

/// Exists for each channel that has a row in a table of [`SUMMARIZED`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) channel: Vec<u8>,
    pub(crate) head: Option<Head>,
    pub(crate) triggers: Triggers,
    /// See [`id_position`].
    pub(crate) by_id: Option<u32>,
}

impl Summary {
    /// Its orders, with its position in each.
    fn positions(&self) -> impl Iterator<Item = (u8, u32)> + use<> {
        let positions = (0..).zip(self.triggers.0).chain([(BY_ID, self.by_id)]);
        positions.filter_map(|(order, position)| Some((order, position?)))
    }
}

pub(crate) fn encode_bucket(summaries: &[Summary]) -> Vec<u8> {
    let mut value = Writer::with_capacity(128).u8(VERSION);
    for summary in summaries {
        let Head { seq, id, timestamp } = summary.head.unwrap_or_default();
        let orders = summary.positions().fold(0, |orders, (order, _)| orders | 1 << order);
        value = value.bytes(&summary.channel).varint(seq).varint(timestamp.cast_unsigned()).i64(id);
        value = summary.positions().fold(value.u8(orders), |value, (_, at)| value.u32(at));
    }
    value.finish()
}

pub(crate) fn decode_bucket(value: &[u8]) -> Result<Vec<Summary>> {
    parse_items("bucket", value, |value| {
        let channel = take_channel(value)?.to_vec();
        let (seq, timestamp) = (value.varint()?, value.varint()?.cast_signed());
        let head = Head { seq, timestamp, id: value.i64()? };
        let (orders, mut positions) = (value.u8()?, [None; BY_ID as usize + 1]);
        for (order, position) in positions.iter_mut().enumerate() {
            if orders & 1 << order != 0 {
                *position = Some(value.u32()?);
            }
        }
        let [triggers @ .., by_id] = positions;
        let head = (head.seq > 0).then_some(head);
        Some(Summary { channel, head, triggers: Triggers(triggers), by_id })
    })
}

pub(crate) fn entry_key(raft_group: RaftGroupId, order: u8, position: u32, digest: u32) -> Vec<u8> {
    start(raft_group, FIRST_ORDER + order).u32(position).u32(digest).finish()
}

/// The keys of a bucket's entries.
pub(crate) fn entries_of(
    raft_group: RaftGroupId,
    digest: u32,
    summaries: &[Summary],
) -> BTreeSet<Vec<u8>> {
    let positions = summaries.iter().flat_map(Summary::positions);
    positions.map(|(order, position)| entry_key(raft_group, order, position, digest)).collect()
}

/// The position of an entry or the uid digest of a trace, and the channel's digest.
pub(crate) fn parse_reference(key: &[u8]) -> Result<(u32, u32)> {
    let mut key = Cursor::new(key.get(3..).unwrap_or_default());
    key.u32().zip(key.u32()).ok_or_else(|| StorageError::corrupt(NAME, "key"))
}

/// Highest IDs first. A position covers about a second of generated IDs.
pub(crate) fn id_position(id: i64) -> u32 {
    ((id ^ i64::MAX).cast_unsigned() >> 32) as u32
}

/// The traces of the users that a channel's ID names. They are written with its first summary.
pub(crate) fn named_traces(raft_group: RaftGroupId, channel: &[u8]) -> Result<Vec<Vec<u8>>> {
    let digest = short_digest(raft_group, channel);
    let trace = |uid: &str| Writer::from_vec(trace_prefix(raft_group, uid.as_bytes())).u32(digest);
    Ok(decode_channel(channel)?.named_uids().map(|uid| trace(uid).finish()).collect())
}

pub(crate) fn trace_prefix(raft_group: RaftGroupId, uid: &[u8]) -> Vec<u8> {
    start(raft_group, TRACE).u32(short_digest(raft_group, uid)).finish()
}

/// The key of the trace that changes with a row. `value` is `None` for a deletion.
pub(crate) fn trace_of(table: Table, key: &[u8], value: Option<&[u8]>) -> Option<Vec<u8>> {
    let (raft_group, channel, rest) = split_key(key)?;
    let trace = |uid: &[u8]| {
        Writer::from_vec(trace_prefix(raft_group, uid)).u32(short_digest(raft_group, channel))
    };
    let trace = match (table, value) {
        (Table::List, _) => trace(rest.get(1..)?).u64((digest(raft_group, key) >> 64) as u64),
        (Table::Sent, Some(_)) => trace(rest),
        (Table::History, Some(_)) => trace(uid_of_extra(rest)?),
        // Only a header's key ends one byte after the `client_msg_no`.
        (Table::Stream, Some(value)) if rest.len() == 3 + usize::from(Cursor::new(rest).u16()?) => {
            let (_, _, StreamPart::Head(head)) = stream::decode(key, value).ok()? else {
                return None;
            };
            trace(head.from.as_bytes())
        }
        _ => return None,
    };
    Some(trace.finish())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::strategies::any_channel;

    fn any_summary() -> impl Strategy<Value = Summary> {
        let head = proptest::option::of((1_u64.., any::<i64>(), any::<i64>()));
        (any_channel(), head, any::<[Option<u32>; 4]>(), any::<Option<u32>>()).prop_map(
            |(channel, head, triggers, by_id)| Summary {
                channel: encode_channel(&channel).unwrap(),
                head: head.map(|(seq, id, timestamp)| Head { seq, id, timestamp }),
                triggers: Triggers(triggers),
                by_id,
            },
        )
    }

    proptest! {
        #[test]
        fn encoding_round_trips(
            summaries in vec(any_summary(), 0..3),
            first_queued: u64,
            backfill: Option<(u8, Vec<u8>)>,
        ) {
            prop_assert_eq!(&decode_bucket(&encode_bucket(&summaries)).unwrap(), &summaries);
            let channels: Vec<_> = summaries.into_iter().map(|summary| summary.channel).collect();
            let queued = encode_queued(&channels);
            prop_assert_eq!(decode_queued(&queued).unwrap(), channels);
            let backfill = backfill.map(|(stage, last)| Progress { stage, last });
            let status = Status { first_queued, backfill };
            prop_assert_eq!(Status::decode(&status.encode()).unwrap(), status);
        }

        #[test]
        fn id_positions_descend(a: i64, b: i64) {
            prop_assert!(id_position(a.max(b)) <= id_position(a.min(b)));
            prop_assert_eq!(id_position(a) == id_position(b), a >> 32 == b >> 32);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let value = [&[VERSION], &bytes[..]].concat();
            let _ = (decode_bucket(&value), decode_queued(&value), Status::decode(&value));
            let _ = (parse_reference(&bytes), TRACED.map(|table| trace_of(table, &bytes, Some(&value))));
        }
    }
}
