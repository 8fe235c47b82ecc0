//! A client for load testers (`stressTesters`). Requests run on a small thread pool, so a slow
//! tester cannot block a shard. The API enforces the allow list.

use std::{thread, time::Duration};

use anyhow::Context as _;
use jindou_integrations::http_client;
use ureq::{Agent, tls::TlsConfig};

use crate::config::Admission;

/// Must stay below the manager's 15 s timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const THREADS: usize = 4;
const QUEUE_LEN_MAX: usize = 64;
const RESPONSE_SIZE_MAX: u64 = 1 << 20;

/// The shards' handle to the pool, if any tester is allowed. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct LoadTesters(Option<flume::Sender<TesterRequest>>);

struct TesterRequest {
    url: String,
    /// POST if set, otherwise GET.
    body: Option<String>,
    reply: flume::Sender<Result<String, String>>,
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
        let (requests, request_rx) = flume::bounded::<TesterRequest>(QUEUE_LEN_MAX);
        for _ in 0..THREADS {
            let (agent, request_rx) = (agent.clone(), request_rx.clone());
            let worker = move || {
                for TesterRequest { url, body, reply } in request_rx.iter() {
                    // Skip cancelled requests.
                    if !reply.is_disconnected() {
                        let _ = reply.send(send_request(&agent, &url, body));
                    }
                }
            };
            let named = thread::Builder::new().name("testers".into());
            named.spawn(worker).context("failed to spawn load tester thread")?;
        }
        Ok(Self(Some(requests)))
    }

    pub(in crate::node) async fn request(
        self,
        url: String,
        body: Option<String>,
    ) -> Result<String, String> {
        let Some(requests) = self.0 else { return Err("no tester is allowed".to_owned()) };
        let (reply, response_rx) = flume::bounded(1);
        if requests.try_send(TesterRequest { url, body, reply }).is_err() {
            return Err("too many concurrent tester requests, try again".to_owned());
        }
        response_rx
            .into_recv_async()
            .await
            .unwrap_or_else(|_| Err("the tester client has stopped".to_owned()))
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
