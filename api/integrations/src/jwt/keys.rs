//! Verification keys for client JWTs, from PEM or a JWKS. Each key's type determines its algorithm;
//! the token header is used only to select a key.

#![expect(clippy::wildcard_enum_match_arm, reason = "the library's enums may gain variants")]

use jindou_core::model::jwt::TokenError;
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, Validation, decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::claims::LEEWAY_S;

/// Further keys are ignored.
const COUNT_MAX: usize = 100;
/// Keys to try for a token without a key ID.
const TRY_COUNT_MAX: usize = 4;
/// Minimum key sizes in bytes, from RFC 7518.
const RSA_SIZE_MIN: usize = 256;
const SECRET_SIZE_MIN: usize = 32;
/// An uncompressed point of P-256.
const P256_SIZE: usize = 65;

/// The required issuer and audience.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpectedClaims {
    pub(super) issuer: Option<String>,
    pub(super) audience: Option<String>,
}

/// A failure to parse a key set.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeysError {
    #[error("neither public keys in PEM form nor a JWKS")]
    InvalidFormat,
    #[error("no usable key: {0}")]
    NoUsableKey(&'static str),
}

struct Key {
    kid: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
    rules: Validation,
}

/// The trusted keys.
pub(super) struct KeySet(Vec<Key>);

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a key set. Symmetric keys are accepted only from a private source.
    pub(super) fn parse(
        text: &[u8],
        expected_claims: &ExpectedClaims,
        is_private: bool,
    ) -> Result<Self, KeysError> {
        let text = std::str::from_utf8(text).map_err(|_| KeysError::InvalidFormat)?;
        let keys: Vec<_> = if text.contains("-----BEGIN ") {
            blocks(text).map(parse_pem).take(COUNT_MAX).collect()
        } else {
            let set: Jwks = serde_json::from_str(text).map_err(|_| KeysError::InvalidFormat)?;
            set.keys.iter().take(COUNT_MAX).map(|key| parse_jwk(key, is_private)).collect()
        };
        let (mut good, mut reason) = (Vec::new(), "the key set is empty");
        for key in keys {
            match key {
                Ok((kid, algorithm, key)) => {
                    good.push(Key {
                        kid,
                        algorithm,
                        key,
                        rules: rules(algorithm, expected_claims),
                    });
                }
                // A set may contain keys for other services.
                Err(error) => reason = error,
            }
        }
        if good.is_empty() { Err(KeysError::NoUsableKey(reason)) } else { Ok(Self(good)) }
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Verifies a token's signature and returns its claims.
    pub(super) fn verify(&self, token: &str) -> Result<Map<String, Value>, TokenError> {
        // `none` and other unknown algorithms fail to parse.
        let header = decode_header(token).map_err(|_| TokenError::Form)?;
        let may_be = |key: &&Key| {
            let is_meant = match (&key.kid, &header.kid) {
                (Some(name), Some(kid)) => name == kid,
                (None, _) | (_, None) => true,
            };
            is_meant && key.algorithm == header.alg
        };
        // If the key ID is known, an algorithm mismatch is final: reloading would not help.
        let is_known = self.0.iter().any(|key| key.kid.is_some() && key.kid == header.kid);
        let mut fault = if is_known { TokenError::Signature } else { TokenError::Key };
        for key in self.0.iter().filter(may_be).take(TRY_COUNT_MAX) {
            fault = match decode::<Map<String, Value>>(token, &key.key, &key.rules) {
                Ok(token) => return Ok(token.claims),
                Err(error) => map_error(error.kind()),
            };
            if fault != TokenError::Signature {
                break;
            }
        }
        Err(fault)
    }
}

fn map_error(error: &ErrorKind) -> TokenError {
    match error {
        ErrorKind::InvalidSignature => TokenError::Signature,
        ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature => TokenError::Time,
        ErrorKind::InvalidIssuer
        | ErrorKind::InvalidAudience
        | ErrorKind::InvalidClaimFormat(_)
        | ErrorKind::MissingRequiredClaim(_) => TokenError::Issuer,
        _ => TokenError::Form,
    }
}

