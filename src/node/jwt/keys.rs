//! Verification keys for client JWTs, from PEM or a JWKS. Each key's type determines its algorithm;
//! the token header is used only to select a key.

#![expect(clippy::wildcard_enum_match_arm, reason = "the library's enums may gain variants")]

use jindou_core::token::TokenFault;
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
pub(super) struct Parties {
    pub(super) issuer: Option<String>,
    pub(super) audience: Option<String>,
}

/// A failure to parse a key set.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeysError {
    #[error("neither public keys in PEM form nor a JWKS")]
    Form,
    #[error("no usable key: {0}")]
    Useless(&'static str),
}

struct Key {
    name: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
    rules: Validation,
}

/// The trusted keys.
pub(super) struct Keys(Vec<Key>);

#[derive(Deserialize)]
struct Set {
    keys: Vec<Value>,
}

impl Keys {
    /// Parses a key set. Symmetric keys are accepted only from a private source.
    pub(super) fn read(
        text: &[u8],
        parties: &Parties,
        is_private: bool,
    ) -> Result<Self, KeysError> {
        let text = std::str::from_utf8(text).map_err(|_| KeysError::Form)?;
        let keys: Vec<_> = if text.contains("-----BEGIN ") {
            blocks(text).map(of_pem).take(COUNT_MAX).collect()
        } else {
            let set: Set = serde_json::from_str(text).map_err(|_| KeysError::Form)?;
            set.keys.iter().take(COUNT_MAX).map(|key| of_jwk(key, is_private)).collect()
        };
        let (mut good, mut why) = (Vec::new(), "the key set is empty");
        for key in keys {
            match key {
                Ok((name, algorithm, key)) => {
                    good.push(Key { name, algorithm, key, rules: rules(algorithm, parties) });
                }
                // A set may contain keys for other services.
                Err(fault) => why = fault,
            }
        }
        if good.is_empty() { Err(KeysError::Useless(why)) } else { Ok(Self(good)) }
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Verifies a token's signature and returns its claims.
    pub(super) fn claims_of(&self, token: &str) -> Result<Map<String, Value>, TokenFault> {
        // `none` and other unknown algorithms fail to parse.
        let header = decode_header(token).map_err(|_| TokenFault::Form)?;
        let may_be = |key: &&Key| {
            let is_meant = match (&key.name, &header.kid) {
                (Some(name), Some(kid)) => name == kid,
                (None, _) | (_, None) => true,
            };
            is_meant && key.algorithm == header.alg
        };
        // If the key ID is known, an algorithm mismatch is final: reloading would not help.
        let is_known = self.0.iter().any(|key| key.name.is_some() && key.name == header.kid);
        let mut fault = if is_known { TokenFault::Signature } else { TokenFault::Key };
        for key in self.0.iter().filter(may_be).take(TRY_COUNT_MAX) {
            fault = match decode::<Map<String, Value>>(token, &key.key, &key.rules) {
                Ok(token) => return Ok(token.claims),
                Err(error) => fault_of(error.kind()),
            };
            if fault != TokenFault::Signature {
                break;
            }
        }
        Err(fault)
    }
}

fn fault_of(error: &ErrorKind) -> TokenFault {
    match error {
        ErrorKind::InvalidSignature => TokenFault::Signature,
        ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature => TokenFault::Time,
        ErrorKind::InvalidIssuer
        | ErrorKind::InvalidAudience
        | ErrorKind::InvalidClaimFormat(_)
        | ErrorKind::MissingRequiredClaim(_) => TokenFault::Issuer,
        _ => TokenFault::Form,
    }
}

/// The checks besides the signature. Expiry is checked later, because its claim name is
/// configurable.
fn rules(algorithm: Algorithm, parties: &Parties) -> Validation {
    let mut rules = Validation::new(algorithm);
    rules.leeway = LEEWAY_S;
    rules.validate_exp = false;
    rules.validate_nbf = true;
    let Parties { issuer, audience } = parties;
    issuer.iter().for_each(|issuer| rules.set_issuer(&[issuer]));
    audience.iter().for_each(|audience| rules.set_audience(&[audience]));
    let wanted = [("iss", issuer), ("aud", audience)];
    let wanted: Vec<_> =
        wanted.iter().filter(|(_, set)| set.is_some()).map(|(name, _)| name).collect();
    rules.set_required_spec_claims(&wanted);
    rules
}

/// A key with its ID and algorithm, or the reason why it is unusable.
type Found = Result<(Option<String>, Algorithm, DecodingKey), &'static str>;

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

fn of_pem(block: &str) -> Found {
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

fn of_jwk(key: &Value, is_private: bool) -> Found {
    let jwk = Jwk::deserialize(key).map_err(|_| "malformed JWK")?;
    let (algorithm, told) = match &jwk.algorithm {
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
    if !is_to_verify || common.key_algorithm.is_some_and(|algorithm| algorithm != told) {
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

    fn read(text: &str) -> Result<Keys, KeysError> {
        super::super::ring::install();
        Keys::read(text.as_bytes(), &Parties::default(), true)
    }

    fn code(bytes: impl AsRef<[u8]>) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Builds a token from a header, claims and a signing function.
    fn token(head: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
        let signed = format!("{}.{}", code(head.to_string()), code(claims.to_string()));
        let signature = code(sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    #[test]
    fn each_kind_of_key_is_read_from_pem_and_verifies_what_it_has_signed() {
        let [p256, ed25519] = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519]
            .map(|kind| rcgen::KeyPair::generate_for(kind).unwrap());
        let text = format!("{RSA}{}{}", p256.public_key_pem(), ed25519.public_key_pem());
        let keys = read(&text).unwrap();
        assert_eq!(keys.count(), 3);
        let by_p256 = |text: &[u8]| {
            let dice = ring::rand::SystemRandom::new();
            let pair = &p256.serialize_der();
            let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pair, &dice);
            pair.unwrap().sign(&dice, text).unwrap().as_ref().to_vec()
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
            assert_eq!(keys.claims_of(&token).unwrap()["sub"], "ann");
            let damaged = token.replace(".ey", ".eyJ4IjowLC");
            assert!(keys.claims_of(&damaged).is_err());
        }
    }

    #[test]
    fn a_set_of_keys_says_which_is_meant() {
        let rsa = json!({"kty": "RSA", "kid": "a", "n": RSA_MODULUS, "e": "AQAB", "alg": "RS256"});
        let strange = json!({"kty": "EC", "kid": "b", "crv": "secp256k1", "x": "AA", "y": "AA"});
        let keys = read(&json!({"keys": [strange, 7, rsa]}).to_string()).unwrap();
        assert_eq!(keys.count(), 1);
        assert_eq!(keys.claims_of(BY_RSA).unwrap()["sub"], "ann");
        let unsigned = |head: Value| token(&head, &json!({"sub": "ann"}), |_| vec![1; 256]);
        for (head, fault) in [
            (json!({"alg": "RS256", "kid": "a"}), TokenFault::Signature),
            (json!({"alg": "RS256", "kid": "b"}), TokenFault::Key),
            // Algorithm confusion: the public key must never be used as an HMAC secret.
            (json!({"alg": "HS256", "kid": "a"}), TokenFault::Signature),
            (json!({"alg": "HS256"}), TokenFault::Key),
            (json!({"alg": "none", "kid": "a"}), TokenFault::Form),
            (json!({"alg": "RS256", "kid": "a", "crit": ["x"]}), TokenFault::Form),
        ] {
            assert_eq!(keys.claims_of(&unsigned(head.clone())), Err(fault), "{head}");
        }
        for text in ["", "a", "a.b", "..", "eyJ.e30.", "a.b.c.d"] {
            assert_eq!(keys.claims_of(text), Err(TokenFault::Form), "{text:?}");
        }
    }

    #[test]
    fn keys_that_are_of_no_use_are_named() {
        let error = |text: &str| read(text).err().unwrap().to_string();
        let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let secret =
            |size: usize| json!({"keys": [{"kty": "oct", "k": code(vec![7; size])}]}).to_string();
        for (text, why) in [
            ("hello", "neither public keys in PEM form nor a JWKS"),
            (r#"{"keys": []}"#, "the key set is empty"),
            (SHORT_RSA, "2048 bits"),
            (&p384.public_key_pem(), "only P-256"),
            (&p384.serialize_pem(), "private key"),
            (&secret(31), "32 bytes"),
        ] {
            assert!(error(text).contains(why), "{}", error(text));
        }
        assert_eq!(read(&secret(32)).unwrap().count(), 1);
        // A secret served at a URL would let any reader forge tokens.
        let fetched = Keys::read(secret(32).as_bytes(), &Parties::default(), false);
        assert!(fetched.err().unwrap().to_string().contains("from a file"));
    }

    #[test]
    fn tokens_of_others_and_for_others_are_refused() {
        super::super::ring::install();
        let secret = [7; 32];
        let set = json!({"keys": [{"kty": "oct", "k": code(secret)}]}).to_string();
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret);
        let outcome = |issuer: Option<&str>, audience: Option<&str>, claims: Value| {
            let [issuer, audience] = [issuer, audience].map(|text| text.map(str::to_owned));
            let parties = Parties { issuer, audience };
            let keys = Keys::read(set.as_bytes(), &parties, true).unwrap();
            let sign = |text: &[u8]| ring::hmac::sign(&key, text).as_ref().to_vec();
            keys.claims_of(&token(&json!({"alg": "HS256"}), &claims, sign)).err()
        };
        let fault = Some(TokenFault::Issuer);
        assert_eq!(outcome(None, None, json!({"iss": "a"})), None);
        assert_eq!(outcome(Some("a"), None, json!({"iss": "a"})), None);
        assert_eq!(outcome(Some("a"), None, json!({"iss": "b"})), fault);
        assert_eq!(outcome(Some("a"), None, json!({})), fault);
        assert_eq!(outcome(None, Some("chat"), json!({"aud": ["shop", "chat"]})), None);
        assert_eq!(outcome(None, Some("chat"), json!({"aud": "shop"})), fault);
        assert_eq!(outcome(None, Some("chat"), json!({})), fault);
        assert_eq!(outcome(None, None, json!({"aud": "shop"})), fault);
        assert_eq!(outcome(None, None, json!({"nbf": 9e9})), Some(TokenFault::Time));
    }
}
