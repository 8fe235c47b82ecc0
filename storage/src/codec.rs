//! Key and value encoding. Integers are big-endian, so byte order matches numeric order. Lengths
//! inside values are LEB128, at most five bytes.

use jindou_core::model::id::{ChannelId, Name, RaftGroupId};

use crate::error::StorageError;

/// Maximum size of a uid or channel ID in a key. Keys are limited to 64 KiB and hold two names.
pub(crate) const NAME_SIZE_MAX: usize = 16 << 10;

/// Appends parts of a key or value.
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn with_capacity(size: usize) -> Self {
        Self(Vec::with_capacity(size))
    }

    /// Appends to an existing buffer.
    pub(crate) fn from_vec(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn u8(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    pub(crate) fn u16(self, value: u16) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub(crate) fn u32(self, value: u32) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub(crate) fn u64(self, value: u64) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub(crate) fn i64(self, value: i64) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub(crate) fn u128(self, value: u128) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub(crate) fn raft_group(self, raft_group: RaftGroupId) -> Self {
        self.u16(raft_group.0)
    }

    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// `kind u8 | length u16 | id`, in a key.
    pub(crate) fn channel(
        self,
        keyspace: &'static str,
        channel: &ChannelId,
    ) -> Result<Self, StorageError> {
        let bytes = name_bytes(keyspace, &channel.id)?;
        let size = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        Ok(self.u8(channel.kind).u16(size).bytes(bytes))
    }

    /// Writes a length-prefixed string in a value.
    pub(crate) fn string(self, string: &str) -> Self {
        self.varint(string.len() as u64).bytes(string.as_bytes())
    }

    /// Writes a number as LEB128.
    pub(crate) fn varint(mut self, mut rest: u64) -> Self {
        loop {
            // Seven payload bits and a continuation bit.
            let low = u8::try_from(rest & 0x7f).unwrap_or(0);
            rest >>= 7;
            self.0.push(if rest == 0 { low } else { low | 0x80 });
            if rest == 0 {
                return self;
            }
        }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// The bytes of a name, checked against the key size limit.
pub(crate) fn name_bytes<'a>(
    keyspace: &'static str,
    name: &'a str,
) -> Result<&'a [u8], StorageError> {
    if name.len() > NAME_SIZE_MAX {
        let size = name.len();
        return Err(StorageError::corrupt(
            keyspace,
            format!("name of {size} bytes is too long for a key"),
        ));
    }
    Ok(name.as_bytes())
}

/// A user's key prefix: `raft group | length u16 | name`.
pub(crate) fn name_prefix(
    keyspace: &'static str,
    raft_group: RaftGroupId,
    name: &str,
) -> Result<Writer, StorageError> {
    let bytes = name_bytes(keyspace, name)?;
    let size = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    Ok(Writer::with_capacity(bytes.len() + 32).raft_group(raft_group).u16(size).bytes(bytes))
}

/// A channel's key prefix: `raft group | kind u8 | length u16 | id`.
pub(crate) fn channel_prefix(
    keyspace: &'static str,
    raft_group: RaftGroupId,
    channel: &ChannelId,
) -> Result<Writer, StorageError> {
    Writer::with_capacity(channel.id.len() + 32).raft_group(raft_group).channel(keyspace, channel)
}

/// Parses a complete key or value. Short input, trailing bytes and unknown versions count as
/// corruption.
pub(crate) fn parse_exact<'a, T>(
    keyspace: &'static str,
    part: &'static str,
    bytes: &'a [u8],
    parse: impl FnOnce(&mut Cursor<'a>) -> Option<T>,
) -> Result<T, StorageError> {
    let mut cursor = Cursor::new(bytes);
    let parsed = parse(&mut cursor).filter(|_| cursor.end().is_some());
    parsed.ok_or_else(|| StorageError::corrupt(keyspace, part))
}

/// The unread part of a key or value. Reads return `None` if the input is too short.
pub(crate) struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn take(&mut self, size: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(size)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    pub(crate) fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_be_bytes)
    }

    pub(crate) fn raft_group(&mut self) -> Option<RaftGroupId> {
        self.u16().map(RaftGroupId)
    }

    /// Returns the remaining bytes without consuming them.
    pub(crate) fn peek(&self) -> &'a [u8] {
        self.0
    }

    /// Consumes the remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// Reads a length-prefixed string in a value.
    pub(crate) fn string(&mut self) -> Option<&'a str> {
        let mut size = 0usize;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.u8()?;
            size |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return std::str::from_utf8(self.take(size)?).ok();
            }
        }
        None
    }

    /// Reads a name with a u16 length prefix in a key.
    pub(crate) fn name(&mut self) -> Option<Name> {
        let size = self.u16()?;
        let bytes = self.take(size.into())?;
        std::str::from_utf8(bytes).ok().map(Name::from)
    }

    /// Reads a name that extends to the end of the key.
    pub(crate) fn trailing_name(&mut self) -> Option<Name> {
        std::str::from_utf8(self.rest()).ok().map(Name::from)
    }

    /// Reads a channel's kind and ID in a key.
    pub(crate) fn channel(&mut self) -> Option<ChannelId> {
        let kind = self.u8()?;
        let id = self.name()?;
        Some(ChannelId { id, kind })
    }

    /// `Some` when nothing is left.
    pub(crate) fn end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    /// Consumes a version byte, which must equal `known`.
    pub(crate) fn version(&mut self, known: u8) -> Option<&mut Self> {
        (self.u8()? == known).then_some(self)
    }
}
