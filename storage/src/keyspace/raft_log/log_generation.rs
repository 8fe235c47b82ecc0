//! `log-<n>`, header row: the log generation that a keyspace holds.
//!
//! ```text
//! key    0 u8
//! value  version u8 = 1 | order u64: higher is newer
//! ```
//!
//! Written in a generation's first batch with all groups' metadata rows, read at startup, and
//! dropped with the keyspace. A spare keyspace has no header row, only an empty row with key 3.

use crate::{
    codec::{Cursor, Writer},
    error::StorageError,
};

pub(crate) const NAME: &str = "log generation";
/// Log keyspaces are named with this prefix and a number.
pub(crate) const NAME_PREFIX: &str = "log-";
pub(crate) const HEAD_KEY: [u8; 1] = [0];
pub(crate) const SPARE_KEY: [u8; 1] = [3];
const VERSION: u8 = 1;

pub(crate) fn encode(order: u64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION).u64(order).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, StorageError> {
    let parse = || {
        let mut value = Cursor::new(value);
        value.version(VERSION)?;
        let order = value.u64()?;
        value.end().map(|()| order)
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "head row"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(order: u64) {
            prop_assert_eq!(decode(&encode(order)).unwrap(), order);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}
