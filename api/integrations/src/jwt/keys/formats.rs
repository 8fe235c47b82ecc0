//! Reads keys from JWKs and PEM, tolerating the ways in which providers deviate from RFC 7517.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use serde_json::Value;

use super::KeysError;
use crate::jwt::token::{algorithm, key_id};

const PEM_BEGIN: &str = "-----BEGIN ";
const MALFORMED: &str = "malformed JWK";
const UNSUPPORTED: &str = "not an RSA, P-256, P-384 or Ed25519 public key";

/// A value, or the reason why its key is unusable.
type Usable<T> = Result<T, &'static str>;
/// A key and the algorithms that it may verify.
type ParsedKey = Usable<(DecodingKey, Vec<Algorithm>)>;

/// Returns each key with its ID. Only an explicit `{"keys":[]}` gives an empty result, so that an
/// error page or a truncated file revokes nothing.
pub(super) fn parse(
    text: &str,
    allows_secrets: bool,
) -> Result<Vec<(Option<String>, ParsedKey)>, KeysError> {
    let jwk = |key: &Value| (key.get("kid").and_then(key_id), parse_jwk(key, allows_secrets));
    // JSON comes first, because it may embed PEM.
    let keys: Vec<_> = match serde_json::from_str::<Value>(text) {
        Ok(json) if json.get("kty").is_some() => vec![jwk(&json)],
        Ok(Value::Array(keys)) => {
            keys.iter().filter(|key| key.get("kty").is_some()).map(jwk).collect()
        }
        Ok(Value::Object(members)) => {
            if let Some(Value::Array(keys)) = members.get("keys") {
                return Ok(keys.iter().map(jwk).collect());
            }
            if members.contains_key("jwks_uri") {
                return Err(KeysError::Discovery);
            }
            // Certificates by key ID, as Firebase publishes them.
            let certificate =
                |(kid, pem): (String, Value)| Some((Some(kid), pem_keys(pem.as_str()?).next()?));
            members.into_iter().filter_map(certificate).collect()
        }
        Err(error) if text.trim_start().starts_with(['{', '[']) => {
            return Err(KeysError::Json(error.to_string()));
        }
        _ => pem_keys(text).map(|key| (None, key)).collect(),
    };
    if keys.is_empty() { Err(KeysError::InvalidFormat) } else { Ok(keys) }
}

fn pem_keys(text: &str) -> impl Iterator<Item = ParsedKey> {
    text.split(PEM_BEGIN).skip(1).map(|block| {
        let mut parts = block.split("-----");
        let (label, body) = parts.next().zip(parts.next()).ok_or("malformed PEM")?;
        with_algorithms(pem_key(label, body)?)
    })
}

fn pem_key(label: &str, body: &str) -> Usable<DecodingKey> {
    if label.contains("PRIVATE") {
        return Err("expected a public key, found a private key");
    }
    // Keys copied from JSON or YAML have escaped line breaks or indentation.
    let body: String = body.replace("\\n", "").split_whitespace().collect();
    let pem = format!("{PEM_BEGIN}{label}-----\n{body}\n-----END {label}-----\n").into_bytes();
    DecodingKey::from_rsa_pem(&pem)
        .or_else(|_| DecodingKey::from_ec_pem(&pem))
        .or_else(|_| DecodingKey::from_ed_pem(&pem))
        .map_err(|_| UNSUPPORTED)
}

fn parse_jwk(jwk: &Value, allows_secrets: bool) -> ParsedKey {
    let operations = jwk.get("key_ops").and_then(Value::as_array).filter(|all| !all.is_empty());
    if member(jwk, "use").is_some_and(|usage| usage != "sig")
        || operations.is_some_and(|all| all.iter().all(|operation| operation != "verify"))
    {
        return Err("use or key_ops does not allow verification");
    }
    let (key, mut algorithms) = with_algorithms(jwk_key(jwk, allows_secrets)?)?;
    if let Some(declared) = member(jwk, "alg").map(algorithm) {
        algorithms.retain(|algorithm| Some(*algorithm) == declared);
    }
    if algorithms.is_empty() {
        return Err("alg is not a supported signature algorithm for this key type");
    }
    Ok((key, algorithms))
}

fn jwk_key(jwk: &Value, allows_secrets: bool) -> Usable<DecodingKey> {
    if member(jwk, "n").or_else(|| member(jwk, "x")).is_none()
        && let Some(certificate) = jwk.pointer("/x5c/0").and_then(Value::as_str)
    {
        return pem_key("CERTIFICATE", certificate);
    }
    match (member(jwk, "kty").ok_or(MALFORMED)?, member(jwk, "crv")) {
        ("RSA", _) => {
            Ok(DecodingKey::from_rsa_raw_components(&integer(jwk, "n")?, &integer(jwk, "e")?))
        }
        ("EC", Some("P-256")) => curve_point(jwk, 32),
        ("EC", Some("P-384")) => curve_point(jwk, 48),
        ("OKP", Some("Ed25519")) => Ok(DecodingKey::from_ed_der(&bytes(jwk, "x")?)),
        ("oct", _) if allows_secrets => {
            DecodingKey::from_secret(&bytes(jwk, "k")?).map_err(|_| MALFORMED)
        }
        ("oct", _) => Err("a secret must come from a file"),
        _ => Err(UNSUPPORTED),
    }
}

/// Builds an uncompressed SEC 1 point from coordinates of up to `size` bytes.
fn curve_point(jwk: &Value, size: usize) -> Usable<DecodingKey> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = integer(jwk, name)?;
        let padding = size.checked_sub(coordinate.len()).ok_or(MALFORMED)?;
        point.extend(std::iter::repeat_n(0, padding).chain(coordinate));
    }
    Ok(DecodingKey::from_ec_der(&point))
}

/// A string member. Serializers write unset members as null or as an empty string.
fn member<'a>(jwk: &'a Value, name: &str) -> Option<&'a str> {
    jwk.get(name)?.as_str().filter(|text| !text.is_empty())
}

/// Decodes either base64 alphabet, with or without padding and line breaks.
fn bytes(jwk: &Value, name: &str) -> Usable<Vec<u8>> {
    let text: String = member(jwk, name).ok_or(MALFORMED)?.split_whitespace().collect();
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| MALFORMED)
}

/// A big-endian integer without leading zeros, which Java adds as a sign byte.
fn integer(jwk: &Value, name: &str) -> Usable<Vec<u8>> {
    Ok(bytes(jwk, name)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Derives the permitted algorithms from a key's type and its size in bytes.
fn with_algorithms(key: DecodingKey) -> ParsedKey {
    let size = match key.kind() {
        DecodingKeyKind::SecretOrDer(key) => key.len(),
        DecodingKeyKind::RsaModulusExponent { n, .. } => n.len(),
    };
    let algorithms = match (key.family(), size) {
        // The upper limit includes the DER framing.
        (AlgorithmFamily::Rsa, ..256 | 1_042..) => {
            return Err("RSA requires at least 2048 bits and at most 8192");
        }
        (AlgorithmFamily::Hmac, ..32) => return Err("a secret requires at least 32 bytes"),
        (AlgorithmFamily::Rsa | AlgorithmFamily::Hmac, _) => key.family().algorithms().to_vec(),
        (AlgorithmFamily::Ec, 65) => vec![Algorithm::ES256],
        (AlgorithmFamily::Ec, 97) => vec![Algorithm::ES384],
        (AlgorithmFamily::Ed, 32) => vec![Algorithm::EdDSA],
        (AlgorithmFamily::Ec | AlgorithmFamily::Ed, _) => return Err(UNSUPPORTED),
    };
    Ok((key, algorithms))
}
