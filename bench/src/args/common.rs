//! Options of every workload.

use std::{
    fs::File,
    io::{self, Read as _},
    net::{IpAddr, UdpSocket},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use clap::Args;

use super::values::{Addresses, Cpus, Target, duration, positive, rate};
use crate::{client::any::ServerKind, engine::socket::CaBundle};

/// Default client endpoint.
const TARGET: &str = "tcp://127.0.0.1:5100";
/// Default HTTP API URL.
pub(super) const HTTP: &str = "http://127.0.0.1:5001";
/// Default prefix of uids. Users whose uid begins with it are taken to be the generator's own.
const PREFIX: &str = "bench";
/// Default metrics URL.
const METRICS: &str = "http://127.0.0.1:5300/metrics";

/// Options of every workload.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommonArgs {
    /// Client endpoint: tcp://HOST:PORT or ws://HOST:PORT[/PATH], or tls:// and wss:// for TLS.
    /// Several nodes (tcp://HOST:PORT,HOST:PORT) are used round-robin. `fanout` and `room` also support
    /// nats://HOST:PORT and centrifugo://HOST:PORT, and `send` supports jetstream://HOST:PORT
    #[arg(long, default_value = TARGET, value_name = "URL")]
    pub(crate) target: Target,

    /// Streams that a jetstream:// target's users are divided among
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) jetstream_streams: usize,

    /// PEM file of CA certificates to trust in addition to the system roots
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<CaBundle>,

    /// Use JSON-RPC instead of binary frames (payloads are not encrypted)
    #[arg(long)]
    pub(crate) rpc: bool,

    /// Protocol version of binary connections
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=5), value_name = "N")]
    pub(crate) protocol: u8,

    /// HTTP API URL, used to create groups and users and to read history. Given several nodes
    /// (http://HOST:PORT,HOST:PORT), `day`, `requests`, `streams`, `populate` and `reads` use all and other workloads
    /// the first [default: http://127.0.0.1:5001]
    #[arg(long, value_name = "URL")]
    http: Option<String>,

    /// Value of the `token` header in HTTP requests; prefer JINDOU_BENCH_MANAGER_TOKEN(_FILE)
    #[arg(long, value_name = "TOKEN")]
    pub(crate) manager_token: Option<String>,

    /// Authentication token sent in every CONNECT; prefer JINDOU_BENCH_TOKEN(_FILE). It is registered
    /// only with --register [default: a random one, registered for every user if --http is known and
    /// --prefix begins with `bench`]
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,

    /// Register the token for every user first, whatever the --prefix. This replaces their tokens
    #[arg(long)]
    pub(crate) register: bool,

    /// Whether the token is a random one of this process
    #[arg(skip)]
    pub(crate) is_token_generated: bool,

    /// The device flag of every user
    #[arg(skip)]
    pub(crate) device_flag: u8,

    /// Wait up to this long for GET /health to return 200 before starting
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,

    /// Random seed for keys and arrival times
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,

    /// Prefix of every uid and channel ID
    #[arg(long, default_value = PREFIX, value_name = "NAME")]
    pub(crate) prefix: String,

    /// Maximum concurrent connection attempts per machine; lowered when attempts fail
    #[arg(long, default_value_t = 64, value_parser = positive, value_name = "N")]
    pub(crate) dials: usize,

    /// Connection attempts per second while users log in, all generators together [default: unlimited]
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) connect_rate: Option<f64>,

    /// Attempts per connection, or per request of `populate`, before the run fails
    #[arg(long, default_value_t = 5, value_name = "N")]
    pub(crate) tries: u32,

    /// Source addresses, used round-robin: ADDRESS or FIRST-LAST (needed above about 28,000
    /// connections per node). Each agent uses those that belong to its machine
    #[arg(long, value_name = "IP")]
    source: Vec<Addresses>,

    /// PING interval of each connection
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    pub(crate) ping: Duration,

    /// Verify the key and payload of every Nth RECV per connection; 0 disables
    #[arg(long, default_value_t = 64, value_name = "N")]
    pub(crate) verify: u64,

    /// Number of acknowledged messages to verify in channel history after the run; 0 disables
    /// [default: 64 if --http is known]
    #[arg(long, value_name = "N")]
    pub(crate) prove: Option<usize>,

    /// Repeat the run N times and report the spread of the results
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) rounds: usize,

    /// Agents (`jindou bench agent`) that generate the load, as HOST:PORT,HOST:PORT. Users and
    /// rates are divided among them. They must run the same version
    #[arg(long, value_delimiter = ',', value_name = "AGENTS")]
    pub(crate) agents: Vec<String>,

    /// File with the secret shared with the agents
    #[arg(long, value_name = "FILE")]
    pub(crate) secret: Option<PathBuf>,

    /// The original command-line arguments
    #[arg(skip)]
    pub(crate) argv: Vec<String>,

    /// Set when the load must end early
    #[arg(skip)]
    pub(crate) stop: Arc<AtomicBool>,

    /// Generator threads per machine; users and rates are divided among them. With `fanout`, each has
    /// its own group
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) threads: usize,

    /// CPUs to pin the generator to, such as 1 or 0,2-3
    #[arg(long, value_name = "CPUS")]
    pub(crate) pin: Option<Cpus>,

    /// Busy-poll for this long before each scheduled send, so that the generator's wake-up time is
    /// not counted as latency. Raise it only if the generator has its own CPU
    #[arg(long, default_value = "0.02ms", value_parser = duration, value_name = "TIME")]
    pub(crate) spin: Duration,

    /// Server processes to monitor for CPU time, memory and bytes written
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Vec<u32>,

    /// Server metrics URL, used for fsync counts, shard load and, without --pid, bytes written. For `day`, `send`, `fanout`,
    /// `group`, `room`, `overload` and `reads`, one URL per node, separated by commas [default: http://127.0.0.1:5300/metrics
    /// with --pid and the default --target]
    #[arg(long, value_name = "URL")]
    metrics: Option<String>,

    /// Also write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Write the results as CSV, one row per round
    #[arg(long, value_name = "FILE")]
    pub(crate) csv: Option<PathBuf>,

    /// Write an HTML report with charts
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

