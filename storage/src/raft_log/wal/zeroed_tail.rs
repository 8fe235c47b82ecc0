//! Detects a write-ahead log whose last records were replaced by zeros.
//!
//! The file is pre-filled with non-zero bytes, so a block starts with a zero sector only where a
//! payload put one. The writer tracks those blocks, and each record's trailer counts the non-zero
//! blocks that follow it. A record's first sector is never zero, and a torn write leaves each
//! sector either old or new. So if the next record could start in a counted block that now starts
//! with zeros, the disk has lost data.

use std::collections::BTreeSet;

use super::{
    file::FILE_SIZE,
    record::{self, BLOCK_SIZE, Record},
};

/// The fill byte of unused blocks.
pub(super) const FILLER: u8 = 0xff;
const SECTOR_SIZE: usize = 512;
const BLOCK: u64 = BLOCK_SIZE as u64;

pub(super) fn starts_with_zeros(block: &[u8]) -> bool {
    block.starts_with(&[0; SECTOR_SIZE])
}

/// How many blocks `to` is ahead of `from` in the ring.
fn distance(from: u64, to: u64) -> u64 {
    (to % FILE_SIZE + FILE_SIZE - from % FILE_SIZE) % FILE_SIZE / BLOCK
}

/// The offsets of the blocks that start with a zero sector.
#[derive(Default)]
pub(super) struct ZeroBlocks(BTreeSet<u64>);

impl ZeroBlocks {
    /// How many consecutive non-zero blocks follow a record of this size at this offset.
    pub(super) fn nonzero_after(&self, offset: u64, size: u64) -> u32 {
        let end = offset + size;
        let next = self.0.range(end..).chain(self.0.range(..offset)).next();
        u32::try_from(distance(end, next.copied().unwrap_or(offset))).unwrap_or(0)
    }

    pub(super) fn note_write(&mut self, offset: u64, record: &[u8]) {
        for (block, offset) in record.chunks(BLOCK_SIZE).zip((offset..).step_by(BLOCK_SIZE)) {
            if starts_with_zeros(block) {
                self.0.insert(offset);
            } else {
                self.0.remove(&offset);
            }
        }
    }
}

/// The offset of a zeroed block in which a record after `last` may have started.
pub(super) fn find_zeroed(file: &[u8], last: &Record, nonzero_count: u32) -> Option<u64> {
    let at = |offset: u64| usize::try_from(offset).ok().and_then(|offset| file.get(offset..));
    // A record that does not fit starts the next lap; none is as large as half the file.
    let next_starts = |end: u64| [end, if end > FILE_SIZE / 2 { 0 } else { end }];
    let starts = next_starts(last.end);
    // Zeros that begin in the middle of a record make it look torn.
    let torn_end = |start: u64| Some(start + record::size_of_successor(at(start)?, last.head)?);
    let after_torn = starts.into_iter().filter_map(torn_end).flat_map(next_starts);
    starts.into_iter().chain(after_torn).find(|start| {
        distance(last.end, *start) < nonzero_count.into()
            && at(*start).is_some_and(starts_with_zeros)
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::raft_log::wal::{record::RecordHeader, ring::Ring};

    proptest! {
        #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

        #[test]
        fn torn_writes_and_zero_payloads_are_not_corruption(
            writes in prop::collection::vec((0usize..1 << 20, 0u8..2, any::<u64>()), 80),
        ) {
            let mut file = vec![FILLER; usize::try_from(FILE_SIZE).unwrap()];
            let (mut ring, mut zeros) = (Ring::new(FILE_SIZE, 0), ZeroBlocks::default());
            let mut last: Option<Record> = None;
            for (number, (size, byte, landed)) in (1..).zip(writes) {
                let body = record::push(Vec::new(), 1, &[(number, vec![byte; size].into())]);
                let size = record::size_in_file(body.len()) as u64;
                let offset = ring.allocate(size, number, number - 1).unwrap();
                let count = zeros.nonzero_after(offset, size);
                let head = RecordHeader { salt: 7, number, first: number };
                let (buffer, range) = record::encode_aligned(head, &body, count, Vec::new());
                let bytes = Bytes::from(buffer).slice(range);
                zeros.note_write(offset, &bytes);
                for mask in [landed, u64::MAX] {
                    let sectors = file[usize::try_from(offset).unwrap()..].chunks_mut(SECTOR_SIZE);
                    for (n, (old, new)) in sectors.zip(bytes.chunks(SECTOR_SIZE)).enumerate() {
                        if mask >> (n % 64) & 1 == 1 {
                            old.copy_from_slice(new);
                        }
                    }
                    if let Some(last) = &last {
                        prop_assert_eq!(find_zeroed(&file, last, last.nonzero_count.unwrap()), None);
                    }
                }
                let read = record::records(&bytes, 7).0.pop().unwrap();
                prop_assert_eq!((read.nonzero_count, read.end), (Some(count), size));
                last = Some(Record { end: offset + size, ..read });
            }
        }
    }
}
