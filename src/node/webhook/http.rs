//! Webhooks over HTTP (docs/http-api.md#calls-over-http): signed JSON POST requests. Any 2xx status
//! is a success, since frameworks may default to 201, 202 or 204.

use std::{
    io::ErrorKind,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use ureq::{Agent, RequestBuilder, Timeout, tls::TlsConfig, typestate::WithBody};

use super::call::{CallError, Post};
use crate::{config::Secret, trust::told};

/// The timeouts of v2.
const CONNECT_MAX: Duration = Duration::from_secs(5);
const RESPONSE_MAX: Duration = Duration::from_secs(10);
const TOTAL_MAX: Duration = Duration::from_secs(30);
/// Response bytes to drain so that the connection can be reused.
const RESPONSE_SIZE_MAX: u64 = 64 << 10;
/// Above this size, a connection reset may indicate a body limit.
const LARGE: usize = 512 << 10;

/// A client for one URL. Clones share a connection pool.
#[derive(Clone)]
pub(super) struct HttpPost {
    agent: Agent,
    url: String,
    secret: Option<Secret>,
}

impl HttpPost {
    pub(super) fn new(url: &str, secret: Option<Secret>, tls: &TlsConfig) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_MAX))
            .timeout_recv_response(Some(RESPONSE_MAX))
            .timeout_global(Some(TOTAL_MAX))
            .max_idle_connections_per_host(super::OFFLINE_THREAD_COUNT + 2)
            .max_idle_connections(2 * super::OFFLINE_THREAD_COUNT)
            .user_agent("jindou")
            .proxy(None)
            .tls_config(tls.clone())
            .build();
        Self { agent: Agent::new_with_config(config), url: url.to_owned(), secret }
    }
}

impl Post for HttpPost {
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), CallError> {
        let request = self.agent.post(with_event(&self.url, event));
        let answer = signed(request, self.secret.as_ref(), body).send(&body[..]);
        let mut answer = answer.map_err(|error| no_answer(&error, body.len()))?;
        let status = answer.status().as_u16();
        // Drain the body so that the connection can be reused.
        let _ = answer.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec();
        judge(status)
    }
}

/// Sets the JSON content type and, with a secret, the signature headers.
pub(crate) fn signed(
    request: RequestBuilder<WithBody>,
    secret: Option<&Secret>,
    body: &[u8],
) -> RequestBuilder<WithBody> {
    let request = request.header("Content-Type", "application/json");
    let Some(secret) = secret else {
        return request;
    };
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    request
        .header("X-Jindou-Timestamp", time.to_string())
        .header("X-Jindou-Signature", signature(secret, time, body))
}

/// Classifies a transport error for a request of `size` bytes.
fn no_answer(error: &ureq::Error, size: usize) -> CallError {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    let text = told(error);
    let is_cut = |error: &std::io::Error| {
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset)
    };
    if matches!(error, ureq::Error::Timeout(Timeout::RecvResponse)) {
        CallError::Late(text)
    } else if size > LARGE && matches!(error, ureq::Error::Io(error) if is_cut(error)) {
        CallError::Cut(text)
    } else {
        CallError::Away(text)
    }
}

/// Classifies a response status.
fn judge(status: u16) -> Result<(), CallError> {
    let text = || format!("status {status}");
    match status {
        200..=299 => Ok(()),
        408 | 429 | 502..=504 => Err(CallError::Away(text())),
        // nginx's default limit is 1 MB.
        413 => Err(CallError::TooLarge(text())),
        400..=499 => Err(CallError::Unwanted(text())),
        _ => Err(CallError::Refused(text())),
    }
}

/// Appends the event name to the URL's query.
pub(crate) fn with_event(url: &str, event: &str) -> String {
    let url = url.split_once('#').map_or(url, |(url, _)| url);
    let joint = match url.split_once('?') {
        None => "?",
        Some((_, query)) if query.is_empty() || query.ends_with('&') => "",
        Some(_) => "&",
    };
    format!("{url}{joint}event={event}")
}

/// Hexadecimal HMAC-SHA256 with the secret over the Unix time in seconds, a dot, and the body.
fn signature(secret: &Secret, time: u64, body: &[u8]) -> String {
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(secret.reveal().as_bytes()) else {
        // HMAC takes keys of any length.
        return String::new();
    };
    mac.update(time.to_string().as_bytes());
    mac.update(b".");
    mac.update(body);
    mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_have_a_query() {
        for (url, wanted) in [
            ("http://a/b", "http://a/b?event=e"),
            ("http://a/b?", "http://a/b?event=e"),
            ("http://a/b?key=1", "http://a/b?key=1&event=e"),
            ("http://a/b?key=1&#x", "http://a/b?key=1&event=e"),
        ] {
            assert_eq!(with_event(url, "e"), wanted);
        }
    }

    #[test]
    fn a_status_says_whether_less_or_later_may_be_taken() {
        assert!(matches!(judge(413), Err(CallError::TooLarge(_))));
        assert!(matches!(judge(414), Err(CallError::Unwanted(_))));
        assert!(matches!(judge(429), Err(CallError::Away(_))));
    }

    #[test]
    fn a_connection_that_breaks_under_a_large_body_may_want_a_smaller_one() {
        let answer = |kind: ErrorKind, size| no_answer(&ureq::Error::Io(kind.into()), size);
        assert!(matches!(answer(ErrorKind::ConnectionReset, 1 << 20), CallError::Cut(_)));
        assert!(matches!(answer(ErrorKind::ConnectionReset, 1 << 10), CallError::Away(_)));
        assert!(matches!(answer(ErrorKind::ConnectionRefused, 1 << 20), CallError::Away(_)));
    }

    #[test]
    fn the_signature_is_what_openssl_says() {
        // printf '1735689600.[1]' | openssl dgst -sha256 -hmac key
        let secret = Secret::new("key".to_owned());
        assert_eq!(
            signature(&secret, 1_735_689_600, b"[1]"),
            "cec7f12a84546430b14e879586912c341607ee6eb67d48bc0ded34d06ce3189e"
        );
    }
}
