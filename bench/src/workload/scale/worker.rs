//! Child processes that hold the receivers, because the limit of open files applies per process.
//!
//! Parent and worker exchange JSON lines: an [`Assignment`], `null` once all users are online, and then the workload's
//! own requests and responses. A worker stays online until its input closes, so its disconnects are not measured.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Write, stdin, stdout},
    ops::Range,
    process::{Child, ChildStdout, Stdio},
    sync::mpsc::{Receiver, channel},
    thread::scope,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use nix::time::ClockId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{group, join, reconnect::Pool, room};
use crate::{
    args::{Command, CommonArgs, Workload, try_parse},
    client::Sink,
    workload::setup::Shares,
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
    /// The origin of the run's clock, on the system's monotonic clock.
    epoch: Duration,
}

/// The parent's handle. Dropping it ends the process.
pub(super) struct Worker {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Worker {
    /// Divides the users among workers and waits until all are online.
    pub(super) fn start_all(
        common: &CommonArgs,
        run: u32,
        (user_count, per_worker): (usize, usize),
        clock: Instant,
    ) -> anyhow::Result<Vec<Self>> {
        let epoch = monotonic()?.saturating_sub(clock.elapsed());
        let shares = Shares::new(user_count, 1, user_count.div_ceil(per_worker))?;
        let workers = shares.parts().map(|(first, count)| {
            let arguments = common.argv.clone();
            Self::start(&Assignment { arguments, run, users: first..first + count, epoch })
        });
        workers.collect()
    }

    fn start(assignment: &Assignment) -> anyhow::Result<Self> {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.args(["bench", "worker"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("start a worker process")?;
        let output = BufReader::new(child.stdout.take().context("worker has no output")?);
        let mut worker = Worker { child, output };
        worker.call::<()>(assignment)?;
        Ok(worker)
    }

    /// Sends a request to all workers at once and returns their responses.
    pub(super) fn call_all<T: DeserializeOwned + Send>(
        workers: &mut [Self],
        request: &(impl Serialize + Sync),
    ) -> anyhow::Result<Vec<T>> {
        scope(|scope| {
            let calls: Vec<_> =
                workers.iter_mut().map(|worker| scope.spawn(|| worker.call(request))).collect();
            calls.into_iter().map(|call| join(call)?).collect()
        })
    }

    fn call<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> anyhow::Result<T> {
        let input = self.child.stdin.as_mut().context("worker has no input")?;
        write(input, request).and_then(|()| read(&mut self.output)).context("worker process failed")
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both fail only if the process is already gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The main function of a worker process. It inherits its CPU affinity and file limit.
pub(crate) fn serve() -> anyhow::Result<()> {
    let Assignment { arguments, run, users, epoch } = read(&mut stdin().lock())?;
    let clock =
        Instant::now().checked_sub(monotonic()?.saturating_sub(epoch)).context("invalid epoch")?;
    let Ok(Command::Run(workload)) = try_parse(arguments.into_iter().map(OsString::from)) else {
        bail!("invalid worker arguments");
    };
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
