//! Reads single values from blob files, without the file's footer.
//!
//! ```text
//! pointer  offset | file id | stored size | size                                            LEB128
//! blob     "BLOB" | xxh3 u128 of key and stored value | 18 bytes | key | value as LZ4     little-endian
//! ```

use std::{io, path::Path};

use xxhash_rust::xxh3::xxh3_128;

use crate::{codec::Cursor, disk::bad_blocks};

const HEADER_SIZE: usize = 38;
/// LZ4 cannot expand data by more than this factor.
const RATIO_MAX: usize = 255;

/// The value that a row points to; `None` if it is lost.
pub(crate) fn read(keyspace: &Path, key: &[u8], pointer: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let Some([offset, file, stored_size, size]) = parse_pointer(pointer) else { return Ok(None) };
    let path = keyspace.join("blobs").join(file.to_string());
    let blob_size = stored_size.saturating_add((HEADER_SIZE + key.len()) as u64);
    Ok(decode(&bad_blocks::read(&path, offset, blob_size)?.bytes, key, size))
}

pub(crate) fn parse_pointer(pointer: &[u8]) -> Option<[u64; 4]> {
    let mut pointer = Cursor::new(pointer);
    let mut next = || {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = pointer.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    };
    Some([next()?, next()?, next()?, next()?])
}

pub(crate) fn decode(blob: &[u8], key: &[u8], size: u64) -> Option<Vec<u8>> {
    let checksum = u128::from_le_bytes(*blob.get(4..)?.first_chunk()?);
    let body = blob.get(HEADER_SIZE..).filter(|body| xxh3_128(body) == checksum)?;
    decompress(body.strip_prefix(key)?, size)
}

pub(crate) fn decompress(stored: &[u8], size: u64) -> Option<Vec<u8>> {
    let size = usize::try_from(size).ok().filter(|size| size / RATIO_MAX <= stored.len())?;
    let mut value = vec![0; size];
    (lz4_flex::block::decompress_into(stored, &mut value).ok()? == size).then_some(value)
}
