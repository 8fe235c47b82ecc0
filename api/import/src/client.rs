//! HTTP client for the source and target, with retries.

use std::{
    fmt::Display,
    io::{Write as _, stderr},
    sync::Arc,
    time::{Duration, Instant},
};

use jindou_core::{model::stream::StreamError, request::Failure};
use jindou_integrations::{
    api_client::ApiClient, backoff::Backoff, redact::redact_url, trust_roots,
};
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

/// Initial and maximum retry backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Retries after an error status that is not known to be transient.
const REJECTIONS_MAX: u32 = 6;
/// Retries after an invalid response, which may have been truncated.
const INVALID_RESPONSES_MAX: u32 = 2;
/// Characters of a response to include in an error.
const EXCERPT_LEN: usize = 200;
/// One connection for each worker at the highest `--concurrency`.
const IDLE_CONNECTIONS_MAX: usize = u8::MAX as usize;

pub(super) const NO_LEADER: &str = "the source has slots without a leader";
pub(super) const USE_DIRECTORIES: &str =
    "stop its nodes, and import their data directories with --from-dir";

pub(super) type Result<T> = std::result::Result<T, ImportError>;

/// A failed import request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    /// The server stayed unreachable or denied access; the import aborts.
    #[error("{0}")]
    Unavailable(String),
    /// One request was rejected or got an invalid response; others may succeed.
    #[error("{0}")]
    Request(String),
}

impl ImportError {
    fn mentions(&self, text: &str) -> bool {
        matches!(self, Self::Request(error) if error.contains(text))
    }

    /// Whether v2.2.5 tried to parse a binary log entry of v2.2.3 as JSON.
    pub(super) fn is_legacy_entry(&self) -> bool {
        self.mentions("GET /cluster/logs") && self.mentions("invalid character")
    }

    /// Whether the source has lost a node and not yet replaced its leaders.
    pub(super) fn is_failover(&self) -> bool {
        self.mentions("dial tcp") || self.mentions(NO_LEADER)
    }

    pub(super) fn is_oversized_stream(&self) -> bool {
        let limits = [StreamError::TooLarge, StreamError::TooManySubstreams];
        limits.iter().any(|limit| self.mentions(&limit.to_string()))
    }

    /// Adds what to do about a source that has lost a node or a leader.
    pub(super) fn with_advice(mut self) -> Self {
        let (Self::Request(error) | Self::Unavailable(error)) = &mut self;
        if (error.contains("leader") || error.contains("dial tcp"))
            && !error.contains(USE_DIRECTORIES)
        {
            *error += &format!("; if the source does not recover, {USE_DIRECTORIES}");
        }
        self
    }

    /// Names the data that a rejected request was for.
    pub(super) fn context(self, subject: impl Display) -> Self {
        match self {
            Self::Request(error) => Self::Request(format!("{subject}: {error}")),
            Self::Unavailable(_) => self,
        }
    }
}

/// Sends a method, a path and a body to this process's node. Returns the status and the body.
pub type LocalApi = Arc<dyn Fn(&str, &str, &str) -> Option<(u16, String)> + Send + Sync>;

#[derive(Clone)]
enum Transport {
    Http(ApiClient),
    Local(LocalApi),
}

impl Transport {
    fn map(&self, change: impl FnOnce(&ApiClient) -> ApiClient) -> Self {
        if let Self::Http(api) = self { Self::Http(change(api)) } else { self.clone() }
    }

    fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> std::result::Result<(u16, String), ureq::Error> {
        match self {
            Self::Http(api) => api.request(method, path, body),
            Self::Local(api) => api(method, path, body).ok_or(ureq::Error::ConnectionFailed),
        }
    }
}

