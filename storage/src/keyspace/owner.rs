//! `owner`: a prefix Bloom filter of the channels and users (owners) with rows in `message`,
//! `list`, `device` or `conversation`. Those keyspaces are read by range, which the LSM tree's
//! filters do not cover. Derived data: written in the same batch as the rows, and excluded from the
//! state hash.
//!
//! ```text
//! key    word index u32, below WORD_COUNT
//! value  bits u64
//! ```
//!
//! A word is written when it gains a bit; bits are never cleared. Read in full at startup. The
//! [`COMPLETE`] key means that all owners are included; without it, opening the database builds the
//! filter.

use std::hash::Hasher as _;

use siphasher::sip::SipHasher13;

use super::Table;
use crate::{
    codec::{Cursor, whole},
    error::StorageError,
};

pub(crate) const NAME: &str = "owner";
pub(crate) const COMPLETE: [u8; 1] = [0];
/// The tables that the filter covers.
pub(crate) const TABLES: [Table; 4] =
    [Table::Message, Table::List, Table::Device, Table::Conversation];
/// 4 MiB. Part of the format: resizing requires rehashing every prefix.
pub(crate) const WORD_COUNT: u32 = 1 << 19;

/// A bit mask within one 64-bit word of the filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) place: u32,
    pub(crate) bits: u64,
}

impl Word {
    /// Hashes an owner's key prefix to at most three bits.
    pub(crate) fn of(table: Table, prefix: &[u8]) -> Self {
        let mut digest = SipHasher13::new();
        digest.write_u8(table.code());
        digest.write(prefix);
        let [a, b, c, _, place @ ..] = digest.finish().to_be_bytes();
        let bits = [a, b, c].into_iter().fold(0, |bits, bit| bits | 1 << (bit % 64));
        Self { place: u32::from_be_bytes(place) % WORD_COUNT, bits }
    }

    pub(crate) fn encode(self) -> ([u8; 4], [u8; 8]) {
        (self.place.to_be_bytes(), self.bits.to_be_bytes())
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self, StorageError> {
        let place = whole(NAME, "key", key, |key| key.u32().filter(|place| *place < WORD_COUNT))?;
        Ok(Self { place, bits: whole(NAME, "value", value, Cursor::u64)? })
    }
}

/// The owner prefix of a key, or `None` if the filter does not cover the table.
pub(crate) fn prefix_of(table: Table, key: &[u8]) -> Option<&[u8]> {
    if !TABLES.contains(&table) {
        return None;
    }
    // The Raft group, plus the kind for a channel.
    let head_size = if matches!(table, Table::Message | Table::List) { 3 } else { 2 };
    let name_size = Cursor::new(key.get(head_size..)?).u16()?;
    key.get(..head_size + 2 + usize::from(name_size))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]
    use jindou_core::{id::SlotId, row::Row};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        keyspace::{self, conversation, device, list, message},
        testing::any_row,
    };

    #[test]
    fn the_bits_of_an_owner_stay_where_they_are_stored() {
        let prefix = device::prefix(SlotId(21), "ann").unwrap();
        assert_eq!(Word::of(Table::Device, &prefix), Word { place: 23_782, bits: 0b1100_1000 });
    }

    proptest! {
        #[test]
        fn a_row_belongs_to_the_prefix_by_which_it_is_read(slot: u16, row in any_row()) {
            let slot = SlotId(slot);
            let expected = match &row {
                Row::Message(stored) => Some(message::prefix(slot, &stored.channel)),
                Row::ListItem { channel, .. } => Some(list::prefix(slot, channel)),
                Row::Device { uid, .. } => Some(device::prefix(slot, uid)),
                Row::Conversation { uid, .. }
                | Row::CommandDevice { uid, .. }
                | Row::CommandPosition { uid, .. } => Some(conversation::prefix(slot, uid)),
                _ => None,
            };
            let (raw, expected) = (keyspace::encode(slot, &row).unwrap(), expected.map(Result::unwrap));
            prop_assert_eq!(prefix_of(raw.table, &raw.key), expected.as_deref());
        }

        #[test]
        fn a_word_comes_back(place in 0..WORD_COUNT, bits: u64) {
            let (key, value) = Word { place, bits }.encode();
            prop_assert_eq!(Word::decode(&key, &value).unwrap(), Word { place, bits });
        }

        #[test]
        fn garbage_is_an_error_and_never_a_panic(bytes: Vec<u8>) {
            let _ = (Word::decode(&bytes, &bytes), TABLES.map(|table| prefix_of(table, &bytes)));
        }
    }
}
