//! Client JWT settings.

use std::path::PathBuf;

/// Validation rules for client JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    /// Source of the verification keys.
    pub keys: KeySource,
    /// Required issuer; `None` accepts any.
    pub issuer: Option<String>,
    /// Accepted audiences; if empty, only tokens without one are accepted.
    pub audiences: Vec<String>,
    pub claims: ClaimNames,
}

/// The location of the verification keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// PEM, or a JWKS.
    File(PathBuf),
    /// The URL of a JWKS.
    Address(String),
}

/// The names of the claims that describe a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimNames {
    pub uid: String,
    pub device_flag: String,
    pub device_level: String,
    pub expiry: String,
}
