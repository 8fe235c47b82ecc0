//! The `send` and `fanout` workloads, and the multi-threaded runner shared by messaging workloads.

use std::{
    sync::{Barrier, OnceLock},
    time::Instant,
};

use anyhow::Context;
use serde_json::{Value, json};

use crate::{
    args::{CommonArgs, FanoutArgs, Load, SendArgs, Until, Workload},
    client::{ClientStats, Profile, any::ServerKind, third_party::Streams},
    distributed::coordinate,
    engine::{
        DialStats, Engine,
        connections::Connections as _,
        driver::{Monitor, Observers, drive},
        layout::{Channel, Layout, Members, Routes},
        nanos,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    report::{
        self, Measurement, Report, Unit,
        progress::{ProgressHandle, ProgressLine},
    },
    stats::{counts::Counts, process::Usage},
    verify::history::check_history,
    workload::setup::{
        Shares, api, create_group, describe_pace, describe_target, new_run_id, prepare, profile,
        register, resolve, run_parallel, settings,
    },
};

/// A messaging workload that is ready to run.
pub(crate) struct Plan {
    title: String,
    settings: Value,
    /// Whether the unit of work is a delivery rather than a send.
    counts_deliveries: bool,
    /// One per thread.
    pub(crate) layouts: Vec<Layout>,
    /// Messages in flight of each sender of each thread (closed loop).
    pub(crate) in_flight: Vec<Vec<usize>>,
    pub(crate) until: Until,
}

/// Runs `send` or `fanout`, locally or on agents.
pub(crate) fn run_messages(workload: &Workload, hooks: &RunHooks<'_>) -> anyhow::Result<Report> {
    let plan = Plan::for_workload(workload)?;
    let common = workload.common();
    let load = workload.load().context("no load")?;
    let Plan { title, settings, counts_deliveries, layouts, in_flight, until } = plan;
    let measured = if common.agents.is_empty() {
        run_layouts(common, load, layouts, in_flight, until, hooks)?
    } else {
        coordinate(workload, load)?
    };
    let unit = match counts_deliveries {
        true => Unit { name: "delivery", count: measured.counts.window_delivered },
        false => Unit { name: "send", count: measured.counts.window_acked },
    };
    Ok(report::messaging(title, settings, common, load, &unit, &measured))
}

impl Plan {
    pub(crate) fn for_workload(workload: &Workload) -> anyhow::Result<Plan> {
        match workload {
            Workload::Send(args) => Plan::send(args),
            Workload::Fanout(args) => Plan::fanout(args),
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
            | Workload::Streams(_) => anyhow::bail!("only send and fanout are planned"),
        }
    }

    /// Direct messages.
    fn send(args: &SendArgs) -> anyhow::Result<Plan> {
        let SendArgs { common, load, connections, in_flight, partners, offline } = args;
        let n = *connections;
        anyhow::ensure!(
            *offline || n == 1 || n.is_multiple_of(2),
            "--connections must be even (pairs), or 1"
        );
        let share = Shares::new(n, if *offline || n == 1 { 1 } else { 2 }, common.threads)?;
        anyhow::ensure!(
            *partners == 1 || share.parts().all(|(_, count)| *partners <= count / 2),
            "--partners must be at most half the connections of each thread"
        );
        let prefix = &common.prefix;
        let layouts = share
            .parts()
            .map(|(first, count)| {
                let uid = |i: usize| format!("{prefix}-{i}");
                let peer = |i: usize| {
                    if *offline { format!("{prefix}-{i}-off") } else { uid(i ^ 1) }
                };
                let online = if n == 1 && !*offline { 2 } else { count };
                Layout {
                    uids: (first..first + online).map(uid).collect(),
                    senders: count,
                    channels: (first..first + count)
                        .map(|i| Channel::person(peer(i), !*offline))
                        .collect(),
                    routes: Routes::partners(count, *partners),
                    sizes: load.size.clone(),
                }
            })
            .collect();
        let title = format!(
            "send       {} connections{}{}, {}, {} B, {}",
            n,
            if *offline { " to offline users" } else { "" },
            if *partners > 1 { format!(", {partners} partners each") } else { String::new() },
            describe_pace(load, *in_flight, "each"),
            load.size,
            describe_target(common),
        );
        let own = json!({
            "workload": "send", "connections": n, "in_flight": in_flight, "offline": offline,
            "partners": partners,
        });
        Ok(Plan {
            title,
            settings: settings(common, load, own),
            counts_deliveries: false,
            layouts,
            in_flight: share.parts().map(|(_, count)| vec![*in_flight; count]).collect(),
            until: load.until.unwrap_or(Until::Ack),
        })
    }

    /// One group.
    fn fanout(args: &FanoutArgs) -> anyhow::Result<Plan> {
        let FanoutArgs { common, load, members, senders, in_flight, channel } = args;
        anyhow::ensure!(common.threads == 1, "fanout runs on one thread: a group is one channel");
        let made = || format!("{}-group-{}", common.prefix, common.seed);
        let id = channel.clone().unwrap_or_else(made);
        let uids = (0..senders + members).map(|i| format!("{}-g{i}", common.prefix)).collect();
        let receivers = u32::try_from(senders + members - 1).context("too many members")?;
        let layout = Layout {
            channels: vec![Channel { id, members: Members::All, receivers }],
            uids,
            senders: *senders,
            routes: Routes::First,
            sizes: load.size.clone(),
        };
        let title = format!(
            "fanout     {members} members online, {senders} senders, {}, {} B, {}",
            describe_pace(load, *in_flight, "in total"),
            load.size,
            describe_target(common),
        );
        let own = json!({
            "workload": "fanout", "members": members, "senders": senders, "in_flight": in_flight,
        });
        let share = |i| in_flight / senders + usize::from(i < in_flight % senders);
        Ok(Plan {
            title,
            settings: settings(common, load, own),
            counts_deliveries: true,
            layouts: vec![layout],
            in_flight: vec![(0..*senders).map(share).collect()],
            until: load.until.unwrap_or(Until::Delivered),
        })
    }
}

/// Connects the clients of one thread.
pub(crate) fn dial<'a>(
    common: &CommonArgs,
    profile: &'a Profile,
    clock: Instant,
    uids: &[String],
    progress: ProgressHandle<'_>,
) -> anyhow::Result<(Engine<'a>, DialStats)> {
    dial_while(common, profile, clock, uids, (progress, &|| true))
}

