//! The CLI's connection to a cluster, through the HTTP API of one node at a time.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use bytes::Bytes;
use http::Uri;
use jindou_api::{OperatorCredential, UNKNOWN_BACKUP_SESSION};
use jindou_backup::SourceError::{self, Rejected, Unavailable};
use jindou_integrations::{
    http_client,
    operator::{self, LocalOperator},
    trust_roots,
};
use serde_json::{Value, json};
use ureq::Agent;

use super::{
    ClusterSource, Transport,
    protocol::{self, CHUNK_SIZE_MAX, Member, Request},
};
use crate::{config::redact_url, node::random};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the contact node's own timeout, and much shorter than the feed's lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The characters of an error that are sent to the audit log.
const ERROR_CHARS_MAX: usize = 300;

/// A cluster that is read over HTTP.
pub type RemoteSource = ClusterSource<HttpTransport>;

/// Sends requests within a backup session, and fails over to other members.
pub struct HttpTransport {
    agent: Agent,
    /// Base URLs, starting with the one that the operator chose.
    servers: Vec<String>,
    current: AtomicUsize,
    token: Option<String>,
    operator: LocalOperator,
    session: String,
    destination: String,
}

impl RemoteSource {
    /// Starts a backup session. `destination` appears in the audit log.
    ///
    /// # Errors
    /// The server is unreachable or rejects the session.
    pub fn connect(url: &str, token: Option<&str>, destination: &str) -> anyhow::Result<Self> {
        let scheme = if url.contains("://") { "" } else { "http://" };
        let url = format!("{scheme}{}", url.trim_end_matches('/'));
        let secret = random::seed().context("failed to read random bytes")?;
        let transport = HttpTransport {
            // A redirect must not leak the token to another server.
            agent: http_client::agent_without_redirects(trust_roots::system(), REQUEST_TIMEOUT),
            servers: vec![url.clone()],
            current: AtomicUsize::new(0),
            token: token.map(str::to_owned),
            operator: LocalOperator::default(),
            session: secret.map(|byte| format!("{byte:02x}")).concat(),
            destination: destination.to_owned(),
        };
        transport.begin(&url)?;
        let mut source = Self::new(transport);
        // A new cluster serves shortly before it has stored its identity.
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let members = loop {
            match source.describe() {
                Err(Unavailable(_)) if Instant::now() < deadline => thread::sleep(RETRY_INTERVAL),
                result => break result?.members,
            }
        };
        let others = members.iter().filter_map(|member| fallback_url(&url, member));
        source.transport.servers.extend(others);
        Ok(source)
    }

    /// Records the backup's ID or error in the audit log and metrics, if the cluster is reachable.
    pub fn finish(&self, outcome: Result<&str, &str>) {
        let HttpTransport { session, destination, .. } = &self.transport;
        let id = outcome.unwrap_or_default();
        let error = String::from_iter(outcome.err().unwrap_or("").chars().take(ERROR_CHARS_MAX));
        let body =
            json!({"session": session, "destination": destination, "id": id, "error": error});
        // The backup's outcome does not depend on this.
        let _ = self.transport.with_failover(|url| self.transport.post(url, "/backup/end", &body));
    }
}

/// A member's API URL, if the token and the data may travel that way. It defaults to a public
/// address, so plain HTTP is used only on the peer network and never replaces HTTPS.
pub(super) fn fallback_url(chosen: &str, member: &Member) -> Option<String> {
    let is_https = |url: &str| url.to_ascii_lowercase().starts_with("https://");
    let url = member.api_url.trim_end_matches('/');
    let (peer_host, _) = member.addr.rsplit_once(':')?;
    let is_peer_host = url.parse::<Uri>().ok()?.host() == Some(peer_host);
    let is_safe = is_https(url) || (is_peer_host && !is_https(chosen));
    (is_safe && url != chosen).then(|| url.to_owned())
}

impl Transport for HttpTransport {
    fn call(&self, request: Request) -> Result<Bytes, SourceError> {
        let body = json!({"session": self.session, "request": protocol::to_json(&request)});
        self.with_failover(|url| {
            let response = match self.post(url, "/backup/read", &body) {
                Err(Unavailable(reason)) if reason == UNKNOWN_BACKUP_SESSION => {
                    self.begin(url)?;
                    self.post(url, "/backup/read", &body)?
                }
                result => result?,
            };
            if protocol::is_isolated(&response) {
                protocol::decode(response.clone())?;
            }
            Ok(response)
        })
    }
}

impl HttpTransport {
    /// Tries each server once, starting with the last that worked. Returns the first error.
    fn with_failover(
        &self,
        call: impl Fn(&str) -> Result<Bytes, SourceError>,
    ) -> Result<Bytes, SourceError> {
        let servers = self.servers.iter().enumerate().cycle().skip(self.current.load(Relaxed));
        let mut first_error = None;
        for (index, url) in servers.take(self.servers.len()) {
            match call(url) {
                Ok(response) => {
                    self.current.store(index, Relaxed);
                    return Ok(response);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(protocol::malformed))
    }

    fn begin(&self, url: &str) -> Result<(), SourceError> {
        let body = json!({"session": self.session, "destination": self.destination});
        self.post(url, "/backup/begin", &body).map(drop)
    }

    fn post(&self, url: &str, path: &str, body: &Value) -> Result<Bytes, SourceError> {
        let unreachable = |error| {
            let reason = http_client::redact_error(&error);
            Unavailable(format!("{} is unreachable: {reason}", redact_url(url)))
        };
        let response = self.operator.send(url, |url, credential| {
            let request = self.agent.post(format!("{url}{path}")).content_type("application/json");
            let request = request.config().timeout_connect(Some(CONNECT_TIMEOUT)).build();
            let request = match &self.token {
                Some(token) => request.header("token", token.as_bytes()),
                None => request.header(OperatorCredential::HEADER, credential),
            };
            request.send(body.to_string())
        });
        let mut response = response.map_err(unreachable)?;
        let body = response.body_mut().with_config().limit(2 * CHUNK_SIZE_MAX as u64);
        let body = body.read_to_vec().map_err(unreachable)?;
        let reason = match response.status().as_u16() {
            200 => return Ok(body.into()),
            401 => "requires its manager token (managerToken): use --token or WK_MANAGERTOKEN",
            403 => &format!("allows backups only by local operators: {}", operator::REMEDY),
            404 => "is not the HTTP API of a Jindou node",
            status => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                return Err(Unavailable(match error.get("msg").and_then(Value::as_str) {
                    Some(message) => message.escape_debug().to_string(),
                    None => format!("POST {path} returned {status}"),
                }));
            }
        };
        Err(Rejected(format!("{} {reason}", redact_url(url))))
    }
}
