//! Pairs of users that exchange messages in an open loop, reusing their connections across phases.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::{
    args::{Arrivals, CommonArgs, Pairs, Sizes},
    client::{ClientStats, Profile},
    distributed::{Fleet, Part},
    engine::{
        DialStats, add,
        driver::{NullSink, Observers, drive},
        layout::{Channel, Layout, Routes},
        nanos,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    report::{Phase, merge_dial_stats},
    stats::counts::Counts,
    workload::{
        messages::dial,
        setup::{new_run_id, prepare, profile, register},
    },
};

/// State shared by all phases of a run.
pub(crate) struct UserPairs<'a> {
    common: &'a CommonArgs,
    pub(crate) profile: Profile,
    /// Origin of all timestamps, which are in ns.
    pub(crate) clock: Instant,
    /// Unique ID of this run, used in its messages, channels and uids.
    pub(crate) run: u64,
    pub(crate) uids: Vec<String>,
}

impl<'a> UserPairs<'a> {
    pub(crate) fn new(common: &'a CommonArgs, pairs: &Pairs) -> anyhow::Result<UserPairs<'a>> {
        let count = pairs.connections;
        ensure!(count / 2 >= common.parts(), "fewer pairs of connections than generator threads");
        ensure!(count.is_multiple_of(2), "--connections must be even (pairs)");
        prepare(common)?;
        Ok(UserPairs {
            common,
            profile: profile(common, &Sizes::one(pairs.size), true)?,
            clock: Instant::now(),
            run: new_run_id(common.seed),
            uids: (0..count).map(|i| uid(common, i)).collect(),
        })
    }

    pub(crate) fn dial(&self) -> anyhow::Result<(Fleet<'a>, DialStats)> {
        let UserPairs { common, clock, .. } = *self;
        let mut fleet = Fleet::start(common, clock, common.threads, self.uids.len(), "acked")?;
        let dialled = merge_dial_stats(&fleet.collect()?)?;
        Ok((fleet, dialled))
    }
}

fn uid(common: &CommonArgs, index: usize) -> String {
    format!("{}-c{index}", common.prefix)
}

/// Sends a total of `rate` messages per second.
pub(crate) fn phase(fleet: &mut Fleet<'_>, rate: f64, window: Window) -> anyhow::Result<Phase> {
    fleet.broadcast(&Some((rate, window)))?;
    let (before, after) = (fleet.usage()?, fleet.usage()?);
    let mut all = Phase { counts: Counts::new()?, elapsed: Duration::ZERO, before, after };
    for (counts, elapsed) in fleet.collect()? {
        all.counts.merge(&counts)?;
        all.elapsed = all.elapsed.max(elapsed);
    }
    Ok(all)
}

/// Disconnects the users and returns their counters.
pub(crate) fn finish(mut fleet: Fleet<'_>) -> anyhow::Result<ClientStats> {
    Ok(fleet.call(&None::<()>)?.into_iter().fold(ClientStats::default(), add))
}

pub(crate) fn generate(common: &CommonArgs, pairs: &Pairs, part: &Part) -> anyhow::Result<()> {
    let share = part.share(pairs.connections / 2);
    let users = 2 * share.start..2 * share.end;
    let layout = Layout {
        uids: users.clone().map(|i| uid(common, i)).collect(),
        senders: users.len(),
        channels: users.map(|i| Channel::person(uid(common, i ^ 1), true)).collect(),
        routes: Routes::Own,
        sizes: Sizes::one(pairs.size),
    };
    register(common, &layout.uids)?;
    let (profile, progress) = (profile(common, &layout.sizes, true)?, part.progress());
    let (mut engine, dialled) = dial(common, &profile, part.clock, &layout.uids, progress)?;
    part.send(&dialled);
    let monitor = |_: &Counts, _| !common.is_stopped();
    let watch = Observers { usage: Some(&|| part.mark()), progress, monitor: Some(&monitor) };
    let mut run = part.run.wrapping_add(part.index as u64);
    while let Some::<(f64, Window)>((rate, window)) = part.hold(&mut engine, &mut NullSink)? {
        run = run.wrapping_add(part.count as u64);
        let rate = rate / part.count as f64;
        let schedule = Schedule::new(window.start, window.end, rate, Arrivals::Uniform, 0)
            .interleaved(part.index, part.count);
        let mut chat = Traffic::new(layout.clone(), Pace::Open(schedule), run, window, u64::MAX)?;
        progress.inspect(|(line, _)| line.begin(window));
        let usage = drive(&mut engine, &mut chat, window, nanos(pairs.drain), &watch)?;
        part.send(&(chat.finish(), usage.context("nothing was measured")?.0));
    }
    part.send(&engine.client_stats());
    Ok(())
}