/// Like [`dial`], but aborts when `should_continue` returns false.
fn dial_while<'a>(
    common: &CommonArgs,
    profile: &'a Profile,
    clock: Instant,
    uids: &[String],
    (progress, should_continue): (ProgressHandle<'_>, &dyn Fn() -> bool),
) -> anyhow::Result<(Engine<'a>, DialStats)> {
    let peers = resolve(common)?;
    let mut engine =
        Engine::new(profile, peers, common.sources(), clock, common.ping, common.spin)?;
    let concurrency = common.dials.div_ceil(common.threads);
    let dialled =
        engine.dial(uids, concurrency, common.tries, progress, &mut |_| should_continue())?;
    Ok((engine, dialled))
}

/// Callbacks that observe and control a run.
pub(crate) struct RunHooks<'a> {
    /// Polled while connecting. Returning false aborts the run.
    pub(crate) should_continue: &'a (dyn Fn() -> bool + Sync),
    /// Called once all clients are connected. The load starts when it returns.
    pub(crate) on_connected: &'a (dyn Fn() -> anyhow::Result<()> + Sync),
    /// Called when the load starts, with the clock origin and the window.
    pub(crate) on_start: &'a (dyn Fn(Instant, Window) + Sync),
    /// Observes each thread and can stop it.
    pub(crate) monitor: Monitor<'a>,
}

impl RunHooks<'_> {
    /// No callbacks.
    pub(crate) const NONE: RunHooks<'static> = RunHooks {
        should_continue: &|| true,
        on_connected: &|| Ok(()),
        on_start: &|_, _| (),
        monitor: None,
    };
}