/// The checks besides the signature. Expiry is checked later, because its claim name is
/// configurable.
fn rules(algorithm: Algorithm, expected_claims: &ExpectedClaims) -> Validation {
    let mut rules = Validation::new(algorithm);
    rules.leeway = LEEWAY_S;
    rules.validate_exp = false;
    rules.validate_nbf = true;
    let ExpectedClaims { issuer, audience } = expected_claims;
    issuer.iter().for_each(|issuer| rules.set_issuer(&[issuer]));
    audience.iter().for_each(|audience| rules.set_audience(&[audience]));
    let required = [("iss", issuer), ("aud", audience)];
    let required: Vec<_> =
        required.iter().filter(|(_, set)| set.is_some()).map(|(name, _)| name).collect();
    rules.set_required_spec_claims(&required);
    rules
}

/// A key with its ID and algorithm, or the reason why it is unusable.
type ParsedKey = Result<(Option<String>, Algorithm, DecodingKey), &'static str>;

/// The blocks of a PEM text.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("-----BEGIN ").map(|(start, _)| {
        let rest = text.get(start..).unwrap_or_default();
        let end = rest
            .find("-----END ")
            .and_then(|end| rest.get(end..)?.find('\n').map(|line| end + line));
        rest.get(..end.unwrap_or(rest.len())).unwrap_or_default()
    })
}

fn parse_pem(block: &str) -> ParsedKey {
    if block.lines().next().is_some_and(|line| line.contains("PRIVATE")) {
        return Err("expected a public key, found a private key");
    }
    let block = block.as_bytes();
    let rsa = DecodingKey::from_rsa_pem(block).map(|key| (Algorithm::RS256, key));
    let found = rsa
        .or_else(|_| DecodingKey::from_ec_pem(block).map(|key| (Algorithm::ES256, key)))
        .or_else(|_| DecodingKey::from_ed_pem(block).map(|key| (Algorithm::EdDSA, key)));
    let (algorithm, key) = found.map_err(|_| "not an RSA, P-256 or Ed25519 public key")?;
    ensure_size(algorithm, &key)?;
    Ok((None, algorithm, key))
}

fn parse_jwk(key: &Value, is_private: bool) -> ParsedKey {
    let jwk = Jwk::deserialize(key).map_err(|_| "malformed JWK")?;
    let (algorithm, key_algorithm) = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => (Algorithm::RS256, KeyAlgorithm::RS256),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            (Algorithm::ES256, KeyAlgorithm::ES256)
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            (Algorithm::EdDSA, KeyAlgorithm::EdDSA)
        }
        AlgorithmParameters::OctetKey(_) if is_private => (Algorithm::HS256, KeyAlgorithm::HS256),
        AlgorithmParameters::OctetKey(_) => return Err("a secret must come from a file"),
        _ => return Err("the key type must be RSA, P-256, Ed25519 or oct"),
    };
    let common = &jwk.common;
    let is_to_verify = common
        .public_key_use
        .as_ref()
        .is_none_or(|of| *of == PublicKeyUse::Signature)
        && common.key_operations.as_ref().is_none_or(|all| all.contains(&KeyOperations::Verify));
    if !is_to_verify || common.key_algorithm.is_some_and(|algorithm| algorithm != key_algorithm) {
        return Err("not a verification key for RS256, ES256, EdDSA or HS256");
    }
    let key = DecodingKey::from_jwk(&jwk).map_err(|_| "malformed JWK")?;
    ensure_size(algorithm, &key)?;
    Ok((jwk.common.key_id, algorithm, key))
}

