//! The `manager` workload: latency and CPU cost of the overview page. Replays the browser's
//! requests on schedule, first with idle users and then under load. The cost is the difference from
//! a preceding baseline phase. `/metrics` is measured too, because it reads the same data as a
//! sample for the manager's charts.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::{
    args::{Arrivals, ManagerArgs, Pairs},
    distributed::Fleet,
    engine::{
        nanos,
        schedule::{Schedule, Window},
    },
    http::{Api, authority_of},
    report::{self, LoadLevel, Report, RequestTimes, Visit},
    stats::latency::Latency,
    workload::{
        pairs::{self, UserPairs},
        requests::Connection,
        setup::describe_target,
    },
};

/// Names and paths of requests that are sent in sequence.
type Requests = &'static [(&'static str, &'static str)];

/// The requests of one page load (`api/web/src/manager/pages/overview.tsx`).
const PAGE: Requests = &[
    ("overview", "/manager/overview"),
    ("nodes", "/cluster/simpleNodes"),
    ("slots", "/cluster/allslot"),
    ("samples", "/manager/samples?range=300&names=users,connections,send_packets,ack_p99_us"),
];
const METRICS: Requests = &[("/metrics", "/metrics")];

/// A logged-in manager user.
struct Visitor<'a> {
    args: &'a ManagerArgs,
    authority: String,
    login: String,
    /// Origin of all timestamps, which are in ns.
    clock: Instant,
}

/// Runs the workload.
pub(crate) fn manager(args: &ManagerArgs) -> anyhow::Result<Report> {
    let ManagerArgs { common, rate, .. } = args;
    let users = UserPairs::new(common, &args.pairs)?;
    let visitor = Visitor::log_in(args, users.clock)?;
    let (mut fleet, dialled) = users.dial()?;
    let mut phase = |rate, requests| visit(&visitor, &mut fleet, rate, requests);
    let idle = LoadLevel {
        name: "idle",
        baseline: phase(0.0, &[])?.sends,
        visits: vec![("page", phase(0.0, PAGE)?), ("/metrics", phase(0.0, METRICS)?)],
    };
    let busy = LoadLevel {
        name: "busy",
        baseline: phase(*rate, &[])?.sends,
        visits: vec![("page", phase(*rate, PAGE)?)],
    };
    let tally = pairs::finish(fleet)?;
    report::manager(titles(args), settings(args), args, &dialled, &tally, &[idle, busy])
}

/// Runs one phase with concurrent sends and manager requests.
fn visit(
    visitor: &Visitor<'_>,
    fleet: &mut Fleet<'_>,
    rate: f64,
    requests: Requests,
) -> anyhow::Result<Visit> {
    let Pairs { warmup, duration, .. } = visitor.args.pairs;
    let window = fleet.window(warmup, duration);
    let (sends, times) = std::thread::scope(|scope| {
        let times = scope.spawn(|| visitor.run_requests(requests, window));
        (pairs::phase(fleet, rate, window), times.join())
    });
    let times = times.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
    Ok(Visit { sends: sends?, times })
}

impl<'a> Visitor<'a> {
    fn log_in(args: &'a ManagerArgs, clock: Instant) -> anyhow::Result<Visitor<'a>> {
        let body = json!({ "username": args.user, "password": args.password }).to_string();
        let (status, text) =
            Api::new(&args.manager, None).request("POST", "/manager/login", &body)?;
        ensure!(status == 200, "login as {} returned {status}: {}", args.user, text.trim());
        let response: Value = serde_json::from_str(&text).context("invalid login response")?;
        let login =
            response.get("token").and_then(Value::as_str).context("login response has no token")?;
        let authority = authority_of(&args.manager)?;
        Ok(Visitor { args, authority, login: login.to_owned(), clock })
    }

    /// Sends the requests on schedule over one connection. Late requests queue.
    fn run_requests(&self, requests: Requests, window: Window) -> anyhow::Result<RequestTimes> {
        let mut each = Vec::with_capacity(requests.len());
        for (name, _) in requests {
            each.push((*name, Latency::new()?));
        }
        let mut times = RequestTimes { all: Latency::new()?, each };
        if requests.is_empty() {
            return Ok(times);
        }
        let ManagerArgs { common, pages, .. } = self.args;
        let mut connection = Connection::open_manager(&self.authority, &self.login)?;
        let now = || nanos(self.clock.elapsed());
        let Window { begin, end, .. } = window;
        let mut schedule = Schedule::new(begin, end, *pages, Arrivals::Uniform, common.seed);
        while let Some(due) = schedule.take(u64::MAX).filter(|_| now() < end) {
            std::thread::sleep(Duration::from_nanos(due.saturating_sub(now())));
            for ((_, path), (_, latency)) in requests.iter().zip(&mut times.each) {
                let start = now();
                connection.request(path, "")?;
                latency.record(now() - start);
            }
            times.all.record(now().saturating_sub(due));
        }
        Ok(times)
    }
}

/// The report's title lines.
fn titles(args: &ManagerArgs) -> [String; 2] {
    let ManagerArgs { common, pairs, manager, user, pages, rate, .. } = args;
    let Pairs { connections, size, .. } = pairs;
    [
        format!("manager    overview page of {manager}, {pages} loads/s as {user}"),
        format!(
            "busy       {connections} users, {rate} messages/s (open loop), {size} B, {}",
            describe_target(common)
        ),
    ]
}

/// The settings of a run, for the JSON report.
fn settings(args: &ManagerArgs) -> Value {
    let ManagerArgs { common, pairs, .. } = args;
    json!({
        "workload": "manager",
        "manager": args.manager,
        "pages": args.pages,
        "target": common.target.to_string(),
        "rpc": common.rpc,
        "protocol": common.protocol,
        "connections": pairs.connections,
        "rate": args.rate,
        "size": pairs.size,
        "warmup_s": pairs.warmup.as_secs_f64(),
        "duration_s": pairs.duration.as_secs_f64(),
        "seed": common.seed,
    })
}