/// Runs one layout per thread and merges the measurements.
pub(crate) fn run_layouts(
    common: &CommonArgs,
    load: &Load,
    layouts: Vec<Layout>,
    in_flight: Vec<Vec<usize>>,
    until: Until,
    hooks: &RunHooks<'_>,
) -> anyhow::Result<Measurement> {
    prepare(common)?;
    let mut profile = profile(common, &load.size, true)?;
    for layout in &layouts {
        for group in layout.channels.iter().filter(|one| matches!(one.members, Members::All)) {
            match common.target.server_kind {
                ServerKind::Im => create_group(&api(common), &group.id, &layout.uids)?,
                // Subscribing is enough to join.
                ServerKind::Nats | ServerKind::JetStream | ServerKind::Centrifugo => {
                    group.id.clone_into(&mut profile.channel)
                }
            }
        }
    }
    register(common, layouts.iter().flat_map(|layout| &layout.uids))?;
    let clock = Instant::now();
    let threads = layouts.len();
    let barrier = Barrier::new(threads);
    let start = OnceLock::new();
    let run = new_run_id(common.seed);
    let streams = (common.target.server_kind == ServerKind::JetStream)
        .then(|| Streams::create(&common.target, run, common.jetstream_streams))
        .transpose()?;
    profile.streams = streams.as_ref().map(|streams| streams.names.clone()).unwrap_or_default();
    let connections = layouts.iter().map(|layout| layout.uids.len()).sum();
    let progress = ProgressLine::if_terminal(threads, connections, "acked");
    let work: Vec<(Layout, Vec<usize>)> = layouts.into_iter().zip(in_flight).collect();
    let parts = run_parallel(&work, |thread, (layout, in_flight)| {
        let progress = progress.as_ref().map(|progress| (progress, thread));
        let observers = (progress, hooks.should_continue as &dyn Fn() -> bool);
        let dialled = dial_while(common, &profile, clock, &layout.uids, observers);
        barrier.wait();
        let (mut engine, dialled) = dialled?;
        let window: &Result<Window, String> = start.get_or_init(|| {
            (hooks.on_connected)().map_err(|error| format!("{error:#}"))?;
            let window = Window::new(engine.now() + 1_000_000, load.warmup, load.duration);
            (hooks.on_start)(clock, window);
            Ok(window)
        });
        let window = window.clone().map_err(anyhow::Error::msg)?;
        if let Some((progress, _)) = progress {
            progress.begin(window);
        }
        let pace = match load.rate {
            None => Pace::Closed { in_flight: in_flight.clone(), until },
            Some(rate) => {
                let seed = common.seed.wrapping_add(u64::try_from(thread).unwrap_or(0));
                let rate = rate / threads as f64;
                Pace::Open(Schedule::new(window.start, window.end, rate, load.arrivals, seed))
            }
        };
        let run = run.wrapping_add(u64::try_from(thread).unwrap_or(0));
        let limit =
            load.messages.map_or(u64::MAX, |n| u64::try_from(n.div_ceil(threads)).unwrap_or(0));
        let mut traffic = Traffic::new(layout.clone(), pace, run, window, limit)?;
        let is_first = thread == 0;
        let read = || Usage::read(common);
        let usage: Option<&dyn Fn() -> Usage> = if is_first { Some(&read) } else { None };
        let observers = Observers { usage, progress, monitor: hooks.monitor };
        let usage = drive(&mut engine, &mut traffic, window, nanos(load.drain), &observers)?;
        Ok((dialled, engine.client_stats(), traffic.finish(), usage))
    })?;
    let mut counts = Counts::new()?;
    let mut tally = ClientStats::default();
    let mut dialled = Vec::new();
    let mut usage = None;
    for part in parts {
        counts.merge(&part.2)?;
        tally.verified += part.1.verified;
        tally.wrong += part.1.wrong;
        tally.pongs += part.1.pongs;
        dialled.push(part.0);
        usage = usage.or(part.3);
    }
    drop(progress);
    let (elapsed, before, after) = usage.context("nothing was measured")?;
    let proof = check_history(common, &counts.samples, &profile.sizes);
    let dialled = report::merge_dial_stats(&dialled)?;
    let generators = Vec::new();
    Ok(Measurement { counts, tally, dialled, elapsed, before, after, proof, generators })
}
