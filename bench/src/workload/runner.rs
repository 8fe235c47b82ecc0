//! The measured phase of `send`, `fanout` and `day`, on the coordinator and on each part.

use anyhow::Context;

use crate::{
    args::{CommonArgs, Load},
    client::Profile,
    distributed::{Fleet, Generator, Part},
    engine::{
        DialStats, Engine,
        driver::{NullSink, Observers, drive},
        http_load::sleep_until,
        nanos,
        schedule::{Schedule, Window},
        traffic::Traffic,
    },
    report::{Measurement, generator_bottleneck},
    stats::counts::Counts,
    verify::{history::check_history, shared::Sent},
    workload::{messages::dial, setup::register},
};

/// Starts the connected [`Runner`]s together and merges their measurements.
pub(crate) fn coordinate(
    common: &CommonArgs,
    load: &Load,
    fleet: &mut Fleet<'_>,
) -> anyhow::Result<(Measurement, Window)> {
    let window = fleet.window(load.warmup, load.duration);
    fleet.broadcast(&window)?;
    let (before, after) = (fleet.usage()?, fleet.usage()?);
    let shared = fleet.collect::<Vec<Sent>>()?.concat();
    let mut parts: Vec<Measurement> = fleet.call(&shared)?;
    let machines = common.agents.iter().zip(parts.chunks(common.threads));
    let generators = machines.map(|(name, parts)| Generator {
        name: name.clone(),
        cores: parts.first().map_or(0.0, Measurement::generator_cores),
        limit: parts.iter().find_map(|part| part.limit.clone()),
    });
    let generators = generators.collect();
    let mut all = parts.pop().context("nothing was measured")?;
    parts.into_iter().try_for_each(|part| all.merge(part))?;
    Ok((Measurement { before, after, generators, ..all }, window))
}

/// The connected clients of one part.
pub(crate) struct Runner<'a> {
    common: &'a CommonArgs,
    load: &'a Load,
    part: &'a Part,
    dialled: DialStats,
    pub(crate) engine: Engine<'a>,
    pub(crate) window: Window,
}

impl<'a> Runner<'a> {
    /// Logs the users in, and waits until all other parts have.
    pub(crate) fn connect(
        common: &'a CommonArgs,
        load: &'a Load,
        part: &'a Part,
        profile: &'a Profile,
        uids: &[String],
    ) -> anyhow::Result<Self> {
        register(common, uids)?;
        let (mut engine, dialled) = dial(common, profile, part.clock, uids, part.progress())?;
        part.send(&());
        let window: Window = part.hold(&mut engine, &mut NullSink)?;
        part.progress().inspect(|(line, _)| line.begin(window));
        Ok(Runner { common, load, part, dialled, engine, window })
    }

    pub(crate) fn schedule(&self, rate: f64) -> Schedule {
        let seed = self.common.seed.wrapping_add(self.part.index as u64);
        Schedule::new(self.window.start, self.window.end, rate, self.load.arrivals, seed)
            .interleaved(self.part.index, self.part.count)
    }

    /// Sends for the length of the window, and verifies deliveries and history.
    pub(crate) fn run(
        &mut self,
        mut traffic: Traffic,
        stops_on_time: bool,
    ) -> anyhow::Result<Measurement> {
        let Runner { common, load, part, window, ref mut engine, .. } = *self;
        let monitor =
            |_: &Counts, now| !(common.is_stopped() || stops_on_time && now >= window.end);
        let observers = Observers {
            usage: Some(&|| part.mark()),
            progress: part.progress(),
            monitor: Some(&monitor),
        };
        // A closed loop has no schedule to wait for.
        sleep_until(common, part.clock, window.start)?;
        let usage = drive(engine, &mut traffic, window, nanos(load.drain), &observers)?;
        let (elapsed, before, after) = usage.context(
            "nothing was measured: the run ended during its warm-up (raise --messages, or set --warmup 0s)",
        )?;
        part.send(&traffic.shared.take_sent());
        let sent: Vec<Sent> = part.hold(engine, &mut traffic)?;
        traffic.verify_shared(engine, sent, nanos(load.drain))?;
        let counts = traffic.finish();
        let proof = check_history(common, &counts.samples, &Vec::from_iter(load.size.all()));
        let [cpu, waited] =
            [after.thread - before.thread, after.waited.saturating_sub(before.waited)]
                .map(|time| time.as_secs_f64() / elapsed.as_secs_f64().max(1e-9));
        let (limit, busy) = (generator_bottleneck(cpu, &counts), cpu + waited);
        let (tally, dialled, generators) =
            (engine.client_stats(), self.dialled.clone(), Vec::new());
        Ok(Measurement {
            counts,
            tally,
            dialled,
            elapsed,
            before,
            after,
            proof,
            generators,
            limit,
            busy,
        })
    }
}
