//! The record framing of manifests and write-ahead logs.

use super::has_checksum;
use crate::reader::Reader;

const BLOCK_SIZE: usize = 32 << 10;
/// The checksum and the length, which precede the checksummed bytes of a chunk.
const PREFIX_SIZE: usize = 6;
/// The search for the next valid chunk tries this many candidates per block.
const MISMATCHES_MAX: u32 = 64;

/// Calls `visit` with every readable record. `log_number` is `None` for a manifest.
///
/// Returns false if a record is lost. Invalid bytes at the end are no loss: they are a write that a
/// crash interrupted, or the earlier contents of a recycled file.
pub(super) fn read(
    file: &[u8],
    log_number: Option<u64>,
    mut visit: impl FnMut(&[u8]) -> Option<()>,
) -> bool {
    let (header_size, first_type) = if log_number.is_some() { (11, 5) } else { (7, 1) };
    let (mut is_intact, mut has_skipped) = (true, false);
    let mut record: Option<Vec<u8>> = None;
    for mut block in file.chunks(BLOCK_SIZE) {
        let mut mismatches = 0;
        while block.len() >= header_size && mismatches < MISMATCHES_MAX {
            let mut header = Reader(block);
            let [sum, size, kind, number] = [4, 2, 1, 4].map(|size| header.le(size).unwrap_or(0));
            if (sum, size, kind) == (0, 0, 5)
                && number.checked_sub(1).is_some_and(|n| Some(n) == log_number)
            {
                // The trailer of a closed log.
                return is_intact && !has_skipped;
            }
            let (part, mut rest) = (kind.wrapping_sub(first_type), Reader(block));
            let chunk = rest.take(header_size as u64 + size);
            let chunk = chunk.filter(|_| part < 4 && log_number.is_none_or(|own| own == number));
            let valid =
                chunk.filter(|it| it.get(PREFIX_SIZE..).is_some_and(|it| has_checksum(it, sum)));
            let Some(payload) = valid.and_then(|chunk| chunk.get(header_size..)) else {
                mismatches += u32::from(chunk.is_some());
                (block, has_skipped, record) = (block.get(1..).unwrap_or_default(), true, None);
                continue;
            };
            // The parts are: whole, first, middle and last.
            is_intact &= !has_skipped && (part < 2) == record.is_none();
            if part < 2 {
                record = Some(Vec::new());
            }
            record.iter_mut().for_each(|record| record.extend_from_slice(payload));
            if let Some(record) = record.take_if(|_| part == 0 || part == 3) {
                is_intact &= visit(&record).is_some();
            }
            block = rest.0;
        }
    }
    is_intact
}
