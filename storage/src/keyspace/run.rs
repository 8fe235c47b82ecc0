//! Runs: messages of a channel that follow each other and are committed together, as one row of `message`.
//!
//! key    that of the last of them
//! value  version u8 = 2 | for each, the oldest first: size u16 | its value
//!
//! A run is one insert into a memtable, and is mostly large enough for a blob file, which no compaction writes again.
//! Where runs begin and end differs between replicas, so snapshots and hashes have each message as a row of its own.

use std::ops::Range;

use super::message::{NAME, split_key};
use crate::{
    codec::{Cursor, Writer},
    error::StorageError,
};

const VERSION: u8 = 2;
/// Fewer messages stay rows of their own: a page of history is read faster from the tree than from many small blobs.
const COUNT_MIN: usize = 3;
/// Bytes of the values in a run. Whoever wants one of them reads all, as of a block of the tree.
const SIZE_MAX: usize = 8 << 10;

/// The first of these seqs and values of a channel as the value of a run, and how many they are; `None`: they make no run.
pub(crate) fn encode<'a>(
    rows: impl Iterator<Item = (u64, &'a [u8])> + Clone,
) -> Option<(Vec<u8>, usize)> {
    let (first, _) = rows.clone().next()?;
    let (mut size, mut count) = (0, 0);
    for ((seq, value), next) in rows.clone().zip(first..=u64::MAX) {
        if seq != next || size + value.len() > SIZE_MAX {
            break;
        }
        (size, count) = (size + value.len(), count + 1);
    }
    if count < COUNT_MIN {
        return None;
    }
    let mut run = Writer::with_capacity(1 + 2 * count + size).u8(VERSION);
    for (_, value) in rows.take(count) {
        run = run.u16(value.len().try_into().ok()?).bytes(value);
    }
    Some((run.done(), count))
}

/// Where the messages of a run stand in its value.
#[derive(Debug)]
pub(crate) struct Run {
    /// The seq of the first.
    pub(crate) first: u64,
    pub(crate) places: Vec<Range<usize>>,
}

/// `None`: the row is no run.
pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Option<Run>, StorageError> {
    let mut rest = Cursor::new(value);
    if rest.version(VERSION).is_none() {
        return Ok(None);
    }
    let mut parse = || {
        let mut places = Vec::new();
        while rest.end().is_none() {
            let size = usize::from(rest.u16()?);
            let start = value.len() - rest.peek().len();
            rest.take(size)?;
            places.push(start..start + size);
        }
        let before = u64::try_from(places.len().checked_sub(1)?).ok()?;
        Some(Run { first: split_key(key)?.1.checked_sub(before)?, places })
    };
    parse().map(Some).ok_or_else(|| StorageError::corrupt(NAME, "a run of messages"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use jindou_core::id::{ChannelId, SlotId};
    use proptest::prelude::*;

    use super::*;
    use crate::keyspace::message;

    fn key(id: &str, seq: u64) -> Vec<u8> {
        message::key(SlotId(1), &ChannelId::new(id, 2), seq).unwrap()
    }

    /// The run that begins with these: seq, size of the value.
    fn run_of(rows: &[(u64, usize)]) -> Option<(Vec<u8>, usize)> {
        let rows: Vec<_> = rows.iter().map(|(seq, size)| (*seq, vec![1; *size])).collect();
        encode(rows.iter().map(|(seq, value)| (*seq, value.as_slice())))
    }

    #[test]
    fn golden_bytes() {
        let (value, count) = run_of(&[(7, 1), (8, 2), (9, 1)]).unwrap();
        assert_eq!((value.as_slice(), count), (&[2, 0, 1, 1, 0, 2, 1, 1, 0, 1, 1][..], 3));
        let run = decode(&key("g", 9), &value).unwrap().unwrap();
        assert_eq!((run.first, run.places), (7, vec![3..4, 6..8, 10..11]));
    }

    #[test]
    fn a_run_ends_at_a_gap_and_when_it_is_full() {
        let count = |last| Some(run_of(&[(1, 9), (2, 9), (3, 9), last])?.1);
        assert_eq!(count((4, SIZE_MAX - 27)), Some(4));
        assert_eq!(count((4, SIZE_MAX - 26)), Some(3));
        assert_eq!(count((5, 9)), Some(3));
        assert_eq!(run_of(&[(1, 9), (2, 9), (4, 9)]), None);
    }

    #[test]
    fn a_run_that_is_empty_cut_or_longer_than_its_channel_is_damage() {
        let (value, _) = run_of(&[(1, 1), (2, 1), (3, 1)]).unwrap();
        assert!(decode(&key("g", 3), &[VERSION]).is_err());
        assert!(decode(&key("g", 3), value.split_last().unwrap().1).is_err());
        assert!(decode(&key("g", 1), &value).is_err());
    }

    proptest! {
        #[test]
        fn garbage_is_an_error_and_never_a_panic(key: Vec<u8>, value: Vec<u8>) {
            let _ = decode(&key, &[&[VERSION], value.as_slice()].concat());
        }
    }
}
