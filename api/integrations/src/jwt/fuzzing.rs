//! Exposes the private parsers to the `jwt` fuzz target.

use super::{keys::KeySet, token::Token};

/// Parses the input as a key set and as a token; errors are expected.
pub fn check(data: &[u8]) {
    drop(KeySet::parse(data, true));
    drop(Token::parse(&String::from_utf8_lossy(data)).and_then(|token| token.claims()));
}
