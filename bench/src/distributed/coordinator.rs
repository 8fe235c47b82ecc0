//! The coordinator: divides the workload among agents, starts them together and merges their
//! results.

use std::{io::IsTerminal as _, net::TcpStream, thread::sleep};

use anyhow::{Context, bail};

use super::{
    ControlMessage,
    link::{Link, Side, read_secret},
};
use crate::{
    args::{CommonArgs, Load, Workload},
    http::connect,
    report::{Measurement, merge_dial_stats},
    stats::process::Usage,
};

struct Agent<'a> {
    name: &'a str,
    link: Link,
}

impl Agent<'_> {
    /// Receives a message, converting `Failed` into an error.
    fn recv(&mut self) -> anyhow::Result<ControlMessage> {
        match self.link.recv() {
            Ok(ControlMessage::Failed(reason)) => bail!("agent {}: {reason}", self.name),
            Ok(message) => Ok(message),
            Err(error) => Err(error.context(format!("agent {}", self.name))),
        }
    }
}

/// Runs the workload on all agents concurrently.
pub(crate) fn coordinate(workload: &Workload, load: &Load) -> anyhow::Result<Measurement> {
    let common = workload.common();
    let path = common
        .secret
        .as_ref()
        .context("--agents requires --secret, a file containing the shared secret")?;
    let secret = read_secret(path)?;
    let count = common.agents.len();
    let mut agents = Vec::with_capacity(count);
    for (index, name) in common.agents.iter().enumerate() {
        let argv = agent_args(workload, load, index, count)?;
        let socket: TcpStream = connect(name).with_context(|| format!("agent {name}"))?;
        let link = Link::new(socket, Side::Coordinator, &secret);
        let mut agent = Agent { name, link: link.with_context(|| format!("agent {name}"))? };
        agent.link.send(&ControlMessage::Begin(argv))?;
        agents.push(agent);
    }
    for agent in &mut agents {
        if !matches!(agent.recv()?, ControlMessage::Connected) {
            bail!("agent {} did not connect", agent.name);
        }
    }
    for agent in &mut agents {
        agent.link.send(&ControlMessage::Go)?;
    }
    if std::io::stderr().is_terminal() {
        let seconds = (load.warmup + load.duration).as_secs();
        eprintln!("{count} generators connected; running for {seconds} s");
    }
    // Only the coordinator measures the server's resource usage.
    let usage = (!common.pid.is_empty() || common.metrics().is_some()).then(|| {
        sleep(load.warmup);
        let before = Usage::read(common);
        sleep(load.duration);
        (before, Usage::read(common))
    });
    let mut all: Option<Measurement> = None;
    let mut dialled = Vec::new();
    for agent in &mut agents {
        let ControlMessage::Done(mut part) = agent.recv()? else {
            bail!("agent {} did not report its results", agent.name);
        };
        part.generators.iter_mut().for_each(|own| agent.name.clone_into(&mut own.name));
        dialled.push(part.dialled.clone());
        match &mut all {
            None => all = Some(*part),
            Some(all) => all.merge(*part)?,
        }
    }
    let mut all = all.context("no agent")?;
    all.dialled = merge_dial_stats(&dialled)?;
    if let Some((before, after)) = usage {
        all.before = Usage { own: all.before.own, ..before };
        all.after = Usage { own: all.after.own, ..after };
    }
    Ok(all)
}

/// Builds an agent's command line: the original arguments plus overrides for its share of the load.
fn agent_args(
    workload: &Workload,
    load: &Load,
    index: usize,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let common: &CommonArgs = workload.common();
    let mut argv = common.argv.clone();
    let mut add = |name: &str, value: String| argv.extend([format!("--{name}"), value]);
    add("prefix", format!("{}-a{index}", common.prefix));
    add("seed", common.seed.wrapping_add(u64::try_from(index)?).to_string());
    if let Some(rate) = load.rate {
        add("rate", (rate / count as f64).to_string());
    }
    if let Some(messages) = load.messages {
        add("messages", messages.div_ceil(count).to_string());
    }
    match workload {
        Workload::Send(args) => {
            let pairs = args.connections / 2;
            let own = 2 * (pairs / count + usize::from(index < pairs % count));
            anyhow::ensure!(own > 0, "fewer pairs of connections than agents");
            add("connections", own.to_string());
        }
        Workload::Fanout(args) => {
            anyhow::ensure!(
                args.channel.is_none(),
                "--channel cannot be used with --agents: each agent creates its own group"
            );
        }
        Workload::Idle(_)
        | Workload::Requests(_)
        | Workload::Neighbours(_)
        | Workload::Manager(_)
        | Workload::Group(_)
        | Workload::Room(_)
        | Workload::Overload(_)
        | Workload::Populate(_)
        | Workload::Reads(_)
        | Workload::Day(_)
        | Workload::Storm(_)
        | Workload::Streams(_) => bail!("agents support only send and fanout"),
    }
    Ok(argv)
}
