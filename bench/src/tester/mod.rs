//! The tester: generates the load requested on a manager's stress test page, using WuKongIM
//! v2.2.5's tester API.
//!
//! ```text
//!  POST /v1/exchange {"server":URL} ─► {"id":NAME}   handshake
//!  GET  /v1/systemInfo              ─► host and task status
//!  POST /v1/stress/start TASK       ─► {}
//!  GET  /v1/stress/report           ─► current statistics
//!  POST /v1/stress/stop             ─► {}
//! ```
//!
//! Requests are unauthenticated, so the target is fixed on the command line and no request can
//! change it.

mod http;
mod load;
mod machine;
mod task;

use std::{
    ffi::OsString,
    net::TcpListener,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::{Command, TesterArgs, try_parse};
use http::{Request, Response};
use load::{Stats, TestRun};
use machine::Machine;
use task::Task;

/// WuKongIM's tester status codes.
const READY: u8 = 1;
const BUSY: u8 = 2;
const BROKEN: u8 = 3;

struct Tester {
    args: TesterArgs,
    /// The tester's ID, stable across restarts.
    no: String,
    machine: Machine,
    /// The current or most recent test.
    last: Mutex<Option<Arc<TestRun>>>,
}

/// The request body of POST /v1/exchange.
#[derive(Deserialize)]
struct Exchange {
    server: String,
}

/// The response body of GET /v1/systemInfo.
#[derive(Serialize)]
struct Info<'a> {
    no: &'a str,
    addr: String,
    #[serde(flatten)]
    machine: machine::HostStats,
    desc: String,
    status: u8,
    task: Task,
    task_duration: u64,
    task_duration_desc: String,
}

/// Listens until the process exits.
pub(crate) fn tester(args: TesterArgs) -> anyhow::Result<()> {
    let listener =
        TcpListener::bind(&args.listen).with_context(|| format!("listen on {}", args.listen))?;
    crate::print_status(&format!("listening for managers on http://{}", listener.local_addr()?));
    serve_with(&listener, args)
}

/// Runs a tester on `listener`, with the arguments after `jindou bench`.
///
/// # Errors
/// The arguments are not a valid `tester` command, or the listener fails.
pub fn serve(listener: &TcpListener, argv: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    match try_parse(argv).map_err(anyhow::Error::msg)? {
        Command::Tester(args) => serve_with(listener, args),
        Command::Run(_)
        | Command::Compare(_)
        | Command::Agent(_)
        | Command::Replay { .. }
        | Command::Worker => {
            bail!("expected the tester subcommand")
        }
    }
}

fn serve_with(listener: &TcpListener, args: TesterArgs) -> anyhow::Result<()> {
    ensure!(args.common.threads == 1, "tester does not support --threads");
    let no = format!("{}-{}", machine::hostname(), listener.local_addr()?.port());
    let tester = Tester { args, no, machine: Machine::default(), last: Mutex::default() };
    http::serve(listener, &|request| {
        tester.handle(request).unwrap_or_else(|error| {
            crate::print_status(&format!("{} {}: {error:#}", request.method, request.path));
            Response { status: 400, body: json!({ "msg": format!("{error:#}"), "status": 400 }) }
        })
    })
}

impl Tester {
    fn handle(&self, request: &Request) -> anyhow::Result<Response> {
        // Prevent cross-site requests: any web page can reach a loopback listener.
        ensure!(!request.is_from_browser, "browser requests are not allowed");
        let body = match (request.method.as_str(), request.path.as_str()) {
            ("POST", "/v1/exchange") => self.handshake(&read(&request.body)?)?,
            ("GET", "/v1/systemInfo") => serde_json::to_value(self.info(&request.host))?,
            ("POST", "/v1/stress/start") => self.start(read(&request.body)?)?,
            ("POST", "/v1/stress/stop") => self.stop()?,
            ("GET", "/v1/stress/report") => serde_json::to_value(self.report())?,
            _ => {
                return Ok(Response {
                    status: 404,
                    body: json!({ "msg": "no such path", "status": 404 }),
                });
            }
        };
        Ok(Response { status: 200, body })
    }

    /// Checks that the calling server is the configured target and returns the tester's ID.
    fn handshake(&self, request: &Exchange) -> anyhow::Result<Value> {
        let common = &self.args.common;
        let is_it = common.all_http().any(|known| authority(known) == authority(&request.server));
        ensure!(
            is_it,
            "this tester targets {}, not {}; if both are the same server, restart the tester with --http {},{}",
            common.http(),
            request.server,
            common.http(),
            authority(&request.server),
        );
        crate::print_status(&format!("accepted server {}", request.server));
        Ok(json!({ "id": self.no }))
    }

    /// `host` is the request's `Host` header.
    fn info(&self, host: &str) -> Info<'_> {
        let last = self.last();
        let failure = last.as_ref().and_then(|running| running.failure());
        let is_busy = last.as_ref().is_some_and(|running| !running.has_ended());
        let stats = self.report();
        let status = match &failure {
            _ if is_busy => BUSY,
            Some(_) => BROKEN,
            None => READY,
        };
        Info {
            no: &self.no,
            addr: format!("http://{host}"),
            machine: self.machine.read(),
            desc: failure.unwrap_or_else(machine::describe),
            status,
            task: last.map(|running| running.task.clone()).unwrap_or_default(),
            task_duration: stats.task_duration,
            task_duration_desc: stats.task_duration_desc,
        }
    }

    fn start(&self, task: Task) -> anyhow::Result<Value> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let is_busy = last.as_ref().is_some_and(|running| !running.has_ended());
        ensure!(!is_busy, "a test is already running; stop it first");
        *last = Some(TestRun::start(&self.args, task)?);
        Ok(json!({}))
    }

    fn stop(&self) -> anyhow::Result<Value> {
        let running = self.last().filter(|running| !running.has_ended());
        running.context("no test is running")?.stop();
        Ok(json!({}))
    }

    fn report(&self) -> Stats {
        self.last().map(|running| running.stats()).unwrap_or_default()
    }

    fn last(&self) -> Option<Arc<TestRun>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> anyhow::Result<T> {
    serde_json::from_slice(body).context("invalid request body")
}

/// Extracts the host and port from a URL.
fn authority(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}
