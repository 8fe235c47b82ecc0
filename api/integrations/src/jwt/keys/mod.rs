//! Verification keys for client JWTs. Each key determines the algorithms that it may verify; the
//! token header only selects among them.

mod formats;
#[cfg(test)]
mod tests;

use jindou_core::{
    model::jwt::TokenError,
    util::text_file::{self, EncodingError},
};
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use serde_json::{Map, Value};

use super::token::Token;

/// Maximum signature checks for one token.
const TRY_COUNT_MAX: usize = 16;

/// A failure to parse a key set.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeysError {
    #[error("{0}")]
    Encoding(#[from] EncodingError),
    #[error("neither public keys in PEM form nor a JWKS")]
    InvalidFormat,
    #[error("invalid JSON: {0}")]
    Json(String),
    #[error("this is an OpenID discovery document; use the URL in its jwks_uri")]
    Discovery,
    #[error("no usable key: {0}")]
    NoUsableKey(&'static str),
}

struct Key {
    kid: Option<String>,
    algorithms: Vec<Algorithm>,
    material: DecodingKey,
}

/// A key that cannot verify tokens. A set may contain keys for other purposes.
pub(super) struct SkippedKey {
    pub(super) kid: Option<String>,
    pub(super) reason: &'static str,
}

/// The trusted keys.
#[derive(Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    pub(super) skipped: Vec<SkippedKey>,
}

impl KeySet {
    /// Parses a key set. Only a file may contain secrets. A file with only unusable keys is a
    /// configuration error, whereas a provider that publishes such a set has withdrawn the others.
    pub(super) fn parse(bytes: &[u8], is_file: bool) -> Result<Self, KeysError> {
        let mut set = Self::default();
        for (kid, key) in formats::parse(&text_file::decode(bytes)?, is_file)? {
            match key {
                Ok((material, algorithms)) => set.keys.push(Key { kid, algorithms, material }),
                Err(reason) => set.skipped.push(SkippedKey { kid, reason }),
            }
        }
        match set.skipped.last() {
            Some(key) if is_file && set.keys.is_empty() => Err(KeysError::NoUsableKey(key.reason)),
            _ => Ok(set),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Whether the token's `kid` names a key of this set.
    pub(super) fn has_key_for(&self, token: &Token<'_>) -> bool {
        token.kid.is_some() && self.keys.iter().any(|key| key.kid == token.kid)
    }

    /// Verifies a token's signature and returns its claims.
    pub(super) fn verify(&self, token: &str) -> Result<Map<String, Value>, TokenError> {
        let token = Token::parse(token)?;
        let candidates = self.keys.iter().filter(|key| {
            (key.kid.is_none() || token.kid.is_none() || key.kid == token.kid)
                && key.algorithms.contains(&token.algorithm)
        });
        let mut error =
            if self.has_key_for(&token) { TokenError::KeyAlgorithm } else { TokenError::Key };
        for (tried, key) in candidates.enumerate() {
            if tried == TRY_COUNT_MAX {
                return Err(TokenError::AmbiguousKey);
            }
            match crypto::verify(token.signature, token.signed, &key.material, token.algorithm) {
                Ok(true) => return token.claims(),
                Ok(false) => error = TokenError::Signature,
                Err(_) => return Err(TokenError::Form),
            }
        }
        Err(error)
    }
}
