//! Certificate validity periods.

use std::time::Duration;

use der::DateTime;
use rustls::pki_types::UnixTime;

use super::pem_file::{PemFile, TlsError, unusable};

/// A validity period in Unix seconds, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: u64,
    pub not_after: u64,
}

impl Validity {
    pub fn contains(self, time: u64) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }

    pub(super) fn intersect(self, other: Self) -> Self {
        Self {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after),
        }
    }

    /// Fails unless the period includes the current time.
    pub(super) fn check(self, file: PemFile<'_>) -> Result<(), TlsError> {
        let now = UnixTime::now().as_secs();
        if self.contains(now) {
            return Ok(());
        }
        let state = if now > self.not_after { "has expired" } else { "is not yet valid" };
        Err(unusable(file, format!("the certificate or its issuer {state} (valid {self})")))
    }
}

impl std::fmt::Display for Validity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let date = |time| {
            DateTime::from_unix_duration(Duration::from_secs(time)).unwrap_or(DateTime::INFINITY)
        };
        write!(f, "from {} to {}", date(self.not_before), date(self.not_after))
    }
}
