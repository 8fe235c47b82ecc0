//! The per-thread event loop: sends due messages and records responses.

use std::time::Duration;

use crate::{
    client::{SendResult, Sink},
    engine::{connections::Connections, schedule::Window, traffic::Traffic},
    report::progress::ProgressHandle,
    stats::{counts::Counts, process::Usage},
};

/// Observers of a running workload.
pub(crate) struct Observers<'a> {
    /// Samples server and generator resource usage.
    pub(crate) usage: Option<&'a dyn Fn() -> Usage>,
    pub(crate) progress: ProgressHandle<'a>,
    pub(crate) monitor: Monitor<'a>,
}

/// Called several times per second with the counts and the time in ns. Returns whether to continue.
pub(crate) type Monitor<'a> = Option<&'a (dyn Fn(&Counts, u64) -> bool + Sync)>;

/// In ns.
const MONITOR_INTERVAL: u64 = 200_000_000;

/// Drives the workload until its window has ended and either nothing is outstanding or nothing has
/// arrived for `drain` ns. Returns the window's length and the resource usage at its start and end.
pub(crate) fn drive(
    connections: &mut impl Connections,
    traffic: &mut Traffic,
    window: Window,
    drain: u64,
    watch: &Observers<'_>,
) -> anyhow::Result<Option<(Duration, Usage, Usage)>> {
    let mut before = None;
    let mut after = None;
    let mut last_checked = 0;
    let mut last_monitored = 0;
    loop {
        let now = connections.now();
        traffic.turn(now);
        if let Some(monitor) = watch.monitor.filter(|_| now >= last_monitored + MONITOR_INTERVAL) {
            last_monitored = now;
            if !monitor(&traffic.counts, now) {
                traffic.stop(now);
            }
        }
        let end = window.end.min(traffic.ended.unwrap_or(u64::MAX));
        if now >= window.begin && before.is_none() {
            before = Some((now, watch.usage.map(|read| read())));
            traffic.measuring = true;
        }
        if let Some((since, _)) = before.as_ref().filter(|_| now >= end && after.is_none()) {
            after = Some((Duration::from_nanos(now - since), watch.usage.map(|read| read())));
            traffic.measuring = false;
        }
        if let Some((live, thread)) = watch.progress {
            live.update(thread, now, || traffic.counts.progress(now));
        }
        if now >= end && now >= last_checked + 5_000_000 {
            last_checked = now;
            // A lagging open loop must still send the messages that were due before the end.
            let owed = traffic.next_due().is_some();
            if !owed && !traffic.has_pending() {
                break;
            }
            if now >= end.max(traffic.progress) + drain || now >= end + 6 * drain {
                break;
            }
        }
        traffic.reconnect(connections, now);
        let owes = now < end || traffic.next_due().is_some();
        if owes {
            traffic.pump(connections, now);
        }
        connections.flush();
        let next = match traffic.next_due() {
            // Writing took time, which must not delay the next send.
            Some(due) => due.saturating_sub(connections.now()),
            None if now < window.begin => window.begin - now,
            None if now < end => end - now,
            None => 5_000_000,
        };
        connections.turn(Duration::from_nanos(next.min(100_000_000)), traffic)?;
        let mut closed = connections.take_closed();
        let retries = closed.extract_if(.., |(conn_id, _)| traffic.reconnects.retry(*conn_id));
        traffic.counts.redials += (retries.count() + traffic.reconnects.retry_expired(now)) as u64;
        if !closed.is_empty() {
            traffic.on_closed(&closed);
        }
    }
    connections.flush();
    Ok(match (before, after) {
        (Some((_, Some(before))), Some((elapsed, Some(after)))) => Some((elapsed, before, after)),
        _ => None,
    })
}

/// Runs one turn for idle clients.
pub(crate) fn step(connections: &mut impl Connections, left: Duration) -> anyhow::Result<()> {
    connections.turn(left.min(Duration::from_millis(100)), &mut NullSink)?;
    connections.flush();
    connections.take_closed();
    Ok(())
}

/// Ignores all events.
pub(crate) struct NullSink;

impl Sink for NullSink {
    fn on_connected(&mut self, _: usize) {}

    fn on_sendack(&mut self, _: usize, _: SendResult) {}

    fn on_recv(&mut self, _: usize, _: &str, _: Option<u32>) {}
}
