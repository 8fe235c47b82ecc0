//! Runs: consecutive messages of a channel from one commit, stored as one `message` row.
//!
//! ```text
//! key    the key of the last message
//! value  version u8 = 2 | body                         if LZ4 does not shrink it
//!        version u8 = 3 | body size u16 | body as an LZ4 block
//! body   per message, oldest first: size u16 | value
//! ```
//!
//! A run costs one memtable insert and, unless tiny, is stored in a blob file that compaction never
//! rewrites. It is compressed before it reaches the journal, since its messages share senders,
//! timestamps and payload structure. Run boundaries differ between replicas, so snapshots and
//! hashes use one row per message.

use std::ops::{Range, RangeInclusive};

use lz4_flex::block;

use super::message::{NAME, split_key};
use crate::{
    codec::{Cursor, Writer},
    error::StorageError,
};

const PLAIN: u8 = 2;
const COMPRESSED: u8 = 3;
/// Minimum messages per run. History reads are faster from the tree than from many small blobs.
const COUNT_MIN: usize = 3;
/// Maximum value bytes per run. Like a table block, a run is always read in full.
const SIZE_MAX: usize = 8 << 10;

/// Encodes a prefix of a channel's `(seq, value)` pairs as a run. Returns the value and message
/// count, or `None` if too few qualify.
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
    let mut run = Writer::with_capacity(1 + 2 * count + size).u8(PLAIN);
    for (_, value) in rows.take(count) {
        run = run.u16(value.len().try_into().ok()?).bytes(value);
    }
    let plain = run.finish();
    Some((compress(plain.get(1..)?).filter(|run| run.len() < plain.len()).unwrap_or(plain), count))
}

fn compress(body: &[u8]) -> Option<Vec<u8>> {
    let size = body.len().try_into().ok()?;
    let capacity = block::get_maximum_output_size(body.len());
    let mut run = Writer::with_capacity(3 + capacity).u8(COMPRESSED).u16(size).finish();
    let start = run.len();
    run.resize(start + capacity, 0);
    let block_size = block::compress_into(body, run.get_mut(start..)?).ok()?;
    run.truncate(start + block_size);
    Some(run)
}

/// Decompresses the bytes after the version.
fn decompress(value: &[u8]) -> Option<Vec<u8>> {
    let mut value = Cursor::new(value);
    let size = usize::from(value.u16()?);
    block::decompress(value.rest(), size).ok().filter(|body| body.len() == size)
}

/// The messages of a run.
#[derive(Debug)]
pub(crate) struct Run {
    first: u64,
    body: Vec<u8>,
    /// Each message's byte range in `body`.
    ranges: Vec<Range<usize>>,
}

impl Run {
    pub(crate) fn seqs(&self) -> RangeInclusive<u64> {
        self.first..=self.first + (self.ranges.len() - 1) as u64
    }

    /// The encoded message with this seq.
    pub(crate) fn get(&self, seq: u64) -> Option<&[u8]> {
        let number = usize::try_from(seq.checked_sub(self.first)?).ok()?;
        self.body.get(self.ranges.get(number)?.clone())
    }

    /// The seqs and encoded messages, oldest first.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.seqs().filter_map(|seq| Some((seq, self.get(seq)?)))
    }

    /// Parses a body. `key` is the last message's key.
    fn parse(key: &[u8], body: Vec<u8>) -> Option<Self> {
        let (mut rest, mut ranges) = (Cursor::new(&body), Vec::new());
        while rest.end().is_none() {
            let size = usize::from(rest.u16()?);
            let start = body.len() - rest.peek().len();
            rest.take(size)?;
            ranges.push(start..start + size);
        }
        let before = u64::try_from(ranges.len().checked_sub(1)?).ok()?;
        Some(Self { first: split_key(key)?.1.checked_sub(before)?, body, ranges })
    }
}

