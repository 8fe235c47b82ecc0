//! Child processes that hold the receivers, because the limit of open files applies per process.
//!
//! Parent and worker exchange JSON lines: an [`Assignment`], `null` once all users are online, and then the workload's
//! own requests and responses. A worker stays online until its input closes, so its disconnects are not measured.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Write, read_to_string, stdin, stdout},
    ops::Range,
    process::Stdio,
    sync::mpsc::{Receiver, channel},
    thread::scope,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail, ensure};
use nix::time::ClockId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::{group, reconnect::Pool, room};
use crate::{
    args::{Command, CommonArgs, Workload, try_parse},
    client::Sink,
    distributed::{Fleet, Part},
    engine::nanos,
};

pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// The shortest turn. Input accumulates meanwhile, which saves a wake-up per delivery.
const TURN_MIN: Duration = Duration::from_millis(2);
/// On a shared CPU, receivers yield to the unrelated users and to the server.
const NICENESS: i32 = 5;

/// The index and due time of each accepted message.
pub(super) type Accepted = Vec<(usize, u64)>;

#[derive(Serialize, Deserialize)]
struct Assignment {
    arguments: Vec<String>,
    run: u32,
    users: Range<usize>,
    /// Workers on this machine.
    threads: usize,
    /// The origin of the run's clock, in ns on the system's monotonic clock.
    epoch: i128,
}

/// Divides the users among at least `--threads` workers per machine, and waits until all are online.
pub(super) fn start_all(
    common: &CommonArgs,
    run: u32,
    (users, per_worker): (usize, usize),
    clock: Instant,
) -> anyhow::Result<Fleet<'_>> {
    let threads = users.div_ceil(common.machines()).div_ceil(per_worker).max(common.threads);
    let mut fleet = Fleet::start(common, clock, threads, users, "delivered")?;
    fleet.call::<()>(&(run, users))?;
    Ok(fleet)
}

/// Starts a part's worker, and relays its messages until the run ends.
pub(crate) fn relay(common: &CommonArgs, part: &Part) -> anyhow::Result<()> {
    let (run, users) = part.recv()?;
    let epoch = i128::from(nanos(monotonic()?)) - i128::from(nanos(part.clock.elapsed()));
    let (arguments, threads) = (common.argv.clone(), common.threads);
    let assignment = Assignment { arguments, run, users: part.share(users), threads, epoch };
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command.args(["bench", "worker"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn().context("start a worker process")?;
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut input, output), errors) = pipes.context("worker has no pipes")?;
    scope(|scope| {
        scope.spawn(|| {
            BufReader::new(output)
                .lines()
                .map_while(Result::ok)
                .for_each(|line| part.send_json(Ok(line)));
            let reason = read_to_string(errors).unwrap_or_default();
            part.send_json(Err(anyhow!("worker process failed: {}", reason.trim())));
        });
        let mut result = write(&mut input, &assignment);
        while result.is_ok() {
            result = part.recv::<Box<RawValue>>().and_then(|request| write(&mut input, &request));
        }
        // Both fail only if the process is already gone.
        let _ = (child.kill(), child.wait());
        result
    })
}

/// The main function of a worker process. It inherits its CPU affinity and file limit.
pub(crate) fn serve() -> anyhow::Result<()> {
    let Assignment { arguments, run, users, threads, epoch } = read(&mut stdin().lock())?;
    let elapsed = u64::try_from(i128::from(nanos(monotonic()?)) - epoch)?;
    let clock =
        Instant::now().checked_sub(Duration::from_nanos(elapsed)).context("invalid epoch")?;
    let Ok(Command::Run(mut workload)) = try_parse(arguments.into_iter().map(OsString::from))
    else {
        bail!("invalid worker arguments");
    };
    workload.common_mut().threads = threads;
    if let Workload::Group(args) = &workload {
        group::members::serve(args, run, users, clock)
    } else if let Workload::Room(args) = &workload {
        room::viewers::serve(args, run, users, clock)
    } else {
        bail!("this workload has no workers")
    }
}

/// Tells the parent that all users are online, and returns its requests.
pub(super) fn report_ready<T: DeserializeOwned + Send + 'static>() -> anyhow::Result<Receiver<T>> {
    rustix::process::nice(NICENESS).context("lower the worker's priority")?;
    respond(&())?;
    let (forward, requests) = channel();
    std::thread::spawn(move || {
        while read(&mut stdin().lock()).is_ok_and(|request| forward.send(request).is_ok()) {}
    });
    Ok(requests)
}

pub(super) fn respond(value: &impl Serialize) -> anyhow::Result<()> {
    write(&mut stdout(), value)
}

/// Runs one turn of the pool and returns the connections that closed.
pub(super) fn turn(pool: &mut Pool<'_>, sink: &mut impl Sink) -> anyhow::Result<Vec<usize>> {
    let start = Instant::now();
    let closed = pool.turn(POLL_TIMEOUT, sink)?;
    std::thread::sleep(TURN_MIN.saturating_sub(start.elapsed()));
    Ok(closed)
}

fn monotonic() -> anyhow::Result<Duration> {
    Ok(ClockId::CLOCK_MONOTONIC.now()?.into())
}

fn write(to: &mut impl Write, value: &impl Serialize) -> anyhow::Result<()> {
    writeln!(to, "{}", serde_json::to_string(value)?)?;
    Ok(to.flush()?)
}

fn read<T: DeserializeOwned>(from: &mut impl BufRead) -> anyhow::Result<T> {
    let mut line = String::new();
    ensure!(from.read_line(&mut line)? > 0, "pipe closed");
    Ok(serde_json::from_str(&line)?)
}
