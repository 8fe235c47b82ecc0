//! The load generator: `jindou bench`.
//!
//! It speaks the public protocol only (binary frames or JSON-RPC, TCP or WebSocket, and HTTP to set
//! things up), so it drives any compatible server. It knows nothing of what is inside one, and owns no
//! figure but those it has measured from outside.
//!
//! ```text
//!  args ─► rounds, knee ─► run ─► drive ─► wire: engine (epoll, sockets) ─► client (protocol, no socket)
//!            │              │       │  ▲ what came in                            │
//!            │              │       │  └── chat ◄───────────────────────────────┘  per message: sent, answered, delivered
//!            │              │       │        ├─ schedule  open loop: moments fixed beforehand
//!            │              │       │        ├─ ledger    what is still owed
//!            │              │       │        └─ latency, series   histograms, whole and by intervals
//!            │              │       └─► live (a terminal's line)
//!            │              └─► history (proof by sample)      process, disk: what the server costs
//!            └─► report (text, JSON, verdict), figures (their spread over equal runs)
//! ```
//!
//! Other servers have clients of their own (`others`), so that fan-out can be compared.
//!
//! `neighbours` runs that twice over the same connections, alone and beside one disturbance of another
//! thread: a group's messages or calls of the HTTP API. `manager` does so with the manager's first page, first
//! on an idle node, then on a busy one.
//!
//! `scale` loads large groups or overloads a cluster while it measures unrelated users and the nodes' metrics.
//!
//! `agents` has other machines run the part from `run` on, and puts together what they have counted. `tester` runs it for the
//! manager of a server, which asks over HTTP.
//!
//! Closed loop: a fixed number of messages in flight; what it measures is capacity. Open loop
//! (`--rate`): messages leave at moments fixed beforehand and latency counts from those, so that a
//! server that stalls does not make its own load lighter (coordinated omission); what it measures is
//! latency. Each run ends with a verdict: a message that was acknowledged and did not reach a receiver
//! who was online makes it fail.

mod agents;
mod args;
mod backpressure;
mod calls;
mod chat;
mod client;
mod compare;
mod counts;
mod day;
mod disk;
mod drive;
mod engine;
mod figures;
mod history;
pub mod http;
mod idle;
mod knee;
mod latency;
mod layout;
mod ledger;
mod live;
mod manager;
mod mix;
mod neighbours;
mod order;
mod others;
mod page;
mod persons;
mod process;
mod report;
mod requests;
mod rounds;
mod run;
mod scale;
mod schedule;
mod series;
mod setup;
#[cfg(test)]
mod simulated;
mod socket;
mod speaker;
mod storm;
mod streams;
mod talk;
mod tester;
mod trust;
mod wire;

pub use agents::serve;
pub use tester::serve as serve_managers;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use serde_json::Value;

use args::{Command, Common, FanoutArgs, Load, SendArgs, Workload};
use figures::Figure;
use page::{Shown, page};
use report::Report;
use run::Cues;
use speaker::Speech;

/// Runs the generator with the arguments that follow `jindou bench`, and prints the result.
///
/// # Errors
/// An unreachable server, or a promise that it did not keep. Bad arguments and `--help` end the process.
pub fn run(args: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    let workload = match args::parse(args) {
        Command::Run(workload) => workload,
        Command::Compare(args) => return compare::compare(&args),
        Command::Agent(args) => return agents::agent(&args),
        Command::Tester(args) => return tester::tester(args),
        Command::GroupWorker => return scale::group::worker::serve(),
    };
    let common = workload.common();
    let is_planned = matches!(workload, Workload::Send(_) | Workload::Fanout(_));
    anyhow::ensure!(common.agents.is_empty() || is_planned, "agents know send and fanout");
    let is_ours = common.target.speech == Speech::Im;
    anyhow::ensure!(
        is_ours || matches!(workload, Workload::Fanout(_)) && common.agents.is_empty(),
        "other servers are for fanout, without agents"
    );
    // Before a long run, not after it.
    for path in [&common.json, &common.csv, &common.html].into_iter().flatten() {
        let open = std::fs::OpenOptions::new().append(true).create(true).open(path);
        open.with_context(|| format!("write {}", path.display()))?;
    }
    let mut run = |rate| measure(&workload, rate);
    let mut report = match workload.load().and_then(|load| Some((load.knee?, load.rate))) {
        Some((bound, start)) => knee::measure(bound, start, common.rounds, &mut run)?,
        None => rounds::rounds(common.rounds, || run(None))?,
    };
    print!("{report}");
    report.add("failures", report.failures.clone().into());
    write(common, &report.json)?;
    match report.failures.first() {
        None => Ok(()),
        Some(failure) => anyhow::bail!("{failure}"),
    }
}

/// Writes the files that were asked for.
fn write(common: &Common, report: &Value) -> anyhow::Result<()> {
    let put = |path: &Option<PathBuf>, text: &dyn Fn() -> anyhow::Result<String>| match path {
        Some(path) => {
            std::fs::write(path, text()?).with_context(|| format!("write {}", path.display()))
        }
        None => Ok(()),
    };
    put(&common.json, &|| Ok(serde_json::to_string_pretty(report)? + "\n"))?;
    put(&common.csv, &|| Ok(figures::csv(&Figure::read(report))))?;
    put(&common.html, &|| Ok(page(&[Shown { name: "all".to_owned(), report }])))
}

/// Runs the workload once, at another rate than it was told if there is one.
fn measure(workload: &Workload, rate: Option<f64>) -> anyhow::Result<Report> {
    let load = |load: &Load| Load { rate: rate.or(load.rate), ..load.clone() };
    match workload {
        Workload::Send(args) => {
            let args = SendArgs { load: load(&args.load), ..args.clone() };
            run::messages(&Workload::Send(args), &Cues::NONE)
        }
        Workload::Fanout(args) => {
            let args = FanoutArgs { load: load(&args.load), ..args.clone() };
            run::messages(&Workload::Fanout(args), &Cues::NONE)
        }
        Workload::Idle(args) => idle::idle(args),
        Workload::Day(args) => day::day(args),
        Workload::Storm(args) => storm::storm(args),
        Workload::Streams(args) => streams::streams(args),
        Workload::Requests(args) => requests::requests(args),
        Workload::Neighbours(args) => neighbours::neighbours(args),
        Workload::Manager(args) => manager::manager(args),
        Workload::Group(args) => scale::group::run(args),
        Workload::Overload(args) => scale::overload::run(args),
    }
}

/// Writes a line for whoever looks on; there may be nobody.
fn tell(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// ms since 1970.
fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
