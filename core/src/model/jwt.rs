//! Types for client JWT authentication. Signatures are verified outside the core
//! ([`crate::effect::Effect::CheckToken`]).

use crate::{
    model::id::{ConnId, Name, ShardId},
    request::RequestToken,
};

/// Whether a token looks like a JWT: three parts, the first a base64 JSON object. A registered
/// token may also match.
pub(crate) fn is_jwt(token: &str) -> bool {
    let dots = || token.bytes().filter(|byte| *byte == b'.').count();
    // `ew` is a brace followed by a line break.
    (token.starts_with("ey") || token.starts_with("ew")) && dots() == 2
}

/// A token to verify, and the client that presented it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenCheck {
    pub origin: TokenOrigin,
    pub uid: Name,
    pub device_flag: u8,
    /// Whether the token must name its device flag.
    pub requires_flag_claim: bool,
    pub token: Name,
}

/// What waits for a [`TokenCheck`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenOrigin {
    Connect(ConnId),
    /// A [`crate::request::Request::Authenticate`].
    Api(ShardId, RequestToken),
}

impl TokenOrigin {
    pub fn shard(self) -> ShardId {
        match self {
            Self::Connect(conn) => conn.shard(),
            Self::Api(shard, _) => shard,
        }
    }
}

/// The permissions granted by a valid token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The device level.
    pub level: u8,
    /// The session's expiry in Unix ms.
    pub until_ms: i64,
    /// `iat` in Unix ms; `None` if it is missing, invalid or in the future.
    pub issued_ms: Option<i64>,
}

/// The reason that a JWT was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    Form,
    TooLarge,
    CriticalHeader,
    UnsupportedAlgorithm,
    Key,
    AmbiguousKey,
    KeyAlgorithm,
    Signature,
    Expired,
    NotYetValid,
    Issuer,
    Audience,
    UnexpectedAudience,
    UidClaim,
    ExpiryClaim,
    NotBeforeClaim,
    DeviceClaim,
    NoDeviceClaim,
    InvalidUid,
    User,
    Device,
    Unchecked,
}

impl TokenError {
    pub(crate) const fn kind(self) -> TokenErrorKind {
        match self {
            Self::Form | Self::TooLarge | Self::CriticalHeader | Self::UnsupportedAlgorithm => {
                TokenErrorKind::Form
            }
            Self::Key | Self::AmbiguousKey => TokenErrorKind::Key,
            Self::KeyAlgorithm | Self::Signature => TokenErrorKind::Signature,
            Self::Expired | Self::NotYetValid => TokenErrorKind::Time,
            Self::Issuer | Self::Audience | Self::UnexpectedAudience => TokenErrorKind::Issuer,
            Self::UidClaim
            | Self::ExpiryClaim
            | Self::NotBeforeClaim
            | Self::DeviceClaim
            | Self::NoDeviceClaim => TokenErrorKind::Claims,
            Self::InvalidUid | Self::User | Self::Device => TokenErrorKind::User,
            Self::Unchecked => TokenErrorKind::Unchecked,
        }
    }

    /// A description for the log.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Form => "malformed JWT",
            Self::TooLarge => "JWT is larger than 32 KiB",
            Self::CriticalHeader => "JWT has an unsupported crit header",
            Self::UnsupportedAlgorithm => "JWT algorithm is not supported",
            Self::Key => "no usable key matches the JWT's kid and algorithm",
            Self::AmbiguousKey => "too many keys match the JWT; give keys and tokens a kid",
            Self::KeyAlgorithm => "JWT algorithm does not match the key that its kid names",
            Self::Signature => "invalid JWT signature",
            Self::Expired => "JWT has expired",
            Self::NotYetValid => "JWT is not yet valid (nbf)",
            Self::Issuer => "JWT iss is missing or differs from clientJwt.issuer",
            Self::Audience => "JWT aud is missing or not in clientJwt.audience",
            Self::UnexpectedAudience => "JWT has an aud, but clientJwt.audience is not set",
            Self::UidClaim => "JWT has no string or number in clientJwt.uidClaim",
            Self::ExpiryClaim => "JWT has no Unix time in clientJwt.expiryClaim",
            Self::NotBeforeClaim => "JWT nbf is not a Unix time",
            Self::DeviceClaim => "JWT device flag or level is not a valid number",
            Self::NoDeviceClaim => "JWT has no device flag, which clientApi.deviceFlags requires",
            Self::InvalidUid => "JWT uid contains @, # or &; choose another clientJwt.uidClaim",
            Self::User => "JWT was issued for another user",
            Self::Device => "JWT was issued for another device flag",
            Self::Unchecked => "JWT verification unavailable: keys failed to load or queue full",
        }
    }
}

/// The classes of [`TokenError`] that metrics distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenErrorKind {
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

impl TokenErrorKind {
    /// All kinds in declaration order.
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
}

/// Rejection counts by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenErrorCounts([u64; TokenErrorKind::ALL.len()]);

impl TokenErrorCounts {
    pub(crate) fn increment(&mut self, kind: TokenErrorKind) {
        if let Some(count) = self.0.get_mut(kind as usize) {
            *count += 1;
        }
    }

    #[must_use]
    pub fn get(&self, kind: TokenErrorKind) -> u64 {
        self.0.get(kind as usize).copied().unwrap_or(0)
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
        assert!(is_jwt("ewogImFsZyI6IkhTMjU2In0.e30.c2ln"));
    }

    #[test]
    fn errors_are_counted_separately() {
        let mut counts = TokenErrorCounts::default();
        TokenErrorKind::ALL.iter().for_each(|error| counts.increment(*error));
        counts.increment(TokenErrorKind::Key);
        assert_eq!(TokenErrorKind::ALL.map(|error| counts.get(error)), [1, 2, 1, 1, 1, 1, 1, 1]);
    }
}