/// A client for one server's HTTP API.
pub(super) struct RetryingClient {
    name: &'static str,
    url: String,
    api: Transport,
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
        let api = ApiClient::pooled(trust_roots::system(), url, token, IDLE_CONNECTIONS_MAX);
        Self { name, url: redact_url(url), api: Transport::Http(api), retry_timeout }
    }

    pub(super) fn local(api: LocalApi, retry_timeout: Duration) -> Self {
        Self {
            name: "the target",
            url: "this node".to_owned(),
            api: Transport::Local(api),
            retry_timeout,
        }
    }

    /// A client for another node of the same cluster.
    pub(super) fn for_node(&self, url: &str) -> Self {
        Self { url: redact_url(url), api: self.api.map(|api| api.for_node(url)), ..*self }
    }

    /// Logs in at a manager port.
    pub(super) fn log_in(self, user: &str, password: &str) -> Result<Self> {
        #[derive(serde::Deserialize)]
        struct Login {
            token: String,
        }

        let body = serde_json::json!({ "username": user, "password": password });
        let login: Login = self.post("/manager/login", &body)?;
        Ok(Self { api: self.api.map(|api| api.clone().with_login(login.token)), ..self })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request("GET", path, "")?.ok_or_else(|| self.not_found("GET", path))
    }

    pub(super) fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        let body = serde_json::to_string(body).map_err(|e| ImportError::Request(e.to_string()))?;
        self.request("POST", path, &body)?.ok_or_else(|| self.not_found("POST", path))
    }

    /// A POST whose response body is irrelevant.
    pub(super) fn write(&self, path: &str, body: &impl Serialize) -> Result<()> {
        self.post(path, body).map(|IgnoredAny| ())
    }

    /// Whether the server has a POST route, which must have no side effects.
    pub(super) fn has_route(&self, path: &str) -> Result<bool> {
        Ok(self.request::<IgnoredAny>("POST", path, "{}")?.is_some())
    }

    /// Sends a request, retrying with exponential backoff. Returns `None` for a 404.
    fn request<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<Option<T>> {
        use ImportError::{Request, Unavailable};

        let started = Instant::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let (mut rejections, mut invalid_responses) = (0, 0);
        let mut is_reported = false;
        let describe = |what: String| self.describe(method, path, &what);
        loop {
            let error = match self.api.request(method, path, body) {
                Ok((200, text)) => match serde_json::from_str(&text) {
                    Ok(response) => return Ok(Some(response)),
                    Err(error) => {
                        invalid_responses += 1;
                        Request(describe(describe_json_error(&error)))
                    }
                },
                Ok((404, _)) => return Ok(None),
                Ok((403, text)) if let Some(remedy) = remedy_in(&text) => {
                    return Err(Unavailable(describe(format!("403: {remedy}"))));
                }
                Ok((status @ (401 | 403), _)) => {
                    let reason = format!(
                        "{status}, missing or insufficient credentials; set WK_MANAGERTOKEN for the target, and JINDOU_IMPORT_FROM_TOKEN for the source. A Jindou node without a token accepts only root and its own user, at its local address"
                    );
                    return Err(Unavailable(describe(reason)));
                }
                Ok((status, text)) if is_transient(status, &text) => {
                    Unavailable(describe(format!("{status}: {}", excerpt(&text))))
                }
                Ok((status, text)) => {
                    rejections += 1;
                    Request(describe(format!("{status}: {}", excerpt(&text))))
                }
                Err(error @ ureq::Error::BodyExceedsLimit(_)) => {
                    return Err(Request(describe(error.to_string())));
                }
                Err(error) => Unavailable(describe(format!("{error:#}"))),
            };
            match error {
                _ if error.is_legacy_entry() || error.is_oversized_stream() => return Err(error),
                Unavailable(_) if started.elapsed() < self.retry_timeout => {}
                Request(_)
                    if rejections <= REJECTIONS_MAX
                        && invalid_responses <= INVALID_RESPONSES_MAX => {}
                Unavailable(_) | Request(_) => return Err(error),
            }
            if started.elapsed() >= BACKOFF_MAX && !std::mem::replace(&mut is_reported, true) {
                // stderr may be closed.
                let _ = writeln!(stderr(), "retrying: {error}");
            }
            // The remote server gives no recovery signal, so poll.
            std::thread::sleep(backoff.next_delay());
        }
    }

    fn not_found(&self, method: &str, path: &str) -> ImportError {
        ImportError::Request(self.describe(method, path, "404"))
    }

    fn describe(&self, method: &str, path: &str, what: &str) -> String {
        format!("{} ({}): {method} {path}: {what}", self.name, self.url)
    }
}

/// Whether the server is overloaded, electing a leader or upgrading, or a proxy cannot reach it.
fn is_transient(status: u16, body: &str) -> bool {
    let failures = [Failure::Timeout, Failure::NoLeader, Failure::Busy, Failure::Unsupported];
    matches!(status, 429 | 502..=504) || failures.iter().any(|f| body.contains(&f.to_string()))
}

/// Reads a page of `count` rows. An oversized or invalid page is retried with fewer.
pub(super) fn with_smaller_pages<T>(mut count: u64, read: impl Fn(u64) -> Result<T>) -> Result<T> {
    loop {
        match read(count) {
            Err(error @ ImportError::Request(_)) if count > 1 && !error.is_failover() => {
                count = (count / 16).max(1);
            }
            result => return result,
        }
    }
}

/// Repeats a read of the source until its failover has finished or `timeout` has passed.
pub(super) fn across_failover<T>(
    timeout: Duration,
    mut read: impl FnMut() -> Result<T>,
) -> Result<T> {
    let (mut since, mut backoff) = (None, Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
    loop {
        match read() {
            Err(error)
                if error.is_failover()
                    && since.get_or_insert_with(Instant::now).elapsed() < timeout =>
            {
                // stderr may be closed.
                let _ = writeln!(stderr(), "retrying: {error}");
                std::thread::sleep(backoff.next_delay());
            }
            result => return result,
        }
    }
}

/// Omits the parser's message, which can quote tokens and payloads.
pub(super) fn describe_json_error(error: &serde_json::Error) -> String {
    let what = if error.is_eof() { "truncated" } else { "unexpected" };
    format!("{what} JSON at line {}, column {}", error.line(), error.column())
}

/// The message of a 403 with a `code`, in which Jindou names the remedy.
fn remedy_in(text: &str) -> Option<String> {
    let body: serde_json::Value = serde_json::from_str(text).ok()?;
    let message = body.get("code").and(body.get("msg"))?.as_str()?;
    Some(format!("{message:.400}").escape_debug().to_string())
}

/// The start of a text, escaped for a terminal.
pub(super) fn excerpt(text: &str) -> String {
    let mut shown: String = text.trim().chars().take(EXCERPT_LEN).collect();
    if shown.len() < text.trim().len() {
        shown.push('…');
    }
    shown.escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_coded_error_has_a_remedy() {
        let coded = r#"{"code":"forbidden","msg":"set external.apiUrl","status":403}"#;
        assert_eq!(remedy_in(coded).as_deref(), Some("set external.apiUrl"));
        assert_eq!(remedy_in(r#"{"msg":"denied","status":403}"#), None);
    }

    #[test]
    fn excerpt_is_short_and_escaped() {
        assert_eq!(excerpt(" a\x1b[2J \n"), "a\\u{1b}[2J");
        assert!(excerpt(&"x".repeat(1000)).chars().count() <= EXCERPT_LEN + 1);
    }
}
