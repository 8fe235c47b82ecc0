//! Pairs of users that exchange messages in an open loop, reusing their connections across phases.

use std::time::Instant;

use anyhow::{Context, ensure};

use crate::{
    args::{Arrivals, CommonArgs, Pairs, Sizes},
    client::Profile,
    engine::{
        DialStats, Engine,
        driver::{Observers, drive},
        layout::{Channel, Layout, Routes},
        nanos,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    report::{
        Phase,
        progress::{ProgressHandle, ProgressLine},
    },
    stats::process::Usage,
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
    /// Timeout for outstanding messages after a phase's last send, in ns.
    drain: u64,
    progress: Option<ProgressLine>,
}

impl<'a> UserPairs<'a> {
    pub(crate) fn new(common: &'a CommonArgs, pairs: &Pairs) -> anyhow::Result<UserPairs<'a>> {
        let count = pairs.connections;
        ensure!(common.threads == 1, "this workload does not support --threads");
        ensure!(count.is_multiple_of(2), "--connections must be even (pairs)");
        prepare(common)?;
        let uids: Vec<String> = (0..count).map(|i| format!("{}-c{i}", common.prefix)).collect();
        register(common, uids.iter())?;
        Ok(UserPairs {
            common,
            profile: profile(common, &Sizes::one(pairs.size), true)?,
            clock: Instant::now(),
            run: new_run_id(common.seed),
            uids,
            drain: nanos(pairs.drain),
            progress: ProgressLine::if_terminal(1, count, "acked"),
        })
    }

    pub(crate) fn dial(&self) -> anyhow::Result<(Engine<'_>, DialStats)> {
        dial(self.common, &self.profile, self.clock, &self.uids, self.progress_handle())
    }

    fn progress_handle(&self) -> ProgressHandle<'_> {
        self.progress.as_ref().map(|live| (live, 0))
    }

    /// Sends a total of `rate` messages per second. `number` identifies the phase.
    pub(crate) fn phase(
        &self,
        engine: &mut Engine<'_>,
        number: u64,
        rate: f64,
        window: Window,
    ) -> anyhow::Result<Phase> {
        let schedule =
            Schedule::new(window.start, window.end, rate, Arrivals::Uniform, self.common.seed);
        let layout = Layout {
            uids: self.uids.clone(),
            senders: self.uids.len(),
            channels: (0..self.uids.len())
                .filter_map(|i| Some(Channel::person(self.uids.get(i ^ 1)?.clone(), true)))
                .collect(),
            routes: Routes::Own,
            sizes: Sizes::one(0),
        };
        let run = self.run.wrapping_add(number);
        let most = if rate > 0.0 { u64::MAX } else { 0 };
        let mut chat = Traffic::new(layout, Pace::Open(schedule), run, window, most)?;
        if let Some(live) = &self.progress {
            live.begin(window);
        }
        let read = || Usage::read(self.common);
        let watch =
            Observers { usage: Some(&read), progress: self.progress_handle(), monitor: None };
        let usage = drive(engine, &mut chat, window, self.drain, &watch)?;
        let (elapsed, before, after) = usage.context("nothing was measured")?;
        Ok(Phase { counts: chat.finish(), elapsed, before, after })
    }
}
