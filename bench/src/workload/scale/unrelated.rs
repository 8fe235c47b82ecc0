//! Pairs of users outside the load. Their failures and latency show whether the server isolates the load.

use std::{
    ops::Range,
    sync::mpsc::{Receiver, TryRecvError},
    time::{Duration, Instant},
};

use serde_json::{Map, json};

use super::{
    SECOND, failures,
    reconnect::Pool,
    senders::{Log, Outcomes, Record, Senders},
    tag::Tag,
};
use crate::{
    args::{Arrivals, CommonArgs, Observation},
    client::Profile,
    engine::{nanos, schedule::Schedule},
    report::{Report, table},
    stats::latency::Latency,
};

pub(super) const PAYLOAD_SIZE: usize = 100;
/// Longer than the server's default request timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) fn connect<'a>(
    common: &CommonArgs,
    options: &Observation,
    profile: &'a Profile,
    clock: Instant,
    uid: &dyn Fn(usize) -> String,
) -> anyhow::Result<Senders<'a>> {
    let users = 0..2 * options.unrelated_pairs;
    let pool = Pool::connect(common, profile, clock, users.clone().map(uid).collect())?;
    let peers = users.map(|at| uid(at ^ 1)).collect();
    Ok(Senders::new(pool, peers, 1, Tag::new_run(common.seed)))
}

/// Sends until `stop` is disconnected.
pub(super) fn run(
    users: Senders<'_>,
    options: &Observation,
    stop: &Receiver<()>,
) -> anyhow::Result<Log> {
    // Poisson arrivals cannot fall into step with a periodic load.
    let mut schedule =
        Schedule::new(users.now(), u64::MAX, options.unrelated_rate, Arrivals::Poisson, 0);
    let times = std::iter::from_fn(|| schedule.take(u64::MAX));
    let times = times.take_while(|_| stop.try_recv() == Err(TryRecvError::Empty));
    users.run(times, DRAIN_TIMEOUT, |log| undelivered(log) == 0)
}

/// Accepted messages that did not reach a peer that stayed online.
fn undelivered(log: &Log) -> u64 {
    let lost = log.records.iter().enumerate().filter(|(index, record)| {
        let peer = (index % log.online_since.len()) ^ 1;
        record.is_accepted() && record.received_at.is_none() && log.stayed_online(peer, record.due)
    });
    lost.count() as u64
}

/// The time until a message was both acknowledged and received.
fn latency(record: &Record) -> Option<u64> {
    let received_at = record.received_at.filter(|_| record.is_accepted())?;
    Some(received_at.max(record.acked_at).saturating_sub(record.due))
}

/// Whole seconds from `end` until all remaining seconds are normal. `None`: the last one is not.
fn seconds_until_normal(records: &[Record], end: u64, limit: u64) -> Option<u64> {
    let after = records.get(records.partition_point(|record| record.due < end)..)?;
    let second = |record: &Record| (record.due - end) / SECOND;
    // A final fraction of a second has too few samples of its own, so it joins the second before it.
    let last = after.last().map_or(0, second).saturating_sub(1);
    let bucket = |record: &Record| second(record).min(last);
    let abnormal = after.chunk_by(|a, b| bucket(a) == bucket(b)).rfind(|records| {
        let slow = records.iter().filter(|record| latency(record).is_none_or(|ns| ns > limit));
        !records.iter().all(Record::is_accepted) || slow.count() * 10 > records.len()
    });
    match abnormal.and_then(<[Record]>::first).map(bucket) {
        None => Some(0),
        Some(second) => (second < last).then_some(second + 1),
    }
}

pub(super) fn report(
    report: &mut Report,
    options: &Observation,
    log: &Log,
    baseline_start: u64,
    load: Range<u64>,
) -> anyhow::Result<()> {
    let Log { records, own_received, disconnects, .. } = log;
    let normal = seconds_until_normal(records, load.end, nanos(options.normal));
    let undelivered = undelivered(log);
    report.lines.push(format!(
        "unrelated  {} after the load; undelivered {undelivered}, disconnects {disconnects}",
        normal.map_or("not normal".to_owned(), |seconds| format!("normal {seconds} s")),
    ));
    let mut json = Map::from_iter([
        ("normal_after_ms".to_owned(), json!(normal.map(|seconds| seconds * 1_000))),
        ("undelivered".to_owned(), json!(undelivered)),
        ("disconnects".to_owned(), json!(disconnects)),
    ]);
    let mut rows = Vec::new();
    for (name, span) in [
        ("before", baseline_start..load.start),
        ("during", load.clone()),
        ("settled", load.start.midpoint(load.end)..load.end),
        ("after", load.end..u64::MAX),
    ] {
        let records = records.iter().filter(|record| span.contains(&record.due));
        let sends = Outcomes::count(records.clone());
        let mut latencies = Latency::new()?;
        records.filter_map(latency).for_each(|ns| latencies.record(ns));
        let summary = latencies.summary();
        report.lines.push(format!("  {name:<9}{sends}"));
        let phase = json!({ "sends": sends, "failed": sends.failed(), "latency": summary.json() });
        json.insert(name.to_owned(), phase);
        rows.push((name, summary));
    }
    report.lines.extend(table(&rows));
    report.add("unrelated", json.into());
    report.failures.extend(failures(&[
        (undelivered, "unrelated messages were acknowledged and never delivered"),
        (*own_received, "unrelated messages came back to their sender"),
    ]));
    if normal.is_none() {
        report.failures.push("unrelated traffic did not return to normal".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::ledger::Ack;

    /// Ten seconds of 20 messages each; the load ends after two.
    fn recovery(slow: Range<u64>, failed: Range<u64>) -> Option<u64> {
        let record = |n| {
            let due = n * SECOND / 20;
            let ack = Some(if failed.contains(&n) { Ack::Unknown } else { Ack::Stored });
            let received_at = Some(due + if slow.contains(&n) { SECOND } else { 1 });
            Record { due, ack, acked_at: due, received_at }
        };
        seconds_until_normal(&(0..200).map(record).collect::<Vec<_>>(), 2 * SECOND, SECOND / 10)
    }

    #[test]
    fn recovery_ends_with_the_last_abnormal_second() {
        assert_eq!(recovery(0..40, 0..40), Some(0));
        assert_eq!(recovery(0..70, 0..0), Some(2));
        assert_eq!(recovery(0..70, 125..126), Some(5));
        assert_eq!(recovery(150..151, 0..0), Some(0));
        assert_eq!(recovery(0..200, 0..0), None);
    }
}
