//! The datasource (docs/http-api.md#datasource): a backend that lists system accounts. As in
//! v2.2.5, the list is fetched once and kept for the life of the process, and no other datasource
//! command is used. Until that succeeds, a thread tries at startup, after each backoff, and when a
//! shard is about to reject a send; the shard waits briefly for the result.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    thread,
    time::Duration,
};

use anyhow::Context as _;
use jindou_core::{effect::Event, id::Name};
use jindou_net::Handle;
use ureq::{Agent, tls::TlsConfig};

use super::{Running, health::NodeHealth, webhook::Backoff};
use crate::{config::Outside, trust};

/// The request body, as sent by v2.
const QUESTION: &str = r#"{"cmd":"getSystemUIDs","data":{}}"#;
const CALL_MAX: Duration = Duration::from_secs(10);
const RESPONSE_SIZE_MAX: u64 = 4 << 20;
/// The cluster-wide limit on system accounts.
const COUNT_MAX: usize = 10_000;

/// The shards' handle to the datasource thread.
#[derive(Clone)]
pub(super) struct Datasource {
    /// By shard.
    answers: Arc<[flume::Receiver<Systems>]>,
    questions: flume::Sender<()>,
}

/// [`Event::SystemsSourced`].
type Systems = Option<Arc<[Name]>>;

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{}", trust::told(.0))]
    Call(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("the response is not a list of uids: {0}")]
    Body(#[from] serde_json::Error),
    #[error("the response has {0} uids, more than {COUNT_MAX}")]
    TooMany(usize),
}

impl Datasource {
    /// Starts fetching, if a datasource is configured, and retries until it succeeds.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(
        outside: &Outside,
        tls: TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<Running>>,
        health: &Arc<NodeHealth>,
    ) -> anyhow::Result<Self> {
        let (shards, answers): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| flume::unbounded()).unzip();
        // Concurrent requests are coalesced.
        let (questions, asked) = flume::bounded(1);
        if let Some(url) = outside.datasource.clone() {
            let (running, health) = (running.clone(), health.clone());
            let tell = move |systems: Systems| {
                for shard in &shards {
                    // The shard may have exited.
                    let _ = shard.send(systems.clone());
                }
                if let Some(running) = running.get() {
                    running.wake();
                }
            };
            thread::Builder::new()
                .name("datasource".into())
                .spawn(move || ask_until_answered((&url, tls), &asked, &health, tell))
                .context("failed to spawn datasource thread")?;
        }
        Ok(Self { answers: answers.into(), questions })
    }

    /// [`jindou_core::effect::Effect::FetchSystems`].
    pub(super) fn ask(&self) {
        // Full: a fetch is already pending. Disconnected: the fetch has succeeded.
        let _ = self.questions.try_send(());
    }

    /// Forwards results to a shard's inbox.
    pub(super) fn listen(&self, handle: &Handle, shard: usize) {
        let Some(answers) = self.answers.get(shard).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            for uids in answers.try_iter() {
                handle.push(Event::SystemsSourced { uids });
            }
            false
        });
    }
}

fn ask_until_answered(
    (url, tls): (&str, TlsConfig),
    asked: &flume::Receiver<()>,
    health: &NodeHealth,
    tell: impl Fn(Systems),
) {
    let agent = trust::agent(tls, CALL_MAX);
    let mut backoff = Backoff::default();
    let mut last = String::new();
    loop {
        match ask(&agent, url) {
            Ok(uids) => {
                tracing::info!(count = uids.len(), "fetched system accounts from datasource");
                return tell(Some(uids));
            }
            Err(error) => {
                health.datasource_failures.fetch_add(1, Ordering::Relaxed);
                let error = error.to_string();
                // Log a repeated error only once.
                if error != last {
                    tracing::warn!(%error, "datasource request failed; retrying");
                    last = error;
                }
                tell(None);
            }
        }
        if asked.recv_timeout(backoff.next()) == Err(flume::RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

fn ask(agent: &Agent, url: &str) -> Result<Arc<[Name]>, FetchError> {
    let request = agent.post(url).header("Content-Type", "application/json");
    let mut response = request.send(QUESTION)?;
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
    fn only_a_list_of_uids_is_an_answer() {
        assert_eq!(&*parse(br#"["a"," ","b"]"#).unwrap(), ["a".into(), "b".into()]);
        assert!(parse(b"null").unwrap().is_empty());
        for bad in [&b""[..], b"{}", b"[1]", b"\"a\"", br#"{"status":400}"#] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        let many = serde_json::to_vec(&vec!["u"; COUNT_MAX + 1]).unwrap();
        assert!(matches!(parse(&many), Err(FetchError::TooMany(10_001))));
    }
}
