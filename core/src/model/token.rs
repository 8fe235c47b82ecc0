//! Device tokens as they are stored: a digest, so that a copy of the data lets nobody log in.
//!
//! Rows written before entry format 11 hold the token itself until they are migrated. An empty
//! string is a revoked token in both forms.

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD as BASE64};
use sha2::{Digest as _, Sha256};

use super::import::token_digest;
use crate::util::secret::constant_time_eq;

/// Precedes the base64 of the fingerprint and the SHA-256 hash.
const PREFIX: &str = "\0sha256:";
const FINGERPRINT_SIZE: usize = 8;
const DIGEST_SIZE: usize = FINGERPRINT_SIZE + 32;

/// The stored form of a token. The uid salts it.
pub fn digest(uid: &str, token: &str) -> String {
    if token.is_empty() {
        return String::new();
    }
    let bytes = [&token_digest(uid, token).to_be_bytes(), &hash(uid, token)[..]].concat();
    [PREFIX, &BASE64.encode(bytes)].concat()
}

fn hash(uid: &str, token: &str) -> [u8; 32] {
    Sha256::new().chain_update(uid).chain_update([0xff]).chain_update(token).finalize().into()
}

fn parse(stored: &str) -> Option<[u8; DIGEST_SIZE]> {
    let mut digest = [0; DIGEST_SIZE];
    let size = BASE64.decode_slice(stored.strip_prefix(PREFIX)?, &mut digest).ok()?;
    (size == DIGEST_SIZE).then_some(digest)
}

/// Whether a stored token would let its reader log in.
pub fn is_plain(stored: &str) -> bool {
    !stored.is_empty() && parse(stored).is_none()
}

/// Compares a client's token with a stored one in constant time.
pub(crate) fn matches(uid: &str, given: &str, stored: &str) -> bool {
    match parse(stored) {
        Some(digest) => constant_time_eq(&hash(uid, given), &digest[FINGERPRINT_SIZE..]),
        None => constant_time_eq(given.as_bytes(), stored.as_bytes()),
    }
}

/// The [`token_digest`] of a stored token, by which imports compare it.
pub(crate) fn fingerprint(uid: &str, stored: &str) -> u64 {
    let known = parse(stored).and_then(|digest| digest.first_chunk::<FINGERPRINT_SIZE>().copied());
    known.map_or_else(|| token_digest(uid, stored), u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Digests are stored, so they must not change.
    #[test]
    fn digest_is_stable() {
        assert_eq!(
            digest("ann", "secret"),
            "\0sha256:JlwivpIatg+zorQ9jvxpwhXY8SYAn6qGy1IGVknE99YXm7lZXnADhA"
        );
    }

    #[test]
    fn both_forms_accept_only_the_token() {
        let hashed = digest("ann", "secret");
        for stored in ["secret", &hashed] {
            assert!(matches("ann", "secret", stored));
            assert!(!matches("ann", "other", stored) && !matches("ann", &hashed, stored));
            assert_eq!(fingerprint("ann", stored), token_digest("ann", "secret"));
        }
        assert!(!matches("bob", "secret", &hashed) && !matches("ann", "secret", ""));
        assert_eq!(["secret", &hashed, "", PREFIX].map(is_plain), [true, false, false, true]);
    }
}
