//! `log-<n>`, entry rows: the Raft entries of all groups.
//!
//! ```text
//! key    1 u8 | group u16 | index u64      a group's entries form one ordered range
//! value  opaque bytes
//! ```
//!
//! The log thread fsyncs an append before acknowledging it, or writes it later if a WAL holds it.
//! Entries are read at startup and for lagging followers.
//!
//! Truncation writes tombstones, and the index may be reused in this or a later generation. Purging
//! deletes nothing: reads start after the purge mark, and a generation is cleared once all its
//! entries are purged. A relocated entry may exist in two generations; the newer one wins.

use crate::{codec::parse_exact, error::StorageError};

pub(crate) const NAME: &str = "log entry";
const TAG: u8 = 1;

pub(crate) type Key = [u8; 11];

pub(crate) fn key(group: u16, index: u64) -> Key {
    let mut key = [TAG; 11];
    let (head, tail) = key.split_at_mut(3);
    let (_, middle) = head.split_at_mut(1);
    middle.copy_from_slice(&group.to_be_bytes());
    tail.copy_from_slice(&index.to_be_bytes());
    key
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(u16, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        key.version(TAG)?;
        Some((key.u16()?, key.u64()?))
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_round_trip_and_sort(a: (u16, u64), b: (u16, u64)) {
            let (x, y) = (key(a.0, a.1), key(b.0, b.1));
            prop_assert_eq!(parse_key(&x).unwrap(), a);
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = parse_key(&bytes);
        }
    }
}
