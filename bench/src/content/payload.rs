//! Chat text from a vocabulary of common words. A payload is a function of its size and
//! `client_msg_no`, so any receiver can verify it without storing it.

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use base64_simd::STANDARD;

use super::{hash, mix, msg_no::MsgNo};
use crate::workload::setup::new_run_id;

const PREFIX: &[u8] = br#"{"type":1,"content":""#;
const SUFFIX: &[u8] = br#""}"#;
/// Words are padded to this size, because a fixed-size copy is cheaper.
const WORD_SIZE: usize = 16;

/// Each word, and its length including one space. None needs escaping in JSON.
static WORDS: LazyLock<Vec<([u8; WORD_SIZE], usize)>> = LazyLock::new(|| {
    let pad = |word: &[u8]| std::array::from_fn(|at| word.get(at).copied().unwrap_or(b' '));
    let words = include_str!("words.txt").split_whitespace();
    words.map(|word| (pad(word.as_bytes()), word.len() + 1)).collect()
});

/// An SDK-style text message of `size` bytes, or bare text if its JSON envelope does not fit.
pub(crate) fn generate(client_msg_no: &str, size: usize) -> Vec<u8> {
    let is_framed = size > PREFIX.len() + SUFFIX.len();
    let (prefix, suffix) = if is_framed { (PREFIX, SUFFIX) } else { Default::default() };
    let mut payload = Vec::with_capacity(size + WORD_SIZE);
    payload.extend_from_slice(prefix);
    fill(&mut payload, hash(client_msg_no), size - suffix.len());
    payload.extend_from_slice(suffix);
    payload
}

/// The payload after an edit, which cannot be empty.
pub(crate) fn edited(client_msg_no: &str, size: usize) -> Vec<u8> {
    generate(&format!("{client_msg_no}-edited"), size.max(1))
}

/// `size` bytes of text, determined by `key`.
pub(crate) fn text(key: &str, size: usize) -> String {
    let mut text = Vec::new();
    fill(&mut text, hash(key), size);
    String::from_utf8(text).unwrap_or_default()
}

/// A new `client_msg_no` and its base64 payload, for the HTTP API, which rejects empty payloads.
pub(crate) fn for_http(size: usize) -> (MsgNo, String) {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(new_run_id(0)));
    let number = MsgNo::new(0, NEXT.fetch_add(1, Relaxed));
    let payload = STANDARD.encode_to_string(generate(number.as_str(), size.max(1)));
    (number, payload)
}

/// Appends words until `out` has `size` bytes.
fn fill(out: &mut Vec<u8>, mut seed: u64, size: usize) {
    let words = WORDS.as_slice();
    while out.len() < size {
        seed = seed.wrapping_add(1);
        let index = ((mix(seed) >> 48) as usize * words.len()) >> 16;
        let Some((word, length)) = words.get(index) else { break };
        let end = out.len() + length;
        out.extend_from_slice(word);
        out.truncate(end.min(size));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn payloads_are_json_of_the_requested_size() {
        for size in [0, 5, 23, 24, 128, 50_000] {
            let payload = generate("a", size);
            assert_eq!((payload.len(), text("a", size).len()), (size, size));
            assert_eq!(serde_json::from_slice::<serde_json::Value>(&payload).is_ok(), size >= 24);
            assert_eq!(payload, generate("a", size));
        }
    }

    #[test]
    fn payloads_are_unique() {
        let all: BTreeSet<_> = (0..2_000).map(|_| for_http(128).1).collect();
        assert_eq!(all.len(), 2_000);
        assert!(!for_http(0).1.is_empty());
    }
}
