//! Child processes that hold the online members, because the limit of open files applies per process.
//!
//! Parent and worker exchange JSON lines: an [`Assignment`], `null` once all members are online, the [`Accepted`]
//! messages, the [`Findings`]. A worker stays online until its input closes, so its disconnects are not measured.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Write, stdin, stdout},
    ops::Range,
    process::{Child, ChildStdout, Stdio},
    sync::mpsc::{TryRecvError, channel},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use nix::time::ClockId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    audit::{Audit, Findings},
    plan::Plan,
};
use crate::{
    args::{Command, Sizes, Via, Workload, try_parse},
    client::Profile,
    engine::{connections::Connections as _, driver::step},
    workload::{scale::reconnect::Pool, setup::profile},
};

const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// The shortest turn. Input accumulates meanwhile, which saves a wake-up per delivery.
const TURN_MIN: Duration = Duration::from_millis(2);
/// On a shared CPU, members yield to the unrelated users and to the server.
const NICENESS: i32 = 5;

/// The index and due time of each accepted message.
pub(super) type Accepted = Vec<(usize, u64)>;

#[derive(Serialize, Deserialize)]
struct Assignment {
    arguments: Vec<String>,
    run: u32,
    members: Range<usize>,
    /// The origin of the run's clock, on the system's monotonic clock.
    epoch: Duration,
}

/// The parent's handle. Dropping it ends the process.
pub(super) struct Worker {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Worker {
    /// Starts a worker and waits until its members are online.
    pub(super) fn start(
        plan: Plan<'_>,
        members: Range<usize>,
        clock: Instant,
    ) -> anyhow::Result<Self> {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.args(["bench", "group-worker"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("start a worker process")?;
        let output = BufReader::new(child.stdout.take().context("worker has no output")?);
        let mut worker = Worker { child, output };
        let arguments = plan.args.common.argv.clone();
        let epoch = monotonic()?.saturating_sub(clock.elapsed());
        worker.call::<()>(&Assignment { arguments, run: plan.run, members, epoch })?;
        Ok(worker)
    }

    /// Waits until the members have these messages or the drain times out.
    pub(super) fn verify(&mut self, accepted: &Accepted) -> anyhow::Result<Findings> {
        self.call(accepted)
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
    let Assignment { arguments, run, members, epoch } = read(&mut stdin().lock())?;
    let clock =
        Instant::now().checked_sub(monotonic()?.saturating_sub(epoch)).context("invalid epoch")?;
    let Ok(Command::Run(Workload::Group(args))) =
        try_parse(arguments.into_iter().map(OsString::from))
    else {
        bail!("invalid worker arguments");
    };
    let plan = Plan { args: &args, run };
    let is_batch = args.via == Via::Sendbatch;
    let profile = Profile {
        verify: 0,
        no_ack_count: (args.no_ack * args.groups).saturating_sub(members.start),
        identifies_by_payload: is_batch,
        ..profile(&args.common, &Sizes::one(0), is_batch)?
    };
    let uids = members.clone().map(|number| plan.member(number)).collect();
    let mut pool = Pool::connect(&args.common, &profile, clock, uids)?;
    let mut audit = Audit::new(run, members, args.groups, plan.sender_count())?;
    rustix::process::nice(NICENESS).context("lower the worker's priority")?;
    write(&mut stdout(), &())?;

    let (forward, input) = channel::<Accepted>();
    std::thread::spawn(move || {
        while read(&mut stdin().lock()).is_ok_and(|accepted| forward.send(accepted).is_ok()) {}
    });
    let accepted = loop {
        match input.try_recv() {
            Ok(accepted) => break accepted,
            Err(TryRecvError::Empty) => turn(&mut pool, &mut audit)?,
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
    };
    accepted.into_iter().for_each(|(index, due)| audit.require(index, due));
    let draining = Instant::now();
    while !audit.is_complete() && draining.elapsed() < args.drain {
        turn(&mut pool, &mut audit)?;
    }
    write(&mut stdout(), &audit.finish())?;
    while input.try_recv() == Err(TryRecvError::Empty) {
        step(&mut pool.engine, POLL_TIMEOUT)?;
    }
    Ok(())
}

fn turn(pool: &mut Pool<'_>, audit: &mut Audit) -> anyhow::Result<()> {
    let start = Instant::now();
    for at in pool.turn(POLL_TIMEOUT, audit)? {
        audit.disconnect(at, pool.engine.now());
    }
    std::thread::sleep(TURN_MIN.saturating_sub(start.elapsed()));
    Ok(())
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
