//! The records of a write-ahead log.
//!
//! ```text
//! record   salt u64 | number u64 | first u64 | size u32 | crc32 u32 | append … | trailer
//! append   group u16 | count u32 | entry …
//! entry    index u64 | size u32 | bytes
//! trailer  count of non-zero blocks that follow u32 (`zeros.rs`) | crc32 u32 of salt, number, first and count
//! ```
//!
//! Integers are big-endian. Records are numbered, and so are appends: `first` is the number of the record's first one.
//! `size` is that of its appends, and the checksum that of all but itself. A record begins with a block, and zeros fill
//! its last one. Where older ones were written over, a block may begin with what a client has sent: it does not know the
//! salt, which each start draws. The trailer is optional: older builds write none, and take it for padding.

use std::ops::Range;

use bytes::Bytes;

use crate::codec::{Cursor, Writer};

/// The unit that disks write as a whole, or a multiple of it.
pub(crate) const BLOCK_SIZE: usize = 4096;
const HEAD_SIZE: usize = 32;
const TRAILER_SIZE: usize = 8;

/// Entries that a group has appended at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Append {
    pub(crate) group: u16,
    pub(crate) entries: Vec<(u64, Bytes)>,
}

/// Adds an append to those that a record will hold.
pub(super) fn push(appends: Vec<u8>, group: u16, entries: &[(u64, Bytes)]) -> Vec<u8> {
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    let appends = Writer::over(appends).u16(group).u32(count);
    let add = |appends: Writer, (index, entry): &(u64, Bytes)| {
        let size = u32::try_from(entry.len()).unwrap_or(u32::MAX);
        appends.u64(*index).u32(size).bytes(entry)
    };
    entries.iter().fold(appends, add).done()
}

/// What a record with so many bytes of appends takes in the file.
pub(super) fn size_in_file(appends: usize) -> usize {
    (HEAD_SIZE + appends + TRAILER_SIZE).next_multiple_of(BLOCK_SIZE)
}

/// Writes a record into an empty buffer, where direct writes may begin. Gives the place in the buffer, too.
pub(super) fn encode_aligned(
    head: Head,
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

/// Writes a record behind what stands in `out`.
fn encode(head: Head, appends: &[u8], nonzero_count: u32, out: Vec<u8>) -> Vec<u8> {
    let Head { salt, number, first } = head;
    let end = out.len() + size_in_file(appends.len());
    let size = u32::try_from(appends.len()).unwrap_or(u32::MAX);
    let out = Writer::over(out).u64(salt).u64(number).u64(first).u32(size);
    let out = out.u32(checksum(head, size, appends)).bytes(appends);
    let mut out = out.u32(nonzero_count).u32(checksum(head, nonzero_count, &[])).done();
    out.resize(end, 0);
    out
}

fn checksum(head: Head, size: u32, appends: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in [head.salt, head.number, head.first] {
        hasher.update(&part.to_be_bytes());
    }
    hasher.update(&size.to_be_bytes());
    hasher.update(appends);
    hasher.finalize()
}

/// What a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) salt: u64,
    pub(crate) number: u64,
    /// The number of its first append.
    pub(crate) first: u64,
}

/// A whole record of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) head: Head,
    pub(crate) appends: Vec<Append>,
    /// From the trailer, if there is one.
    pub(super) nonzero_count: Option<u32>,
    /// The offset of the block after it.
    pub(super) end: u64,
}

/// All whole records with this salt, as they stand in the file, and the highest number of any that begins there. Entries
/// share the file's memory.
pub(crate) fn records(file: &Bytes, salt: u64) -> (Vec<Record>, u64) {
    let mut records = Vec::new();
    let mut last = 0;
    let mut place = 0;
    while let Some(rest) = file.get(place..).filter(|rest| !rest.is_empty()) {
        last = begun(rest, salt).unwrap_or(0).max(last);
        let (record, size) = decode(file, rest, salt).unzip();
        records.extend(record);
        place += size.unwrap_or(BLOCK_SIZE).next_multiple_of(BLOCK_SIZE);
    }
    (records, last)
}

/// The number of the record that begins here, whole or not.
fn begun(part: &[u8], salt: u64) -> Option<u64> {
    let mut head = Cursor::new(part);
    head.u64().filter(|found| *found == salt)?;
    head.u64()
}

/// The size in the file of the record that starts here, whole or not, if it is the one after `previous`.
pub(super) fn size_of_successor(part: &[u8], previous: Head) -> Option<u64> {
    let mut head = Cursor::new(part);
    let (salt, number, _, size) = (head.u64()?, head.u64()?, head.u64()?, head.u32()?);
    let is_next = salt == previous.salt && previous.number.checked_add(1) == Some(number);
    is_next.then(|| size_in_file(size as usize) as u64)
}

/// The record with which a part of the file begins, and its size.
fn decode(file: &Bytes, part: &[u8], salt: u64) -> Option<(Record, usize)> {
    let mut rest = Cursor::new(part);
    let head = Head { salt: rest.u64()?, number: rest.u64()?, first: rest.u64()? };
    let (size, sum) = (rest.u32()?, rest.u32()?);
    let body = rest.take(usize::try_from(size).ok()?).filter(|_| head.salt == salt)?;
    if checksum(head, size, body) != sum {
        return None;
    }
    let nonzero_count = rest.u32().filter(|count| rest.u32() == Some(checksum(head, *count, &[])));
    let size = HEAD_SIZE + body.len() + nonzero_count.map_or(0, |_| TRAILER_SIZE);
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
