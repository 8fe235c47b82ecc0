//! Webhooks over HTTP (docs/develop/webhooks.md#http-transport): signed JSON POST requests. Any 2xx status
//! is a success, since frameworks may default to 201, 202 or 204.

use std::{io::ErrorKind, time::Duration};

use bytes::Bytes;
use jindou_api::Secret;
use ureq::{Agent, Timeout, tls::TlsConfig};

use super::transport::{DeliveryError, WebhookTransport};
use crate::{http_client, http_client::redact_error, signing::signed};

/// The timeouts of v2.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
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
        let config = http_client::config(tls.clone())
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_global(Some(TOTAL_TIMEOUT))
            .max_idle_connections_per_host(super::OFFLINE_THREAD_COUNT + 2)
            .max_idle_connections(2 * super::OFFLINE_THREAD_COUNT);
        Self { agent: http_client::agent_with(config), url: url.to_owned(), secret }
    }
}

impl WebhookTransport for HttpTransport {
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), DeliveryError> {
        let request = self.agent.post(with_event(&self.url, event));
        let response = signed(request, self.secret.as_ref(), body).send(&body[..]);
        let response = response.map_err(|error| classify_error(&error, body.len()))?;
        let status = response.status().as_u16();
        http_client::drain(response);
        check_status(status)
    }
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
        300..=399 | 408 | 429 | 502..=504 => Err(DeliveryError::Unavailable(text())),
        // nginx's default limit is 1 MB.
        413 => Err(DeliveryError::TooLarge(text())),
        400..=499 => Err(DeliveryError::ClientError(text())),
        500..=599 => Err(DeliveryError::ServerError(text())),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http_client::testing::ScriptedServer;

    #[test]
    fn unusable_redirect_keeps_event_queued() {
        let server = ScriptedServer::start();
        let mut transport = HttpTransport::new(&server.url("/"), None, &TlsConfig::default());
        server.redirect(302, "/login").respond(307).respond(304);
        for _ in 0..3 {
            let result = transport.post("msg.offline", &Bytes::from_static(b"{}"));
            assert!(matches!(result, Err(DeliveryError::Unavailable(_))), "{result:?}");
        }
    }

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
}
