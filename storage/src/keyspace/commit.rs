//! `commit`: the last commit number, stored in the newest log generation and in the state's
//! `applied` keyspace.
//!
//! ```text
//! key    5 u8
//! value  version u8 = 1 | number u64
//! ```
//!
//! It is the last row of every batch, and numbers are consecutive. At startup, a gap in the
//! journals or a number below the sync marker reveals lost commits. Older builds neither write nor
//! read it.
//!
//! A commit also writes it to each state keyspace that it deletes from: fjall retains a journal
//! until every keyspace has a newer row in its tables, and deletions may leave none.

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "commit";
pub(crate) const KEY: [u8; 1] = [5];
pub(crate) const VALUE_SIZE: usize = 9;
const VERSION: u8 = 1;

pub(crate) fn encode(number: u64) -> Vec<u8> {
    Writer::with_capacity(VALUE_SIZE).u8(VERSION).u64(number).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, StorageError> {
    parse_exact(NAME, "number", value, |value| value.version(VERSION)?.u64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::scan::KeyRange;

    /// A snapshot install deletes its Raft group's entire key range.
    #[test]
    fn key_is_outside_every_group_range() {
        for raft_group in 0..=u16::MAX {
            let KeyRange(range) = KeyRange::with_prefix(&raft_group.to_be_bytes());
            assert!(!std::ops::RangeBounds::contains(&range, &KEY.to_vec()), "{raft_group}");
        }
    }

    proptest! {
        #[test]
        fn encoding_round_trips(number: u64) {
            let value = encode(number);
            prop_assert_eq!(value.len(), VALUE_SIZE);
            prop_assert_eq!(decode(&value).unwrap(), number);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}
