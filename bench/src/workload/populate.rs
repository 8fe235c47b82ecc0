//! The `populate` workload: writes a [`Population`] through the HTTP API, with retries.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
        mpsc::{RecvTimeoutError, channel},
    },
    thread::{scope, sleep},
    time::{Duration, Instant},
};

use anstream::eprintln;
use anyhow::{anyhow, ensure};
use memchr::memmem;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    args::PopulationArgs,
    distributed::{Fleet, Part},
    engine::http_load::ApiClient,
    report::{self, Report, Timed, Unit, thousands, thousands_f},
    workload::{
        population::{Population, Request, Step},
        requests::StatusError,
        setup::run_parallel,
    },
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A request that is rejected for this long fails the run.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The reason for a recipient of a batch whose message was rejected by flow control.
const BUSY: &str = "server is busy";

/// State shared by all connections.
struct Run<'a> {
    args: &'a PopulationArgs,
    /// Acknowledged so far.
    requests: AtomicU64,
    messages: AtomicU64,
    overload_retries: AtomicU64,
    /// Retries after an attempt that may have been stored.
    error_retries: AtomicU64,
    /// The first failure, which stops all connections.
    failure: OnceLock<String>,
}

/// The response to a batch that failed for some recipients.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("a batch failed for some recipients: {reason:?}")]
struct BatchError {
    fail_uids: Vec<String>,
    reason: Vec<String>,
}

/// Runs the workload.
pub(crate) fn populate(args: &PopulationArgs) -> anyhow::Result<Report> {
    let PopulationArgs { common, users, connections, .. } = args;
    ensure!(common.rounds == 1, "populate does not support --rounds");
    ensure!(
        !common.token().is_empty(),
        "populate replaces the tokens of its users; confirm this --prefix and --http with --register or --token"
    );
    let population = Population { prefix: &common.prefix, users: *users };
    let steps = population.steps(common.token());
    let planned: u64 = steps.iter().map(|step| (step.requests * step.messages) as u64).sum();
    let contents = format!(
        "{} users, {} direct chats, {} groups and {} messages",
        thousands(population.registered_count() as u64),
        thousands(population.chat_count() as u64),
        thousands(population.group_count() as u64),
        thousands(planned),
    );
    eprintln!("writing {contents} to {}; this data is permanent", common.http());
    let mut fleet = Fleet::start(common, Instant::now(), 1, *connections, "acked")?;
    let (before, start) = (fleet.usage()?, Instant::now());
    let (totals, failures) = run_steps(&mut fleet, &steps, planned)?;
    fleet.broadcast(&None::<usize>)?;
    let (elapsed, after) = (start.elapsed(), fleet.usage()?);
    let [requests, messages, overload_retries, error_retries] = totals;
    let (seconds, is_complete) = (elapsed.as_secs_f64(), failures.is_empty());
    let rate = messages as f64 / seconds;
    let lines = vec![
        format!(
            "populate   {}, prefix {:?}, {connections} connections",
            common.http(),
            common.prefix
        ),
        format!("{:<11}{contents}", if is_complete { "created" } else { "incomplete" }),
        format!(
            "acked      {} requests with {} messages in {seconds:.1} s = {} messages/s",
            thousands(requests),
            thousands(messages),
            thousands_f(rate)
        ),
        format!(
            "retries    {overload_retries} after overload responses; {error_retries} after errors, \
             which can store a message twice"
        ),
    ];
    let json = json!({
        "settings": {
            "workload": "populate",
            "target": common.http(),
            "users": users,
            "prefix": common.prefix,
            "connections": connections,
        },
        "created": is_complete.then(|| json!({
            "users": population.registered_count(),
            "direct_chats": population.chat_count(),
            "groups": population.group_count(),
            "messages": planned,
        })),
        "seconds": seconds,
        "acked": messages,
        "acked_per_s": rate,
        "retries": { "overload": overload_retries, "error": error_retries },
    });
    let unit = Unit { name: "message", count: messages };
    let latencies = Vec::new();
    Ok(report::timed(
        common,
        Timed { lines, latencies, unit, elapsed, before, after, json, failures },
    ))
}

