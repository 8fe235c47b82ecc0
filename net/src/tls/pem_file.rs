//! Parses certificates and keys from PEM files.

use std::fmt;

use der::{Reader as _, SliceReader};
use rustls::{
    Error, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject},
};

use super::pem_text::{self, Block};

const CERTIFICATE_LABELS: [&str; 3] = ["CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"];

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

impl PemFile<'_> {
    /// The certificates in file order; at least one. Other blocks and text are ignored.
    ///
    /// # Errors
    /// Names the file and the reason.
    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let (blocks, mut all) = (self.blocks("x509")?, Vec::new());
        for block in blocks.iter().filter(|block| CERTIFICATE_LABELS.contains(&&*block.label)) {
            let der: CertificateDer<'static> = self.decode(block, "CERTIFICATE")?;
            // OpenSSL appends trust settings to a TRUSTED CERTIFICATE.
            let first = SliceReader::new(&der).and_then(|mut reader| reader.tlv_bytes());
            let first =
                first.map_err(|error| unusable(self, format!("invalid certificate: {error}")))?;
            all.push(first.to_vec().into());
        }
        if all.is_empty() && blocks.iter().any(|block| block.label == "PKCS7") {
            return Err(self.wrong_format("PKCS#7", "pkcs7 -print_certs"));
        }
        if all.is_empty() { Err(missing(self, "certificate")) } else { Ok(all) }
    }

    /// The first private key. Its content determines its format, because keys are often relabelled by hand.
    pub(super) fn private_key(self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let block =
            self.blocks("pkey")?.into_iter().find(|block| block.label.ends_with("PRIVATE KEY"));
        let block = block.ok_or_else(|| missing(self, "private key"))?;
        let reason = if block.is_encrypted() {
            "the key is encrypted; remove the passphrase with: openssl pkey -in node.key -out open.key"
        } else if let Ok(key) = PrivateKeyDer::try_from(
            self.decode::<PrivatePkcs8KeyDer<'_>>(&block, "PRIVATE KEY")?.secret_pkcs8_der(),
        ) {
            return Ok(key.clone_key());
        } else {
            "unsupported key format or damaged key; use an RSA, ECDSA or Ed25519 key in PKCS#8, PKCS#1 or SEC1 format"
        };
        Err(unusable(self, reason.to_owned()))
    }

    /// `command` is the `openssl` subcommand that converts the expected item from DER.
    fn blocks(self, command: &str) -> Result<Vec<Block>, TlsError> {
        let blocks = pem_text::blocks(self.bytes)
            .ok_or_else(|| unusable(self, "BEGIN line has no matching END line".to_owned()))?;
        match self.bytes {
            _ if !blocks.is_empty() => Ok(blocks),
            // A sequence that starts with version 3.
            [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => {
                Err(self.wrong_format("PKCS#12", "pkcs12 -nodes"))
            }
            [0x30, 0x81..=0x83, ..] | [0x30, _, 2, 1, ..] => {
                Err(self.wrong_format("DER", &format!("{command} -inform DER")))
            }
            _ => Ok(blocks),
        }
    }

    fn decode<T: PemObject>(self, block: &Block, label: &str) -> Result<T, TlsError> {
        T::from_pem_slice(&block.to_pem(label))
            .map_err(|_| unusable(self, format!("the {label} block is not valid base64")))
    }

    fn wrong_format(self, format: &str, command: &str) -> TlsError {
        let help = format!("openssl {command} -in FILE -out FILE.pem");
        unusable(self, format!("the file is in {format} format; convert it with: {help}"))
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

/// Formats an error. For certificate errors, the caller adds which certificate failed.
pub(super) fn describe(error: &Error) -> String {
    if let Error::InvalidCertificate(reason) = error {
        reason.to_string()
    } else {
        error.to_string()
    }
}

pub(super) fn roots(file: PemFile<'_>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in file.certificates()? {
        roots.add(certificate).map_err(|error| bad_certificate(file, &error))?;
    }
    Ok(roots)
}
