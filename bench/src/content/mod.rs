//! The content of generated messages. Repeated payloads or sequential IDs would compress and index
//! better than real traffic does, so every message is different.

pub(crate) mod msg_no;
pub(crate) mod payload;

/// A pseudo-random permutation (splitmix64).
pub(crate) fn mix(n: u64) -> u64 {
    let mut n = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

/// A hash that is the same in every process.
pub(crate) fn hash(text: &str) -> u64 {
    let word = |bytes: &[u8]| bytes.iter().fold(0, |word, byte| (word << 8) | u64::from(*byte));
    text.as_bytes().chunks(8).fold(0, |hash, bytes| mix(hash ^ word(bytes)))
}
