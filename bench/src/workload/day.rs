//! The `day` workload: open-loop messages and reconnects, with concurrent backend requests.

use std::time::Instant;

use anyhow::{anyhow, ensure};
use serde_json::json;

use crate::{
    args::{Arrivals, CommonArgs, DayArgs},
    content::mix as hash,
    distributed::{Fleet, Part},
    engine::{
        connections::Connections as _,
        http_load::{ApiRequest, HttpLoad},
        layout::Layout,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    report::{self, Report, RequestStats, Unit},
    verify::shared::SharedGroups,
    workload::{
        mix::{Community, Mix, Rates},
        runner::{Runner, coordinate},
        setup::{api, create_group, describe_target, profile, run_parallel, settings},
    },
};

/// The kinds of backend requests, in the order of their statistics.
const CALLS: [&str; 3] = ["history", "conversations", "membership"];
/// Each kind gets enough connections for responses that take this long, in seconds.
const RESPONSE_TIME: f64 = 0.1;
const CONNECTIONS_MIN: usize = 8;
const CONNECTIONS_MAX: usize = 128;
/// Members that a part adds before it removes them again.
const GUESTS: u64 = 16;

/// Runs the workload.
pub(crate) fn day(args: &DayArgs) -> anyhow::Result<Report> {
    let DayArgs { common, mix: name, speed, .. } = args;
    let mut mix = Mix::read(name)?;
    mix.resize(args.users.unwrap_or(mix.users))?;
    let fewest = mix.users_min();
    ensure!(
        mix.users / common.parts() >= fewest,
        "the mix needs {fewest} users per generator thread"
    );
    let rates = mix.rates(*speed)?;
    let load = args.load(mix.sizes()?, rates.messages);
    let mut fleet = Fleet::start(common, Instant::now(), common.threads, mix.users, "acked")?;
    fleet.call::<()>(&mix)?;
    let (measured, _) = coordinate(common, &load, &mut fleet)?;
    let mut calls = CALLS
        .into_iter()
        .map(|name| Ok((name, RequestStats::new()?)))
        .collect::<anyhow::Result<Vec<_>>>()?;
    for part in fleet.collect::<Vec<RequestStats>>()? {
        calls.iter_mut().zip(part).try_for_each(|((_, all), stats)| all.merge(stats))?;
    }
    let mut is_used = call_rates(rates).into_iter().map(|rate| rate > 0.0);
    calls.retain(|_| is_used.next() == Some(true));
    let title = format!(
        "day        {name}: {} users, {:.0} messages/s, {:.0} reads/s, {} B, {}",
        mix.users,
        rates.messages,
        rates.history + rates.conversations,
        load.size,
        describe_target(common),
    );
    let own = json!({ "workload": "day", "mix": name, "speed": speed, "users": mix.users });
    let settings = settings(common, &load, own);
    let unit = Unit { name: "send", count: measured.counts.window_acked };
    let report = report::messaging(title, settings, common, &load, &unit, &measured);
    Ok(report::day(report, &load, rates.reconnects, &measured, &calls))
}

fn call_rates(rates: Rates) -> [f64; 3] {
    [rates.history, rates.conversations, rates.membership]
}

pub(crate) fn generate(args: &DayArgs, part: &Part) -> anyhow::Result<()> {
    let (common, mix) = (&args.common, part.recv::<Mix>()?);
    let rates = mix.rates(args.speed)?;
    let load = args.load(mix.sizes()?, rates.messages);
    // Use a unique prefix: groups left by another mix may have different members.
    let name = format!("{}-{:x}", common.prefix, part.run);
    let Community { layout, weight, groups, shared } =
        mix.community(&name, common.seed, part.index, part.count)?;
    let api = api(common);
    for (id, uids) in groups.into_iter().take_while(|_| !common.is_stopped()) {
        create_group(&api, &id, &uids)?;
    }
    let (profile, readers) = (profile(common, &load.size, true)?, layout.clone());
    let mut runner = Runner::connect(common, &load, part, &profile, &layout.uids)?;
    let (window, pace) = (runner.window, Pace::Open(runner.schedule(rates.messages * weight)));
    let run = |index| part.run.wrapping_add(index as u64);
    let mut traffic = Traffic::new(layout, pace, run(part.index), window, u64::MAX)?;
    traffic.reconnects.schedule = Some(runner.schedule(rates.reconnects / part.count as f64));
    traffic.reconnects.tries = common.tries;
    traffic.shared =
        SharedGroups::new(shared, (0..part.count).map(run).collect(), runner.engine.now());
    let group = |number| mix.group_id(&name, number);
    let calls = std::thread::scope(|scope| {
        let calls = scope.spawn(|| call(common, part, rates, &readers, &group, window));
        part.send(&runner.run(traffic, false)?);
        calls.join().map_err(|_| anyhow!("a thread panicked"))?
    })?;
    part.finish(&mut runner.engine, &calls)
}

/// Sends this part's share of the [`CALLS`].
fn call(
    common: &CommonArgs,
    part: &Part,
    rates: Rates,
    layout: &Layout,
    group: &(dyn Fn(usize) -> String + Sync),
    window: Window,
) -> anyhow::Result<Vec<RequestStats>> {
    let history = |number| {
        // A user opens a channel that they also send to.
        let turn = usize::try_from(number).unwrap_or(0);
        let reader = layout.sender(turn);
        let chat = layout.channel(reader, u32::try_from(number).unwrap_or(0).max(1));
        let (id, kind) = chat.map_or(("", 1), |(_, chat)| (chat.id.as_str(), chat.kind()));
        let body = json!({
            "login_uid": layout.uids.get(reader),
            "channel_id": id,
            "channel_type": kind,
            "limit": 50,
        });
        ApiRequest { path: "/channel/messagesync", body: body.to_string().into() }
    };
    let conversations = |number| {
        let reader = layout.sender(usize::try_from(number).unwrap_or(0));
        let body = json!({
            "uid": layout.uids.get(reader), "version": 0, "last_msg_seqs": "", "msg_count": 1,
        });
        ApiRequest { path: "/conversation/sync", body: body.to_string().into() }
    };
    let membership = |number: u64| {
        let (round, place) = (number / GUESTS, number % GUESTS);
        let path =
            if round % 2 == 0 { "/channel/subscriber_add" } else { "/channel/subscriber_remove" };
        let guest = (round / 2 * GUESTS + place) * part.count as u64 + part.index as u64;
        let id = group((hash(guest) >> 32) as usize);
        let uid = format!("{id}-guest{guest}");
        let body = json!({ "channel_id": id, "channel_type": 2, "subscribers": [uid] });
        ApiRequest { path, body: body.to_string().into() }
    };
    run_parallel(&call_rates(rates), |kind, rate| {
        let (rate, Window { begin, end, .. }) = (rate / part.count as f64, window);
        let seed = hash(common.seed).wrapping_add((part.index * CALLS.len() + kind) as u64);
        let schedule = Schedule::new(begin, end, rate, Arrivals::Poisson, seed);
        let enough = (CONNECTIONS_MIN..CONNECTIONS_MAX).find(|n| *n as f64 >= rate * RESPONSE_TIME);
        let connection_count = enough.unwrap_or(CONNECTIONS_MAX);
        let load = HttpLoad {
            clock: part.clock,
            schedule,
            end,
            connection_count,
            uses_all_nodes: true,
            item: "",
        };
        load.run(common, &|number| match kind {
            0 => history(number),
            1 => conversations(number),
            _ => membership(number),
        })
    })
}
