//! A client for load testers (`stressTesters`). Requests run on a small thread pool, so a slow
//! tester cannot block a shard. The API enforces the allow list.

use std::{thread, time::Duration};

use anyhow::Context as _;
use ureq::{Agent, tls::TlsConfig};

use crate::{config::Admission, trust};

/// Must stay below the manager's 15 s timeout.
const CALL_MAX: Duration = Duration::from_secs(4);
const THREADS: usize = 4;
const WAITING_MAX: usize = 64;
const RESPONSE_SIZE_MAX: u64 = 1 << 20;

/// The shards' handle to the pool, if any tester is allowed. Cheap to clone.
#[derive(Clone)]
pub(super) struct Testers(Option<flume::Sender<Question>>);

struct Question {
    url: String,
    /// POST if set, otherwise GET.
    body: Option<String>,
    answer: flume::Sender<Result<String, String>>,
}

impl Testers {
    /// Spawns the pool.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(super) fn start(admission: &Admission, tls: &TlsConfig) -> anyhow::Result<Self> {
        if !admission.stress || admission.testers.is_empty() {
            return Ok(Self(None));
        }
        // Following a redirect would bypass the allow list.
        let agent = trust::agent_without_redirects(tls.clone(), CALL_MAX);
        let (questions, asked) = flume::bounded::<Question>(WAITING_MAX);
        for _ in 0..THREADS {
            let (agent, asked) = (agent.clone(), asked.clone());
            let answer_all = move || {
                for Question { url, body, answer } in asked.iter() {
                    // Skip cancelled requests.
                    if !answer.is_disconnected() {
                        let _ = answer.send(ask(&agent, &url, body));
                    }
                }
            };
            let named = thread::Builder::new().name("testers".into());
            named.spawn(answer_all).context("failed to spawn load tester thread")?;
        }
        Ok(Self(Some(questions)))
    }

    pub(super) async fn ask(self, url: String, body: Option<String>) -> Result<String, String> {
        let Some(questions) = self.0 else { return Err("no tester is allowed".to_owned()) };
        let (answer, answered) = flume::bounded(1);
        if questions.try_send(Question { url, body, answer }).is_err() {
            return Err("too many concurrent tester requests, try again".to_owned());
        }
        answered.into_recv_async().await.unwrap_or_else(|_| Err("the tester client has stopped".to_owned()))
    }
}

fn ask(agent: &Agent, url: &str, body: Option<String>) -> Result<String, String> {
    let answer = match body {
        Some(body) => agent.post(url).content_type("application/json").send(body),
        None => agent.get(url).call(),
    };
    let mut answer =
        answer.map_err(|error| format!("tester request failed: {}", trust::told(&error)))?;
    let status = answer.status().as_u16();
    let text = answer.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_string();
    let text = text.map_err(|error| format!("failed to read tester response: {error}"))?;
    if status == 200 {
        return Ok(text);
    }
    let told: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let why = told.get("msg").and_then(serde_json::Value::as_str);
    Err(why.map_or_else(|| format!("the tester returned status {status}"), str::to_owned))
}
