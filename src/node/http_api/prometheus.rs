//! A client for `trace.prometheusApiUrl`, which supplies charts that span more than a day. One
//! thread runs the queries in sequence, so shards neither block nor parse large responses.

use std::time::Duration;

use jindou_api::{PrometheusQuery, Series};
use jindou_integrations::http_client;
use ureq::{Agent, tls::TlsConfig};

use crate::{
    config::Integrations,
    request_pool::{PoolError, RequestPool},
};

/// The manager waits 15 s, which covers a query and those queued before it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const QUEUE_LEN_MAX: usize = 2;
const RESPONSE_SIZE_MAX: u64 = 32 << 20;

/// The shards' handle to the query thread, if Prometheus is configured. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Prometheus(Option<RequestPool<PrometheusQuery, QueryResult>>);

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
        let run = move |query| query_range(&agent, &url, &query);
        let requests = RequestPool::start("prometheus", 1, QUEUE_LEN_MAX, run)?;
        Ok(Self(Some(requests)))
    }

    pub(in crate::node) async fn query(self, query: PrometheusQuery) -> QueryResult {
        let Some(requests) = self.0 else { return Err("not configured".to_owned()) };
        requests.call(query).await.map_err(|error| match error {
            PoolError::Full => "too many concurrent queries, try again",
            PoolError::Stopped => "the query thread has stopped",
        })?
    }
}

fn query_range(agent: &Agent, url: &str, query: &PrometheusQuery) -> QueryResult {
    let mut response = agent
        .post(url)
        .content_type("application/x-www-form-urlencoded")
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
