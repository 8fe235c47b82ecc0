//! The `day` workload: open-loop messages with concurrent backend reads.

use std::{sync::mpsc::channel, time::Instant};

use anyhow::ensure;
use serde_json::json;

use crate::{
    args::{Arrivals, DayArgs, Until},
    engine::{
        http_load::{ApiRequest, HttpLoad},
        layout::{Layout, Members},
        schedule::{Schedule, Window},
    },
    report::{self, Report, RequestStats, Unit},
    workload::{
        messages::{RunHooks, run_layouts},
        mix::{Mix, Rates},
        setup::{api, create_group, describe_target, new_run_id, prepare, settings},
    },
};

/// HTTP connections per kind of read.
const HTTP_CONNECTIONS: usize = 8;

/// Runs the workload.
pub(crate) fn day(args: &DayArgs) -> anyhow::Result<Report> {
    let DayArgs { common, mix: name, speed, .. } = args;
    ensure!(common.threads == 1, "day runs on one thread");
    let mix = Mix::read(name)?;
    let rates = mix.rates(*speed)?;
    let load = args.load(mix.sizes()?, rates.messages);
    prepare(common)?;
    // Use a unique prefix: groups left by another mix may have different members.
    let prefix = format!("{}-{:x}", common.prefix, new_run_id(common.seed));
    let layout = mix.layout(&prefix, common.seed)?;
    for group in &layout.channels {
        if let Members::Some(members) = &group.members {
            let uids = members.iter().filter_map(|member| layout.uids.get(*member).cloned());
            create_group(&api(common), &group.id, &uids.collect::<Vec<_>>())?;
        }
    }
    let (start_tx, start_rx) = channel();
    let (measured, reads) = std::thread::scope(|scope| {
        let users = &layout;
        let reads = scope.spawn(move || match start_rx.recv() {
            Ok((clock, window)) => read(args, rates, users, clock, window),
            Err(_) => Ok(Vec::new()), // connecting failed; reported below
        });
        let start_tx = move |clock, window| {
            // Fails only if the read thread failed, which is reported below.
            let _ = start_tx.send((clock, window));
        };
        let hooks = RunHooks { on_start: &start_tx, ..RunHooks::NONE };
        let layouts = vec![layout.clone()];
        let measured = run_layouts(common, &load, layouts, vec![Vec::new()], Until::Ack, &hooks);
        drop(start_tx);
        (measured, reads.join())
    });
    let measured = measured?;
    let reads = reads.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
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
    Ok(report::day(report, &measured.counts, &reads))
}

/// Runs the backend reads and returns their statistics by name.
fn read(
    args: &DayArgs,
    rates: Rates,
    layout: &Layout,
    clock: Instant,
    window: Window,
) -> anyhow::Result<Vec<(&'static str, RequestStats)>> {
    let common = &args.common;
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
    let make = |rate: f64, write: &(dyn Fn(u64) -> ApiRequest<'static> + Sync)| {
        let schedule =
            Schedule::new(window.begin, window.end, rate, Arrivals::Poisson, common.seed);
        let calls = HttpLoad {
            clock,
            schedule,
            end: window.end,
            connection_count: HTTP_CONNECTIONS,
            item: "",
        };
        if rate > 0.0 { calls.run(common, write).map(Some) } else { Ok(None) }
    };
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| make(rates.history, &history));
        (make(rates.conversations, &conversations), first.join())
    });
    let second = second.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
    let all = [("history", second), ("conversations", first?)];
    Ok(all.into_iter().filter_map(|(name, stats)| Some((name, stats?))).collect())
}
