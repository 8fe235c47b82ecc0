//! The agent: runs workloads for coordinators, one at a time.

use std::{
    net::{TcpListener, TcpStream},
    sync::{Mutex, PoisonError},
};

use anyhow::{Context, bail, ensure};

use super::{
    ControlMessage, Generator,
    link::{Link, Side, read_secret},
};
use crate::{
    args::{AgentArgs, Command, Workload, try_parse},
    report::{Measurement, generator_bottleneck},
    stats::counts::Counts,
    workload::messages::{Plan, RunHooks, run_layouts},
};

/// Listens until the process exits.
pub(crate) fn agent(args: &AgentArgs) -> anyhow::Result<()> {
    let secret = read_secret(&args.secret)?;
    let listener =
        TcpListener::bind(&args.listen).with_context(|| format!("listen on {}", args.listen))?;
    crate::print_status(&format!("listening for coordinators on {}", listener.local_addr()?));
    serve(&listener, &secret)
}

/// Serves authenticated coordinators, one at a time.
///
/// # Errors
/// Accepting a connection failed.
pub fn serve(listener: &TcpListener, secret: &[u8]) -> anyhow::Result<()> {
    loop {
        let (socket, coordinator) = listener.accept().context("accept")?;
        match handle_coordinator(socket, secret) {
            Ok(()) => crate::print_status(&format!("{coordinator}: done")),
            Err(error) => crate::print_status(&format!("{coordinator}: {error:#}")),
        }
    }
}

fn handle_coordinator(socket: TcpStream, secret: &[u8]) -> anyhow::Result<()> {
    let mut link = Link::new(socket, Side::Agent, secret)?;
    let ControlMessage::Begin(argv) = link.recv()? else {
        bail!("expected a Begin message from the coordinator");
    };
    let link = Mutex::new(link);
    let done = run(&argv, &link);
    let mut link = link.into_inner().unwrap_or_else(PoisonError::into_inner);
    match done {
        Ok(measured) => link.send(&ControlMessage::Done(Box::new(measured))),
        Err(error) => {
            // The failure may be a lost coordinator.
            let _ = link.send(&ControlMessage::Failed(format!("{error:#}")));
            Err(error)
        }
    }
}

/// Runs the workload. Output files and PIDs in the arguments refer to the coordinator's machine and
/// are ignored.
fn run(argv: &[String], link: &Mutex<Link>) -> anyhow::Result<Measurement> {
    let command = try_parse(argv.iter().map(Into::into)).map_err(anyhow::Error::msg)?;
    let Command::Run(mut workload) = command else {
        bail!("an agent can only run workloads");
    };
    let (Workload::Send(_) | Workload::Fanout(_)) = workload else {
        bail!("agents support only send and fanout");
    };
    workload.common_mut().disable_monitoring();
    let common = workload.common();
    let load = workload.load().context("no load")?;
    let connected = || {
        let mut link = link.lock().unwrap_or_else(PoisonError::into_inner);
        link.send(&ControlMessage::Connected)?;
        ensure!(
            matches!(link.recv()?, ControlMessage::Go),
            "expected a Go message from the coordinator"
        );
        Ok(())
    };
    // Stop early if the coordinator disconnects.
    let should_continue = || !link.lock().unwrap_or_else(PoisonError::into_inner).is_closed();
    let monitor = |_: &Counts, _| should_continue();
    let plan = Plan::for_workload(&workload)?;
    let cues = RunHooks {
        should_continue: &should_continue,
        on_connected: &connected,
        monitor: Some(&monitor),
        ..RunHooks::NONE
    };
    let mut measured = run_layouts(common, load, plan.layouts, plan.in_flight, plan.until, &cues)?;
    let cores = measured.generator_cores();
    measured.generators = vec![Generator {
        name: String::new(),
        cores,
        limit: generator_bottleneck(cores, common.threads, &measured.counts),
    }];
    measured.counts.series.rebase();
    Ok(measured)
}
