//! The `idle` workload: connection rate, resource cost and stability of idle connections.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::{
    args::{IdleArgs, Sizes},
    distributed::{Fleet, Part},
    engine::{
        DialStats,
        connections::Connections as _,
        driver::{NullSink, step},
    },
    report::{self, IdleMeasurement, Report},
    stats::process::Usage,
    workload::{
        messages::dial,
        setup::{describe_target, profile, register},
    },
};

/// Runs the workload.
pub(crate) fn idle(args: &IdleArgs) -> anyhow::Result<Report> {
    let IdleArgs { common, connections, hold } = args;
    let mut fleet = Fleet::start(common, Instant::now(), common.threads, *connections, "answered")?;
    let before = fleet.usage()?;
    fleet.broadcast(&())?;
    let up = fleet.usage()?;
    let parts: Vec<(DialStats, usize, u64)> = fleet.call(&())?;
    let dialled: Vec<DialStats> = parts.iter().map(|part| part.0.clone()).collect();
    let idled = IdleMeasurement {
        dialled: report::merge_dial_stats(&dialled)?,
        connections: *connections,
        alive: parts.iter().map(|part| part.1).sum(),
        ponged: parts.iter().map(|part| part.2).sum(),
        held: *hold,
        usage: [before, up, Usage::read(common)],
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

pub(crate) fn generate(args: &IdleArgs, part: &Part) -> anyhow::Result<()> {
    let IdleArgs { common, connections, hold } = args;
    let uids: Vec<_> =
        part.share(*connections).map(|i| format!("{}-i{i}", common.prefix)).collect();
    register(common, &uids)?;
    let profile = profile(common, &Sizes::one(0), false)?;
    part.mark();
    part.recv::<()>()?;
    let (mut engine, dialled) = dial(common, &profile, part.clock, &uids, part.progress())?;
    part.mark();
    part.hold::<()>(&mut engine, &mut NullSink)?;
    let end = Instant::now() + *hold;
    while let Some(left) = end.checked_duration_since(Instant::now())
        && !common.is_stopped()
    {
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
    let result =
        (dialled, engine.connected_count(), (engine.client_stats().pongs - pongs).min(want));
    part.finish(&mut engine, &result)
}
