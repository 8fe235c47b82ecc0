//! The HTTP client for the `hooks.beforeSend` backend (docs/develop/hooks.md#http-hook).

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_api::Secret;
use jindou_core::model::{hook::Verdict, message::SharedMessage};
use serde_json::Value;
use ureq::{Agent, tls::TlsConfig};

use crate::{
    http_client::{self, TotalTimeout, redact_error},
    signing::signed,
    webhook::with_event,
};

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
    #[error("the response is not JSON: {0}")]
    Body(#[from] serde_json::Error),
    #[error("the response is not a list of verdicts")]
    NotList,
    #[error("{got} verdicts for {expected} message(s)")]
    Count { got: usize, expected: usize },
}

impl HookClient {
    pub(super) fn new(url: &str, secret: Option<Secret>, tls: &TlsConfig) -> Self {
        let config = http_client::config(tls.clone())
            .max_idle_connections_per_host(IDLE_MAX)
            .max_idle_connections(IDLE_MAX);
        Self { agent: http_client::agent_with(config), url: with_event(url, EVENT), secret }
    }

    /// Requests one verdict per message. An invalid item yields an unknown verdict.
    pub(super) fn moderate(
        &self,
        messages: &[SharedMessage],
        timeout: Duration,
    ) -> Result<Vec<Verdict>, HookError> {
        let body = jindou_api::notify_body(messages);
        let request = self.agent.post(&self.url).extension(TotalTimeout(timeout));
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
    // A type error from serde would quote the response, which may contain a payload.
    let Value::Array(raw) = serde_json::from_slice(body)? else { return Err(HookError::NotList) };
    if raw.len() != expected {
        return Err(HookError::Count { got: raw.len(), expected });
    }
    Ok(raw.iter().map(|raw| verdict(raw).unwrap_or(Verdict::Unknown)).collect())
}

/// Parses one verdict; `None` if it is invalid or unrecognized.
fn verdict(raw: &Value) -> Option<Verdict> {
    // PHP encodes an empty map as `[]`.
    if raw.is_null() || raw.as_array().is_some_and(Vec::is_empty) {
        return Some(Verdict::Pass);
    }
    let (mut reason, mut payload, mut has_other_fields) = (0, None, false);
    for (name, value) in raw.as_object()? {
        // Go capitalizes the fields of a struct without tags.
        match name.to_ascii_lowercase().as_str() {
            "reason" | "payload" if value.is_null() => {}
            "reason" => reason = u8::try_from(value.as_u64()?).ok()?.max(reason),
            "payload" if value == "" => {}
            "payload" => payload = Some(value),
            _ => has_other_fields = true,
        }
    }
    Some(match (reason, payload) {
        (2.., _) => Verdict::Reject(reason),
        (_, Some(text)) => Verdict::Rewrite(BASE64_STANDARD.decode(text.as_str()?).ok()?.into()),
        // Possibly a rejection in another format, such as `{"allow": false}`.
        (0, None) if has_other_fields => return None,
        (_, None) => Verdict::Pass,
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::http_client::testing::{ScriptedServer, TIMEOUT};

    #[test]
    fn only_recognized_verdicts_pass() {
        for (item, expected) in [
            ("[]", Verdict::Pass),
            (r#"{"Reason":0,"Payload":null}"#, Verdict::Pass),
            (r#"{"reason":1,"score":0.1}"#, Verdict::Pass),
            (r#"{"Reason":11}"#, Verdict::Reject(11)),
            (r#"{"Reason":11,"reason":0,"payload":7,"note":"spam"}"#, Verdict::Reject(11)),
            (r#"{"Payload":"aGk=","id":7}"#, Verdict::Rewrite(b"hi".as_slice().into())),
            (r#"{"allow":false,"reason_code":130}"#, Verdict::Unknown),
            (r#"{"reason":0,"payload":"","blocked":true}"#, Verdict::Unknown),
            (r#"{"reason":"11"}"#, Verdict::Unknown),
            (r#"{"reason":-1}"#, Verdict::Unknown),
            (r#"{"payload":{}}"#, Verdict::Unknown),
            ("[0,null]", Verdict::Unknown),
            ("false", Verdict::Unknown),
        ] {
            assert_eq!(verdicts(format!("[{item}]").as_bytes(), 1).unwrap(), [expected], "{item}");
        }
    }

    #[test]
    fn redirected_get_is_no_verdict() {
        let server = ScriptedServer::start();
        let client = HookClient::new(&server.url("/"), None, &TlsConfig::default());
        server.redirect(307, "/new").respond(200).redirect(301, "/new").respond(200);
        assert!(client.moderate(&[], TIMEOUT).is_ok());
        assert!(matches!(client.moderate(&[], TIMEOUT), Err(HookError::Request(_))));
    }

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