impl CommonArgs {
    /// The number of machines that generate load.
    pub(crate) fn machines(&self) -> usize {
        self.agents.len().max(1)
    }

    /// The number of generator threads on all machines.
    pub(crate) fn parts(&self) -> usize {
        self.threads.saturating_mul(self.machines())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Relaxed)
    }

    /// The token of every user; empty if there is none.
    pub(crate) fn token(&self) -> &str {
        self.token.as_deref().unwrap_or_default()
    }

    /// Without `--token`, chooses a token to register. Registration replaces a user's token, so
    /// without `--register` this needs the generator's own uids and the API of the server under load.
    pub(super) fn generate_token(&mut self) -> io::Result<()> {
        let is_safe = self.prefix.starts_with(PREFIX) && self.knows_http();
        let can_register = self.target.server_kind == ServerKind::Im && (self.register || is_safe);
        if self.token.is_some() || !can_register {
            return Ok(());
        }
        // The accounts outlive the run, so nobody else may know their token.
        let mut bytes = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        let token = format!("{:032x}", u128::from_le_bytes(bytes));
        // Agents and workers parse the arguments again. The first is the workload's name.
        let position = self.argv.len().min(1);
        self.argv.splice(position..position, [format!("--token={token}"), "--register".to_owned()]);
        (self.token, self.register, self.is_token_generated) = (Some(token), true, true);
        Ok(())
    }

    /// The API URL of the first node.
    pub(crate) fn http(&self) -> &str {
        let all = self.http.as_deref().unwrap_or(HTTP);
        all.split(',').next().unwrap_or(all)
    }

    /// The API address of each node. Only the first includes the scheme.
    pub(crate) fn all_http(&self) -> impl Iterator<Item = &str> {
        self.http.as_deref().unwrap_or(HTTP).split(',')
    }

    /// Source addresses. If empty, the kernel chooses.
    pub(crate) fn sources(&self) -> Vec<IpAddr> {
        let all = self.source.iter().flat_map(|addresses| addresses.0.iter().copied());
        all.filter(|ip| self.agents.is_empty() || UdpSocket::bind((*ip, 0)).is_ok()).collect()
    }

    /// The metrics URL of each node.
    pub(crate) fn all_metrics(&self) -> impl Iterator<Item = &str> {
        let is_local = !self.pid.is_empty() && self.target.to_string() == TARGET;
        let urls = self.metrics.as_deref().or(is_local.then_some(METRICS));
        urls.into_iter().flat_map(|urls| urls.split(','))
    }

    /// Whether the API is known to belong to the server under load: `--http` is set, or `--target`
    /// has its default.
    pub(crate) fn knows_http(&self) -> bool {
        self.http.is_some() || self.target.to_string() == TARGET
    }
}
