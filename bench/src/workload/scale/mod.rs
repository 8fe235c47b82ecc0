//! Workloads that stress a cluster while unrelated users and the nodes' metrics are measured: before the load, during
//! it and after it. All times are ns on one clock.

pub(crate) mod group;
mod metrics;
pub(crate) mod overload;
pub(crate) mod reads;
mod reconnect;
pub(crate) mod room;
mod senders;
mod tag;
mod unrelated;
pub(crate) mod worker;

use std::{
    ops::Range,
    sync::mpsc::channel,
    thread::{ScopedJoinHandle, scope, sleep},
    time::Instant,
};

use anstream::eprintln;

use crate::{
    args::{CommonArgs, Observation, Sizes},
    engine::nanos,
    report::{Report, thousands},
    workload::setup::profile,
};

const SECOND: u64 = 1_000_000_000;

/// The result of a load that has ended and drained.
struct Applied {
    report: Report,
    /// When load was offered.
    span: Range<u64>,
    /// Messages or reads that the server accepted.
    accepted: u64,
}

/// Runs `load` and adds its effect on unrelated users and on the nodes to its report.
fn observe(
    common: &CommonArgs,
    options: &Observation,
    clock: Instant,
    load: impl FnOnce() -> anyhow::Result<Applied>,
) -> anyhow::Result<Report> {
    let uid = |at: usize| format!("{}-unrelated-{at}", common.prefix);
    observe_users(common, options, clock, &uid, load)
}

/// Like [`observe`], with the uid of each unrelated user. Users 0 and 1 are a pair, and so on.
fn observe_users(
    common: &CommonArgs,
    options: &Observation,
    clock: Instant,
    uid: &dyn Fn(usize) -> String,
    load: impl FnOnce() -> anyhow::Result<Applied>,
) -> anyhow::Result<Report> {
    let profile = profile(common, &Sizes::one(unrelated::PAYLOAD_SIZE), true)?;
    let users = unrelated::connect(common, options, &profile, clock, uid)?;
    scope(|scope| {
        // Each thread stops when its sender is dropped, on an early return too.
        let (stop_users, stopped) = channel();
        let users = scope.spawn(move || unrelated::run(users, options, &stopped));
        sleep(options.before);
        let baseline_start = nanos(clock.elapsed());
        let (stop_nodes, nodes): (Vec<_>, Vec<_>) = metrics::baseline(common, options.before)?
            .into_iter()
            .map(|node| {
                let (stop, stopped) = channel();
                (stop, scope.spawn(move || node.monitor(&stopped)))
            })
            .unzip();
        // Scripts wait for this line to inject faults.
        eprintln!("load started");
        let Applied { mut report, span, accepted } = load()?;
        let drained_ms = nanos(clock.elapsed()).saturating_sub(span.end) / 1_000_000;
        report.lines.push(format!("drained    {drained_ms} ms after the load"));
        report.add("drained_ms", drained_ms.into());
        sleep(options.after);
        drop((stop_users, stop_nodes));
        unrelated::report(&mut report, options, &join(users)??, baseline_start, span)?;
        let nodes = nodes.into_iter().map(join).collect::<anyhow::Result<Vec<_>>>()?;
        metrics::report(&mut report, &nodes, accepted);
        Ok(report)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> anyhow::Result<T> {
    thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))
}

/// One line for each kind of violation that occurred.
fn failures(violations: &[(u64, &str)]) -> Vec<String> {
    let found = violations.iter().filter(|(count, _)| *count > 0);
    found.map(|(count, description)| format!("{} {description}", thousands(*count))).collect()
}
