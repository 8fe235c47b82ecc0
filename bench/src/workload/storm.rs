//! The `storm` workload: all clients disconnect, miss messages, then reconnect simultaneously and
//! sync their conversations.

use std::{
    sync::{
        Mutex, PoisonError,
        mpsc::{Receiver, channel},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use serde_json::json;

use crate::{
    args::{Sizes, StormArgs},
    distributed::{Fleet, Part},
    engine::{
        DialStats, Engine,
        driver::step,
        http_load::{ApiClient, ApiRequest},
        nanos,
    },
    report::{self, Report, RequestStats, Timed, Unit, format_number, thousands},
    workload::{
        messages::dial,
        requests::with_content,
        setup::{describe_target, profile, register, run_parallel},
    },
};

/// Delay before retrying an incomplete sync.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs the workload.
pub(crate) fn storm(args: &StormArgs) -> anyhow::Result<Report> {
    let StormArgs { common, connections, missed, size, callers, .. } = args;
    let mut fleet =
        Fleet::start(common, Instant::now(), common.threads, *connections, "connected")?;
    let calm = report::merge_dial_stats(&fleet.collect()?)?;
    let (before, began) = (fleet.usage()?, Instant::now());
    let dialled = report::merge_dial_stats(&fleet.call::<DialStats>(&())?)?;
    let (after, elapsed) = (fleet.usage()?, began.elapsed());
    let (mut synced, mut lost) = (RequestStats::new()?, 0);
    for (stats, closed) in fleet.collect::<(RequestStats, usize)>()? {
        synced.merge(stats)?;
        lost += closed;
    }
    let rate = *connections as f64 / dialled.took.as_secs_f64().max(1e-9);
    let mut failures = Vec::new();
    if synced.failed > 0 {
        let reason = synced.first_error.as_deref().unwrap_or("?");
        failures
            .push(format!("{} users did not receive all missed messages: {reason}", synced.failed));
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
        "check": { "people": connections, "short": synced.failed, "connections_lost": lost },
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

pub(crate) fn generate(args: &StormArgs, part: &Part) -> anyhow::Result<()> {
    let args = &StormArgs { callers: args.callers.div_ceil(part.count), ..args.clone() };
    let (common, Part { run, clock, .. }) = (&args.common, part);
    let uid = |i| format!("{}-r{run:x}-{i}", common.prefix);
    let uids: Vec<String> = part.share(args.connections).map(uid).collect();
    register(common, &uids)?;
    let profile = profile(common, &Sizes::one(0), false)?;
    // Dropping this engine closes all connections.
    part.send(&dial(common, &profile, *clock, &uids, part.progress())?.1);
    send_missed(args, &uids)?;

    let mut engine = Engine::new(common, &profile, *clock)?;
    part.mark();
    part.recv::<()>()?;
    let began = Instant::now();
    let (back, reconnected) = channel();
    let reconnected = Mutex::new(reconnected);
    let synced = std::thread::scope(|scope| {
        let synced = scope.spawn(|| sync(args, &uids, began, &reconnected));
        // Sending cannot fail, because the receiver outlives this scope.
        part.send(&engine.dial(common, &uids, part.progress(), &mut |at| _ = back.send(at))?);
        drop(back);
        while !synced.is_finished() {
            step(&mut engine, Duration::from_millis(10))?;
        }
        synced.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })?;
    part.mark();
    let lost = uids.len() - engine.connected_count();
    part.finish(&mut engine, &(synced, lost))
}

/// Sends the messages that the offline users miss.
fn send_missed(args: &StormArgs, uids: &[String]) -> anyhow::Result<()> {
    let StormArgs { common, missed, size, callers, .. } = args;
    let indexes: Vec<usize> = (0..*callers).collect();
    run_parallel(&indexes, |_, first| {
        let mut caller = ApiClient::new(common)?;
        for uid in uids.iter().skip(*first).step_by(*callers).take_while(|_| !common.is_stopped()) {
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

/// Syncs the conversations of each reconnected user until the channel closes. Latency counts from
/// `began`, and a sync that lacks messages counts as failed.
fn sync(
    args: &StormArgs,
    uids: &[String],
    began: Instant,
    reconnected: &Mutex<Receiver<usize>>,
) -> anyhow::Result<RequestStats> {
    let StormArgs { common, missed, callers, patience, .. } = args;
    let parts = run_parallel(&vec![(); *callers], |_, ()| {
        let mut caller = ApiClient::new(common)?;
        let mut synced = RequestStats::new()?;
        loop {
            let next = reconnected.lock().unwrap_or_else(PoisonError::into_inner).recv();
            let Some(uid) = next.ok().and_then(|at| uids.get(at)).filter(|_| !common.is_stopped())
            else {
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
            synced.failed += u64::from(reason.is_some());
            synced.first_error = synced.first_error.take().or(reason);
        }
    })?;
    let mut all = RequestStats::new()?;
    parts.into_iter().try_for_each(|part| all.merge(part))?;
    Ok(all)
}
