//! The WAL record format.
//!
//! ```text
//! record   salt u64 | number u64 | first u64 | size u32 | crc32 u32 | append … | trailer
//! append   group u16 | count u32 | entry …
//! entry    index u64 | size u32 | bytes
//! trailer  count of following non-zero blocks u32 | crc32 u32 of salt, number, first, count
//! ```
//!
//! Integers are big-endian. `first` is the number of the record's first append, `size` is the size
//! of its appends, and the checksum covers the header and appends. Records are block-aligned and
//! zero-padded. After the ring wraps, a block may start with stale client payload; the salt,
//! generated at each startup, prevents it from passing as a record. The trailer (`zeroed_tail.rs`)
//! is optional: older builds omit it and read it as padding.

use std::ops::Range;

use bytes::Bytes;

use crate::codec::{Cursor, Writer};

/// A multiple of the disk's atomic write unit.
pub(crate) const BLOCK_SIZE: usize = 4096;
const HEADER_SIZE: usize = 32;
const TRAILER_SIZE: usize = 8;

/// The entries of one append request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Append {
    pub(crate) group: u16,
    pub(crate) entries: Vec<(u64, Bytes)>,
}

/// Adds an append to a record body.
pub(super) fn push(appends: Vec<u8>, group: u16, entries: &[(u64, Bytes)]) -> Vec<u8> {
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    let appends = Writer::from_vec(appends).u16(group).u32(count);
    let add = |appends: Writer, (index, entry): &(u64, Bytes)| {
        let size = u32::try_from(entry.len()).unwrap_or(u32::MAX);
        appends.u64(*index).u32(size).bytes(entry)
    };
    entries.iter().fold(appends, add).finish()
}

/// The padded size of a record with this body size.
pub(super) fn size_in_file(appends: usize) -> usize {
    (HEADER_SIZE + appends + TRAILER_SIZE).next_multiple_of(BLOCK_SIZE)
}

/// Encodes a record into an empty buffer, aligned for direct I/O. Returns the buffer and the
/// record's range.
pub(super) fn encode_aligned(
    head: RecordHeader,
    appends: &[u8],
    nonzero_count: u32,
    mut buffer: Vec<u8>,
) -> (Vec<u8>, Range<usize>) {
    buffer.reserve(size_in_file(appends.len()) + BLOCK_SIZE);
    let begin = buffer.as_ptr().align_offset(BLOCK_SIZE);
    buffer.resize(begin, 0);
    let buffer = encode(head, appends, nonzero_count, buffer);
    let end = buffer.len();
    (buffer, begin..end)
}

/// Appends an encoded record to `out`.
fn encode(head: RecordHeader, appends: &[u8], nonzero_count: u32, out: Vec<u8>) -> Vec<u8> {
    let RecordHeader { salt, number, first } = head;
    let end = out.len() + size_in_file(appends.len());
    let size = u32::try_from(appends.len()).unwrap_or(u32::MAX);
    let out = Writer::from_vec(out).u64(salt).u64(number).u64(first).u32(size);
    let out = out.u32(checksum(head, size, appends)).bytes(appends);
    let mut out = out.u32(nonzero_count).u32(checksum(head, nonzero_count, &[])).finish();
    out.resize(end, 0);
    out
}

fn checksum(head: RecordHeader, size: u32, appends: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in [head.salt, head.number, head.first] {
        hasher.update(&part.to_be_bytes());
    }
    hasher.update(&size.to_be_bytes());
    hasher.update(appends);
    hasher.finalize()
}

/// Identifies a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) salt: u64,
    pub(crate) number: u64,
    /// The number of its first append.
    pub(crate) first: u64,
}

/// An intact record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) head: RecordHeader,
    pub(crate) appends: Vec<Append>,
    /// From the trailer, if there is one.
    pub(super) nonzero_count: Option<u32>,
    /// The offset of the block after it.
    pub(super) end: u64,
}

/// Returns the intact records with this salt in file order, and the highest record number seen,
/// including torn records. Entries share `file`'s memory.
pub(crate) fn records(file: &Bytes, salt: u64) -> (Vec<Record>, u64) {
    let mut records = Vec::new();
    let mut last = 0;
    let mut offset = 0;
    while let Some(rest) = file.get(offset..).filter(|rest| !rest.is_empty()) {
        last = peek_number(rest, salt).unwrap_or(0).max(last);
        let (record, size) = decode(file, rest, salt).unzip();
        records.extend(record);
        offset += size.unwrap_or(BLOCK_SIZE).next_multiple_of(BLOCK_SIZE);
    }
    (records, last)
}

/// The number of the record that starts here, even if it is torn.
fn peek_number(part: &[u8], salt: u64) -> Option<u64> {
    let mut head = Cursor::new(part);
    head.u64().filter(|found| *found == salt)?;
    head.u64()
}

/// The padded size of the possibly torn record that starts here, if it follows `previous`.
pub(super) fn size_of_successor(part: &[u8], previous: RecordHeader) -> Option<u64> {
    let mut head = Cursor::new(part);
    let (salt, number, _, size) = (head.u64()?, head.u64()?, head.u64()?, head.u32()?);
    let is_next = salt == previous.salt && previous.number.checked_add(1) == Some(number);
    is_next.then(|| size_in_file(size as usize) as u64)
}

/// Decodes the record at the start of `part` and returns it with its size.
fn decode(file: &Bytes, part: &[u8], salt: u64) -> Option<(Record, usize)> {
    let mut rest = Cursor::new(part);
    let head = RecordHeader { salt: rest.u64()?, number: rest.u64()?, first: rest.u64()? };
    let (size, sum) = (rest.u32()?, rest.u32()?);
    let body = rest.take(usize::try_from(size).ok()?).filter(|_| head.salt == salt)?;
    if checksum(head, size, body) != sum {
        return None;
    }
    let nonzero_count = rest.u32().filter(|count| rest.u32() == Some(checksum(head, *count, &[])));
    let size = HEADER_SIZE + body.len() + nonzero_count.map_or(0, |_| TRAILER_SIZE);
    let end = (file.len() - part.len() + size).next_multiple_of(BLOCK_SIZE) as u64;
    let mut rest = Cursor::new(body);
    let mut appends = Vec::new();
    while rest.end().is_none() {
        let (group, count) = (rest.u16()?, rest.u32()?);
        let mut entries = Vec::new();
        for _ in 0..count {
            let (index, size) = (rest.u64()?, usize::try_from(rest.u32()?).ok()?);
            entries.push((index, file.slice_ref(rest.take(size)?)));
        }
        appends.push(Append { group, entries });
    }
    Some((Record { head, appends, nonzero_count, end }, size))
}
