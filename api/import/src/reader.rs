//! Reads fields from untrusted bytes. Every method returns `None` if they end early.

pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn take(&mut self, size: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(size).ok()?)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// A big-endian integer of up to 8 bytes.
    pub(crate) fn be(&mut self, size: u64) -> Option<u64> {
        Some(self.take(size)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// A little-endian integer of up to 8 bytes.
    pub(crate) fn le(&mut self, size: u64) -> Option<u64> {
        Some(self.take(size)?.iter().rfold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// LEB128.
    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for position in 0..10 {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << (7 * position);
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Bytes after their length as a varint.
    pub(crate) fn string(&mut self) -> Option<&'a [u8]> {
        self.varint().and_then(|size| self.take(size))
    }
}
