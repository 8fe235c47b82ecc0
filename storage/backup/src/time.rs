//! The clock, and IDs that sort by time.

use std::hash::{BuildHasher, RandomState};

use jiff::Timestamp;

pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;

/// A writer that has been silent for this long is presumed dead, and prune deletes its objects.
pub(crate) const ABANDONED_MS: u64 = HOUR_MS;

/// The system clock, in Unix ms.
pub fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// RFC 3339, in UTC.
pub(crate) fn format(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

/// Sorts before the IDs of this second, and after all earlier ones.
pub(crate) fn id_prefix(time_ms: u64) -> String {
    format(time_ms - time_ms % 1000).replace(['-', ':'], "")
}

/// An ID such as `20260102T030405Z-9f3c01ab`.
pub(crate) fn new_id(time_ms: u64) -> String {
    format!("{}-{:08x}", id_prefix(time_ms), RandomState::new().hash_one(time_ms) >> 32)
}

/// The second in which an ID was made.
pub(crate) fn id_time_ms(id: &str) -> Option<u64> {
    let time: Timestamp = id.split_once('-')?.0.parse().ok()?;
    time.as_millisecond().try_into().ok()
}

/// Distinguishes our objects from unrelated files at the destination.
pub(crate) fn is_id(text: &str) -> bool {
    const PATTERN: &str = "00000000T000000Z-00000000";
    let matches = |(byte, expected): (u8, u8)| {
        if expected == b'0' { byte.is_ascii_hexdigit() } else { byte == expected }
    };
    text.len() == PATTERN.len() && text.bytes().zip(PATTERN.bytes()).all(matches)
}
