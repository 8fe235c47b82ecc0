//! Options of every workload.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values::{Addresses, Cpus, Target, duration, positive};
use crate::socket::Authority;

/// Where clients connect by default.
const TARGET: &str = "tcp://127.0.0.1:5100";
/// The HTTP API by default.
pub(super) const HTTP: &str = "http://127.0.0.1:5001";
/// The metrics by default.
const METRICS: &str = "http://127.0.0.1:5300/metrics";

/// Options of every workload.
#[derive(Clone, Debug, Args)]
pub(crate) struct Common {
    /// Where clients connect: tcp://HOST:PORT or ws://HOST:PORT[/PATH], with TLS tls:// or wss://; of several nodes, as
    /// tcp://HOST:PORT,HOST:PORT, each in turn. `fanout` knows other servers, too: nats://HOST:PORT, centrifugo://HOST:PORT
    #[arg(long, default_value = TARGET, value_name = "URL")]
    pub(crate) target: Target,

    /// PEM file of an authority whose certificates are believed, besides those of the system
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<Authority>,

    /// Speak JSON-RPC instead of binary frames (unencrypted)
    #[arg(long)]
    pub(crate) rpc: bool,

    /// Protocol version of binary connections
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=5), value_name = "N")]
    pub(crate) protocol: u8,

    /// HTTP API of the server: to make groups and users, and to look messages up; of several nodes, as
    /// http://HOST:PORT,HOST:PORT: `requests` asks all, the others the first [default: http://127.0.0.1:5001]
    #[arg(long, value_name = "URL")]
    http: Option<String>,

    /// Header `token` of HTTP requests
    #[arg(long, value_name = "TOKEN")]
    pub(crate) manager_token: Option<String>,

    /// Token of every CONNECT
    #[arg(long, default_value = "", value_name = "TOKEN")]
    pub(crate) token: String,

    /// Store that token for every user by HTTP first (servers that check tokens need it)
    #[arg(long)]
    pub(crate) register: bool,

    /// Wait so long for GET /health to answer 200 before anything else
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,

    /// Seed of keys, payloads and arrival times
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,

    /// First part of every uid and channel id
    #[arg(long, default_value = "bench", value_name = "NAME")]
    pub(crate) prefix: String,

    /// Dials under way at a time
    #[arg(long, default_value_t = 64, value_parser = positive, value_name = "N")]
    pub(crate) dials: usize,

    /// Dials of one connection before the run is given up
    #[arg(long, default_value_t = 5, value_name = "N")]
    pub(crate) tries: u32,

    /// Local addresses to dial from, in turn: ADDRESS or FIRST-LAST (needed above some 28,000 connections to a node)
    #[arg(long, value_name = "IP")]
    source: Vec<Addresses>,

    /// Every connection sends a PING so often
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    pub(crate) ping: Duration,

    /// Check key and content of one RECV in so many, per connection; 0: of none
    #[arg(long, default_value_t = 64, value_name = "N")]
    pub(crate) verify: u64,

    /// Look so many acknowledged messages up in the history of their channels when the load is over; 0: none
    /// [default: 64, where --http is known]
    #[arg(long, value_name = "N")]
    pub(crate) prove: Option<usize>,

    /// Run so often and say how much the figures differ
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) rounds: usize,

    /// Other generators (`jindou bench agent`) that put the load on together, as HOST:PORT,HOST:PORT; they share
    /// connections, rate and messages, and of `fanout` each has a group of its own
    #[arg(long, value_delimiter = ',', value_name = "AGENTS")]
    pub(crate) agents: Vec<String>,

    /// File with the secret that agents know, too
    #[arg(long, value_name = "FILE")]
    pub(crate) secret: Option<PathBuf>,

    /// The command line that this was read from
    #[arg(skip)]
    pub(crate) words: Vec<String>,

    /// Threads of the generator, each with its share of the connections
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) threads: usize,

    /// Processors the generator runs on, as 1 or 0,2-3
    #[arg(long, value_name = "CPUS")]
    pub(crate) pin: Option<Cpus>,

    /// Processes of the server, whose CPU time, memory and written bytes are measured
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Vec<u32>,

    /// Where the server tells its metrics, for fsyncs, and written bytes without --pid; for `group` and `overload`
    /// one URL per node, separated by commas
    /// [default: http://127.0.0.1:5300/metrics, with --pid and where --target is left out]
    #[arg(long, value_name = "URL")]
    metrics: Option<String>,

    /// Write the result as JSON, too
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Write the figures as a table for spreadsheets, a line for each round
    #[arg(long, value_name = "FILE")]
    pub(crate) csv: Option<PathBuf>,

    /// Write a page with charts
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

impl Common {
    /// Where the first node is asked.
    pub(crate) fn http(&self) -> &str {
        let all = self.http.as_deref().unwrap_or(HTTP);
        all.split(',').next().unwrap_or(all)
    }

    /// Where each node is asked, the first one with its scheme.
    pub(crate) fn all_http(&self) -> impl Iterator<Item = &str> {
        self.http.as_deref().unwrap_or(HTTP).split(',')
    }

    /// Addresses to dial from; none: the system chooses.
    pub(crate) fn sources(&self) -> Vec<IpAddr> {
        self.source.iter().flat_map(|addresses| addresses.0.iter().copied()).collect()
    }

    /// Somebody else looks at the server.
    pub(crate) fn look_away(&mut self) {
        (self.pid, self.metrics) = (Vec::new(), None);
    }

    /// Where to ask for metrics, if the server is sure to be the one under load.
    pub(crate) fn metrics(&self) -> Option<String> {
        self.all_metrics().next().map(str::to_owned)
    }

    /// The metrics URL of each node.
    pub(crate) fn all_metrics(&self) -> impl Iterator<Item = &str> {
        let is_local = !self.pid.is_empty() && self.target.to_string() == TARGET;
        let urls = self.metrics.as_deref().or(is_local.then_some(METRICS));
        urls.into_iter().flat_map(|urls| urls.split(','))
    }

    /// Whether the API is sure to be that of the server under load: it was named, or both are where they are by default.
    pub(crate) fn knows_http(&self) -> bool {
        self.http.is_some() || self.target.to_string() == TARGET
    }
}
