//! The datasource (docs/reference/http-api.md#datasource): a backend that lists system accounts. As in
//! v2.2.5, the list is fetched once and kept for the life of the process, and no other datasource
//! command is used. Until that succeeds, a thread tries at startup, after each backoff, and when a
//! shard is about to reject a send; the shard waits briefly for the result.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use jindou_core::{
    effect::Event,
    model::id::{Name, ShardId},
};
use jindou_net::Handle;
use ureq::{Agent, tls::TlsConfig};

use crate::{
    StartError,
    backoff::Backoff,
    http_client,
    shards::{ShardQueues, Shards},
    worker::spawn,
};

/// The request body, as sent by v2.
const REQUEST_BODY: &str = r#"{"cmd":"getSystemUIDs","data":{}}"#;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_SIZE_MAX: u64 = 4 << 20;
/// The cluster-wide limit on system accounts.
const COUNT_MAX: usize = 10_000;

/// The shards' handle to the datasource thread.
#[derive(Clone)]
pub struct Datasource {
    responses: ShardQueues<SystemAccounts>,
    requests: flume::Sender<()>,
}

/// [`Event::SystemAccountsFetched`].
type SystemAccounts = Option<Arc<[Name]>>;

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{}", http_client::redact_error(.0))]
    Request(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("the response is not a list of uids: {0}")]
    Body(#[from] serde_json::Error),
    #[error("the response has {0} uids, more than {COUNT_MAX}")]
    TooMany(usize),
}

impl Datasource {
    /// Starts fetching, if a datasource is configured, and retries until it succeeds. The first
    /// request waits for `may_start`.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(
        url: Option<String>,
        tls: TlsConfig,
        shards: &Shards,
        failures: Arc<AtomicU64>,
        may_start: Arc<OnceLock<()>>,
    ) -> Result<Self, StartError> {
        let responses = shards.queues();
        // Concurrent requests are coalesced.
        let (requests, request_rx) = flume::bounded(1);
        if let Some(url) = url {
            let shards = responses.clone();
            let publish = move |accounts: SystemAccounts| shards.broadcast(|| accounts.clone());
            spawn("datasource", move || {
                may_start.wait();
                fetch_with_retry(&url, tls, &request_rx, &failures, publish)
            })?;
        }
        Ok(Self { responses, requests })
    }

    /// [`jindou_core::effect::Effect::FetchSystemAccounts`].
    pub fn request_fetch(&self) {
        // Full: a fetch is already pending. Disconnected: the fetch has succeeded.
        let _ = self.requests.try_send(());
    }

    /// Forwards results to a shard's inbox.
    pub fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(responses) = self.responses.receiver(shard) else {
            return;
        };
        handle.add_source(move |handle| {
            for uids in responses.try_iter() {
                handle.push(Event::SystemAccountsFetched { uids });
            }
            false
        });
    }
}

fn fetch_with_retry(
    url: &str,
    tls: TlsConfig,
    request_rx: &flume::Receiver<()>,
    failures: &AtomicU64,
    publish: impl Fn(SystemAccounts),
) {
    let agent = http_client::agent(tls, REQUEST_TIMEOUT);
    let mut backoff = Backoff::default();
    let mut last = String::new();
    loop {
        match fetch(&agent, url) {
            Ok(uids) => {
                tracing::info!(count = uids.len(), "fetched system accounts from datasource");
                return publish(Some(uids));
            }
            Err(error) => {
                failures.fetch_add(1, Ordering::Relaxed);
                let error = error.to_string();
                // Log a repeated error only once.
                if error != last {
                    tracing::warn!(%error, "datasource request failed; retrying");
                    last = error;
                }
                publish(None);
            }
        }
        if request_rx.recv_timeout(backoff.next_delay())
            == Err(flume::RecvTimeoutError::Disconnected)
        {
            return;
        }
    }
}

fn fetch(agent: &Agent, url: &str) -> Result<Arc<[Name]>, FetchError> {
    let request = agent.post(url).header("Content-Type", "application/json");
    let mut response = request.send(REQUEST_BODY)?;
    let status = response.status().as_u16();
    if status != 200 {
        return Err(FetchError::Status(status));
    }
    let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX).read_to_vec()?;
    parse(&body)
}

/// `null` is an empty list, as in Go. Blank uids are skipped.
fn parse(body: &[u8]) -> Result<Arc<[Name]>, FetchError> {
    let uids: Option<Vec<String>> = serde_json::from_slice(body)?;
    let uids = uids.unwrap_or_default();
    if uids.len() > COUNT_MAX {
        return Err(FetchError::TooMany(uids.len()));
    }
    Ok(uids.into_iter().filter(|uid| !uid.trim().is_empty()).map(Name::from).collect())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn accepts_only_uid_lists() {
        assert_eq!(&*parse(br#"["a"," ","b"]"#).unwrap(), ["a".into(), "b".into()]);
        assert!(parse(b"null").unwrap().is_empty());
        for bad in [&b""[..], b"{}", b"[1]", b"\"a\"", br#"{"status":400}"#] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        let many = serde_json::to_vec(&vec!["u"; COUNT_MAX + 1]).unwrap();
        assert!(matches!(parse(&many), Err(FetchError::TooMany(10_001))));
    }
}
