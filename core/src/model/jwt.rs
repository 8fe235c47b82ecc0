//! Types for client JWT authentication. Signatures are verified outside the core
//! ([`crate::effect::Effect::CheckToken`]).

use crate::model::id::{ConnId, Name};

/// The maximum size of a JWT in bytes.
const SIZE_MAX: usize = 8 << 10;

/// Whether a token looks like a JWT: three parts, the first a base64 JSON object. A registered
/// token may also match.
pub(crate) fn is_jwt(token: &str) -> bool {
    let dots = || token.bytes().filter(|byte| *byte == b'.').count();
    token.len() <= SIZE_MAX && token.starts_with("ey") && dots() == 2
}

/// A token to verify, and the client that presented it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenCheck {
    pub conn: ConnId,
    pub uid: Name,
    pub device_flag: u8,
    pub token: Name,
}

/// The permissions granted by a valid token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The device level.
    pub level: u8,
    /// The session's expiry in Unix ms.
    pub until_ms: i64,
}

/// The reason that a JWT was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// Not a JWT, or it has an unsupported critical header.
    Form,
    /// No key matches its `kid` and algorithm.
    Key,
    /// The signature is invalid.
    Signature,
    /// Expired or not yet valid.
    Time,
    /// Wrong issuer or audience.
    Issuer,
    /// A required claim is missing or has the wrong type.
    Claims,
    /// Issued for another user or device flag.
    User,
    /// Verification is unavailable: no keys are loaded yet, or the queue is full.
    Unchecked,
}

impl TokenError {
    /// All errors in declaration order.
    pub const ALL: [Self; 8] = [
        Self::Form,
        Self::Key,
        Self::Signature,
        Self::Time,
        Self::Issuer,
        Self::Claims,
        Self::User,
        Self::Unchecked,
    ];

    /// The metric label value.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Form => "form",
            Self::Key => "key",
            Self::Signature => "signature",
            Self::Time => "time",
            Self::Issuer => "issuer",
            Self::Claims => "claims",
            Self::User => "user",
            Self::Unchecked => "unchecked",
        }
    }

    /// A description for the log.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Form => "malformed JWT",
            Self::Key => "no key matches the JWT's kid and algorithm",
            Self::Signature => "invalid JWT signature",
            Self::Time => "JWT has expired or is not yet valid",
            Self::Issuer => "JWT does not match clientJwt.issuer or clientJwt.audience",
            Self::Claims => "JWT claim is missing or has the wrong type (see clientJwt)",
            Self::User => "JWT was issued for another user or device flag",
            Self::Unchecked => "JWT verification unavailable: keys not loaded or queue full",
        }
    }
}

/// Rejection counts by error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenErrorCounts([u64; TokenError::ALL.len()]);

impl TokenErrorCounts {
    pub(crate) fn increment(&mut self, error: TokenError) {
        if let Some(count) = self.0.get_mut(error as usize) {
            *count += 1;
        }
    }

    #[must_use]
    pub fn get(&self, error: TokenError) -> u64 {
        self.0.get(error as usize).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jwt_is_detected_by_shape() {
        assert!(is_jwt("eyJhbGciOiJIUzI1NiJ9.e30.c2ln"));
        for other in ["", "secret-ann", "a.b.c", "eyJ", "eyJ.e30", "eyJ.e30.c.d"] {
            assert!(!is_jwt(other), "{other}");
        }
        assert!(!is_jwt(&format!("eyJ.{}.c", "a".repeat(SIZE_MAX))));
    }

    #[test]
    fn errors_are_counted_separately() {
        let mut counts = TokenErrorCounts::default();
        TokenError::ALL.iter().for_each(|error| counts.increment(*error));
        counts.increment(TokenError::Key);
        assert_eq!(TokenError::ALL.map(|error| counts.get(error)), [1, 2, 1, 1, 1, 1, 1, 1]);
    }
}
