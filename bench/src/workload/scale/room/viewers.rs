//! The worker process of a room workload.

use std::{
    ops::Range,
    sync::mpsc::TryRecvError,
    time::{Duration, Instant},
};

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use super::{audit::Audit, room_id};
use crate::{
    args::{RoomArgs, Sizes},
    client::{Profile, any::ServerKind},
    engine::{connections::Connections as _, nanos},
    workload::{
        scale::{
            reconnect::Pool,
            worker::{self, Accepted, POLL_TIMEOUT},
        },
        setup::profile,
    },
};

const JOINS_IN_FLIGHT: usize = 2_000;
/// Joining fails if no join succeeds for this long.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Outstanding messages count as skipped once nothing has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// The response is `null`, once all viewers have joined.
    Join,
    /// The response is the audit's findings.
    Verify(Accepted),
}

pub(crate) fn serve(
    args: &RoomArgs,
    run: u32,
    viewers: Range<usize>,
    clock: Instant,
) -> anyhow::Result<()> {
    let (common, room) = (&args.common, room_id(args, run));
    let with_room = |joined: Option<String>| {
        let base = profile(common, &Sizes::one(args.size), common.verify > 0)?;
        anyhow::Ok(Profile {
            channel: room.clone(),
            room: joined,
            no_ack_count: usize::MAX,
            ..base
        })
    };
    let (connecting, joining) = (with_room(None)?, with_room(Some(room.clone()))?);
    let uids = viewers.clone().map(|number| format!("{room}-v{number}")).collect();
    let mut pool = Pool::connect(common, &connecting, clock, uids)?;
    let mut audit = Audit::new(run, viewers.len(), common.target.server_kind != ServerKind::Im)?;
    let requests = worker::report_ready()?;
    loop {
        match requests.try_recv() {
            Ok(Request::Join) => {
                join(&mut pool, &joining, &mut audit, viewers.len())?;
                worker::respond(&())?;
            }
            Ok(Request::Verify(accepted)) => {
                let start = pool.engine.now();
                while !audit.has_all(&accepted)
                    && pool.engine.now() < start + nanos(args.drain)
                    && pool.engine.now() < start.max(audit.last_delivery()) + nanos(IDLE_TIMEOUT)
                {
                    turn(&mut pool, &mut audit)?;
                }
                worker::respond(&audit.findings(&accepted, pool.engine.client_stats().wrong))?;
            }
            Err(TryRecvError::Empty) => turn(&mut pool, &mut audit)?,
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
    }
}

fn join<'a>(
    pool: &mut Pool<'a>,
    profile: &'a Profile,
    audit: &mut Audit,
    count: usize,
) -> anyhow::Result<()> {
    let (mut requested, mut progress) = (0, Instant::now());
    while audit.joined_count() < count {
        let joined = audit.joined_count();
        while requested < count.min(joined + JOINS_IN_FLIGHT) {
            pool.engine.join(requested, profile, audit);
            requested += 1;
        }
        pool.engine.flush();
        pool.engine.turn(POLL_TIMEOUT, audit)?;
        if let Some((_, reason)) = pool.engine.take_closed().pop() {
            return Err(reason.into());
        }
        if audit.joined_count() > joined {
            progress = Instant::now();
        }
        ensure!(progress.elapsed() < JOIN_TIMEOUT, "timed out joining the room");
    }
    Ok(())
}

fn turn(pool: &mut Pool<'_>, audit: &mut Audit) -> anyhow::Result<()> {
    worker::turn(pool, audit)?.into_iter().for_each(|at| audit.disconnect(at));
    Ok(())
}
