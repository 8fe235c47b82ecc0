//! A sorted table file.

use std::{fs::File, os::unix::fs::FileExt as _, path::PathBuf};

use super::{Span, block::Block, has_checksum, tombstones::Tombstone};
use crate::reader::Reader;

/// The format version, 2, and the magic number.
const FOOTER_END: &[u8] = b"\x02\0\0\0\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3";
/// A block has 32 KiB, or one larger value.
const BLOCK_SIZE_MAX: usize = 256 << 20;
/// Snappy copies at most 64 bytes for every three.
const RATIO_MAX: usize = 22;

pub(super) struct Table {
    pub(super) path: PathBuf,
    pub(super) span: Span,
    size: u64,
    /// The handle of the top index block.
    pub(super) index: Vec<u8>,
    pub(super) index_levels: usize,
}

impl Table {
    /// Adds the table's range deletions to `tombstones`. `None`: nothing in it can be found.
    pub(super) fn open(path: PathBuf, span: Span, tombstones: &mut Vec<Tombstone>) -> Option<Self> {
        let (file, mut footer) = (File::open(&path).ok()?, [0; 53]);
        let size = file.metadata().ok()?.len();
        let offset = size.checked_sub(footer.len() as u64)?;
        file.read_exact_at(&mut footer, offset).ok()?;
        let handles = footer.strip_prefix(&[1])?.strip_suffix(FOOTER_END)?;
        let mut index = Reader(handles);
        index.varint().and(index.varint())?;
        let mut table = Self { path, span, size, index: index.0.to_vec(), index_levels: 0 };
        let mut names = table.block(handles)?;
        while names.advance()? {
            if names.stored_key == b"rocksdb.range_del2" {
                let mut block = table.block(names.value())?;
                while block.advance()? {
                    // Shared prefixes must not multiply the block's size.
                    let (first, version) = Some(block.key()).filter(|(key, _)| key.len() < 256)?;
                    tombstones.push((first.to_vec(), block.value().to_vec(), version));
                }
            } else if names.stored_key == b"rocksdb.properties" {
                let mut block = table.block(names.value())?;
                while block.advance()? {
                    if block.stored_key == b"rocksdb.block.based.table.index.type" {
                        table.index_levels = 1 + usize::from(block.value().first() == Some(&2));
                    }
                }
            }
        }
        (table.index_levels > 0).then_some(table)
    }

    /// Reads the block at the offset and size with which `handle` starts. Opening the file each
    /// time keeps concurrent scans below any limit on open files.
    pub(super) fn block(&self, handle: &[u8]) -> Option<Block> {
        let mut handle = Reader(handle);
        let (offset, size) = (handle.varint()?, handle.varint().filter(|size| *size < self.size)?);
        let mut stored = vec![0; usize::try_from(size).ok().filter(|n| *n <= BLOCK_SIZE_MAX)? + 5];
        File::open(&self.path).ok()?.read_exact_at(&mut stored, offset).ok()?;
        let (checked, sum) = stored.split_last_chunk()?;
        has_checksum(checked, u32::from_le_bytes(*sum).into()).then_some(())?;
        Block::without_restarts(match checked.split_last()? {
            (0, bytes) => bytes.to_vec(),
            (1, bytes) => {
                let size_max = BLOCK_SIZE_MAX.min(RATIO_MAX * bytes.len());
                snap::raw::decompress_len(bytes).ok().filter(|size| *size <= size_max)?;
                snap::raw::Decoder::new().decompress_vec(bytes).ok()?
            }
            _ => return None,
        })
    }
}
