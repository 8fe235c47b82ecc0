//! Normalization and constant-time comparison of secrets.

use subtle::ConstantTimeEq as _;

/// Compares in constant time. Timing reveals only the length.
#[must_use]
pub fn constant_time_eq(given: &[u8], expected: &[u8]) -> bool {
    given.ct_eq(expected).into()
}

/// Removes the line endings that editors and `echo` append.
#[must_use]
pub fn trim_newline(secret: &str) -> &str {
    secret.trim_end_matches(['\r', '\n'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identical_secrets_are_equal() {
        assert!(constant_time_eq(b"abc", b"abc") && constant_time_eq(b"", b""));
        assert!(
            !constant_time_eq(b"abd", b"abc")
                && !constant_time_eq(b"ab", b"abc")
                && !constant_time_eq(b"", b"abc")
        );
    }
}