/// Returns `None` if the row is not a run.
pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Option<Run>, StorageError> {
    let body = match value.split_first() {
        Some((&PLAIN, body)) => Some(body.to_vec()),
        Some((&COMPRESSED, rest)) => decompress(rest),
        _ => return Ok(None),
    };
    let run = body.and_then(|body| Run::parse(key, body));
    run.map(Some).ok_or_else(|| StorageError::corrupt(NAME, "invalid message run"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use jindou_core::model::id::{ChannelId, RaftGroupId};
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::keyspace::message;

    fn key(id: &str, seq: u64) -> Vec<u8> {
        message::key(RaftGroupId(1), &ChannelId::new(id, 2), seq).unwrap()
    }

    /// Encodes a run from `(seq, value size)` pairs.
    fn run_of(rows: &[(u64, usize)]) -> Option<(Vec<u8>, usize)> {
        let rows: Vec<_> = rows.iter().map(|(seq, size)| (*seq, vec![1; *size])).collect();
        encode(rows.iter().map(|(seq, value)| (*seq, value.as_slice())))
    }

    fn messages_of(seq: u64, value: &[u8]) -> Vec<(u64, Vec<u8>)> {
        let run = decode(&key("g", seq), value).unwrap().unwrap();
        run.seqs().map(|seq| (seq, run.get(seq).unwrap().to_vec())).collect()
    }

    #[test]
    fn golden_bytes() {
        let (value, count) = run_of(&[(7, 1), (8, 2), (9, 1)]).unwrap();
        assert_eq!((value.as_slice(), count), (&[2, 0, 1, 1, 0, 2, 1, 1, 0, 1, 1][..], 3));
        assert_eq!(messages_of(9, &value), [(7, vec![1]), (8, vec![1, 1]), (9, vec![1])]);
    }

    #[test]
    fn golden_bytes_of_a_compressed_run() {
        // Ten literals, a 14-byte match at offset 10, and six literals.
        let literals = [0xaa, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8];
        let value = [&[3, 0, 30][..], &literals, &[10, 0], &[0x60, 3, 4, 5, 6, 7, 8]].concat();
        let message = vec![1, 2, 3, 4, 5, 6, 7, 8];
        assert_eq!(messages_of(9, &value), [7, 8, 9].map(|seq| (seq, message.clone())));
    }

    #[test]
    fn similar_messages_are_compressed() {
        let (value, _) = run_of(&[(1, 500), (2, 500), (3, 500)]).unwrap();
        assert!(value.first() == Some(&COMPRESSED) && value.len() < 100, "{value:?}");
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
    fn empty_truncated_or_overlong_run_is_corruption() {
        let [plain, compressed] =
            [1, 100].map(|size| run_of(&[(1, size), (2, size), (3, size)]).unwrap().0);
        assert!(decode(&key("g", 3), &[PLAIN]).is_err());
        assert!(decode(&key("g", 3), &[COMPRESSED]).is_err());
        for value in [plain, compressed] {
            assert!(decode(&key("g", 3), value.split_last().unwrap().1).is_err());
            assert!(decode(&key("g", 1), &value).is_err());
        }
    }

    proptest! {
        #[test]
        fn encoding_round_trips(values in vec(prop_oneof![vec(0..2_u8, 0..200), vec(any::<u8>(), 0..200)], 3..40)) {
            let rows: Vec<_> = (5..).zip(values).collect();
            let (value, count) = encode(rows.iter().map(|(seq, value)| (*seq, &value[..]))).unwrap();
            prop_assert!(value.len() <= 1 + rows.iter().map(|(_, value)| 2 + value.len()).sum::<usize>());
            prop_assert_eq!(messages_of(4 + count as u64, &value), rows);
        }

        #[test]
        fn invalid_input_never_panics(key: Vec<u8>, value: Vec<u8>) {
            for version in [PLAIN, COMPRESSED] {
                let _ = decode(&key, &[&[version], value.as_slice()].concat());
            }
        }
    }
}
