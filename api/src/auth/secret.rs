//! A wrapper that keeps secrets out of debug output.

use std::fmt;

use bytes::Bytes;
pub(crate) use jindou_core::util::secret::constant_time_eq as same;

/// A token, key or password. `Debug` shows `***`.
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
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_is_redacted() {
        let secret = Secret::new("abc");
        assert_eq!(format!("{secret:?}"), "***");
        assert_eq!(secret.reveal(), b"abc");
    }
}
