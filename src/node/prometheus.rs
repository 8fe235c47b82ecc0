//! A client for `trace.prometheusApiUrl`, which supplies charts that span more than a day. One
//! thread runs the queries in sequence, so shards neither block nor parse large responses.

use std::{thread, time::Duration};

use anyhow::Context as _;
use jindou_api::{PastQuery, Series};
use ureq::{Agent, tls::TlsConfig};

use crate::{config::Outside, trust};

/// The manager waits 15 s, which covers a query and those queued before it.
const CALL_MAX: Duration = Duration::from_secs(4);
const WAITING_MAX: usize = 2;
const RESPONSE_SIZE_MAX: u64 = 32 << 20;

/// The shards' handle to the query thread, if Prometheus is configured. Cheap to clone.
#[derive(Clone)]
pub(super) struct Prometheus(Option<flume::Sender<Question>>);

struct Question {
    query: PastQuery,
    answer: flume::Sender<PastResult>,
}

/// Errors are messages for the operator.
type PastResult = Result<Vec<Series>, String>;

impl Prometheus {
    /// Spawns the query thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(outside: &Outside, tls: TlsConfig) -> anyhow::Result<Self> {
        let Some(url) = &outside.prometheus else { return Ok(Self(None)) };
        let url = format!("{url}/api/v1/query_range");
        let agent = trust::agent(tls, CALL_MAX);
        let (questions, asked) = flume::bounded::<Question>(WAITING_MAX);
        thread::Builder::new()
            .name("prometheus".into())
            .spawn(move || {
                // Skip cancelled queries.
                for Question { query, answer } in
                    asked.iter().filter(|q| !q.answer.is_disconnected())
                {
                    let _ = answer.send(ask(&agent, &url, &query));
                }
            })
            .context("failed to spawn Prometheus query thread")?;
        Ok(Self(Some(questions)))
    }

    pub(super) async fn ask(self, query: PastQuery) -> PastResult {
        let Some(questions) = self.0 else { return Err("not configured".to_owned()) };
        let (answer, answered) = flume::bounded(1);
        if questions.try_send(Question { query, answer }).is_err() {
            return Err("too many concurrent queries, try again".to_owned());
        }
        answered.into_recv_async().await.unwrap_or_else(|_| Err("the query thread has stopped".to_owned()))
    }
}

fn ask(agent: &Agent, url: &str, query: &PastQuery) -> PastResult {
    let mut response = agent
        .post(url)
        .send_form(query.form())
        .map_err(|error| format!("request failed: {}", trust::told(&error)))?;
    let status = response.status();
    let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec();
    let body = body.map_err(|error| format!("failed to read response: {error}"))?;
    // Prometheus explains its errors in the body, but a proxy may not, so include the status.
    query.read(&body).map_err(|error| {
        if status.is_success() { error } else { format!("status {}: {error}", status.as_u16()) }
    })
}
