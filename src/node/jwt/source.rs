//! Loads and refreshes client JWT keys from a file or a JWKS URL.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use ureq::{Agent, tls::TlsConfig};

use super::{
    super::{certificate, webhook::Backoff},
    keys::{Keys, KeysError, Parties},
};
use crate::{config::KeySource, trust};

/// Interval between periodic JWKS fetches.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between reloads triggered by unknown keys.
const ASK_PAUSE: Duration = Duration::from_secs(10);
/// Must fit within the client's 4 s authentication timeout.
const CALL_MAX: Duration = Duration::from_secs(3);
const SIZE_MAX: u64 = 256 << 10;

/// A failure to load keys. Never includes the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("{0}")]
    File(#[from] std::io::Error),
    #[error("{}", trust::told(.0))]
    Call(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("{0}")]
    Keys(#[from] KeysError),
}

pub(super) struct Source {
    place: Place,
    parties: Parties,
    backoff: Backoff,
    /// Time of the next periodic reload.
    due: Instant,
    /// Time of the last reload triggered by an unknown key.
    asked: Option<Instant>,
    /// Whether the last load failed.
    pub(super) is_away: bool,
}

enum Place {
    File { path: PathBuf, seen: certificate::Stamp },
    Address { url: String, agent: Agent },
}

impl Source {
    pub(super) fn new(source: &KeySource, parties: Parties, tls: TlsConfig) -> Self {
        let place = match source {
            KeySource::File(path) => Place::File { path: path.clone(), seen: None },
            KeySource::Address(url) => {
                Place::Address { url: url.clone(), agent: trust::agent(tls, CALL_MAX) }
            }
        };
        let (backoff, due) = (Backoff::default(), Instant::now());
        Self { place, parties, backoff, due, asked: None, is_away: false }
    }

    /// Whether the source is a file, which must be readable at startup.
    pub(super) fn is_file(&self) -> bool {
        matches!(self.place, Place::File { .. })
    }

    /// Time until the next periodic reload.
    pub(super) fn rest(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Loads the keys; `None` if the file is unchanged.
    pub(super) fn read(&mut self) -> Result<Option<Keys>, SourceError> {
        let read = match &mut self.place {
            Place::File { path, seen } => {
                let now = certificate::stamp(path);
                if now.is_some() && now == *seen {
                    Ok(None)
                } else {
                    *seen = now;
                    fs::read(path).map(Some).map_err(SourceError::from)
                }
            }
            Place::Address { url, agent } => fetch(agent, url).map(Some),
        };
        let is_file = self.is_file();
        let keys = read.and_then(|text| {
            let keys = text.map(|text| Keys::read(&text, &self.parties, is_file));
            Ok(keys.transpose()?)
        });
        self.is_away = keys.is_err();
        let rest = match (&keys, is_file) {
            (_, true) => certificate::LOOK_INTERVAL,
            (Ok(_), false) => {
                self.backoff = Backoff::default();
                REFRESH_INTERVAL
            }
            (Err(_), false) => self.backoff.next(),
        };
        self.due = Instant::now() + rest;
        keys
    }

    /// Rate-limits reloads for unknown keys, so that forged key IDs cannot flood the source.
    pub(super) fn may_ask(&mut self) -> bool {
        let is_long_ago = self.asked.is_none_or(|asked| asked.elapsed() >= ASK_PAUSE);
        if is_long_ago {
            self.asked = Some(Instant::now());
        }
        is_long_ago
    }
}

/// Fetches the JWKS without following redirects.
fn fetch(agent: &Agent, url: &str) -> Result<Vec<u8>, SourceError> {
    let request = agent.get(url).header("Accept", "application/json, application/jwk-set+json");
    let mut response = request.config().max_redirects(0).build().call()?;
    let status = response.status().as_u16();
    if status != 200 {
        return Err(SourceError::Status(status));
    }
    Ok(response.body_mut().with_config().limit(SIZE_MAX).read_to_vec()?)
}
