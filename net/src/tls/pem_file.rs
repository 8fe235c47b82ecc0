//! Parses certificates and keys from PEM files.

use std::fmt;

use rustls::{
    Error, RootCertStore,
    pki_types::{
        CertificateDer,
        pem::{self, PemObject},
    },
};

/// PEM text, and the file that it came from.
#[derive(Clone, Copy)]
pub struct PemFile<'a> {
    /// Named in errors.
    pub name: &'a str,
    /// Its contents.
    pub bytes: &'a [u8],
}

impl fmt::Debug for PemFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemFile").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An invalid certificate or key file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file lacks the expected PEM item.
    #[error("{file} contains no {what} in PEM format")]
    Missing { file: String, what: &'static str },
    /// The file is malformed or unsupported.
    #[error("{files}: {reason}")]
    Unusable {
        /// The file, or both files if certificate and key do not match.
        files: String,
        reason: String,
    },
}

/// Attributes an error to the certificate, or to the certificate and key together.
pub(crate) fn pair_error(chain: PemFile<'_>, key: PemFile<'_>, error: &Error) -> TlsError {
    if matches!(error, Error::InvalidCertificate(_)) {
        return bad_certificate(chain, error);
    }
    let files = format!("{} and {}", chain.name, key.name);
    TlsError::Unusable { files, reason: error.to_string() }
}

pub(super) fn unusable(file: PemFile<'_>, reason: String) -> TlsError {
    TlsError::Unusable { files: file.name.to_owned(), reason }
}

pub(super) fn bad_certificate(file: PemFile<'_>, error: &Error) -> TlsError {
    unusable(file, format!("invalid certificate: {}", describe(error)))
}

pub(super) fn missing(file: PemFile<'_>, what: &'static str) -> TlsError {
    TlsError::Missing { file: file.name.to_owned(), what }
}

pub(crate) fn pem_error(file: PemFile<'_>, what: &'static str, error: &pem::Error) -> TlsError {
    if matches!(error, pem::Error::NoItemsFound) {
        missing(file, what)
    } else if matches!(error, pem::Error::MissingSectionEnd { .. }) {
        unusable(file, "BEGIN line has no matching END line".to_owned())
    } else {
        unusable(file, error.to_string())
    }
}

/// Formats an error. For certificate errors, the caller adds which certificate failed.
pub(super) fn describe(error: &Error) -> String {
    if let Error::InvalidCertificate(reason) = error {
        reason.to_string()
    } else {
        error.to_string()
    }
}

pub(crate) fn certificates(file: PemFile<'_>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificate";
    let all = CertificateDer::pem_slice_iter(file.bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| pem_error(file, what, &error))?;
    if all.is_empty() { Err(missing(file, what)) } else { Ok(all) }
}

pub(super) fn roots(file: PemFile<'_>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).map_err(|error| bad_certificate(file, &error))?;
    }
    Ok(roots)
}