/// Runs the steps until one fails, and prints progress. `planned` counts their messages. Returns the
/// sums of the parts' counters, and their failures.
fn run_steps(
    fleet: &mut Fleet<'_>,
    steps: &[Step<'_>],
    planned: u64,
) -> anyhow::Result<([u64; 4], Vec<String>)> {
    let total: usize = steps.iter().map(|step| step.requests).sum();
    let (mut index, mut sums, mut failures) = (0, [0; 4], Vec::new());
    while let Some(step) = steps.get(index).filter(|_| failures.is_empty()) {
        let parts: Vec<([u64; 4], Option<String>, bool)> = fleet.call(&Some(index))?;
        sums = std::array::from_fn(|at| parts.iter().filter_map(|part| part.0.get(at)).sum());
        failures.extend(parts.iter().filter_map(|part| part.1.clone()));
        if parts.iter().all(|(.., is_done)| *is_done) {
            index += 1;
            continue;
        }
        let [requests, messages, overload_retries, error_retries] = sums;
        eprintln!(
            "{:>3}% of requests, {} of {} messages, {} retries; now: {}",
            100 * requests / total as u64,
            thousands(messages),
            thousands(planned),
            overload_retries + error_retries,
            step.name
        );
    }
    Ok((sums, failures))
}

/// Works on the requested step, and responds when it is done or after [`PROGRESS_INTERVAL`].
pub(crate) fn generate(args: &PopulationArgs, part: &Part) -> anyhow::Result<()> {
    let population = Population { prefix: &args.common.prefix, users: args.users };
    let (steps, run) = (population.steps(args.common.token()), &Run::new(args));
    let counters = [&run.requests, &run.messages, &run.overload_retries, &run.error_retries];
    part.mark();
    scope(|scope| {
        let (mut current, mut done) = (None, channel().1);
        while let Some(index) = part.recv::<Option<usize>>()?
            && let Some(step) = steps.get(index)
        {
            if current.replace(index) != Some(index) {
                let (result, receiver) = channel();
                done = receiver;
                scope.spawn(move || result.send(run.run_step(step, part)));
            }
            let result = done.recv_timeout(PROGRESS_INTERVAL);
            let is_done = !matches!(result, Err(RecvTimeoutError::Timeout));
            result.ok().transpose()?;
            part.send(&(counters, run.failure.get(), is_done));
        }
        part.mark();
        Ok(())
    })
}

impl<'a> Run<'a> {
    fn new(args: &'a PopulationArgs) -> Self {
        Run {
            args,
            requests: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            overload_retries: AtomicU64::new(0),
            error_retries: AtomicU64::new(0),
            failure: OnceLock::new(),
        }
    }

    fn run_step(&self, step: &Step<'_>, part: &Part) -> anyhow::Result<()> {
        let next = AtomicUsize::new(part.index);
        let connections = part.share(self.args.connections).take(step.requests);
        run_parallel(&Vec::from_iter(connections), |_, &index| {
            let mut client = ApiClient::on_node(&self.args.common, index)?;
            while self.failure.get().is_none()
                && !self.args.common.is_stopped()
                && let number = next.fetch_add(part.count, Relaxed)
                && number < step.requests
            {
                if let Err(error) = self.send(&mut client, (step.build)(number)) {
                    self.failure.get_or_init(|| format!("{}: {error:#}", step.name));
                } else {
                    self.requests.fetch_add(1, Relaxed);
                    self.messages.fetch_add(step.messages as u64, Relaxed);
                }
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Retries a request until it succeeds. A batch is retried only for its failed recipients.
    fn send(&self, client: &mut ApiClient<'_>, request: Request) -> anyhow::Result<()> {
        let Request { path, mut body, expected } = request;
        let check = |response: &[u8]| {
            if memmem::find(response, expected.as_bytes()).is_some() {
                return Ok(());
            }
            Err(match serde_json::from_slice::<BatchError>(response) {
                Ok(batch) => batch.into(),
                Err(_) => anyhow!("{path} returned {}", String::from_utf8_lossy(response)),
            })
        };
        let (start, mut errors) = (Instant::now(), 0);
        while let Err(error) = client.call(path, &body.to_string(), check) {
            let mut is_overload = error.downcast_ref().is_some_and(StatusError::is_overload);
            if let Some(BatchError { fail_uids, reason }) = error.downcast_ref()
                && let Some(recipients) = body.get_mut("subscribers")
            {
                *recipients = Value::from(fail_uids.clone());
                is_overload = reason.iter().all(|reason| reason == BUSY);
            }
            errors += u32::from(!is_overload);
            let is_exhausted = match is_overload {
                true => start.elapsed() >= OVERLOAD_TIMEOUT,
                false => errors >= self.args.common.tries,
            };
            if is_exhausted || self.args.common.is_stopped() || self.failure.get().is_some() {
                return Err(error);
            }
            if is_overload {
                self.overload_retries.fetch_add(1, Relaxed);
            } else {
                self.error_retries.fetch_add(1, Relaxed);
                client.use_next_node();
            }
            sleep(self.args.backoff);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "tests")]

    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
    };

    use super::*;
    use crate::args::{Command, Workload, try_parse};

    /// Sends one batch to a server with these responses. Returns the result, the recipients of each
    /// attempt, and the overload and error retries.
    fn send_batch(responses: &[(u16, &str)]) -> (anyhow::Result<()>, Vec<Value>, [u64; 2]) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let line = format!("populate --users 20 --backoff 0s --tries 2 --http {address}");
        let command = try_parse(line.split(' ').map(Into::into)).unwrap();
        let Command::Run(Workload::Populate(args)) = command else { panic!() };
        let responses: Vec<_> =
            responses.iter().map(|(status, body)| (*status, body.to_string())).collect();
        let server = std::thread::spawn(move || {
            let respond = |(status, body): (u16, String)| {
                let (mut socket, _) = listener.accept().unwrap();
                let mut request = vec![0; 4096];
                let size = socket.read(&mut request).unwrap();
                let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
                socket.write_all((head + &body).as_bytes()).unwrap();
                let start = memmem::find(&request, b"\r\n\r\n").unwrap();
                serde_json::from_slice::<Value>(&request[start..size]).unwrap()["subscribers"]
                    .take()
            };
            responses.into_iter().map(respond).collect()
        });
        let run = Run::new(&args);
        let body = json!({ "subscribers": ["a", "b", "c"] });
        let request = Request { path: "/message/sendbatch", body, expected: "\"fail_uids\":[]" };
        let result = run.send(&mut ApiClient::new(&args.common).unwrap(), request);
        let retries = [run.overload_retries, run.error_retries].map(AtomicU64::into_inner);
        (result, server.join().unwrap(), retries)
    }

    #[test]
    fn overload_is_retried_for_the_rejected_recipients() {
        let (result, attempts, retries) = send_batch(&[
            (429, "{}"),
            (503, "{}"),
            (200, r#"{"fail_uids":["b","c"],"reason":["server is busy","server is busy"]}"#),
            (200, r#"{"fail_uids":["c"],"reason":["timeout"]}"#),
            (200, r#"{"fail_uids":[],"reason":[]}"#),
        ]);
        result.unwrap();
        let all = json!(["a", "b", "c"]);
        assert_eq!(json!(attempts), json!([all, all, all, ["b", "c"], ["c"]]));
        assert_eq!(retries, [3, 1]);
    }

    #[test]
    fn repeated_errors_fail_with_the_servers_message() {
        let (result, _, retries) = send_batch(&[(400, "first"), (507, "disk is full")]);
        assert_eq!(
            result.unwrap_err().to_string(),
            "/message/sendbatch returned 507: disk is full"
        );
        assert_eq!(retries, [0, 1]);
    }
}
