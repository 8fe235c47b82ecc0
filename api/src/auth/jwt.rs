//! Manager login tokens: JWTs, with HS256 only (RFC 7519, RFC 7515).

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use jindou_core::util::units::is_subsecond_time;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Validation, errors::ErrorKind};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::crypto_provider::install_jwt_provider;

/// The maximum token size in bytes.
const SIZE_MAX: usize = 4096;

/// The claims of a login token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// The issuer; not validated.
    #[serde(default)]
    pub(super) iss: String,
    /// The expiry time in Unix seconds.
    pub(super) exp: i64,
    /// The issue time in Unix seconds; not validated, because node clocks differ.
    #[serde(default)]
    pub(super) iat: i64,
    #[serde(default)]
    pub(super) username: String,
    /// The [`password_fingerprint`] at login; empty if the signer did not know the password.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) pwd: String,
    /// Distinguishes tokens issued in the same second.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) jti: String,
}

/// Parsed separately, because `jsonwebtoken` reports unknown algorithms, malformed headers and
/// invalid claims with the same error.
#[derive(Deserialize)]
struct Header {
    alg: String,
}

/// A token verification error. Reveals nothing about the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JwtError {
    /// Not three parts of base64url, or too long.
    #[error("the token is malformed")]
    Malformed,
    /// Any algorithm but HS256, including `none`.
    #[error("the token is not signed with HS256")]
    Algorithm,
    /// Signed with another key, or tampered with.
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token is expired")]
    Expired,
    /// The username or expiry is missing.
    #[error("Invalid jwt token")]
    Claims,
}

fn mac(key: &[u8], text: &str) -> Option<Hmac<Sha256>> {
    // A key of any length is fine.
    let mut mac = Hmac::<Sha256>::new_from_slice(key).ok()?;
    mac.update(text.as_bytes());
    Some(mac)
}

