//! A wrapper that keeps secrets out of debug output.

use std::fmt;

use bytes::Bytes;
pub(crate) use jindou_core::util::secret::constant_time_eq as same;

/// A token, key or password. `Debug` shows `***`, and comparison takes constant time.
#[derive(Clone, Default)]
pub struct Secret(Bytes);

impl Secret {
    /// Wraps the bytes.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Exposes the secret bytes.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// Exposes a secret that was created from a string.
    pub fn reveal_text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }

    /// Compares `given` with this secret in constant time.
    pub fn matches(&self, given: &str) -> bool {
        same(given.as_bytes(), &self.0)
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        same(&self.0, &other.0)
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_comparable_and_redacted() {
        let secret = Secret::new("abc");
        assert_eq!(format!("{secret:?}"), "***");
        assert_eq!(secret.reveal(), b"abc");
        assert_eq!(
            ["abc", "abd", "ab", ""].map(|given| secret.matches(given)),
            [true, false, false, false]
        );
        assert!(secret == Secret::new("abc") && secret != Secret::new("abd"));
    }
}
