//! Settings for client authentication with JWTs (docs/develop/authentication.md#jwt).

use std::path::PathBuf;

use crate::config::{
    ConfigError, keys,
    parsing::{file_format::RawValue, reader::Reader},
    redact_url,
};

/// Validation rules for client JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientJwt {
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

impl Default for ClaimNames {
    fn default() -> Self {
        let [uid, device_flag, device_level, expiry] =
            [&keys::JWT_UID, &keys::JWT_FLAG, &keys::JWT_LEVEL, &keys::JWT_EXPIRY]
                .map(|key| key.default.clone());
        Self { uid, device_flag, device_level, expiry }
    }
}

impl ClientJwt {
    /// Returns `None` if only stored tokens are accepted.
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let claims = ClaimNames {
            uid: reader.string(&keys::JWT_UID),
            device_flag: reader.string(&keys::JWT_FLAG),
            device_level: reader.string(&keys::JWT_LEVEL),
            expiry: reader.string(&keys::JWT_EXPIRY),
        };
        let issuer = reader.optional_string(&keys::CLIENT_JWT_ISSUER);
        let audiences = audiences(reader);
        Some(Self { keys: source(reader)?, issuer, audiences, claims })
    }
}

/// An audience may contain spaces, so a single value is split only at commas.
fn audiences(reader: &mut Reader<'_>) -> Vec<String> {
    let key = &keys::CLIENT_JWT_AUDIENCE;
    if !reader.raw(key).is_some_and(|entry| matches!(entry.raw, RawValue::Scalar { .. })) {
        return reader.list(key);
    }
    let text = reader.string(key);
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

fn source(reader: &mut Reader<'_>) -> Option<KeySource> {
    let key = &keys::CLIENT_JWT_KEYS;
    let text = reader.optional_string(key)?;
    if !text.contains("://") {
        return reader.path(key).map(KeySource::File);
    }
    if !is_safe(&text) {
        let input = redact_url(&text);
        let reason = "keys must be fetched by https, or by http from localhost".to_owned();
        reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
            key: key.name,
            input,
            reason,
        });
    }
    Some(KeySource::Address(text))
}

/// Whether the URL is protected against key substitution in transit.
fn is_safe(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else {
        return false;
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let name = host.strip_prefix('[').map_or_else(
        || host.split(':').next().unwrap_or_default(),
        |v6| v6.split(']').next().unwrap_or_default(),
    );
    scheme.eq_ignore_ascii_case("https")
        || scheme.eq_ignore_ascii_case("http") && matches!(name, "127.0.0.1" | "::1" | "localhost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{config, config_error};

    #[test]
    fn keys_require_file_https_or_loopback() {
        let keys = |written: &str| {
            config(&format!("clientJwt: {{keys: '{written}'}}"), &[]).admission.client_jwt
        };
        let source = |written: &str| keys(written).map(|jwt| jwt.keys);
        assert_eq!(source(""), None);
        assert_eq!(source("~/jwks.json"), Some(KeySource::File("/home/u/jwks.json".into())));
        for url in [
            "https://id.example.com/jwks",
            "http://127.0.0.1:9/jwks",
            "http://[::1]:9/jwks",
            "http://localhost/jwks",
        ] {
            assert_eq!(source(url), Some(KeySource::Address(url.to_owned())));
        }
        for url in ["http://id.example.com/jwks", "http://127.0.0.1@id.example.com/", "ftp://a/b"] {
            let error = config_error(&format!("clientJwt: {{keys: '{url}'}}"), &[]);
            assert!(error.contains("clientJwt.keys") && error.contains("by https"), "{error}");
        }
    }

    #[test]
    fn audience_is_one_value_or_several() {
        let audiences = |written: &str| {
            let file = format!("clientJwt: {{keys: /a, audience: {written}}}");
            config(&file, &[]).admission.client_jwt.map(|jwt| jwt.audiences.join("|"))
        };
        for (written, expected) in [
            ("''", ""),
            ("My App", "My App"),
            ("'web, ios'", "web|ios"),
            ("[web, 'a,b']", "web|a,b"),
        ] {
            assert_eq!(audiences(written).as_deref(), Some(expected));
        }
    }
}
