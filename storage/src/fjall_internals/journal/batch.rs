//! Reads the batches of a fjall journal.
//!
//! ```text
//! batch  start: 1 u8 | item count u32 | seqno u64
//!        item:  2 u8 | value type u8 | compression u8 = 0 | keyspace u64 | key size u16
//!               | value size u32 | stored size u32 | key | value
//!        clear: 4 u8 | keyspace u64
//!        end:   3 u8 | xxh3 of all items and clears u64 | magic "FJL" 3        little-endian
//! ```

use std::io::{self, Read};

use fjall::{UserKey, UserValue};
use xxhash_rust::xxh3::Xxh3;

use crate::keyspace::commit;

pub(super) const MAGIC: [u8; 4] = [b'F', b'J', b'L', 3];

/// Metadata of an intact batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) size: u64,
    /// Orders the versions of a row. Increases with each commit; not covered by the checksum.
    pub(super) seqno: u64,
    /// The commit number, if a storage thread wrote the batch.
    pub(super) number: Option<u64>,
}

/// One operation in a batch.
pub(crate) enum Change {
    /// Writes a row of a keyspace; without a value it removes it.
    Row { keyspace: u64, key: UserKey, value: Option<UserValue> },
    /// Removes all rows of a keyspace.
    Clear { keyspace: u64 },
}

/// Reads one batch; `None` if it is invalid or the input has ended.
pub(super) fn read(reader: &mut impl Read) -> io::Result<Option<Batch>> {
    eof_as_none(parse(reader, None))
}

/// Reads one batch and its operations. `changes` is valid only if the batch is intact.
pub(super) fn read_changes(
    reader: &mut impl Read,
    changes: &mut Vec<Change>,
) -> io::Result<Option<Batch>> {
    eof_as_none(parse(reader, Some(changes)))
}

fn eof_as_none(batch: io::Result<Option<Batch>>) -> io::Result<Option<Batch>> {
    match batch {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        batch => batch,
    }
}

fn parse(
    reader: &mut impl Read,
    mut changes: Option<&mut Vec<Change>>,
) -> io::Result<Option<Batch>> {
    let (mut size, mut number) = (0u64, None);
    let mut hash = Xxh3::new();
    let [1] = take::<1>(reader, &mut size)? else {
        return Ok(None);
    };
    let mut left = u32::from_le_bytes(take(reader, &mut size)?);
    let seqno = u64::from_le_bytes(take(reader, &mut size)?);
    loop {
        let [tag] = take::<1>(reader, &mut size)?;
        match tag {
            2 | 4 if left > 0 => {
                hash.update(&[tag]);
                left -= 1;
            }
            3 if left == 0 => {
                let expected = u64::from_le_bytes(take(reader, &mut size)?);
                let magic: [u8; 4] = take(reader, &mut size)?;
                let is_intact = magic == MAGIC && hash.digest() == expected;
                return Ok(is_intact.then_some(Batch { size, seqno, number }));
            }
            _ => return Ok(None),
        }
        number = None;
        if tag == 4 {
            let keyspace = take::<8>(reader, &mut size)?;
            hash.update(&keyspace);
            if let Some(changes) = &mut changes {
                changes.push(Change::Clear { keyspace: u64::from_le_bytes(keyspace) });
            }
            continue;
        }
        let header: [u8; 20] = take(reader, &mut size)?;
        hash.update(&header);
        let [kind, compression, s0, s1, s2, s3, s4, s5, s6, s7, k0, k1, _, _, _, _, v0, v1, v2, v3] =
            header;
        if compression != 0 || kind > 2 {
            return Ok(None);
        }
        let keyspace = u64::from_le_bytes([s0, s1, s2, s3, s4, s5, s6, s7]);
        let key_size = u64::from(u16::from_le_bytes([k0, k1]));
        let value_size = u64::from(u32::from_le_bytes([v0, v1, v2, v3]));
        size += key_size + value_size;
        if let Some(changes) = &mut changes {
            let key = bytes(reader, key_size, &mut hash)?;
            let value = bytes(reader, value_size, &mut hash)?;
            let value = (kind == 0).then(|| value.into());
            changes.push(Change::Row { keyspace, key: key.into(), value });
        } else if (key_size, value_size) == (commit::KEY.len() as u64, commit::VALUE_SIZE as u64) {
            let key = bytes(reader, key_size, &mut hash)?;
            let value = bytes(reader, value_size, &mut hash)?;
            // All other rows have a longer key or no value.
            number = (key == commit::KEY).then(|| commit::decode(&value).ok()).flatten();
        } else {
            skip(reader, key_size + value_size, &mut hash)?;
        }
    }
}

fn take<const N: usize>(reader: &mut impl Read, size: &mut u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    *size += N as u64;
    Ok(bytes)
}

/// Reads `size` bytes. Allocates only as data arrives, because `size` is untrusted.
fn bytes(reader: &mut impl Read, size: u64, hash: &mut Xxh3) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(size).read_to_end(&mut bytes)?;
    if bytes.len() as u64 != size {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    hash.update(&bytes);
    Ok(bytes)
}

/// Hashes the next bytes without keeping them.
fn skip(reader: &mut impl Read, size: u64, hash: &mut Xxh3) -> io::Result<()> {
    let mut left = size;
    let mut buffer = [0; 4096];
    while left > 0 {
        let count = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
        let (part, _) = buffer.split_at_mut(count);
        reader.read_exact(part)?;
        hash.update(part);
        left -= count as u64;
    }
    Ok(())
}
