//! HTTP client for the source and target, with retries.

use std::time::{Duration, Instant};

use jindou_api::percent_encoded;
use jindou_integrations::{api_client::ApiClient, backoff::Backoff, trust_roots};
use serde::de::DeserializeOwned;

use crate::config::redact_url;

/// Initial and maximum retry backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Retries after an error status; a slot may be temporarily leaderless.
const REJECTIONS_MAX: u32 = 6;
/// Retries after an invalid response, which may have been truncated.
const INVALID_RESPONSES_MAX: u32 = 2;
/// Characters of a response to include in an error.
const EXCERPT_LEN: usize = 200;

/// A failed import request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    /// The server stayed unreachable or denied access; the import aborts.
    #[error("{0}")]
    Unavailable(String),
    /// One request was rejected or got an invalid response; the import can continue.
    #[error("{0}")]
    Request(String),
}

/// A client for one server's HTTP API.
pub(super) struct RetryingClient {
    name: &'static str,
    url: String,
    api: ApiClient,
    retry_timeout: Duration,
}

impl RetryingClient {
    /// Creates a client. `name`, such as `the source`, appears in errors.
    pub(super) fn new(
        name: &'static str,
        url: &str,
        token: Option<&str>,
        retry_timeout: Duration,
    ) -> Self {
        let token = token.filter(|token| !token.trim().is_empty());
        let api = ApiClient::new(trust_roots::system(), url, token);
        Self { name, url: redact_url(url), api, retry_timeout }
    }

    /// Logs in at a manager port.
    pub(super) fn log_in(self, user: &str, password: &str) -> Result<Self, ImportError> {
        #[derive(serde::Deserialize)]
        struct Login {
            token: String,
        }

        let body = serde_json::json!({ "username": user, "password": password });
        let login: Login = self.post("/manager/login", &body)?;
        Ok(Self { api: self.api.with_login(login.token), ..self })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ImportError> {
        self.request("GET", path, "")
    }

    pub(super) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &serde_json::Value,
    ) -> Result<T, ImportError> {
        self.request("POST", path, &body.to_string())
    }

    /// Sends a request, retrying with exponential backoff.
    fn request<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<T, ImportError> {
        let started = Instant::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let (mut rejections, mut invalid_responses) = (0, 0);
        loop {
            let response = self.api.request(method, path, body);
            let error = match response {
                Ok((200, text)) => match serde_json::from_str(&text) {
                    Ok(response) => return Ok(response),
                    Err(error) => {
                        invalid_responses += 1;
                        ImportError::Request(self.error_message(
                            method,
                            path,
                            &format!("{error}: {}", excerpt(&text)),
                        ))
                    }
                },
                Ok((status @ (401 | 403), _)) => {
                    let reason = format!("{status}, missing or insufficient credentials");
                    return Err(ImportError::Unavailable(
                        self.error_message(method, path, &reason),
                    ));
                }
                Ok((status, text)) => {
                    // A 404 is not retried.
                    rejections = if status == 404 { REJECTIONS_MAX + 1 } else { rejections + 1 };
                    ImportError::Request(self.error_message(
                        method,
                        path,
                        &format!("{status}: {}", excerpt(&text)),
                    ))
                }
                Err(error) => ImportError::Unavailable(self.error_message(
                    method,
                    path,
                    &format!("{error:#}"),
                )),
            };
            match error {
                ImportError::Unavailable(_) if started.elapsed() < self.retry_timeout => {}
                ImportError::Request(_)
                    if rejections <= REJECTIONS_MAX
                        && invalid_responses <= INVALID_RESPONSES_MAX => {}
                ImportError::Unavailable(_) | ImportError::Request(_) => return Err(error),
            }
            // The remote server gives no recovery signal, so poll.
            std::thread::sleep(backoff.next_delay());
        }
    }

    fn error_message(&self, method: &str, path: &str, what: &str) -> String {
        format!("{} ({}): {method} {path}: {what}", self.name, self.url)
    }
}

/// The start of a response, escaped for a terminal.
fn excerpt(text: &str) -> String {
    let mut shown: String = text.trim().chars().take(EXCERPT_LEN).collect();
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
    fn escapes_for_urls_and_terminals() {
        assert_eq!(encoded("a@b/c d?"), "a@b%2Fc%20d%3F");
        assert_eq!(encoded("群"), "%E7%BE%A4");
        assert_eq!(excerpt(" a\x1b[2J \n"), "a\\u{1b}[2J");
        assert!(excerpt(&"x".repeat(1000)).chars().count() <= EXCERPT_LEN + 1);
    }
}
