//! The `neighbours` workload: noisy-neighbour latency. Pairs of users send at a fixed rate, first
//! undisturbed and then during a disturbance. Both phases use the same connections, and the
//! disturbance is set up on its own thread beforehand, so it is the only difference between them.

mod group;
mod requests;

use std::{
    sync::mpsc::{Receiver, Sender, channel},
    time::Duration,
};

use anyhow::Context;
use serde_json::json;

use requests::RequestTemplate;

use crate::{
    args::{Disturbance, NeighboursArgs, Pairs},
    report::{self, ClientMeasurement, Neighbour, Report},
    workload::{
        pairs::{self, UserPairs},
        setup::describe_target,
    },
};

/// Niceness of the disturbance thread. On a shared CPU, the measured latency must reflect the
/// server, not the generator.
const NICENESS: i32 = 19;

/// State shared by both threads.
struct RunContext<'a> {
    args: &'a NeighboursArgs,
    /// The measured clients.
    persons: UserPairs<'a>,
}

/// Synchronizes the disturbance thread. `windows` disconnects when the measured clients finish.
struct Signals {
    /// Signalled once setup is complete.
    ready: Sender<()>,
    /// Start and end of the disturbance, in ns.
    windows: Receiver<(u64, u64)>,
}

/// Runs the workload.
pub(crate) fn neighbours(args: &NeighboursArgs) -> anyhow::Result<Report> {
    let persons = UserPairs::new(&args.common, &args.pairs)?;
    let context = RunContext { args, persons };
    let (ready, is_ready) = channel();
    let (window_tx, windows) = channel();
    let signals = Signals { ready, windows };
    let (calm, neighbour) = std::thread::scope(|scope| {
        let neighbour = scope.spawn(|| disturb(&context, signals));
        let calm = run_clients(&context, &is_ready, window_tx);
        (calm, neighbour.join())
    });
    // Each thread stops when the other fails. The neighbour then returns no error, so check it
    // first.
    let neighbour = neighbour.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
    let calm = calm?;
    let neighbour = neighbour.context("the disturbance did not run")?;
    report::neighbours(titles(args), settings(args), args, &calm, &neighbour)
}

/// Runs the disturbance. Returns `None` if the measured clients stopped before it started.
fn disturb(context: &RunContext<'_>, signals: Signals) -> anyhow::Result<Option<Neighbour>> {
    // On Linux this affects only the calling thread and the threads it spawns.
    rustix::process::nice(NICENESS).context("lower the disturbance thread's priority")?;
    match context.args.disturbance {
        Disturbance::Group => group::disturb(context, &signals),
        Disturbance::Members => {
            requests::disturb(context, &signals, &RequestTemplate::members(context)?)
        }
        Disturbance::Status => {
            requests::disturb(context, &signals, &RequestTemplate::status(context))
        }
        Disturbance::History => {
            requests::disturb(context, &signals, &RequestTemplate::history(context)?)
        }
    }
}

/// Runs both phases of the measured clients. Drops `window_tx` on return.
fn run_clients(
    context: &RunContext<'_>,
    is_ready: &Receiver<()>,
    window_tx: Sender<(u64, u64)>,
) -> anyhow::Result<ClientMeasurement> {
    let RunContext { args, persons } = context;
    is_ready.recv().context("the disturbance could not be set up")?;
    let (mut fleet, dialled) = persons.dial()?;
    let rate = args.calm_rate * persons.uids.len() as f64;
    let window = fleet.window(args.pairs.warmup, args.pairs.duration);
    let quiet = pairs::phase(&mut fleet, rate, window)?;
    let window = fleet.window(Duration::ZERO, args.pairs.duration);
    // Fails only if the other thread failed, which is reported when it is joined.
    let _ = window_tx.send((window.begin, window.end));
    let disturbed = pairs::phase(&mut fleet, rate, window)?;
    Ok(ClientMeasurement { dialled, tally: pairs::finish(fleet)?, quiet, disturbed })
}

/// The report's title lines.
fn titles(args: &NeighboursArgs) -> [String; 2] {
    let NeighboursArgs { pairs, calm_rate, members, uids, messages, .. } = args;
    let Pairs { connections, size, .. } = pairs;
    let what = match args.disturbance {
        Disturbance::Group => format!("a message of {size} B to a group, {members} members online"),
        Disturbance::Members => format!("/channel/subscriber_add with {members} new members"),
        Disturbance::Status => format!("/user/onlinestatus for {uids} users"),
        Disturbance::History => {
            format!("/channel/messagesync of {messages} messages of {} B", args.message_size)
        }
    };
    [
        format!(
            "neighbours {connections} measured clients, {calm_rate} messages/s each (open loop), {size} B, {}",
            describe_target(&args.common)
        ),
        format!("noise      {}, {}/s: {what}", args.disturbance.name(), args.disturbance_rate()),
    ]
}

/// The settings of a run, for the JSON report.
fn settings(args: &NeighboursArgs) -> serde_json::Value {
    let NeighboursArgs { common, pairs, .. } = args;
    json!({
        "workload": "neighbours",
        "disturbance": args.disturbance.name(),
        "disturbance_rate": args.disturbance_rate(),
        "members": args.members,
        "uids": args.uids,
        "messages": args.messages,
        "message_size": args.message_size,
        "target": common.target.to_string(),
        "http": common.http(),
        "rpc": common.rpc,
        "protocol": common.protocol,
        "connections": pairs.connections,
        "calm_rate": args.calm_rate,
        "size": pairs.size,
        "warmup_s": pairs.warmup.as_secs_f64(),
        "duration_s": pairs.duration.as_secs_f64(),
        "seed": common.seed,
    })
}
