//! `log-<n>`, relocation rows: ranges of entries copied from an older generation.
//!
//! ```text
//! key    4 u8 | group u16 | first index u64
//! value  version u8 = 1 | last index u64
//! ```
//!
//! Written with the entries in a generation's first batch, and dropped with the generation.
//! Recovery ignores older generations within the range, even where this one was later truncated.

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "log relocation";
const TAG: u8 = 4;
const VERSION: u8 = 1;

/// The range of all rows.
pub(crate) const ROWS: std::ops::Range<[u8; 1]> = [TAG]..[TAG + 1];

pub(crate) fn key(group: u16, first: u64) -> Vec<u8> {
    Writer::with_capacity(11).u8(TAG).u16(group).u64(first).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(u16, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| {
        key.version(TAG)?;
        Some((key.u16()?, key.u64()?))
    })
}

pub(crate) fn encode(last: u64) -> Vec<u8> {
    Writer::with_capacity(9).u8(VERSION).u64(last).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, StorageError> {
    parse_exact(NAME, "value", value, |value| value.version(VERSION)?.u64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(group: u16, first: u64, last: u64) {
            prop_assert_eq!(parse_key(&key(group, first)).unwrap(), (group, first));
            prop_assert_eq!(decode(&encode(last)).unwrap(), last);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
