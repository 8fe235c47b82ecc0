//! `owner`: a prefix Bloom filter of the channels and users (owners) with rows in `message`,
//! `list`, `device`, `conversation` or `history`. Those keyspaces are read by range, which the LSM
//! tree's filters do not cover. Derived data: written in the same batch as the rows, and excluded
//! from the state hash.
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

use crate::{
    codec::{Cursor, parse_exact},
    error::StorageError,
    keyspace::Table,
};

pub(crate) const NAME: &str = "owner";
pub(crate) const COMPLETE: [u8; 1] = [0];
/// The tables that the filter covers.
pub(crate) const TABLES: [Table; 5] =
    [Table::Message, Table::List, Table::Device, Table::Conversation, Table::History];
/// 4 MiB. Part of the format: resizing requires rehashing every prefix. One of several
/// partitions has fewer words, and uses the low bits of the index.
pub(crate) const WORD_COUNT: u32 = 1 << 19;

/// A bit mask within one 64-bit word of the filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FilterWord {
    pub(crate) index: u32,
    pub(crate) bits: u64,
}

impl FilterWord {
    /// Hashes an owner's key prefix to at most three bits.
    pub(crate) fn for_prefix(table: Table, prefix: &[u8]) -> Self {
        let mut digest = SipHasher13::new();
        digest.write_u8(table.code());
        digest.write(prefix);
        let [a, b, c, _, index @ ..] = digest.finish().to_be_bytes();
        let bits = [a, b, c].into_iter().fold(0, |bits, bit| bits | 1 << (bit % 64));
        Self { index: u32::from_be_bytes(index) % WORD_COUNT, bits }
    }

    pub(crate) fn encode(self) -> ([u8; 4], [u8; 8]) {
        (self.index.to_be_bytes(), self.bits.to_be_bytes())
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self, StorageError> {
        let index =
            parse_exact(NAME, "key", key, |key| key.u32().filter(|index| *index < WORD_COUNT))?;
        Ok(Self { index, bits: parse_exact(NAME, "value", value, Cursor::u64)? })
    }
}

/// The owner prefix of a key, or `None` if the filter does not cover the table.
pub(crate) fn prefix_of(table: Table, key: &[u8]) -> Option<&[u8]> {
    if !TABLES.contains(&table) {
        return None;
    }
    // The Raft group, plus the kind for a channel.
    let head_size =
        if matches!(table, Table::Message | Table::List | Table::History) { 3 } else { 2 };
    let name_size = Cursor::new(key.get(head_size..)?).u16()?;
    key.get(..head_size + 2 + usize::from(name_size))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]
    use jindou_core::model::{id::RaftGroupId, row::Row};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        keyspace::{self, conversation, device, history, list, message},
        strategies::any_row,
    };

    #[test]
    fn filter_hash_is_stable() {
        let prefix = device::prefix(RaftGroupId(21), "ann").unwrap();
        assert_eq!(
            FilterWord::for_prefix(Table::Device, &prefix),
            FilterWord { index: 23_782, bits: 0b1100_1000 }
        );
    }

    proptest! {
        #[test]
        fn filter_prefix_matches_read_prefix(raft_group: u16, row in any_row()) {
            let raft_group = RaftGroupId(raft_group);
            let expected = match &row {
                Row::Message(stored) => Some(message::prefix(raft_group, &stored.channel)),
                Row::ListItem { channel, .. } => Some(list::prefix(raft_group, channel)),
                Row::HistoryState { channel, .. } | Row::Extra { channel, .. } => {
                    Some(history::key(raft_group, channel, &[]))
                }
                Row::Device { uid, .. } | Row::DeleteDevice { uid, .. } => Some(device::prefix(raft_group, uid)),
                Row::Conversation { uid, .. }
                | Row::CommandDevice { uid, .. }
                | Row::CommandPosition { uid, .. } => Some(conversation::prefix(raft_group, uid)),
                _ => None,
            };
            let (raw, expected) = (keyspace::encode(raft_group, &row).unwrap(), expected.map(Result::unwrap));
            prop_assert_eq!(prefix_of(raw.table, &raw.key), expected.as_deref());
        }

        #[test]
        fn encoding_round_trips(index in 0..WORD_COUNT, bits: u64) {
            let (key, value) = FilterWord { index, bits }.encode();
            prop_assert_eq!(FilterWord::decode(&key, &value).unwrap(), FilterWord { index, bits });
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (FilterWord::decode(&bytes, &bytes), TABLES.map(|table| prefix_of(table, &bytes)));
        }
    }
}
