//! A noisy group channel: scheduled messages to many online members.

use std::{sync::mpsc::TryRecvError, time::Duration};

use anyhow::{Context, ensure};

use super::{RunContext, Signals};
use crate::{
    args::{Arrivals, Sizes},
    engine::{
        Engine,
        driver::{Observers, drive, step},
        layout::{Channel, Layout, Members, Routes},
        nanos,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    report::Neighbour,
    workload::{
        messages::dial,
        pairs::UserPairs,
        setup::{api, create_group, register},
    },
};

/// How often to check for a signal.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Connects the members, waits for the start signal and sends. Stays connected until the measured
/// clients finish, because mass disconnects would also disturb them.
pub(super) fn disturb(
    context: &RunContext<'_>,
    signals: &Signals,
) -> anyhow::Result<Option<Neighbour>> {
    let RunContext { args, persons } = context;
    let UserPairs { profile, clock, run, .. } = persons;
    let common = &args.common;
    let channel = format!("{}-n{run:x}", common.prefix);
    let uids: Vec<String> = (0..=args.members).map(|i| format!("{}-g{i}", common.prefix)).collect();
    create_group(&api(common), &channel, &uids)?;
    register(common, &uids)?;
    let (mut engine, _) = dial(common, profile, *clock, &uids, None)?;
    if signals.ready.send(()).is_err() {
        return Ok(None);
    }
    let Some((begin, end)) = hold(&mut engine, signals)? else {
        return Ok(None);
    };
    let lost = uids.len() - engine.connected_count();
    ensure!(lost == 0, "{lost} members were lost before the first message to the group");
    let receivers = u32::try_from(args.members).context("too many members")?;
    let layout = Layout {
        uids,
        senders: 1,
        channels: vec![Channel { id: channel, members: Members::All, receivers }],
        routes: Routes::First,
        sizes: Sizes::one(0),
    };
    let schedule =
        Schedule::new(begin, end, args.disturbance_rate(), Arrivals::Uniform, common.seed);
    let window = Window { start: begin, begin, end };
    let mut chat = Traffic::new(layout, Pace::Open(schedule), *run, window, u64::MAX)?;
    let watch = Observers { usage: None, progress: None, monitor: None };
    drive(&mut engine, &mut chat, window, nanos(args.pairs.drain), &watch)?;
    let tally = engine.client_stats();
    hold(&mut engine, signals)?;
    Ok(Some(Neighbour::Group { counts: Box::new(chat.finish()), tally }))
}

/// Keeps the members online until the next signal. Returns `None` once the measured clients have
/// finished.
fn hold(engine: &mut Engine<'_>, signals: &Signals) -> anyhow::Result<Option<(u64, u64)>> {
    loop {
        match signals.windows.try_recv() {
            Ok(window) => return Ok(Some(window)),
            Err(TryRecvError::Disconnected) => return Ok(None),
            Err(TryRecvError::Empty) => step(engine, POLL_INTERVAL)?,
        }
    }
}