fn ensure_size(algorithm: Algorithm, key: &DecodingKey) -> Result<(), &'static str> {
    let size = match key.kind() {
        DecodingKeyKind::SecretOrDer(key) => key.len(),
        DecodingKeyKind::RsaModulusExponent { n, .. } => n.len(),
    };
    match algorithm {
        Algorithm::RS256 if size < RSA_SIZE_MIN => Err("RSA requires at least 2048 bits"),
        Algorithm::HS256 if size < SECRET_SIZE_MIN => {
            Err("HS256 requires a secret of at least 32 bytes")
        }
        Algorithm::ES256 if size != P256_SIZE => Err("only P-256 is supported for ECDSA"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair};
    use serde_json::json;

    use super::*;

    /// An RSA key of 2048 bits and a token, both made by openssl.
    const RSA: &str = "-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAwmA4UwQ2TnJ9oa1e1EJI
Z5h4XFmmZk7sdVuagiaoOAulxa6EItBqFfg6Y6+qxzRS9F0xxDh78nNfIecTPYTm
T2Wga0vnaIrDFfk/eDquaD/o0GRdlStN+kvH4ST0N1tiO5slw5QbXIiLj1VQsp60
OMrNmr+rKlsYmv0bDdfSw2FkILtZsRJAKmmf2Wlho7MPm0GHtk7Gmn9zaZZb3Tbj
HgiE0RP99kXXdeedNfsql2m6Cix0My6w3OBpH4l5K+f9f8zWkdLDLNjp5MWTSb1h
7JF1vOgPpgVrsd7n7wsRjguercCfjuWjWhOpGj+/vNZSQwVVxQzQiPSmxTDjYSeM
BQIDAQAB
-----END PUBLIC KEY-----
";
    const RSA_MODULUS: &str = "wmA4UwQ2TnJ9oa1e1EJIZ5h4XFmmZk7sdVuagiaoOAulxa6EItBqFfg6Y6-qxzRS9F0xxDh78nNfIecTPYTmT2Wga0vnaIrDFfk_eDquaD_o0GRdlStN-kvH4ST0N1tiO5slw5QbXIiLj1VQsp60OMrNmr-rKlsYmv0bDdfSw2FkILtZsRJAKmmf2Wlho7MPm0GHtk7Gmn9zaZZb3TbjHgiE0RP99kXXdeedNfsql2m6Cix0My6w3OBpH4l5K-f9f8zWkdLDLNjp5MWTSb1h7JF1vOgPpgVrsd7n7wsRjguercCfjuWjWhOpGj-_vNZSQwVVxQzQiPSmxTDjYSeMBQ";
    const BY_RSA: &str = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhbm4iLCJleHAiOjIwMDAwMDAwMDB9.XnTy7ZMhJz196ebaXKoGV7c0B9h3uXGafmUiBJ5CoSPXheQuJUL4Zf_bu4jErir5zypZFFiMemHU3QTdIH8SW4iGgxYx_Bwy5SAaUaxSr1Q28KmuViNCRdUU_q0Xwq6lkPIP9d75UqvR47m8QgcbqoNnpC_gOcE2TxqHlyoKrjL7WGss_13l1KmF8Zd_4PG-ibJjmyOR8cKzTO7mKUczzJSiV-jtLQm44qKbkFuVmB4Em6NwcOXHj76C3NGEMH6ty7elLx-OvvzfyGYe2kKEkulonpUn5AQaYwRnwby4PS9s1K12PWU6wMV_G3zYztmkdaSrNFgi76XpYSjIX95p-w";
    const SHORT_RSA: &str = "-----BEGIN PUBLIC KEY-----
MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDWBWr7mxi72+wdUsPmvkyL5sbX
U9sFNAUv6GEUOK7uCm+/BhDh19ZQ4gNvY9dawRfoLiEKTgsyeV3+F1HUXiL0kJ18
yXv+ucabZjDOW2eq63JcsV+t72BKHOuxkI2S5SmmO1aJ3Sx1RrFuetCa9TVnPLrw
1bPdmVNZppzrqWC9UQIDAQAB
-----END PUBLIC KEY-----
";

    fn read(text: &str) -> Result<KeySet, KeysError> {
        jindou_api::install_jwt_provider();
        KeySet::parse(text.as_bytes(), &ExpectedClaims::default(), true)
    }

    fn base64url(bytes: impl AsRef<[u8]>) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Builds a token from a header, claims and a signing function.
    fn token(head: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
        let signed = format!("{}.{}", base64url(head.to_string()), base64url(claims.to_string()));
        let signature = base64url(sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    #[test]
    fn verifies_with_each_pem_key_type() {
        let [p256, ed25519] = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519]
            .map(|kind| rcgen::KeyPair::generate_for(kind).unwrap());
        let text = format!("{RSA}{}{}", p256.public_key_pem(), ed25519.public_key_pem());
        let keys = read(&text).unwrap();
        assert_eq!(keys.count(), 3);
        let by_p256 = |text: &[u8]| {
            let rng = ring::rand::SystemRandom::new();
            let pair = &p256.serialize_der();
            let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pair, &rng);
            pair.unwrap().sign(&rng, text).unwrap().as_ref().to_vec()
        };
        let by_ed25519 = |text: &[u8]| {
            let pair = Ed25519KeyPair::from_pkcs8(&ed25519.serialize_der()).unwrap();
            pair.sign(text).as_ref().to_vec()
        };
        let claims = json!({"sub": "ann"});
        for token in [
            BY_RSA.to_owned(),
            token(&json!({"alg": "ES256"}), &claims, by_p256),
            token(&json!({"alg": "EdDSA", "kid": "any"}), &claims, by_ed25519),
        ] {
            assert_eq!(keys.verify(&token).unwrap()["sub"], "ann");
            let corrupted = token.replace(".ey", ".eyJ4IjowLC");
            assert!(keys.verify(&corrupted).is_err());
        }
    }

    #[test]
    fn jwks_selects_key_by_id() {
        let rsa = json!({"kty": "RSA", "kid": "a", "n": RSA_MODULUS, "e": "AQAB", "alg": "RS256"});
        let strange = json!({"kty": "EC", "kid": "b", "crv": "secp256k1", "x": "AA", "y": "AA"});
        let keys = read(&json!({"keys": [strange, 7, rsa]}).to_string()).unwrap();
        assert_eq!(keys.count(), 1);
        assert_eq!(keys.verify(BY_RSA).unwrap()["sub"], "ann");
        let unsigned = |head: Value| token(&head, &json!({"sub": "ann"}), |_| vec![1; 256]);
        for (head, error) in [
            (json!({"alg": "RS256", "kid": "a"}), TokenError::Signature),
            (json!({"alg": "RS256", "kid": "b"}), TokenError::Key),
            // Algorithm confusion: the public key must never be used as an HMAC secret.
            (json!({"alg": "HS256", "kid": "a"}), TokenError::Signature),
            (json!({"alg": "HS256"}), TokenError::Key),
            (json!({"alg": "none", "kid": "a"}), TokenError::Form),
            (json!({"alg": "RS256", "kid": "a", "crit": ["x"]}), TokenError::Form),
        ] {
            assert_eq!(keys.verify(&unsigned(head.clone())), Err(error), "{head}");
        }
        for text in ["", "a", "a.b", "..", "eyJ.e30.", "a.b.c.d"] {
            assert_eq!(keys.verify(text), Err(TokenError::Form), "{text:?}");
        }
    }

    #[test]
    fn reports_unusable_keys() {
        let error = |text: &str| read(text).err().unwrap().to_string();
        let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let secret = |size: usize| {
            json!({"keys": [{"kty": "oct", "k": base64url(vec![7; size])}]}).to_string()
        };
        for (text, reason) in [
            ("hello", "neither public keys in PEM form nor a JWKS"),
            (r#"{"keys": []}"#, "the key set is empty"),
            (SHORT_RSA, "2048 bits"),
            (&p384.public_key_pem(), "only P-256"),
            (&p384.serialize_pem(), "private key"),
            (&secret(31), "32 bytes"),
        ] {
            assert!(error(text).contains(reason), "{}", error(text));
        }
        assert_eq!(read(&secret(32)).unwrap().count(), 1);
        // A secret served at a URL would let any reader forge tokens.
        let fetched = KeySet::parse(secret(32).as_bytes(), &ExpectedClaims::default(), false);
        assert!(fetched.err().unwrap().to_string().contains("from a file"));
    }

    #[test]
    fn rejects_wrong_issuer_or_audience() {
        jindou_api::install_jwt_provider();
        let secret = [7; 32];
        let set = json!({"keys": [{"kty": "oct", "k": base64url(secret)}]}).to_string();
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret);
        let outcome = |issuer: Option<&str>, audience: Option<&str>, claims: Value| {
            let [issuer, audience] = [issuer, audience].map(|text| text.map(str::to_owned));
            let expected_claims = ExpectedClaims { issuer, audience };
            let keys = KeySet::parse(set.as_bytes(), &expected_claims, true).unwrap();
            let sign = |text: &[u8]| ring::hmac::sign(&key, text).as_ref().to_vec();
            keys.verify(&token(&json!({"alg": "HS256"}), &claims, sign)).err()
        };
        let error = Some(TokenError::Issuer);
        assert_eq!(outcome(None, None, json!({"iss": "a"})), None);
        assert_eq!(outcome(Some("a"), None, json!({"iss": "a"})), None);
        assert_eq!(outcome(Some("a"), None, json!({"iss": "b"})), error);
        assert_eq!(outcome(Some("a"), None, json!({})), error);
        assert_eq!(outcome(None, Some("chat"), json!({"aud": ["shop", "chat"]})), None);
        assert_eq!(outcome(None, Some("chat"), json!({"aud": "shop"})), error);
        assert_eq!(outcome(None, Some("chat"), json!({})), error);
        assert_eq!(outcome(None, None, json!({"aud": "shop"})), error);
        assert_eq!(outcome(None, None, json!({"nbf": 9e9})), Some(TokenError::Time));
    }
}
