//! Server certificate verification. As in Go, a certificate that is itself a trust root needs no
//! issuer and may be marked as a CA, which is the default of `openssl req -x509`.

use std::sync::Arc;

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use ureq::tls::{Certificate, RootCerts};

/// A client configuration that trusts the given certificates, or else the bundled roots.
pub(super) fn client_config(trusted: &RootCerts) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    let listed = if let RootCerts::Specific(listed) = trusted {
        roots.add_parsable_certificates(listed.iter().map(|root| root.der().into()));
        Arc::clone(listed)
    } else {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        Arc::default()
    };
    let provider = jindou_net::tls_provider();
    let algorithms = provider.signature_verification_algorithms;
    Ok(ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { roots, listed, algorithms }))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The certificates from which `roots` was built.
    listed: Arc<Vec<Certificate<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whether a certificate only lacks a chain to a root. webpki reports these errors only for a
/// certificate within its validity period; the tests in `trust_roots` pin that order.
fn lacks_chain(error: &Error) -> bool {
    let Error::InvalidCertificate(error) = error else { return false };
    if let CertificateError::Other(other) = error {
        return matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity));
    }
    *error == CertificateError::UnknownIssuer
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Self { roots, listed, algorithms } = self;
        let parsed = ParsedCertificate::try_from(leaf)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, algorithms.all)
        {
            Err(error) if lacks_chain(&error) => {
                if !listed.iter().any(|root| root.der() == leaf.as_ref()) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
            }
            result => result?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
