//! Open-loop HTTP load. A slow response does not delay the next request as long as a connection is
//! free.

use std::{
    borrow::Cow,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use memchr::memmem;
use rustls::ClientConfig;

use crate::{
    args::CommonArgs,
    engine::{nanos, schedule::Schedule, socket::tls},
    http::authority_of,
    report::RequestStats,
    workload::{requests::Connection, setup::run_parallel},
};

/// An idle connection is replaced after this time. Nodes close it after 75 s, and many proxies after 60 s.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// One API request.
pub(crate) struct ApiRequest<'a> {
    pub(crate) path: &'static str,
    pub(crate) body: Cow<'a, str>,
}

/// A schedule of API requests.
pub(crate) struct HttpLoad {
    /// Origin of all timestamps, which are in ns.
    pub(crate) clock: Instant,
    pub(crate) schedule: Schedule,
    /// No request starts after this time, in ns.
    pub(crate) end: u64,
    /// Each connection has one request in flight.
    pub(crate) connection_count: usize,
    /// Whether the connections are spread over the nodes of `--http`, or use the first.
    pub(crate) uses_all_nodes: bool,
    /// Substring that occurs once per item in a response. If empty, items are not counted.
    pub(crate) item: &'static str,
}

/// An API client that reuses its connection.
pub(crate) struct ApiClient<'a> {
    /// One per node.
    authorities: Vec<String>,
    /// Index of the node in use, modulo their number.
    node: usize,
    token: Option<&'a str>,
    /// For `https://`.
    tls: Option<Arc<ClientConfig>>,
    device_flag: u8,
    /// The header lines with a user's credentials, for the client API.
    credentials: String,
    /// With the time of its last response.
    connection: Option<(Connection, Instant)>,
}

/// The client API of one or more nodes.
pub(crate) struct UsersApi {
    authorities: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
    device_flag: u8,
}

/// Makes the requests with this index, which are due at this time in ns. `None` if there were none.
pub(crate) type Action<'a> =
    dyn Fn(&mut ApiClient<'_>, u64, u64) -> anyhow::Result<Option<Response>> + Sync + 'a;

/// Arrival time and size of a response.
pub(crate) struct Response {
    pub(crate) received_at: Instant,
    pub(crate) bytes: usize,
    pub(crate) items: usize,
}

/// The schedule from which all connections take their next request.
struct SharedSchedule {
    schedule: Schedule,
    /// Number of requests taken so far.
    number: u64,
}

impl HttpLoad {
    /// Runs the schedule. `write` builds a request from its index.
    pub(crate) fn run<'a>(
        self,
        common: &CommonArgs,
        write: &(dyn Fn(u64) -> ApiRequest<'a> + Sync),
    ) -> anyhow::Result<RequestStats> {
        let item = self.item;
        self.perform(common, &|node| ApiClient::on_node(common, node), &|client, number, _| {
            client.request(&write(number), item).map(Some)
        })
    }

    /// Like [`Self::run`], with any clients and requests. `connect` is given a node.
    pub(crate) fn perform<'a>(
        self,
        common: &CommonArgs,
        connect: &(dyn Fn(usize) -> anyhow::Result<ApiClient<'a>> + Sync),
        act: &Action<'_>,
    ) -> anyhow::Result<RequestStats> {
        let HttpLoad { clock, schedule, end, connection_count, uses_all_nodes, .. } = self;
        let turns = Mutex::new(SharedSchedule { schedule, number: 0 });
        let parts = run_parallel(&vec![(); connection_count], |index, ()| {
            let mut caller = connect(if uses_all_nodes { index } else { 0 })?;
            let mut stats = RequestStats::new()?;
            while let Some((due, number)) = SharedSchedule::take(&turns) {
                if nanos(clock.elapsed()) >= end {
                    stats.planned += 1; // too late
                    continue;
                }
                sleep_until(common, clock, due)?;
                if let Some(result) = act(&mut caller, number, due).transpose() {
                    stats.planned += 1;
                    stats.record(result, clock, due);
                }
            }
            Ok(stats)
        })?;
        let mut stats = RequestStats::new()?;
        for part in parts {
            stats.merge(part)?;
        }
        Ok(stats)
    }
}

/// Sleeps until `due`, in ns. Fails if the run is stopped.
pub(crate) fn sleep_until(common: &CommonArgs, clock: Instant, due: u64) -> anyhow::Result<()> {
    loop {
        ensure!(!common.is_stopped(), "the run was stopped");
        let Some(left) = Duration::from_nanos(due).checked_sub(clock.elapsed()) else {
            return Ok(());
        };
        std::thread::sleep(left.min(Duration::from_millis(200)));
    }
}

impl SharedSchedule {
    /// Returns the due time in ns and the index of the next request.
    fn take(turns: &Mutex<SharedSchedule>) -> Option<(u64, u64)> {
        let mut turns = turns.lock().unwrap_or_else(PoisonError::into_inner);
        let due = turns.schedule.take(u64::MAX)?;
        turns.number += 1;
        Some((due, turns.number - 1))
    }
}

impl UsersApi {
    /// `urls` has one per node, separated by commas. The first one's scheme applies to all.
    pub(crate) fn new(common: &CommonArgs, urls: &str) -> anyhow::Result<Self> {
        let is_tls = urls.starts_with("https://");
        let plain =
            |url| authority_of(if is_tls { str::trim_start_matches(url, "https://") } else { url });
        Ok(Self {
            authorities: urls.split(',').map(plain).collect::<Result<_, _>>()?,
            tls: is_tls.then(|| tls(common.ca.as_ref())).transpose()?,
            device_flag: common.device_flag,
        })
    }

    /// A client of this node, modulo their number.
    pub(crate) fn client(&self, node: usize) -> ApiClient<'static> {
        ApiClient {
            authorities: self.authorities.clone(),
            node,
            token: None,
            tls: self.tls.clone(),
            device_flag: self.device_flag,
            credentials: String::new(),
            connection: None,
        }
    }
}

