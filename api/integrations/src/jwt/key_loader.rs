//! Loads and refreshes client JWT keys from a file or a JWKS URL.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use ureq::{Agent, tls::TlsConfig};

use super::{
    KeySource,
    keys::{ExpectedClaims, KeySet, KeysError},
};
use crate::{backoff::Backoff, file_stamp::FileStamp, http_client};

/// Interval between checks for a changed key file.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between periodic JWKS fetches.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between reloads triggered by unknown keys.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Must fit within the client's 4 s authentication timeout.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const SIZE_MAX: u64 = 256 << 10;

/// A failure to load keys. Never includes the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("{0}")]
    File(#[from] std::io::Error),
    #[error("{}", http_client::redact_error(.0))]
    Request(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("{0}")]
    Keys(#[from] KeysError),
}

pub(super) struct KeyLoader {
    location: Location,
    expected_claims: ExpectedClaims,
    backoff: Backoff,
    /// Time of the next periodic reload.
    due: Instant,
    /// Time of the last reload triggered by an unknown key.
    last_forced_reload: Option<Instant>,
    /// Whether the last load failed.
    pub(super) is_unavailable: bool,
}

enum Location {
    File { path: PathBuf, seen: Option<FileStamp> },
    Address { url: String, agent: Agent },
}

impl KeyLoader {
    pub(super) fn new(source: &KeySource, expected_claims: ExpectedClaims, tls: TlsConfig) -> Self {
        let location = match source {
            KeySource::File(path) => Location::File { path: path.clone(), seen: None },
            KeySource::Address(url) => Location::Address {
                url: url.clone(),
                agent: http_client::agent(tls, FETCH_TIMEOUT),
            },
        };
        let (backoff, due) = (Backoff::default(), Instant::now());
        Self {
            location,
            expected_claims,
            backoff,
            due,
            last_forced_reload: None,
            is_unavailable: false,
        }
    }

    /// Whether the source is a file, which must be readable at startup.
    pub(super) fn is_file(&self) -> bool {
        matches!(self.location, Location::File { .. })
    }

    /// Time until the next periodic reload.
    pub(super) fn time_until_due(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Loads the keys; `None` if the file is unchanged.
    pub(super) fn read(&mut self) -> Result<Option<KeySet>, LoadError> {
        let read = match &mut self.location {
            Location::File { path, seen } => {
                let now = FileStamp::of(path);
                // After a failure, an unchanged file must not count as loaded.
                if !self.is_unavailable && now.is_some() && now == *seen {
                    Ok(None)
                } else {
                    *seen = now;
                    fs::read(path).map(Some).map_err(LoadError::from)
                }
            }
            Location::Address { url, agent } => fetch(agent, url).map(Some),
        };
        let is_file = self.is_file();
        let keys = read.and_then(|text| {
            let keys = text.map(|text| KeySet::parse(&text, &self.expected_claims, is_file));
            Ok(keys.transpose()?)
        });
        self.is_unavailable = keys.is_err();
        let delay = match (&keys, is_file) {
            (_, true) => POLL_INTERVAL,
            (Ok(_), false) => {
                self.backoff.reset();
                REFRESH_INTERVAL
            }
            (Err(_), false) => self.backoff.next_delay(),
        };
        self.due = Instant::now() + delay;
        keys
    }

    /// Rate-limits reloads for unknown keys, so that forged key IDs cannot flood the source.
    pub(super) fn may_force_reload(&mut self) -> bool {
        let is_long_ago =
            self.last_forced_reload.is_none_or(|last| last.elapsed() >= RELOAD_INTERVAL_MIN);
        if is_long_ago {
            self.last_forced_reload = Some(Instant::now());
        }
        is_long_ago
    }
}

/// Fetches the JWKS without following redirects.
fn fetch(agent: &Agent, url: &str) -> Result<Vec<u8>, LoadError> {
    let request = agent.get(url).header("Accept", "application/json, application/jwk-set+json");
    let mut response = request.config().max_redirects(0).build().call()?;
    let status = response.status().as_u16();
    if status != 200 {
        return Err(LoadError::Status(status));
    }
    Ok(response.body_mut().with_config().limit(SIZE_MAX).read_to_vec()?)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_file_stays_unavailable_until_replaced() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "not a key").unwrap();
        let claims = ExpectedClaims { issuer: None, audience: None };
        let mut loader =
            KeyLoader::new(&KeySource::File(file.path().to_owned()), claims, TlsConfig::default());
        for _ in 0..2 {
            assert!(loader.read().is_err() && loader.is_unavailable);
        }
        fs::write(&file, rcgen::KeyPair::generate().unwrap().public_key_pem()).unwrap();
        assert!(loader.read().unwrap().is_some() && !loader.is_unavailable);
        assert!(loader.read().unwrap().is_none());
    }
}
