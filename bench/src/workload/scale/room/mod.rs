//! A live room: viewers connect, join, and receive a steady rate of messages. NATS and Centrifugo clients subscribe
//! while they connect, and have no unrelated users.

mod audit;
mod report;
pub(super) mod viewers;

use std::time::Instant;

use anstream::eprintln;
use anyhow::{Context, bail, ensure};
use jindou_core::model::{channel_info::kind, room::VIEWER_PAYLOAD_SIZE_MAX};
use serde_json::json;

use audit::Findings;
use report::Phase;
use viewers::Request;

use super::{Applied, observe, reconnect::Pool, senders::Senders, tag::Tag, worker};
use crate::{
    args::{Arrivals, RoomArgs, Sizes},
    client::{Profile, any::ServerKind},
    distributed::Fleet,
    engine::{nanos, schedule::Schedule},
    report::Report,
    stats::process,
    workload::setup::{api, create_channel, prepare, profile},
};

/// The generator keeps a record of each message, and a bit for each delivery.
const MESSAGES_MAX: f64 = 2e7;
const DELIVERIES_MAX: f64 = 3e10;

pub(crate) fn run(args: &RoomArgs) -> anyhow::Result<Report> {
    let common = &args.common;
    let is_im = common.target.server_kind == ServerKind::Im;
    validate(args, is_im)?;
    prepare(common)?;
    let (run, clock) = (Tag::new_run(common.seed), Instant::now());
    let room = room_id(args, run);
    let uids: Vec<String> = (0..args.senders).map(|n| format!("{room}-s{n}")).collect();
    if is_im {
        let api = api(common);
        if args.hosts {
            create_channel(&api, &room, kind::LIVE, &uids)?;
        }
        let settings = json!({ "channel_id": room, "rate": args.room_rate });
        api.post("/room", &settings).context("create the room")?;
        // Scripts read this line to find the room's leader.
        eprintln!("created room {room}");
    }
    let mut workers = worker::start_all(common, run, (args.viewers, args.per_worker), clock)?;
    let join = || Phase::measure(common, || workers.call::<()>(&Request::Join));
    let joins = is_im.then(join).transpose()?.map(|(_, phase)| phase);
    let profile = Profile {
        channel: room.clone(),
        room: (!args.hosts).then(|| room.clone()),
        no_ack_count: if args.hosts { 0 } else { usize::MAX },
        verify: 0,
        ..profile(common, &Sizes::one(args.size), true)?
    };
    let pool = Pool::connect(common, &profile, clock, uids)?;
    let senders = Senders::new(pool, vec![room; args.senders], kind::LIVE, run);
    let load = || apply(args, senders, &mut workers, joins.as_ref());
    if is_im { observe(common, &args.observation, clock, load) } else { Ok(load()?.report) }
}

fn room_id(args: &RoomArgs, run: u32) -> String {
    format!("{}-{run:08x}", args.common.prefix)
}

fn validate(args: &RoomArgs, is_im: bool) -> anyhow::Result<()> {
    let RoomArgs { common, viewers, senders, hosts, rate, size, duration, .. } = args;
    ensure!(
        is_im || *senders == 1 && !hosts,
        "NATS and Centrifugo targets support one sender, without --hosts"
    );
    ensure!(common.prove.is_none(), "room does not verify history: --prove does not apply");
    ensure!(!duration.is_zero(), "--duration must be above 0");
    ensure!(
        !is_im || *hosts || *size <= VIEWER_PAYLOAD_SIZE_MAX,
        "viewers can send at most {VIEWER_PAYLOAD_SIZE_MAX} bytes: lower --size or add --hosts"
    );
    if let Some(pid) = common.pid.iter().find(|pid| process::cpu(**pid).is_none()) {
        bail!("--pid {pid}: no such process");
    }
    let messages = rate * duration.as_secs_f64();
    ensure!(messages.max(*senders as f64) <= MESSAGES_MAX, "more than {MESSAGES_MAX} messages");
    let deliveries = messages.max(1.0) * *viewers as f64;
    ensure!(deliveries <= DELIVERIES_MAX, "more than {DELIVERIES_MAX} deliveries");
    Ok(())
}

/// Sends the messages and waits for their deliveries.
fn apply(
    args: &RoomArgs,
    senders: Senders<'_>,
    workers: &mut Fleet<'_>,
    joins: Option<&Phase>,
) -> anyhow::Result<Applied> {
    let start = senders.now();
    let span = start..start + nanos(args.duration);
    let mut schedule = Schedule::new(span.start, span.end, args.rate, Arrivals::Uniform, 0);
    let ((log, parts), load) = Phase::measure(&args.common, || {
        let log =
            senders.run(std::iter::from_fn(|| schedule.take(u64::MAX)), args.drain, |_| true)?;
        let parts = workers.call(&Request::Verify(log.accepted()))?;
        Ok((log, parts))
    })?;
    let mut findings = Findings::new()?;
    parts.into_iter().try_for_each(|part| findings.merge(part))?;
    let report = report::build(args, &log, &findings, joins, &load)?;
    Ok(Applied { report, span, accepted: log.accepted().len() as u64 })
}
