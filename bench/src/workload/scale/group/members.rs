//! The worker process of a group workload. It receives the [`Accepted`] messages and responds with its findings.

use std::{ops::Range, sync::mpsc::TryRecvError, time::Instant};

use super::{audit::Audit, plan::Plan};
use crate::{
    args::{GroupArgs, Sizes, Via},
    client::Profile,
    engine::{connections::Connections as _, driver::step},
    workload::{
        scale::{
            reconnect::Pool,
            worker::{self, Accepted, POLL_TIMEOUT},
        },
        setup::profile,
    },
};

pub(crate) fn serve(
    args: &GroupArgs,
    run: u32,
    members: Range<usize>,
    clock: Instant,
) -> anyhow::Result<()> {
    let plan = Plan { args, run };
    let is_batch = args.via == Via::Sendbatch;
    let profile = Profile {
        verify: 0,
        no_ack_count: (args.no_ack * args.groups).saturating_sub(members.start),
        identifies_by_payload: is_batch,
        ..profile(&args.common, &Sizes::one(0), is_batch)?
    };
    let uids = members.clone().map(|number| plan.member(number)).collect();
    let mut pool = Pool::connect(&args.common, &profile, clock, uids)?;
    let mut audit = Audit::new(run, members, args.groups, plan.sender_count())?;
    let input = worker::report_ready::<Accepted>()?;
    let accepted = loop {
        match input.try_recv() {
            Ok(accepted) => break accepted,
            Err(TryRecvError::Empty) => turn(&mut pool, &mut audit)?,
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
    };
    accepted.into_iter().for_each(|(index, due)| audit.require(index, due));
    let draining = Instant::now();
    while !audit.is_complete() && draining.elapsed() < args.drain {
        turn(&mut pool, &mut audit)?;
    }
    worker::respond(&audit.finish())?;
    while input.try_recv() == Err(TryRecvError::Empty) {
        step(&mut pool.engine, POLL_TIMEOUT)?;
    }
    Ok(())
}

fn turn(pool: &mut Pool<'_>, audit: &mut Audit) -> anyhow::Result<()> {
    for at in worker::turn(pool, audit)? {
        audit.disconnect(at, pool.engine.now());
    }
    Ok(())
}
