//! Splits a JWT and reads its header. `jsonwebtoken::decode` rejects headers that providers issue,
//! such as a numeric `kid` or the algorithm `Ed25519`, and reports them all as invalid JSON.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_core::model::jwt::TokenError;
use jsonwebtoken::Algorithm;
use serde_json::{Map, Value};

/// An unverified token.
pub(super) struct Token<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) kid: Option<String>,
    /// The bytes that the signature covers.
    pub(super) signed: &'a [u8],
    pub(super) signature: &'a str,
    payload: &'a str,
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, TokenError> {
        let (signed, signature) = text.rsplit_once('.').ok_or(TokenError::Form)?;
        let (header, payload) = signed.split_once('.').ok_or(TokenError::Form)?;
        let header = decode_object(header)?;
        if header.get("crit").is_some_and(|names| !names.is_null()) {
            return Err(TokenError::CriticalHeader);
        }
        let name = header.get("alg").and_then(Value::as_str).ok_or(TokenError::Form)?;
        Ok(Self {
            algorithm: algorithm(name).ok_or(TokenError::UnsupportedAlgorithm)?,
            kid: header.get("kid").and_then(key_id),
            signed: signed.as_bytes(),
            signature: signature.trim_end_matches('='),
            payload,
        })
    }

    pub(super) fn claims(&self) -> Result<Map<String, Value>, TokenError> {
        decode_object(self.payload)
    }
}

fn decode_object(part: &str) -> Result<Map<String, Value>, TokenError> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part.trim_end_matches('='));
    json.ok().and_then(|json| serde_json::from_slice(&json).ok()).ok_or(TokenError::Form)
}

/// Parses the `alg` of a token or key; `None` for `none` and other unsupported names.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    match name {
        "Ed25519" => Some(Algorithm::EdDSA),
        // Java's name.
        "SHA256withRSA" => Some(Algorithm::RS256),
        _ => name.parse().ok(),
    }
}

/// Parses the `kid` of a token or key.
pub(super) fn key_id(value: &Value) -> Option<String> {
    let text = value.as_str().filter(|kid| !kid.is_empty()).map(str::to_owned);
    text.or_else(|| value.as_number().map(ToString::to_string))
}
