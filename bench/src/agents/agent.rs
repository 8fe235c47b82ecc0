//! The agent: runs workloads for coordinators, one at a time.

use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, bail, ensure};

use super::link::{Link, Side, read_secret};
use super::{Generator, Say};
use crate::args::{AgentArgs, Command, Workload, understand};
use crate::counts::Counts;
use crate::report::{Measured, limit};
use crate::run::{Cues, Plan, chat};

/// Listens until the process exits.
pub(crate) fn agent(args: &AgentArgs) -> anyhow::Result<()> {
    let secret = read_secret(&args.secret)?;
    let listener =
        TcpListener::bind(&args.listen).with_context(|| format!("listen on {}", args.listen))?;
    crate::tell(&format!("listening for coordinators on {}", listener.local_addr()?));
    serve(&listener, &secret)
}

/// Serves authenticated coordinators, one at a time.
///
/// # Errors
/// Accepting a connection failed.
pub fn serve(listener: &TcpListener, secret: &[u8]) -> anyhow::Result<()> {
    loop {
        let (socket, coordinator) = listener.accept().context("accept")?;
        match attend(socket, secret) {
            Ok(()) => crate::tell(&format!("{coordinator}: done")),
            Err(error) => crate::tell(&format!("{coordinator}: {error:#}")),
        }
    }
}

fn attend(socket: TcpStream, secret: &[u8]) -> anyhow::Result<()> {
    let mut link = Link::new(socket, Side::Agent, secret)?;
    let Say::Begin(words) = link.hear()? else {
        bail!("expected a Begin message from the coordinator");
    };
    let link = Mutex::new(link);
    let done = run(&words, &link);
    let mut link = link.into_inner().unwrap_or_else(PoisonError::into_inner);
    match done {
        Ok(measured) => link.say(&Say::Done(Box::new(measured))),
        Err(error) => {
            // The failure may be a lost coordinator.
            let _ = link.say(&Say::Failed(format!("{error:#}")));
            Err(error)
        }
    }
}

/// Runs the workload. Output files and PIDs in the arguments refer to the coordinator's machine and
/// are ignored.
fn run(words: &[String], link: &Mutex<Link>) -> anyhow::Result<Measured> {
    let command = understand(words.iter().map(Into::into)).map_err(anyhow::Error::msg)?;
    let Command::Run(mut workload) = command else {
        bail!("an agent can only run workloads");
    };
    let (Workload::Send(_) | Workload::Fanout(_)) = workload else {
        bail!("agents support only send and fanout");
    };
    workload.common_mut().look_away();
    let common = workload.common();
    let load = workload.load().context("no load")?;
    let connected = || {
        let mut link = link.lock().unwrap_or_else(PoisonError::into_inner);
        link.say(&Say::Connected)?;
        ensure!(matches!(link.hear()?, Say::Go), "expected a Go message from the coordinator");
        Ok(())
    };
    // Stop early if the coordinator disconnects.
    let goes_on = || !link.lock().unwrap_or_else(PoisonError::into_inner).is_gone();
    let heed = |_: &Counts, _| goes_on();
    let plan = Plan::of(&workload)?;
    let cues = Cues { goes_on: &goes_on, connected: &connected, heed: Some(&heed), ..Cues::NONE };
    let mut measured = chat(common, load, plan.layouts, plan.in_flight, plan.until, &cues)?;
    let cores = measured.own_cores();
    measured.generators = vec![Generator {
        name: String::new(),
        cores,
        limit: limit(cores, common.threads, &measured.counts),
    }];
    measured.counts.series.rebase();
    Ok(measured)
}
