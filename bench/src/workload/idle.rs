//! The `idle` workload: connection rate, resource cost and stability of idle connections.

use std::{
    sync::{Barrier, OnceLock},
    time::{Duration, Instant},
};

use serde_json::json;

use crate::{
    args::{IdleArgs, Sizes},
    engine::{DialStats, connections::Connections as _, driver::step},
    report::{self, IdleMeasurement, Report, progress::ProgressLine},
    stats::process::Usage,
    workload::{
        messages::dial,
        setup::{Shares, describe_target, prepare, profile, register, run_parallel},
    },
};

/// Runs the workload.
pub(crate) fn idle(args: &IdleArgs) -> anyhow::Result<Report> {
    let IdleArgs { common, connections, hold } = args;
    prepare(common)?;
    let share = Shares::new(*connections, 1, common.threads)?;
    let uids: Vec<Vec<String>> = share
        .parts()
        .map(|(first, n)| (first..first + n).map(|i| format!("{}-i{i}", common.prefix)).collect())
        .collect();
    register(common, uids.iter().flatten())?;
    let profile = profile(common, &Sizes::one(0), false)?;
    let clock = Instant::now();
    let before = Usage::read(common);
    let barrier = Barrier::new(uids.len());
    let up = OnceLock::new();
    let live = ProgressLine::if_terminal(uids.len(), *connections, "answered");
    let parts = run_parallel(&uids, |thread, uids| -> anyhow::Result<(DialStats, usize, u64)> {
        let live = live.as_ref().map(|live| (live, thread));
        let dialled = dial(common, &profile, clock, uids, live);
        barrier.wait();
        let (mut engine, dialled) = dialled?;
        up.get_or_init(|| Usage::read(common));
        let end = Instant::now() + *hold;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            step(&mut engine, left)?;
        }
        let pongs = engine.client_stats().pongs;
        let want = u64::try_from(engine.connected_count()).unwrap_or(u64::MAX);
        engine.ping_all();
        engine.flush();
        let end = Instant::now() + Duration::from_secs(5);
        while engine.client_stats().pongs < pongs + want {
            let Some(left) = end.checked_duration_since(Instant::now()) else {
                break;
            };
            step(&mut engine, left)?;
        }
        Ok((dialled, engine.connected_count(), (engine.client_stats().pongs - pongs).min(want)))
    })?;
    drop(live);
    let dialled: Vec<DialStats> = parts.iter().map(|part| part.0.clone()).collect();
    let idled = IdleMeasurement {
        dialled: report::merge_dial_stats(&dialled)?,
        connections: *connections,
        alive: parts.iter().map(|part| part.1).sum(),
        ponged: parts.iter().map(|part| part.2).sum(),
        held: *hold,
        usage: [before, up.get().cloned().unwrap_or_default(), Usage::read(common)],
    };
    let title = format!(
        "idle       {connections} connections, {} dials at a time, {}",
        common.dials,
        describe_target(common)
    );
    let settings = json!({
        "workload": "idle",
        "target": common.target.to_string(),
        "connections": connections,
        "dials": common.dials,
    });
    Ok(report::idle(title, settings, common, &idled))
}
