//! A client for load testers (`stressTesters`). Requests run on a small thread pool, so a slow
//! tester cannot block a shard. The API enforces the allow list.

use std::time::Duration;

use jindou_integrations::http_client;
use ureq::{Agent, tls::TlsConfig};

use crate::{
    config::Admission,
    request_pool::{PoolError, RequestPool},
};

/// Must stay below the manager's 15 s timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const THREADS: usize = 4;
const QUEUE_LEN_MAX: usize = 64;
const RESPONSE_SIZE_MAX: u64 = 1 << 20;

/// The shards' handle to the pool, if any tester is allowed. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct LoadTesters(Option<RequestPool<TesterRequest, Result<String, String>>>);

#[derive(Clone)]
struct TesterRequest {
    url: String,
    /// POST if set, otherwise GET.
    body: Option<String>,
}

impl LoadTesters {
    /// Spawns the pool.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(in crate::node) fn start(admission: &Admission, tls: &TlsConfig) -> anyhow::Result<Self> {
        if !admission.stress || admission.testers.is_empty() {
            return Ok(Self(None));
        }
        // Following a redirect would bypass the allow list.
        let agent = http_client::agent_without_redirects(tls.clone(), REQUEST_TIMEOUT);
        let run = move |TesterRequest { url, body }| send_request(&agent, &url, body);
        let requests = RequestPool::start("testers", THREADS, QUEUE_LEN_MAX, run)?;
        Ok(Self(Some(requests)))
    }

    pub(in crate::node) async fn request(
        self,
        url: String,
        body: Option<String>,
    ) -> Result<String, String> {
        let Some(requests) = self.0 else { return Err("no tester is allowed".to_owned()) };
        requests.call(TesterRequest { url, body }).await.map_err(|error| match error {
            PoolError::Full => "too many concurrent tester requests, try again",
            PoolError::Stopped => "the tester client has stopped",
        })?
    }
}

fn send_request(agent: &Agent, url: &str, body: Option<String>) -> Result<String, String> {
    let reply = match body {
        Some(body) => agent.post(url).content_type("application/json").send(body),
        None => agent.get(url).call(),
    };
    let mut reply = reply
        .map_err(|error| format!("tester request failed: {}", http_client::redact_error(&error)))?;
    let status = reply.status().as_u16();
    let text = reply.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_string();
    let text = text.map_err(|error| format!("failed to read tester response: {error}"))?;
    if status == 200 {
        return Ok(text);
    }
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let reason = json.get("msg").and_then(serde_json::Value::as_str);
    Err(reason.map_or_else(|| format!("the tester returned status {status}"), str::to_owned))
}
