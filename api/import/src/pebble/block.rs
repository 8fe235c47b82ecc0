//! A block: sorted entries whose keys share prefixes.

use std::ops::Range;

use bytes::Bytes;

use crate::reader::Reader;

/// WuKongIM's longest keys contain a channel ID and a uid of up to 32 KiB each.
const KEY_SIZE_MAX: usize = 1 << 17;

/// Splits a stored key into the user's key and its version, `sequence << 8 | kind`.
#[inline]
pub(super) fn split_key(stored: &[u8]) -> Option<(&[u8], u64)> {
    stored.split_last_chunk().map(|(key, version)| (key, u64::from_le_bytes(*version)))
}

/// A cursor, which starts before the first entry.
#[derive(Default)]
pub(super) struct Block {
    entries: Bytes,
    pub(super) stored_key: Vec<u8>,
    value: Range<usize>,
}

impl Block {
    pub(super) fn new(entries: Bytes) -> Self {
        Self { entries, ..Self::default() }
    }

    /// Discards the restart offsets at the end of a table's block.
    pub(super) fn without_restarts(mut bytes: Vec<u8>) -> Option<Self> {
        let count = usize::try_from(u32::from_le_bytes(*bytes.last_chunk()?)).ok()?;
        bytes.truncate(bytes.len().checked_sub(count.checked_add(1)?.checked_mul(4)?)?);
        Some(Self::new(bytes.into()))
    }

    /// Moves to the next entry, and returns whether there is one. `None`: it is malformed.
    #[inline]
    pub(super) fn advance(&mut self) -> Option<bool> {
        let mut r = Reader(self.entries.get(self.value.end..)?);
        if r.0.is_empty() {
            return Some(false);
        }
        let (shared, new, size) = (usize::try_from(r.varint()?).ok()?, r.varint()?, r.varint()?);
        let (suffix, value) = (r.take(new)?, r.take(size)?);
        if shared > self.stored_key.len() || shared + suffix.len() > KEY_SIZE_MAX {
            return None;
        }
        self.stored_key.truncate(shared);
        self.stored_key.extend_from_slice(suffix);
        let end = self.entries.len() - r.0.len();
        self.value = end - value.len()..end;
        Some(true)
    }

    /// The key and its version. A truncated key has an invalid kind.
    #[inline]
    pub(super) fn key(&self) -> (&[u8], u64) {
        split_key(&self.stored_key).unwrap_or((&[], u64::MAX))
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        self.entries.get(self.value.clone()).unwrap_or_default()
    }
}

/// Appends an entry that shares nothing with the previous one.
pub(super) fn push_entry(entries: &mut Vec<u8>, key: &[u8], version: u64, value: &[u8]) {
    for mut size in [0, key.len() + 8, value.len()] {
        while size >= 0x80 {
            entries.push(size.to_le_bytes()[0] | 0x80);
            size >>= 7;
        }
        entries.push(size.to_le_bytes()[0]);
    }
    for part in [key, &version.to_le_bytes(), value] {
        entries.extend_from_slice(part);
    }
}
