//! The `storm` workload: all clients disconnect, miss messages, then reconnect simultaneously and
//! sync their conversations.

use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::args::{Sizes, StormArgs};
use crate::calls::{Call, Caller};
use crate::drive::step;
use crate::engine::{Engine, nanos};
use crate::latency::Latency;
use crate::live::Live;
use crate::process::Usage;
use crate::report::{self, Report, Timed, Unit, number, thousands};
use crate::requests::payload;
use crate::run::dial;
use crate::setup::{prepare, profile, register, resolve, run_number, speech, spread};

/// Delay before retrying an incomplete sync.
const AGAIN: Duration = Duration::from_millis(50);

/// The sync results of reconnected users.
struct Synced {
    /// From the beginning of the storm.
    latency: Latency,
    /// Users whose sync failed or lacked messages.
    short: u64,
    why: Option<String>,
}

/// Runs the workload.
pub(crate) fn storm(args: &StormArgs) -> anyhow::Result<Report> {
    let StormArgs { common, connections, missed, size, callers, .. } = args;
    ensure!(common.threads == 1, "storm runs on one thread");
    prepare(common)?;
    let run = run_number(common.seed);
    let uids: Vec<String> =
        (0..*connections).map(|i| format!("{}-r{run:x}-{i}", common.prefix)).collect();
    register(common, uids.iter())?;
    let profile = profile(common, &Sizes::one(0), false)?;
    let clock = Instant::now();
    let live = Live::of(1, *connections, "connected");
    let teller = live.as_ref().map(|live| (live, 0));
    let (engine, calm) = dial(common, &profile, clock, &uids, teller)?;
    drop(engine); // closes all connections
    write(args, &uids)?;

    let mut engine = Engine::new(&profile, resolve(common)?, common.sources(), clock, common.ping)?;
    let before = Usage::read(common);
    let began = Instant::now();
    let (back, came) = channel();
    let came = Mutex::new(came);
    let (dialled, synced) = std::thread::scope(|scope| {
        let synced = scope.spawn(|| sync(args, &uids, began, &came));
        let mut tell = |came: Option<usize>| {
            // Fails only if the sync thread failed, which is reported below.
            came.is_none_or(|at| back.send(at).is_ok())
        };
        let dialled = engine.dial(&uids, common.dials, common.tries, teller, &mut tell);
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
    let lost = connections - engine.live();
    let rate = *connections as f64 / dialled.took.as_secs_f64().max(1e-9);
    let mut failures = Vec::new();
    if synced.short > 0 {
        let why = synced.why.as_deref().unwrap_or("?");
        failures
            .push(format!("{} users did not receive all missed messages: {why}", synced.short));
    }
    if lost > 0 {
        failures.push(format!("{lost} connections were lost"));
    }
    let lines = vec![
        format!(
            "storm      {} users reconnecting, {missed} missed messages each, {}",
            thousands(u64::try_from(*connections)?),
            speech(common)
        ),
        format!(
            "recovery   all connected after {:.2} s ({}/s, {} retries), synced after {:.2} s",
            dialled.took.as_secs_f64(),
            number(rate),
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
        "check": { "people": connections, "short": synced.short, "connections_lost": lost },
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
fn write(args: &StormArgs, uids: &[String]) -> anyhow::Result<()> {
    let StormArgs { common, missed, size, callers, .. } = args;
    let payload = payload(*size);
    let places: Vec<usize> = (0..*callers).collect();
    spread(&places, |_, first| {
        let mut caller = Caller::new(common)?;
        for uid in uids.iter().skip(*first).step_by(*callers) {
            let body = json!({
                "header": { "red_dot": 1 },
                "from_uid": format!("{uid}-friend"),
                "channel_id": uid,
                "channel_type": 1,
                "payload": payload,
            });
            let body = body.to_string();
            for _ in 0..*missed {
                let call = Call { path: "/message/send", body: body.as_str().into() };
                caller.ask(&call, "").context("send to offline users")?;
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
    came: &Mutex<Receiver<usize>>,
) -> anyhow::Result<Synced> {
    let StormArgs { common, missed, callers, patience, .. } = args;
    let parts = spread(&vec![(); *callers], |_, ()| {
        let mut caller = Caller::new(common)?;
        let mut synced = Synced { latency: Latency::new()?, short: 0, why: None };
        loop {
            let next = came.lock().unwrap_or_else(PoisonError::into_inner).recv();
            let Some(uid) = next.ok().and_then(|at| uids.get(at)) else {
                return Ok(synced);
            };
            let body =
                json!({ "uid": uid, "version": 0, "last_msg_seqs": "", "msg_count": missed });
            let call = Call { path: "/conversation/sync", body: body.to_string().into() };
            // Recent messages may not be listed yet, so retry as an app would.
            let why = loop {
                let why = match caller.ask(&call, "\"message_seq\":") {
                    Ok(answer) if answer.items == *missed => {
                        let came = nanos(answer.came.saturating_duration_since(began));
                        synced.latency.record(came);
                        break None;
                    }
                    Ok(answer) => format!("received {} of {missed} messages", answer.items),
                    Err(error) => format!("{error:#}"),
                };
                if began.elapsed() > *patience {
                    break Some(why);
                }
                std::thread::sleep(AGAIN);
            };
            synced.short += u64::from(why.is_some());
            synced.why = synced.why.take().or(why);
        }
    })?;
    let mut all = Synced { latency: Latency::new()?, short: 0, why: None };
    for part in parts {
        all.latency.merge(&part.latency)?;
        all.short += part.short;
        all.why = all.why.or(part.why);
    }
    Ok(all)
}