impl<'a> ApiClient<'a> {
    pub(crate) fn new(common: &'a CommonArgs) -> anyhow::Result<ApiClient<'a>> {
        ApiClient::on_node(common, 0)
    }

    pub(crate) fn on_node(common: &'a CommonArgs, node: usize) -> anyhow::Result<ApiClient<'a>> {
        let authorities = common.all_http().map(authority_of).collect::<Result<_, _>>()?;
        let token = common.manager_token.as_deref();
        Ok(ApiClient {
            authorities,
            node,
            token,
            tls: None,
            device_flag: common.device_flag,
            credentials: String::new(),
            connection: None,
        })
    }

    /// Sends the following requests as this user.
    pub(crate) fn set_user(&mut self, uid: &str, token: &str) {
        let encode = |byte: u8| match byte {
            b'0'..=b'9' | b'a'..=b'z' | b'-' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        let uid: String = uid.bytes().map(encode).collect();
        let flag = self.device_flag;
        self.credentials = format!(
            "Authorization: Bearer {token}\r\nX-WK-Uid: {uid}\r\nX-WK-Device-Flag: {flag}\r\n"
        );
    }

    pub(crate) fn use_next_node(&mut self) {
        (self.node, self.connection) = (self.node + 1, None);
    }

    pub(crate) fn open(&self) -> anyhow::Result<Connection> {
        let authority = self.authorities.get(self.node % self.authorities.len());
        let authority = authority.context("no API address")?;
        match &self.tls {
            Some(config) => Connection::open_tls(authority, config),
            None => Connection::open(authority, self.token),
        }
    }

    /// Sends one request, and counts the occurrences of `item` in the response.
    pub(crate) fn request(
        &mut self,
        call: &ApiRequest<'_>,
        item: &str,
    ) -> anyhow::Result<Response> {
        self.call(call.path, &call.body, |response| {
            let received_at = Instant::now();
            let items = match item {
                "" => 0,
                item => memmem::find_iter(response, item.as_bytes()).count(),
            };
            ensure!(items > 0 || item.is_empty(), "{} returned no items", call.path);
            Ok(Response { received_at, bytes: response.len(), items })
        })
    }

    /// Sends one request and passes the response to `read`. The connection is discarded on failure.
    pub(crate) fn call<T>(
        &mut self,
        path: &str,
        body: &str,
        read: impl FnOnce(&[u8]) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut connection = match self.connection.take() {
            Some((connection, used_at)) if used_at.elapsed() < IDLE_MAX => connection,
            Some(_) | None => self.open()?,
        };
        let result = read(connection.request_with(&self.credentials, path, body)?)?;
        self.connection = Some((connection, Instant::now()));
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Arrivals;

    #[test]
    fn requests_are_taken_once_in_order() {
        let schedule = Schedule::new(100, 1_000_000_100, 2.0, Arrivals::Uniform, 1);
        let turns = Mutex::new(SharedSchedule { schedule, number: 0 });
        let all: Vec<_> = std::iter::from_fn(|| SharedSchedule::take(&turns)).collect();
        assert_eq!(all, [(100, 0), (500_000_100, 1)]);
    }
}
