//! The HTTP client for the `hooks.beforeSend` backend (docs/develop/hooks.md#http-hook).

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_api::Secret;
use jindou_core::model::{hook::Verdict, message::SharedMessage};
use serde::Deserialize;
use serde_json::Value;
use ureq::{Agent, tls::TlsConfig};

use crate::{http_client, http_client::redact_error, signing::signed, webhook::with_event};

const EVENT: &str = "msg.beforeSend";
/// A response may replace every payload of a batch, in base64.
const RESPONSE_SIZE_MAX: u64 = 16 << 20;
/// Maximum pooled connections.
const IDLE_MAX: usize = 32;

/// A client for the moderation backend. Clones share a connection pool.
#[derive(Clone)]
pub(super) struct HookClient {
    agent: Agent,
    url: String,
    secret: Option<Secret>,
}

/// A failed hook request.
#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("{}", redact_error(.0))]
    Request(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("the response is not a list of verdicts: {0}")]
    Body(#[from] serde_json::Error),
    #[error("{got} verdicts for {expected} message(s)")]
    Count { got: usize, expected: usize },
}

/// The backend's verdict on one message; `null` and `{}` mean pass.
#[derive(Debug, Default, Deserialize)]
struct VerdictBody {
    reason: Option<u8>,
    payload: Option<String>,
}

impl HookClient {
    pub(super) fn new(url: &str, secret: Option<Secret>, tls: &TlsConfig) -> Self {
        let config = http_client::config(tls.clone())
            .max_idle_connections_per_host(IDLE_MAX)
            .max_idle_connections(IDLE_MAX)
            .build();
        Self { agent: Agent::new_with_config(config), url: with_event(url, EVENT), secret }
    }

    /// Requests one verdict per message. An invalid item yields an unknown verdict.
    pub(super) fn moderate(
        &self,
        messages: &[SharedMessage],
        timeout: Duration,
    ) -> Result<Vec<Verdict>, HookError> {
        let body = jindou_api::notify_body(messages);
        let request = self.agent.post(&self.url);
        let request = request.config().timeout_global(Some(timeout)).build();
        let mut response = signed(request, self.secret.as_ref(), &body).send(&body[..])?;
        let status = response.status().as_u16();
        let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec()?;
        if !(200..=299).contains(&status) {
            return Err(HookError::Status(status));
        }
        verdicts(&body, messages.len())
    }
}

/// Parses a response. An empty body passes all messages.
fn verdicts(body: &[u8], expected: usize) -> Result<Vec<Verdict>, HookError> {
    if body.trim_ascii().is_empty() {
        return Ok(vec![Verdict::Pass; expected]);
    }
    let raw: Vec<Value> = serde_json::from_slice(body)?;
    if raw.len() != expected {
        return Err(HookError::Count { got: raw.len(), expected });
    }
    Ok(raw.into_iter().map(|raw| verdict(raw).unwrap_or(Verdict::Unknown)).collect())
}

fn verdict(raw: Value) -> Option<Verdict> {
    let raw: Option<VerdictBody> = serde_json::from_value(raw).ok()?;
    let VerdictBody { reason, payload } = raw.unwrap_or_default();
    Some(match (reason, payload.filter(|payload| !payload.is_empty())) {
        (Some(reason), _) if reason > 1 => Verdict::Reject(reason),
        (_, Some(payload)) => Verdict::Rewrite(BASE64_STANDARD.decode(payload).ok()?.into()),
        (_, None) => Verdict::Pass,
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn each_message_has_its_own_verdict() {
        let body = br#"[null, {}, {"reason":1,"payload":""}, {"reason":11,"payload":"!"}, {"payload":"aGk="}]"#;
        let change = Verdict::Rewrite(b"hi".as_slice().into());
        let expected = [Verdict::Pass, Verdict::Pass, Verdict::Pass, Verdict::Reject(11), change];
        assert_eq!(verdicts(body, 5).unwrap(), expected);
        assert_eq!(verdicts(b" \n", 2).unwrap(), [Verdict::Pass, Verdict::Pass]);
        assert!(matches!(verdicts(body, 4), Err(HookError::Count { got: 5, expected: 4 })));
        let body = br#"[{"reason":300}, {"payload":"?"}, 1, null]"#;
        let expected = [Verdict::Unknown, Verdict::Unknown, Verdict::Unknown, Verdict::Pass];
        assert_eq!(verdicts(body, 4).unwrap(), expected);
        for bad in [&b"{}"[..], b"ok", b"[null"] {
            assert!(verdicts(bad, 1).is_err(), "{bad:?}");
        }
    }
}
