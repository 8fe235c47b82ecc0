//! The key of an extra row. A new one starts with a [`Tag`], so its kind is in the table of row kinds.

use std::{borrow::Borrow, ops::Deref};

use bytes::Bytes;

use crate::model::row::Tag;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(Vec<u8>);

impl Key {
    pub(super) fn new(tag: Tag) -> Self {
        Self(vec![tag.byte()])
    }

    /// The key of a row that a scan has returned.
    pub(super) fn stored(key: Bytes) -> Self {
        Self(key.into())
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn number(self, number: u64) -> Self {
        self.bytes(&number.to_be_bytes())
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Self {
        key.0.into()
    }
}
