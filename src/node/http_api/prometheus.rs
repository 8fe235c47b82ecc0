//! A client for `trace.prometheusApiUrl`, which supplies charts that span more than a day. One
//! thread runs the queries in sequence, so shards neither block nor parse large responses.

use std::{thread, time::Duration};

use anyhow::Context as _;
use jindou_api::{PrometheusQuery, Series};
use jindou_integrations::http_client;
use ureq::{Agent, tls::TlsConfig};

use crate::config::Integrations;

/// The manager waits 15 s, which covers a query and those queued before it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const QUEUE_LEN_MAX: usize = 2;
const RESPONSE_SIZE_MAX: u64 = 32 << 20;

/// The shards' handle to the query thread, if Prometheus is configured. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Prometheus(Option<flume::Sender<PendingQuery>>);

struct PendingQuery {
    query: PrometheusQuery,
    reply: flume::Sender<QueryResult>,
}

/// Errors are messages for the operator.
type QueryResult = Result<Vec<Series>, String>;

impl Prometheus {
    /// Spawns the query thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::node) fn start(
        integrations: &Integrations,
        tls: TlsConfig,
    ) -> anyhow::Result<Self> {
        let Some(url) = &integrations.prometheus else { return Ok(Self(None)) };
        let url = format!("{url}/api/v1/query_range");
        let agent = http_client::agent(tls, REQUEST_TIMEOUT);
        let (requests, request_rx) = flume::bounded::<PendingQuery>(QUEUE_LEN_MAX);
        thread::Builder::new()
            .name("prometheus".into())
            .spawn(move || {
                // Skip cancelled queries.
                for PendingQuery { query, reply } in
                    request_rx.iter().filter(|q| !q.reply.is_disconnected())
                {
                    let _ = reply.send(query_range(&agent, &url, &query));
                }
            })
            .context("failed to spawn Prometheus query thread")?;
        Ok(Self(Some(requests)))
    }

    pub(in crate::node) async fn query(self, query: PrometheusQuery) -> QueryResult {
        let Some(requests) = self.0 else { return Err("not configured".to_owned()) };
        let (reply, response_rx) = flume::bounded(1);
        if requests.try_send(PendingQuery { query, reply }).is_err() {
            return Err("too many concurrent queries, try again".to_owned());
        }
        response_rx
            .into_recv_async()
            .await
            .unwrap_or_else(|_| Err("the query thread has stopped".to_owned()))
    }
}

fn query_range(agent: &Agent, url: &str, query: &PrometheusQuery) -> QueryResult {
    let mut response = agent
        .post(url)
        .send_form(query.form())
        .map_err(|error| format!("request failed: {}", http_client::redact_error(&error)))?;
    let status = response.status();
    let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec();
    let body = body.map_err(|error| format!("failed to read response: {error}"))?;
    // Prometheus explains its errors in the body, but a proxy may not, so include the status.
    query.read(&body).map_err(|error| {
        if status.is_success() { error } else { format!("status {}: {error}", status.as_u16()) }
    })
}
