//! The `storm` workload: all clients disconnect, miss messages, then reconnect simultaneously and
//! sync their conversations.

use std::{
    sync::{
        Mutex, PoisonError,
        mpsc::{Receiver, channel},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::{
    args::{Sizes, StormArgs},
    engine::{
        Engine,
        driver::step,
        http_load::{ApiClient, ApiRequest},
        nanos,
    },
    report::{self, Report, Timed, Unit, format_number, progress::ProgressLine, thousands},
    stats::{latency::Latency, process::Usage},
    workload::{
        messages::dial,
        requests::with_content,
        setup::{describe_target, new_run_id, prepare, profile, register, resolve, run_parallel},
    },
};

/// Delay before retrying an incomplete sync.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The sync results of reconnected users.
struct SyncStats {
    /// From the beginning of the storm.
    latency: Latency,
    /// Users whose sync failed or lacked messages.
    incomplete: u64,
    first_error: Option<String>,
}

/// Runs the workload.
pub(crate) fn storm(args: &StormArgs) -> anyhow::Result<Report> {
    let StormArgs { common, connections, missed, size, callers, .. } = args;
    ensure!(common.threads == 1, "storm runs on one thread");
    prepare(common)?;
    let run = new_run_id(common.seed);
    let uids: Vec<String> =
        (0..*connections).map(|i| format!("{}-r{run:x}-{i}", common.prefix)).collect();
    register(common, uids.iter())?;
    let profile = profile(common, &Sizes::one(0), false)?;
    let clock = Instant::now();
    let live = ProgressLine::if_terminal(1, *connections, "connected");
    let progress = live.as_ref().map(|live| (live, 0));
    let (engine, calm) = dial(common, &profile, clock, &uids, progress)?;
    drop(engine); // closes all connections
    send_missed(args, &uids)?;

    let mut engine =
        Engine::new(&profile, resolve(common)?, common.sources(), clock, common.ping, common.spin)?;
    let before = Usage::read(common);
    let began = Instant::now();
    let (back, reconnected) = channel();
    let reconnected = Mutex::new(reconnected);
    let (dialled, synced) = std::thread::scope(|scope| {
        let synced = scope.spawn(|| sync(args, &uids, began, &reconnected));
        let mut notify = |reconnected: Option<usize>| {
            // Fails only if the sync thread failed, which is reported below.
            reconnected.is_none_or(|at| back.send(at).is_ok())
        };
        let dialled = engine.dial(&uids, common.dials, common.tries, progress, &mut notify);
        drop(back);
        while dialled.is_ok() && !synced.is_finished() {
            step(&mut engine, Duration::from_millis(10))?;
        }
        let synced = synced.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?;
        Ok::<_, anyhow::Error>((dialled?, synced?))
    })?;
    let elapsed = began.elapsed();
    let after = Usage::read(common);
    drop(live);
    let lost = connections - engine.connected_count();
    let rate = *connections as f64 / dialled.took.as_secs_f64().max(1e-9);
    let mut failures = Vec::new();
    if synced.incomplete > 0 {
        let reason = synced.first_error.as_deref().unwrap_or("?");
        failures.push(format!(
            "{} users did not receive all missed messages: {reason}",
            synced.incomplete
        ));
    }
    if lost > 0 {
        failures.push(format!("{lost} connections were lost"));
    }
    let lines = vec![
        format!(
            "storm      {} users reconnecting, {missed} missed messages each, {}",
            thousands(u64::try_from(*connections)?),
            describe_target(common)
        ),
        format!(
            "recovery   all connected after {:.2} s ({}/s, {} retries), synced after {:.2} s",
            dialled.took.as_secs_f64(),
            format_number(rate),
            dialled.again,
            elapsed.as_secs_f64(),
        ),
    ];
    let json = json!({
        "settings": {
            "workload": "storm",
            "target": common.target.to_string(),
            "connections": connections,
            "dials": common.dials,
            "missed": missed,
            "size": size,
            "callers": callers,
        },
        "connect": { "per_s": rate, "seconds": dialled.took.as_secs_f64(), "dialled_again": dialled.again },
        "calm_connack": calm.latency.summary().json(),
        "all_back_ms": elapsed.as_secs_f64() * 1e3,
        "check": { "people": connections, "short": synced.incomplete, "connections_lost": lost },
    });
    let timed = Timed {
        lines,
        latencies: vec![
            ("CONNACK", dialled.latency.summary()),
            ("synced", synced.latency.summary()),
        ],
        unit: Unit { name: "return", count: u64::try_from(*connections)? },
        elapsed,
        before,
        after,
        json,
        failures,
    };
    Ok(report::timed(common, timed))
}

/// Sends the messages that the offline users miss.
fn send_missed(args: &StormArgs, uids: &[String]) -> anyhow::Result<()> {
    let StormArgs { common, missed, size, callers, .. } = args;
    let indexes: Vec<usize> = (0..*callers).collect();
    run_parallel(&indexes, |_, first| {
        let mut caller = ApiClient::new(common)?;
        for uid in uids.iter().skip(*first).step_by(*callers) {
            let body = json!({
                "header": { "red_dot": 1 },
                "from_uid": format!("{uid}-friend"),
                "channel_id": uid,
                "channel_type": 1,
            });
            let body = body.to_string();
            for _ in 0..*missed {
                let call =
                    ApiRequest { path: "/message/send", body: with_content(&body, *size).into() };
                caller.request(&call, "").context("send to offline users")?;
            }
        }
        Ok(())
    })?;
    Ok(())
}

/// Syncs the conversations of each reconnected user until the channel closes.
fn sync(
    args: &StormArgs,
    uids: &[String],
    began: Instant,
    reconnected: &Mutex<Receiver<usize>>,
) -> anyhow::Result<SyncStats> {
    let StormArgs { common, missed, callers, patience, .. } = args;
    let parts = run_parallel(&vec![(); *callers], |_, ()| {
        let mut caller = ApiClient::new(common)?;
        let mut synced = SyncStats { latency: Latency::new()?, incomplete: 0, first_error: None };
        loop {
            let next = reconnected.lock().unwrap_or_else(PoisonError::into_inner).recv();
            let Some(uid) = next.ok().and_then(|at| uids.get(at)) else {
                return Ok(synced);
            };
            let body =
                json!({ "uid": uid, "version": 0, "last_msg_seqs": "", "msg_count": missed });
            let call = ApiRequest { path: "/conversation/sync", body: body.to_string().into() };
            // Recent messages may not be listed yet, so retry as an app would.
            let reason = loop {
                let reason = match caller.request(&call, "\"message_seq\":") {
                    Ok(response) if response.items == *missed => {
                        let reconnected =
                            nanos(response.received_at.saturating_duration_since(began));
                        synced.latency.record(reconnected);
                        break None;
                    }
                    Ok(response) => format!("received {} of {missed} messages", response.items),
                    Err(error) => format!("{error:#}"),
                };
                if began.elapsed() > *patience {
                    break Some(reason);
                }
                std::thread::sleep(RETRY_DELAY);
            };
            synced.incomplete += u64::from(reason.is_some());
            synced.first_error = synced.first_error.take().or(reason);
        }
    })?;
    let mut all = SyncStats { latency: Latency::new()?, incomplete: 0, first_error: None };
    for part in parts {
        all.latency.merge(&part.latency)?;
        all.incomplete += part.incomplete;
        all.first_error = all.first_error.or(part.first_error);
    }
    Ok(all)
}
