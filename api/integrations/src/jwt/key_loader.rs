//! Loads and refreshes client JWT keys from a file or a JWKS URL.

use std::{
    fs::File,
    io::Read,
    path::PathBuf,
    time::{Duration, Instant},
};

use ureq::{Agent, tls::TlsConfig};

use super::{
    KeySource,
    keys::{KeySet, KeysError},
};
use crate::{backoff::Backoff, http_client};

/// Interval between checks for a changed key file.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between periodic JWKS fetches.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum intervals between loads, so that invalid tokens cannot flood the source. Tokens wait for
/// the next load, which must fit within the client's 4 s authentication timeout.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
const READ_INTERVAL_MIN: Duration = Duration::from_millis(20);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const SIZE_MAX: u64 = 1 << 20;

/// A failure to load keys. Never includes the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{}", http_client::redact_error(.0))]
    Request(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("status {0}; redirects are not followed, so configure the final URL")]
    Redirect(u16),
    #[error("the key set is larger than {SIZE_MAX} bytes")]
    TooLarge,
    #[error("{0}")]
    Keys(#[from] KeysError),
}

pub(super) struct KeyLoader {
    location: Location,
    backoff: Backoff,
    /// Time of the next periodic reload.
    due: Instant,
    /// Earliest time of a reload triggered by a token.
    allowed: Instant,
    /// The content of the last load, if it succeeded.
    loaded: Option<Vec<u8>>,
}

enum Location {
    File(PathBuf),
    Address { url: String, agent: Agent },
}

impl KeyLoader {
    pub(super) fn new(source: &KeySource, tls: TlsConfig) -> Self {
        let location = match source {
            KeySource::File(path) => Location::File(path.clone()),
            KeySource::Address(url) => Location::Address {
                url: url.clone(),
                agent: http_client::agent_without_redirects(tls, FETCH_TIMEOUT),
            },
        };
        let now = Instant::now();
        Self { location, backoff: Backoff::default(), due: now, allowed: now, loaded: None }
    }

    /// Whether the source is a file, which must be readable at startup.
    pub(super) fn is_file(&self) -> bool {
        matches!(self.location, Location::File(_))
    }

    /// Time until the next periodic reload.
    pub(super) fn time_until_due(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Time until a token may trigger a reload.
    pub(super) fn time_until_allowed(&self) -> Duration {
        self.allowed.saturating_duration_since(Instant::now())
    }

    /// Loads the keys; `None` if they are unchanged.
    pub(super) fn read(&mut self) -> Result<Option<KeySet>, LoadError> {
        let interval_min = if self.is_file() { READ_INTERVAL_MIN } else { FETCH_INTERVAL_MIN };
        self.allowed = Instant::now() + interval_min;
        let keys = self.read_changed();
        let delay = match (&keys, self.is_file()) {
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

    fn read_changed(&mut self) -> Result<Option<KeySet>, LoadError> {
        let previous = self.loaded.take();
        let content = match &self.location {
            Location::File(path) => read_limited(File::open(path)?)?,
            Location::Address { url, agent } => fetch(agent, url)?,
        };
        let is_changed = previous.as_ref() != Some(&content);
        let keys = is_changed.then(|| KeySet::parse(&content, self.is_file())).transpose()?;
        self.loaded = Some(content);
        Ok(keys)
    }
}

fn fetch(agent: &Agent, url: &str) -> Result<Vec<u8>, LoadError> {
    let request = agent.get(url).header("Accept", "application/json, application/jwk-set+json");
    // Fetches are rare, and a stale pooled connection would look like an outage.
    let response = request.header("Connection", "close").call()?;
    match response.status().as_u16() {
        200 => read_limited(response.into_body().into_reader()),
        status @ 300..400 => Err(LoadError::Redirect(status)),
        status => Err(LoadError::Status(status)),
    }
}

fn read_limited(source: impl Read) -> Result<Vec<u8>, LoadError> {
    let (mut source, mut content) = (source.take(SIZE_MAX + 1), Vec::new());
    source.read_to_end(&mut content)?;
    if source.limit() == 0 { Err(LoadError::TooLarge) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::fs;

    use super::*;

    #[test]
    fn invalid_file_stays_unavailable_until_replaced() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "not a key").unwrap();
        let mut loader =
            KeyLoader::new(&KeySource::File(file.path().to_owned()), TlsConfig::default());
        for _ in 0..2 {
            assert!(loader.read().is_err());
        }
        fs::write(&file, rcgen::KeyPair::generate().unwrap().public_key_pem()).unwrap();
        assert!(loader.read().unwrap().is_some());
        assert!(loader.read().unwrap().is_none());
    }

    #[test]
    fn size_is_limited() {
        assert!(matches!(read_limited(std::io::repeat(0)), Err(LoadError::TooLarge)));
    }
}
