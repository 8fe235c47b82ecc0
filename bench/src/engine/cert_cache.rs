//! Caches certificate chain validation, because thousands of connections present the same chain.
//! The handshake signature is still verified for every connection.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};

#[derive(Debug)]
pub(crate) struct CachingVerifier {
    inner: Arc<WebPkiServerVerifier>,
    /// Chains that passed validation, with their server names.
    known: Mutex<Vec<VerifiedChain>>,
}

#[derive(Debug, PartialEq, Eq)]
struct VerifiedChain {
    name: ServerName<'static>,
    certificates: Vec<CertificateDer<'static>>,
}

impl CachingVerifier {
    pub(crate) fn new(inner: Arc<WebPkiServerVerifier>) -> CachingVerifier {
        CachingVerifier { inner, known: Mutex::default() }
    }
}

impl ServerCertVerifier for CachingVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let all = || std::iter::once(end_entity).chain(intermediates);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.iter().any(|chain| chain.name == *name && chain.certificates.iter().eq(all())) {
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now)?;
        let certificates = all().map(|one| one.clone().into_owned()).collect();
        known.push(VerifiedChain { name: name.to_owned(), certificates });
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, end_entity, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, end_entity, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
