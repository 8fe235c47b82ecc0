//! Caches certificate chain validation, because thousands of connections present the same chain.
//! The handshake signature is still verified for every connection.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

#[derive(Debug)]
pub(crate) struct Trust {
    judge: Arc<WebPkiServerVerifier>,
    /// Chains that passed validation, with their server names.
    known: Mutex<Vec<Shown>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Shown {
    name: ServerName<'static>,
    certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    pub(crate) fn new(judge: Arc<WebPkiServerVerifier>) -> Trust {
        Trust { judge, known: Mutex::default() }
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let all = || std::iter::once(own).chain(others);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.iter().any(|shown| shown.name == *name && shown.certificates.iter().eq(all())) {
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self.judge.verify_server_cert(own, others, name, ocsp, now)?;
        let certificates = all().map(|one| one.clone().into_owned()).collect();
        known.push(Shown { name: name.to_owned(), certificates });
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.judge.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.judge.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.judge.supported_verify_schemes()
    }
}
