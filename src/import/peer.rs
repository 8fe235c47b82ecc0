//! HTTP client for the source and target, with retries.

use std::time::{Duration, Instant};

use jindou_api::percent_encoded;
use jindou_bench::http::Api;
use serde::de::DeserializeOwned;

use crate::{config::without_secrets, trust};

/// Initial and maximum retry backoff.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retries after an error status; a slot may be temporarily leaderless.
const REFUSALS_MAX: u32 = 6;
/// Retries after an invalid response, which may have been truncated.
const DAMAGES_MAX: u32 = 2;
/// Characters of a response to include in an error.
const SHOWN_SIZE: usize = 200;

/// A failed import request.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    /// The server stayed unreachable or denied access; the import aborts.
    #[error("{0}")]
    Away(String),
    /// One request was rejected or got an invalid response; the import can continue.
    #[error("{0}")]
    Bad(String),
}

/// A client for one server's HTTP API.
pub(super) struct Peer {
    name: &'static str,
    url: String,
    api: Api,
    patience: Duration,
}

impl Peer {
    /// Creates a client. `name`, such as `the source`, appears in errors.
    pub(super) fn new(
        name: &'static str,
        url: &str,
        token: Option<&str>,
        patience: Duration,
    ) -> Self {
        let token = token.filter(|token| !token.trim().is_empty());
        let api = Api::trusting(trust::system(), url, token);
        Self { name, url: without_secrets(url), api, patience }
    }

    /// Logs in at a manager port.
    pub(super) fn log_in(self, user: &str, password: &str) -> Result<Self, Fault> {
        #[derive(serde::Deserialize)]
        struct Login {
            token: String,
        }

        let body = serde_json::json!({ "username": user, "password": password });
        let login: Login = self.post("/manager/login", &body)?;
        Ok(Self { api: self.api.with_login(login.token), ..self })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Fault> {
        self.ask("GET", path, "")
    }

    pub(super) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &serde_json::Value,
    ) -> Result<T, Fault> {
        self.ask("POST", path, &body.to_string())
    }

    /// Sends a request, retrying with exponential backoff.
    fn ask<T: DeserializeOwned>(&self, method: &str, path: &str, body: &str) -> Result<T, Fault> {
        let began = Instant::now();
        let (mut pause, mut refusals, mut damages) = (PAUSE_MIN, 0, 0);
        loop {
            let answer = self.api.ask(method, path, body);
            let fault = match answer {
                Ok((200, text)) => match serde_json::from_str(&text) {
                    Ok(answer) => return Ok(answer),
                    Err(error) => {
                        damages += 1;
                        Fault::Bad(self.told(method, path, &format!("{error}: {}", shown(&text))))
                    }
                },
                Ok((status @ (401 | 403), _)) => {
                    let why = format!("{status}, missing or insufficient credentials");
                    return Err(Fault::Away(self.told(method, path, &why)));
                }
                Ok((status, text)) => {
                    // A 404 is not retried.
                    refusals = if status == 404 { REFUSALS_MAX + 1 } else { refusals + 1 };
                    Fault::Bad(self.told(method, path, &format!("{status}: {}", shown(&text))))
                }
                Err(error) => Fault::Away(self.told(method, path, &format!("{error:#}"))),
            };
            match fault {
                Fault::Away(_) if began.elapsed() < self.patience => {}
                Fault::Bad(_) if refusals <= REFUSALS_MAX && damages <= DAMAGES_MAX => {}
                Fault::Away(_) | Fault::Bad(_) => return Err(fault),
            }
            // The remote server gives no recovery signal, so poll.
            std::thread::sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn told(&self, method: &str, path: &str, what: &str) -> String {
        format!("{} ({}): {method} {path}: {what}", self.name, self.url)
    }
}

/// The start of a response, escaped for a terminal.
fn shown(text: &str) -> String {
    let mut shown: String = text.trim().chars().take(SHOWN_SIZE).collect();
    if shown.len() < text.trim().len() {
        shown.push('…');
    }
    shown.escape_debug().to_string()
}

/// Percent-encodes a path segment or query value.
pub(super) fn encoded(text: &str) -> String {
    percent_encoded(text, "-_.~@")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_fit_paths_and_terminals() {
        assert_eq!(encoded("a@b/c d?"), "a@b%2Fc%20d%3F");
        assert_eq!(encoded("群"), "%E7%BE%A4");
        assert_eq!(shown(" a\x1b[2J \n"), "a\\u{1b}[2J");
        assert!(shown(&"x".repeat(1000)).chars().count() <= SHOWN_SIZE + 1);
    }
}
