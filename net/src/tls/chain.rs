//! Orders the certificates of a file into the chain that TLS requires, leaf first.

use der::{
    Decode as _, Reader as _, SliceReader, Tag,
    asn1::{AnyRef, GeneralizedTime, UtcTime},
};
use rustls::{
    pki_types::{CertificateDer, UnixTime},
    sign::SigningKey,
};

use super::{
    pem_file::{PemFile, TlsError, missing, unusable},
    validity::Validity,
};

/// Issuers beyond this depth keep their order in the file.
const DEPTH_MAX: usize = 10;

/// A certificate of any X.509 version, with the fields that rustls does not expose.
struct Certificate {
    der: CertificateDer<'static>,
    issuer: Vec<u8>,
    validity: Validity,
    subject: Vec<u8>,
    public_key: Vec<u8>,
}

impl Certificate {
    fn read_all(file: PemFile<'_>) -> Result<Vec<Self>, TlsError> {
        let all: der::Result<_> = file.certificates()?.into_iter().map(Self::parse).collect();
        all.map_err(|error| unusable(file, format!("invalid certificate: {error}")))
    }

    /// See RFC 5280, section 4.1.
    fn parse(der: CertificateDer<'static>) -> der::Result<Self> {
        let mut fields = enter(&mut enter(&mut SliceReader::new(&der)?)?)?;
        // Skip the optional version, the serial number and the signature algorithm.
        let has_version = Tag::peek(&fields)? != Tag::Integer;
        for _ in 0..2 + u8::from(has_version) {
            fields.tlv_bytes()?;
        }
        let issuer = fields.tlv_bytes()?.to_vec();
        let mut times = enter(&mut fields)?;
        // Unix time cannot express a start before 1970.
        let not_before = unix_time(times.tlv_bytes()?).unwrap_or(0);
        let validity = Validity { not_before, not_after: unix_time(times.tlv_bytes()?)? };
        let (subject, public_key) = (fields.tlv_bytes()?.to_vec(), fields.tlv_bytes()?.to_vec());
        Ok(Self { der, issuer, validity, subject, public_key })
    }
}

/// Returns a reader for the contents of the next element.
fn enter<'a>(reader: &mut SliceReader<'a>) -> der::Result<SliceReader<'a>> {
    SliceReader::new(AnyRef::decode(reader)?.value())
}

fn unix_time(der: &[u8]) -> der::Result<u64> {
    let time = UtcTime::from_der(der)
        .map(|time| time.to_unix_duration())
        .or_else(|_| GeneralizedTime::from_der(der).map(|time| time.to_unix_duration()))?;
    Ok(time.as_secs())
}

/// Removes the best match: one that is valid now, then the last to expire, then the first listed.
fn take_best(
    all: &mut Vec<Certificate>,
    matches: impl Fn(&Certificate) -> bool,
) -> Option<Certificate> {
    let now = UnixTime::now().as_secs();
    let candidates = all.iter().enumerate().rev().filter(|(_, one)| matches(one));
    let (index, _) =
        candidates.max_by_key(|(_, one)| (one.validity.contains(now), one.validity.not_after))?;
    Some(all.remove(index))
}

/// A leaf certificate and its issuers.
pub(super) struct Chain {
    leaf: Certificate,
    issuers: Vec<Certificate>,
    /// Still sent, because they may be cross-signed alternatives.
    others: Vec<Certificate>,
}

impl Chain {
    /// The leaf is the certificate that matches `key`.
    pub(super) fn read(
        file: PemFile<'_>,
        key_file: PemFile<'_>,
        key: &dyn SigningKey,
    ) -> Result<Self, TlsError> {
        let (mut others, public_key) = (Certificate::read_all(file)?, key.public_key());
        let leaf = take_best(&mut others, |one| public_key.as_deref() == Some(&one.public_key));
        let leaf = leaf.ok_or_else(|| TlsError::Unusable {
            files: format!("{} and {}", file.name, key_file.name),
            reason: "the public and private keys do not match; use the certificate's own key, or create a new pair with openssl req -x509".to_owned(),
        })?;
        let mut issuers = Vec::new();
        for _ in 0..DEPTH_MAX {
            let last = issuers.last().unwrap_or(&leaf);
            let issuer = take_best(&mut others, |one| {
                one.subject == last.issuer && last.subject != last.issuer
            });
            issuers.extend(issuer);
        }
        Ok(Self { leaf, issuers, others })
    }

    pub(super) fn leaf(&self) -> &CertificateDer<'static> {
        &self.leaf.der
    }

    pub(super) fn to_der(&self) -> Vec<CertificateDer<'static>> {
        [&self.leaf]
            .into_iter()
            .chain(&self.issuers)
            .chain(&self.others)
            .map(|one| one.der.clone())
            .collect()
    }

    /// When the leaf and its direct issuer are both valid. Bundles often end in expired
    /// cross-signed roots, which clients ignore.
    pub(super) fn validity(&self) -> Validity {
        self.leaf.validity.intersect(self.issuers.first().unwrap_or(&self.leaf).validity)
    }

    /// The validity of this chain's CA in `file`, or else of the file's last CA to expire.
    pub(super) fn authority_validity(&self, file: PemFile<'_>) -> Result<Validity, TlsError> {
        let mut all = Certificate::read_all(file)?;
        let is_issuer = |ca: &Certificate| {
            self.issuers.iter().chain([&self.leaf]).any(|one| one.issuer == ca.subject)
        };
        let ca = take_best(&mut all, is_issuer).or_else(|| take_best(&mut all, |_| true));
        ca.map(|ca| ca.validity).ok_or_else(|| missing(file, "certificate"))
    }
}
