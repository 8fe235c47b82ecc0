//! The `send` and `fanout` workloads.

use std::time::Instant;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    args::{CommonArgs, FanoutArgs, Load, SendArgs, Until},
    client::{Profile, any::ServerKind, third_party::Streams},
    distributed::{Fleet, Part, share},
    engine::{
        DialStats, Engine,
        layout::{Channel, Layout, Members, Routes},
        schedule::Window,
        traffic::{Pace, Traffic},
    },
    report::{self, Report, Unit, progress::ProgressHandle},
    workload::{
        runner::{Runner, coordinate},
        setup::{api, create_group, describe_pace, describe_target, new_run_id, profile, settings},
    },
};

/// What the parts of `send` and `fanout` cannot derive from the command line.
#[derive(Default, Serialize, Deserialize)]
struct Plan {
    /// The total rate, which `--knee` and `overload` choose.
    rate: Option<f64>,
    /// Whether a generator that is behind drops the sends that remain at the end of the window.
    stops_on_time: bool,
    jetstream_streams: Vec<String>,
}

/// Runs `send`. Also returns its window on `clock`.
pub(crate) fn send(
    args: &SendArgs,
    clock: Instant,
    stops_on_time: bool,
) -> anyhow::Result<(Report, Window)> {
    let SendArgs { common, load, connections, in_flight, partners, offline } = args;
    let (n, unit) = (*connections, sender_unit(args));
    ensure!(n.is_multiple_of(unit), "--connections must be even (pairs), or 1");
    let fewest = n / unit / common.parts() * unit;
    ensure!(fewest > 0, "fewer pairs of connections than generator threads");
    ensure!(
        *partners == 1 || *partners <= fewest / 2,
        "--partners must be at most half the connections of each thread"
    );
    let streams = (common.target.server_kind == ServerKind::JetStream)
        .then(|| Streams::create(&common.target, new_run_id(common.seed), common.jetstream_streams))
        .transpose()?;
    let jetstream_streams = streams.iter().flat_map(|streams| streams.names.clone()).collect();
    let mut fleet = Fleet::start(common, clock, common.threads, n, "acked")?;
    fleet.call::<()>(&Plan { rate: load.rate, stops_on_time, jetstream_streams })?;
    let (measured, window) = coordinate(common, load, &mut fleet)?;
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
    let unit = Unit { name: "send", count: measured.counts.window_acked };
    let settings = settings(common, load, own);
    Ok((report::messaging(title, settings, common, load, &unit, &measured), window))
}

/// The number of senders that must share a thread.
fn sender_unit(args: &SendArgs) -> usize {
    if args.offline || args.connections == 1 { 1 } else { 2 }
}

pub(crate) fn generate_send(args: &SendArgs, part: &Part) -> anyhow::Result<()> {
    let SendArgs { common, load, connections, in_flight, partners, offline } = args;
    let unit = sender_unit(args);
    let share = part.share(connections / unit);
    let (first, count) = (share.start * unit, share.len() * unit);
    let uid = |i: usize| format!("{}-{i}", common.prefix);
    let peer = |i: usize| if *offline { uid(i) + "-off" } else { uid(i ^ 1) };
    let online = if *connections == 1 && !*offline { 2 } else { count };
    let layout = Layout {
        uids: (first..first + online).map(uid).collect(),
        senders: count,
        channels: (first..first + count).map(|i| Channel::person(peer(i), !*offline)).collect(),
        routes: Routes::partners(count, *partners),
        sizes: load.size.clone(),
    };
    let until = load.until.unwrap_or(Until::Ack);
    generate(common, load, part, layout, Pace::Closed { in_flight: vec![*in_flight; count], until })
}