/// A keyed hash that detects password changes and reveals nothing without the key.
pub(super) fn password_fingerprint(key: &[u8], name: &str, password: &[u8]) -> Option<String> {
    // Domain separation: a token's signing input never contains a zero byte.
    let mac = mac(key, name)?.chain_update([0]).chain_update(password);
    Some(URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

/// A token with these claims.
pub(super) fn sign(claims: &Claims, key: &[u8]) -> Option<String> {
    install_jwt_provider();
    let header = jsonwebtoken::Header::new(Algorithm::HS256);
    jsonwebtoken::encode(&header, claims, &EncodingKey::from_secret(key).ok()?).ok()
}

/// Returns the claims of an unexpired token signed with `key`. The signature is compared in
/// constant time before any claim is trusted.
pub(super) fn verify(token: &str, key: &[u8], now_s: i64) -> Result<Claims, JwtError> {
    if token.len() > SIZE_MAX {
        return Err(JwtError::Malformed);
    }
    let header = token.rsplitn(3, '.').nth(2).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    let header: Header =
        header.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(JwtError::Malformed)?;
    if header.alg != "HS256" {
        return Err(JwtError::Algorithm);
    }
    install_jwt_provider();
    let mut validation = Validation::new(Algorithm::HS256);
    // Expiry is checked below, against the node's clock and without leeway.
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    let key = DecodingKey::from_secret(key).map_err(|_| JwtError::Signature)?;
    let claims: Claims =
        match jsonwebtoken::decode(token, &key, &validation).map_err(|error| error.into_kind()) {
            Ok(token) => token.claims,
            Err(ErrorKind::InvalidSignature) => return Err(JwtError::Signature),
            Err(ErrorKind::Json(_)) => return Err(JwtError::Claims),
            Err(_) => return Err(JwtError::Malformed),
        };
    if claims.exp <= now_s {
        return Err(JwtError::Expired);
    }
    if claims.username.is_empty() || is_subsecond_time(claims.exp.unsigned_abs()) {
        return Err(JwtError::Claims);
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn claims() -> Claims {
        let (iss, username) = ("us".to_owned(), "guest".to_owned());
        Claims { iss, exp: 200, iat: 100, username, pwd: String::new(), jti: "1".to_owned() }
    }

    fn forged(header: &str, claims: &str, key: &[u8]) -> String {
        let signed =
            format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = mac(key, &signed).unwrap().finalize().into_bytes();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn token_is_valid_until_expiry() {
        let token = sign(&claims(), b"key").unwrap();
        assert_eq!(verify(&token, b"key", 199), Ok(claims()));
        assert_eq!(verify(&token, b"key", 200), Err(JwtError::Expired));
        assert_eq!(verify(&token, b"kez", 199), Err(JwtError::Signature));
    }

    #[test]
    fn tokens_of_earlier_releases_are_accepted() {
        let body = r#"{"iss":"us","exp":200,"iat":100,"username":"guest","jti":"1","aud":"x","nbf":99999999999}"#;
        let token = forged(r#"{"alg":"HS256","typ":"JWT"}"#, body, b"key");
        assert_eq!(verify(&token, b"key", 199), Ok(claims()));
    }

    /// The example of RFC 7515, appendix A.1, with its key: signed with a line break in the header.
    #[test]
    fn signature_matches_rfc_7515() {
        let key = URL_SAFE_NO_PAD
            .decode("AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow")
            .unwrap();
        let token = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
        assert_eq!(verify(token, &key, 0), Err(JwtError::Claims), "valid signature, no username");
        assert_eq!(verify(&token.replace("dBjf", "dBjg"), &key, 0), Err(JwtError::Signature));
    }

    #[test]
    fn tampering_is_detected() {
        let token = sign(&claims(), b"key").unwrap();
        for offset in 0..token.len() {
            for byte in *b"AB.=" {
                let mut bytes = token.clone().into_bytes();
                if std::mem::replace(bytes.get_mut(offset).unwrap(), byte) != byte {
                    let changed = String::from_utf8(bytes).unwrap();
                    assert!(verify(&changed, b"key", 150).is_err(), "{changed}");
                }
            }
            assert!(verify(token.get(..offset).unwrap(), b"key", 150).is_err());
        }
        assert!(verify(&format!("{token}x"), b"key", 150).is_err());
    }

    #[test]
    fn forgeries_are_rejected() {
        let good = r#"{"username":"guest","exp":200}"#;
        let hs256 = r#"{"alg":"HS256"}"#;
        assert!(verify(&forged(hs256, good, b"key"), b"key", 150).is_ok());
        for (header, body, error) in [
            (r#"{"alg":"none"}"#, good, JwtError::Algorithm),
            (r#"{"alg":"None"}"#, good, JwtError::Algorithm),
            (r#"{"alg":"hs256"}"#, good, JwtError::Algorithm),
            (r#"{"alg":"HS512"}"#, good, JwtError::Algorithm),
            (r#"{"alg":"RS256"}"#, good, JwtError::Algorithm),
            ("{}", good, JwtError::Malformed),
            ("x", good, JwtError::Malformed),
            (hs256, r#"{"username":"guest"}"#, JwtError::Claims),
            (hs256, r#"{"username":"guest","exp":"200"}"#, JwtError::Claims),
            (hs256, r#"{"username":"guest","exp":1e400}"#, JwtError::Claims),
            (hs256, r#"{"username":"guest","exp":1798000000000}"#, JwtError::Claims),
            (hs256, r#"{"username":"guest","exp":1798000000000000}"#, JwtError::Claims),
            (hs256, r#"{"exp":200}"#, JwtError::Claims),
            (hs256, r#"{"exp":200,"username":""}"#, JwtError::Claims),
            (hs256, "[]", JwtError::Claims),
            (hs256, r#"{"username":"guest","exp":-1}"#, JwtError::Expired),
        ] {
            let token = forged(header, body, b"key");
            assert_eq!(verify(&token, b"key", 150), Err(error), "{header} {body}");
        }
        let unsigned = forged(r#"{"alg":"none"}"#, good, b"");
        let unsigned = format!("{}.", unsigned.rsplit_once('.').unwrap().0);
        assert_eq!(verify(&unsigned, b"key", 150), Err(JwtError::Algorithm));
        let long = format!("{}.{}", "a".repeat(SIZE_MAX), forged(hs256, good, b"key"));
        for text in ["", ".", "..", "a.b", "a.b.c", "a.b.c.d", "é.é.é", "a..c", &long] {
            assert_eq!(verify(text, b"key", 150), Err(JwtError::Malformed), "{text}");
        }
    }
}
