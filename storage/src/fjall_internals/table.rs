//! Reads the rows of a table block by block. It needs neither the index nor the footer, and skips corrupt blocks.

use std::{io, path::PathBuf, vec};

use lsm_tree::{
    InternalValue,
    coding::Decode as _,
    file::MAGIC_BYTES,
    table::{
        Block, DataBlock,
        block::{BlockType, Header, decoder::ParsedItem as _},
    },
};
use xxhash_rust::xxh3::xxh3_128;

use super::blob::decompress;
use crate::disk::bad_blocks;

const HEADER_SIZE: usize = Header::serialized_len();
const WINDOW_SIZE: usize = 64 << 10;

/// Keeps no descriptor open between reads, because all tables of a keyspace are merged together.
pub(crate) struct TableRows {
    path: PathBuf,
    base_seqno: u64,
    /// Buffered bytes starting at `window_offset`; the first `consumed` have been parsed.
    window: Vec<u8>,
    window_offset: u64,
    consumed: usize,
    rows: vec::IntoIter<InternalValue>,
}

impl TableRows {
    pub(crate) fn new(path: PathBuf, base_seqno: u64) -> Self {
        let (window, rows) = Default::default();
        Self { path, base_seqno, window, window_offset: 0, consumed: 0, rows }
    }

    /// The next bytes; `None` at the end of the file.
    fn peek(&mut self, size: usize) -> io::Result<Option<&[u8]>> {
        if self.consumed + size > self.window.len() {
            self.window_offset += std::mem::take(&mut self.consumed) as u64;
            let wanted = size.max(WINDOW_SIZE) as u64;
            self.window = bad_blocks::read(&self.path, self.window_offset, wanted)?.bytes;
        }
        Ok(self.window.get(self.consumed..self.consumed + size))
    }

    fn next_block(&mut self) -> io::Result<Option<DataBlock>> {
        while let Some(mut bytes) = self.peek(HEADER_SIZE)? {
            let header = bytes.starts_with(&MAGIC_BYTES).then(|| Header::decode_from(&mut bytes));
            let Some(Ok(header)) = header else {
                self.consumed += 1;
                continue;
            };
            if header.block_type != BlockType::Data {
                // Data blocks come first.
                break;
            }
            self.consumed += HEADER_SIZE;
            let size = header.data_length as usize;
            let stored = self.peek(size)?.filter(|b| xxh3_128(b) == header.checksum.into_u128());
            // Uncompressed blocks start with a byte that is invalid at the start of LZ4 data.
            let data = stored.map(|stored| {
                decompress(stored, header.uncompressed_length.into())
                    .map_or_else(|| stored.into(), Into::into)
            });
            self.consumed += size;
            if let Some(data) = data {
                return Ok(Some(DataBlock::new(Block { header, data })));
            }
        }
        Ok(None)
    }
}

impl Iterator for TableRows {
    type Item = lsm_tree::Result<InternalValue>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(mut row) = self.rows.next() {
                row.key.seqno = row.key.seqno.saturating_add(self.base_seqno);
                return Some(Ok(row));
            }
            let block = match self.next_block() {
                Ok(block) => block?,
                Err(e) => return Some(Err(e.into())),
            };
            let rows = block.iter().map(|row| row.materialize(block.as_slice()));
            self.rows = rows.collect::<Vec<_>>().into_iter();
        }
    }
}