/// Runs `fanout`, with one group per part.
pub(crate) fn fanout(args: &FanoutArgs) -> anyhow::Result<Report> {
    let FanoutArgs { common, load, members, senders, in_flight, channel } = args;
    let groups = common.parts();
    ensure!(
        channel.is_none() || groups == 1,
        "--channel needs a single generator thread: each creates its own group"
    );
    let users = groups.saturating_mul(senders + members);
    let mut fleet = Fleet::start(common, Instant::now(), common.threads, users, "acked")?;
    fleet.call::<()>(&Plan { rate: load.rate, ..Plan::default() })?;
    let (measured, _) = coordinate(common, load, &mut fleet)?;
    let title = format!(
        "fanout     {groups} × {members} members online, {senders} senders, {}, {} B, {}",
        describe_pace(load, *in_flight, "per group"),
        load.size,
        describe_target(common),
    );
    let own = json!({
        "workload": "fanout", "members": members, "senders": senders, "in_flight": in_flight,
        "groups": groups,
    });
    let unit = Unit { name: "delivery", count: measured.counts.window_delivered };
    Ok(report::messaging(title, settings(common, load, own), common, load, &unit, &measured))
}

pub(crate) fn generate_fanout(args: &FanoutArgs, part: &Part) -> anyhow::Result<()> {
    let FanoutArgs { common, load, members, senders, in_flight, channel } = args;
    let prefix = match part.count {
        1 => common.prefix.clone(),
        _ => format!("{}-a{}", common.prefix, part.index),
    };
    let id = channel.clone().unwrap_or_else(|| format!("{prefix}-group-{}", common.seed));
    let receivers = u32::try_from(senders + members - 1).context("too many members")?;
    let layout = Layout {
        channels: vec![Channel { id, members: Members::All, receivers }],
        uids: (0..senders + members).map(|i| format!("{prefix}-g{i}")).collect(),
        senders: *senders,
        routes: Routes::First,
        sizes: load.size.clone(),
    };
    let in_flight = (0..*senders).map(|i| share(*in_flight, i, *senders).len()).collect();
    let until = load.until.unwrap_or(Until::Delivered);
    generate(common, load, part, layout, Pace::Closed { in_flight, until })
}

/// Runs one part of `send` or `fanout`. `closed` is its pace if the plan has no rate.
fn generate(
    common: &CommonArgs,
    load: &Load,
    part: &Part,
    layout: Layout,
    closed: Pace,
) -> anyhow::Result<()> {
    let Plan { rate, stops_on_time, jetstream_streams } = part.recv()?;
    let mut profile = Profile { streams: jetstream_streams, ..profile(common, &load.size, true)? };
    for group in layout.channels.iter().filter(|one| matches!(one.members, Members::All)) {
        match common.target.server_kind {
            ServerKind::Im => create_group(&api(common), &group.id, &layout.uids)?,
            // Subscribing is enough to join.
            ServerKind::Nats | ServerKind::JetStream | ServerKind::Centrifugo => {
                group.id.clone_into(&mut profile.channel)
            }
        }
    }
    let mut runner = Runner::connect(common, load, part, &profile, &layout.uids)?;
    let pace = rate.map_or(closed, |rate| Pace::Open(runner.schedule(rate / part.count as f64)));
    let limit = load.messages.map_or(u64::MAX, |n| n.div_ceil(part.count) as u64);
    let run = part.run.wrapping_add(part.index as u64);
    let traffic = Traffic::new(layout, pace, run, runner.window, limit)?;
    let measured = runner.run(traffic, stops_on_time)?;
    part.finish(&mut runner.engine, &measured)
}

/// Connects the clients of one thread.
pub(crate) fn dial<'a>(
    common: &CommonArgs,
    profile: &'a Profile,
    clock: Instant,
    uids: &[String],
    progress: ProgressHandle<'_>,
) -> anyhow::Result<(Engine<'a>, DialStats)> {
    let mut engine = Engine::new(common, profile, clock)?;
    let dialled = engine.dial(common, uids, progress, &mut |_| ())?;
    Ok((engine, dialled))
}
