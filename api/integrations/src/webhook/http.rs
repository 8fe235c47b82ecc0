//! Webhooks over HTTP (docs/reference/http-api.md#calls-over-http): signed JSON POST requests. Any 2xx status
//! is a success, since frameworks may default to 201, 202 or 204.

use std::{
    io::ErrorKind,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use ureq::{Agent, RequestBuilder, Timeout, tls::TlsConfig, typestate::WithBody};

use super::transport::{DeliveryError, WebhookTransport};
use crate::{config::Secret, integrations::trust_roots::redact_error};

/// The timeouts of v2.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Response bytes to drain so that the connection can be reused.
const RESPONSE_SIZE_MAX: u64 = 64 << 10;
/// Above this size, a connection reset may indicate a body limit.
const LARGE_BODY_SIZE: usize = 512 << 10;

/// A client for one URL. Clones share a connection pool.
#[derive(Clone)]
pub(super) struct HttpTransport {
    agent: Agent,
    url: String,
    secret: Option<Secret>,
}

impl HttpTransport {
    pub(super) fn new(url: &str, secret: Option<Secret>, tls: &TlsConfig) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_global(Some(TOTAL_TIMEOUT))
            .max_idle_connections_per_host(super::OFFLINE_THREAD_COUNT + 2)
            .max_idle_connections(2 * super::OFFLINE_THREAD_COUNT)
            .user_agent("jindou")
            .proxy(None)
            .tls_config(tls.clone())
            .build();
        Self { agent: Agent::new_with_config(config), url: url.to_owned(), secret }
    }
}

impl WebhookTransport for HttpTransport {
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), DeliveryError> {
        let request = self.agent.post(with_event(&self.url, event));
        let response = signed(request, self.secret.as_ref(), body).send(&body[..]);
        let mut response = response.map_err(|error| classify_error(&error, body.len()))?;
        let status = response.status().as_u16();
        // Drain the body so that the connection can be reused.
        let _ = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec();
        check_status(status)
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
fn classify_error(error: &ureq::Error, size: usize) -> DeliveryError {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    let text = redact_error(error);
    let is_cut = |error: &std::io::Error| {
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset)
    };
    if matches!(error, ureq::Error::Timeout(Timeout::RecvResponse)) {
        DeliveryError::Timeout(text)
    } else if size > LARGE_BODY_SIZE && matches!(error, ureq::Error::Io(error) if is_cut(error)) {
        DeliveryError::ConnectionReset(text)
    } else {
        DeliveryError::Unavailable(text)
    }
}

/// Classifies a response status.
fn check_status(status: u16) -> Result<(), DeliveryError> {
    let text = || format!("status {status}");
    match status {
        200..=299 => Ok(()),
        408 | 429 | 502..=504 => Err(DeliveryError::Unavailable(text())),
        // nginx's default limit is 1 MB.
        413 => Err(DeliveryError::TooLarge(text())),
        400..=499 => Err(DeliveryError::ClientError(text())),
        _ => Err(DeliveryError::Rejected(text())),
    }
}

/// Appends the event name to the URL's query.
pub(crate) fn with_event(url: &str, event: &str) -> String {
    let url = url.split_once('#').map_or(url, |(url, _)| url);
    let separator = match url.split_once('?') {
        None => "?",
        Some((_, query)) if query.is_empty() || query.ends_with('&') => "",
        Some(_) => "&",
    };
    format!("{url}{separator}event={event}")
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
    fn appends_event_to_existing_query() {
        for (url, expected) in [
            ("http://a/b", "http://a/b?event=e"),
            ("http://a/b?", "http://a/b?event=e"),
            ("http://a/b?key=1", "http://a/b?key=1&event=e"),
            ("http://a/b?key=1&#x", "http://a/b?key=1&event=e"),
        ] {
            assert_eq!(with_event(url, "e"), expected);
        }
    }

    #[test]
    fn classifies_statuses() {
        assert!(matches!(check_status(413), Err(DeliveryError::TooLarge(_))));
        assert!(matches!(check_status(414), Err(DeliveryError::ClientError(_))));
        assert!(matches!(check_status(429), Err(DeliveryError::Unavailable(_))));
    }

    #[test]
    fn reset_with_large_body_suggests_size_limit() {
        let response = |kind: ErrorKind, size| classify_error(&ureq::Error::Io(kind.into()), size);
        assert!(matches!(
            response(ErrorKind::ConnectionReset, 1 << 20),
            DeliveryError::ConnectionReset(_)
        ));
        assert!(matches!(
            response(ErrorKind::ConnectionReset, 1 << 10),
            DeliveryError::Unavailable(_)
        ));
        assert!(matches!(
            response(ErrorKind::ConnectionRefused, 1 << 20),
            DeliveryError::Unavailable(_)
        ));
    }

    #[test]
    fn signature_matches_openssl() {
        // printf '1735689600.[1]' | openssl dgst -sha256 -hmac key
        let secret = Secret::new("key".to_owned());
        assert_eq!(
            signature(&secret, 1_735_689_600, b"[1]"),
            "cec7f12a84546430b14e879586912c341607ee6eb67d48bc0ded34d06ce3189e"
        );
    }
}
