//! Loads the TLS signing key. Adds P-521, which `openssl` generates but rustls does not support.

use std::sync::Arc;

use p521::{
    SecretKey,
    ecdsa::{Signature, SigningKey as EcdsaKey, VerifyingKey, signature::Signer as _},
    pkcs8::DecodePrivateKey as _,
};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::ring,
    pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id},
    sign::{Signer, SigningKey, public_key_to_spki},
};

use super::pem_file::{PemFile, TlsError, unusable};

const UNSUPPORTED: &str =
    "unsupported or damaged key; use RSA (2048 to 4096 bits), ECDSA (P-256 or P-384) or Ed25519";

/// Loads a key for client listeners.
pub(super) fn load(file: PemFile<'_>) -> Result<Arc<dyn SigningKey>, TlsError> {
    load_for_link(file)
        .or_else(|error| Ok(Arc::new(P521::read(&file.private_key()?).ok_or(error)?) as _))
}

/// Loads a key whose signatures other nodes can verify, which excludes P-521.
pub(super) fn load_for_link(file: PemFile<'_>) -> Result<Arc<dyn SigningKey>, TlsError> {
    ring::sign::any_supported_type(&file.private_key()?)
        .map_err(|_| unusable(file, UNSUPPORTED.to_owned()))
}

/// A private key on the curve P-521.
#[derive(Clone)]
struct P521(EcdsaKey);

impl std::fmt::Debug for P521 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("P521")
    }
}

impl P521 {
    fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let secret = if let PrivateKeyDer::Pkcs8(der) = key {
            SecretKey::from_pkcs8_der(der.secret_pkcs8_der()).ok()?
        } else if let PrivateKeyDer::Sec1(der) = key {
            SecretKey::from_sec1_der(der.secret_sec1_der()).ok()?
        } else {
            return None;
        };
        EcdsaKey::from_slice(&secret.to_bytes()).ok().map(Self)
    }
}

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use p521::ecdsa::signature::Verifier as _;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    #[test]
    fn p521_signature_verifies() {
        let pem = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/p521.key"));
        let key = P521::read(&PrivateKeyDer::from_pem_slice(pem).unwrap()).unwrap();
        let signature = Signature::from_der(&key.sign(b"message").unwrap()).unwrap();
        VerifyingKey::from(&key.0).verify(b"message", &signature).unwrap();
        assert!(key.choose_scheme(&[SignatureScheme::ED25519]).is_none());
    }
}
