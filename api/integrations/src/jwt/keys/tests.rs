//! Tests of key formats, key selection and signatures.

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
    KeySet::parse(text.as_bytes(), true)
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
        (json!({"alg": "HS256", "kid": "a"}), TokenError::KeyAlgorithm),
        (json!({"alg": "HS256"}), TokenError::Key),
        (json!({"alg": "none", "kid": "a"}), TokenError::UnsupportedAlgorithm),
        (json!({"alg": "RS256", "kid": "a", "crit": ["x"]}), TokenError::CriticalHeader),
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
    let secret =
        |size: usize| json!({"keys": [{"kty": "oct", "k": base64url(vec![7; size])}]}).to_string();
    for (text, reason) in [
        ("hello", "neither public keys in PEM form nor a JWKS"),
        (r#"{"error": "busy"}"#, "nor a JWKS"),
        ("[]", "nor a JWKS"),
        (r#"{"jwks_uri": "https://id.example.com"}"#, "jwks_uri"),
        (SHORT_RSA, "2048 bits"),
        (r#"{"kty": "EC", "crv": "P-521"}"#, "P-384"),
        (&p384.serialize_pem(), "private key"),
        (&secret(31), "32 bytes"),
    ] {
        assert!(error(text).contains(reason), "{}", error(text));
    }
    assert_eq!(read(&secret(32)).unwrap().count(), 1);
    // A secret served at a URL would let any reader forge tokens.
    let fetched = KeySet::parse(secret(32).as_bytes(), false);
    let fetched = fetched.unwrap();
    assert!(fetched.count() == 0 && fetched.skipped[0].reason.contains("from a file"));
}

/// Public keys and tokens generated with the npm package `jose`.
fn samples() -> Vec<Value> {
    serde_json::from_str(include_str!("samples.json")).unwrap()
}

#[test]
fn each_algorithm_verifies_only_with_its_key() {
    let samples = samples();
    for sample in &samples {
        let keys = read(&sample["jwk"].to_string()).unwrap();
        for other in &samples {
            for (name, token) in other["tokens"].as_object().unwrap() {
                let token = token.as_str().unwrap();
                assert_eq!(keys.verify(token).is_ok(), sample == other, "{name}");
                assert!(keys.verify(&token.replacen(".ey", ".eyJ4IjowLC", 1)).is_err(), "{name}");
            }
        }
    }
}

#[test]
fn declared_algorithm_restricts_key() {
    let mut rsa = samples().remove(0);
    rsa["jwk"]["alg"] = json!("RS512");
    let keys = read(&rsa["jwk"].to_string()).unwrap();
    for (name, token) in rsa["tokens"].as_object().unwrap() {
        assert_eq!(keys.verify(token.as_str().unwrap()).is_ok(), name == "RS512");
    }
}

#[test]
fn reads_key_sets_as_providers_publish_them() {
    let modulus = BASE64_URL_SAFE_NO_PAD.decode(RSA_MODULUS).unwrap();
    let jwk = json!({"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"});
    let with = |name: &str, value: Value| {
        let mut jwk = jwk.clone();
        jwk[name] = value;
        json!({"keys": [jwk]}).to_string()
    };
    for text in [
        with("n", json!(base64url([&[0], &modulus[..]].concat()))),
        with("n", json!(base64::prelude::BASE64_STANDARD.encode(&modulus))),
        with("e", json!("AAEAAQ==")),
        with("value", json!(RSA)),
        with("kid", json!(1)),
        with("alg", json!("")),
        with("alg", json!("SHA256withRSA")),
        with("use", json!(null)),
        with("key_ops", json!([])),
        format!("\u{feff}{jwk}"),
        format!("[{}{jwk}]", "{},".repeat(200)),
        json!({"one": RSA}).to_string(),
        RSA.replace('\n', "\r"),
        RSA.replace('\n', "\n  "),
        RSA.replace('\n', "\\n"),
    ] {
        assert!(read(&text).unwrap().verify(BY_RSA).is_ok(), "{text}");
    }
    for text in [
        with("use", json!("enc")),
        with("alg", json!("HS256")),
        with("key_ops", json!(["encrypt"])),
    ] {
        assert!(read(&text).is_err(), "{text}");
    }
}

#[test]
fn tries_a_limited_number_of_keys_without_id() {
    let after = |count: usize| {
        let others = format!("{},", samples()[0]["jwk"]).repeat(count);
        let jwk = json!({"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"});
        read(&format!("[{others}{jwk}]")).unwrap().verify(BY_RSA).err()
    };
    assert_eq!(after(TRY_COUNT_MAX - 1), None);
    assert_eq!(after(TRY_COUNT_MAX), Some(TokenError::AmbiguousKey));
}

proptest::proptest! {
    #[test]
    fn altered_token_never_verifies(at in 0..BY_RSA.len(), text in "[ -~]{0,3}") {
        let mut token = BY_RSA.to_owned();
        token.replace_range(at..=at, &text);
        let is_same = token.trim_end_matches('=') == BY_RSA;
        assert_eq!(read(RSA).unwrap().verify(&token).is_ok(), is_same);
    }

    #[test]
    fn altered_pem_has_a_key_or_an_error(at in 0..RSA.len(), text in ".{0,3}") {
        let mut pem = RSA.to_owned();
        pem.replace_range(at..=at, &text);
        assert!(read(&pem).ok().is_none_or(|keys| keys.count() == 1));
    }
}
