//! The `day` workload: open-loop messages and reconnects, with concurrent HTTP requests. Where the
//! client API is on, its users act like the sync client.

mod calls;
mod client_api;
mod users;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use anyhow::{anyhow, ensure};
use serde_json::json;

use self::{
    calls::{Call, Caller},
    client_api::ClientApi,
    users::Users,
};
use crate::{
    args::DayArgs,
    client::Profile,
    distributed::{Fleet, Part},
    engine::{
        apps::Apps,
        connections::Connections as _,
        http_load::UsersApi,
        traffic::{Pace, Traffic},
    },
    report::{self, Report, RequestStats, Unit, thousands},
    verify::shared::SharedGroups,
    workload::{
        mix::{Community, Mix},
        runner::{Runner, coordinate},
        setup::{api, create_group, describe_target, profile, run_parallel, settings},
    },
};

/// The name of the syncs that pushes cause, whose statistics follow those of the calls.
const SYNCS: &str = "syncs";
/// Users send no receipts in larger groups. The server's limit of 2,000 includes guests.
const RECEIPT_MEMBERS_MAX: usize = 1_000;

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
    let client_api = ClientApi::find(args)?;
    fleet.call::<()>(&(&mix, &client_api))?;
    let (measured, _) = coordinate(common, &load, &mut fleet)?;
    let names = Call::of(&mix, rates, client_api.is_some()).into_iter().map(|call| call.0.name());
    let mut calls = names
        .chain(client_api.is_some().then_some(SYNCS))
        .map(|name| Ok((name, RequestStats::new()?)))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let mut change_count = 0;
    for (part, changes) in fleet.collect::<(Vec<RequestStats>, u64)>()? {
        calls.iter_mut().zip(part).try_for_each(|((_, all), stats)| all.merge(stats))?;
        change_count += changes;
    }
    let common = &client_api.as_ref().map_or_else(|| common.clone(), |api| api.adapt(common));
    let title = format!(
        "day        {name}: {} users, {:.0} messages/s, {:.0} reads/s, {} B, {}",
        mix.users,
        rates.messages,
        rates.history + rates.conversations,
        load.size,
        describe_target(common),
    );
    let urls = client_api.as_ref().map(|api| &api.urls);
    let own = json!({
        "workload": "day", "mix": name, "speed": speed, "users": mix.users, "client_api": urls,
    });
    let settings = settings(common, &load, own);
    let unit = Unit { name: "send", count: measured.counts.window_acked };
    let mut report = report::messaging(title, settings, common, &load, &unit, &measured);
    report.lines.push(match urls {
        Some(urls) => format!("users      sync client on {urls}, {} change events", thousands(change_count)),
        None => "users      no client API: the backend reads, and no receipts, reactions, edits or streams"
            .to_owned(),
    });
    report.add("change_events", change_count.into());
    Ok(report::day(report, &load, rates.reconnects, &measured, &calls))
}

pub(crate) fn generate(args: &DayArgs, part: &Part) -> anyhow::Result<()> {
    let (mix, client_api) = part.recv::<(Mix, Option<ClientApi>)>()?;
    let common = &args.common;
    let common = &client_api.as_ref().map_or_else(|| common.clone(), |api| api.adapt(common));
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
    let is_sync_client = client_api.is_some();
    let profile = Profile { is_sync_client, ..profile(common, &load.size, true)? };
    let readers = layout.clone();
    let (apps, due_syncs) = Apps::new(if is_sync_client { readers.uids.len() } else { 0 });
    let apps = Arc::new(apps);
    let users = match &client_api {
        Some(client_api) => Some(Users {
            common,
            api: UsersApi::new(common, &client_api.urls)?,
            epoch: &client_api.epoch,
            layout: &readers,
            apps: &apps,
            large_groups: mix.groups_above(&name, RECEIPT_MEMBERS_MAX),
            clock: part.clock,
        }),
        None => None,
    };
    let mut runner = Runner::connect(common, &load, part, &profile, &layout.uids)?;
    let (window, pace) = (runner.window, Pace::Open(runner.schedule(rates.messages * weight)));
    let run = |index| part.run.wrapping_add(index as u64);
    let mut traffic = Traffic::new(layout, pace, run(part.index), window, u64::MAX)?;
    traffic.reconnects.schedule = Some(runner.schedule(rates.reconnects / part.count as f64));
    traffic.reconnects.tries = common.tries;
    traffic.shared =
        SharedGroups::new(shared, (0..part.count).map(run).collect(), runner.engine.now());
    traffic.apps = is_sync_client.then(|| Arc::clone(&apps));
    let group = &|number| mix.group_id(&name, number);
    let caller = Caller { common, part, layout: &readers, window, group, users: users.as_ref() };
    let calls = Call::of(&mix, rates, is_sync_client);
    let stats = std::thread::scope(|scope| {
        let panicked = |_| anyhow!("a thread panicked");
        // Dropped when the run ends, even by a panic.
        let (running, end) = flume::bounded(0);
        let due = &due_syncs;
        let syncs =
            users.as_ref().map(|users| scope.spawn(move || users.follow_pushes(due, window, &end)));
        let calls =
            scope.spawn(|| run_parallel(&calls, |_, (call, rate)| caller.run(*call, *rate)));
        let measured = runner.run(traffic, false).map(|measured| part.send(&measured));
        let stats = calls.join().map_err(panicked);
        drop(running);
        measured?;
        let mut stats = stats??;
        if let Some(syncs) = syncs {
            stats.push(syncs.join().map_err(panicked)??);
        }
        anyhow::Ok(stats)
    })?;
    part.finish(&mut runner.engine, &(stats, apps.change_count.load(Relaxed)))
}
