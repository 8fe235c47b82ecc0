//! Loads the TLS signing key and checks that it matches the certificate. Adds P-521 keys and X.509
//! v1 certificates, which `openssl` generates but rustls does not support.

use std::sync::Arc;

use p521::{
    SecretKey,
    ecdsa::{Signature, SigningKey as EcdsaKey, VerifyingKey, signature::Signer as _},
    pkcs8::DecodePrivateKey as _,
};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id},
    sign::{CertifiedKey, Signer, SigningKey, public_key_to_spki},
};

/// A chain with its key.
pub(crate) fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let p521 = P521::read(&key);
    let key = match provider.key_provider.load_private_key(key) {
        Ok(key) => key,
        Err(error) => Arc::new(p521.ok_or(error)?),
    };
    let certified = CertifiedKey::new(chain, key);
    match certified.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => Ok(certified),
        // rustls parses only v3. Other versions also contain the public key verbatim.
        Err(Error::InvalidCertificate(_)) if holds_key(&certified) => Ok(certified),
        Err(error) => Err(error),
    }
}

fn holds_key(certified: &CertifiedKey) -> bool {
    let (Some(key), Ok(certificate)) = (certified.key.public_key(), certified.end_entity_cert())
    else {
        return false;
    };
    certificate.windows(key.len()).any(|part| part == &*key)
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
        let point = VerifyingKey::from(&self.0).to_encoded_point(false);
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
