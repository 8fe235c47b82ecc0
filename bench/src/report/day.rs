//! Additional report sections of the `day` workload.

use serde_json::{Map, json};

use super::{Measurement, Report, RequestStats, limit, shortfall_warning, table, thousands};
use crate::{args::Load, stats::latency::Latency};

/// The reason code of a send that flow control rejected.
const RATE_LIMITED: u8 = 22;
/// A load with a higher p99 is not sustained, in ns.
const P99_MAX: u64 = 1_000_000_000;

/// Adds the results of each kind of action, the limit and the load of the shards.
pub(crate) fn day(
    mut report: Report,
    load: &Load,
    reconnect_rate: f64,
    measured: &Measurement,
    reads: &[(&'static str, RequestStats)],
) -> Report {
    let Measurement { counts, elapsed, before, after, .. } = measured;
    let [persons, groups] = counts.kinds.each_ref().map(|latency| latency.summary());
    let kinds = [("persons", persons), ("groups", groups)];
    let mut rows: Vec<_> = kinds.into_iter().filter(|(_, summary)| summary.count > 0).collect();
    for (name, summary) in &rows {
        report.add(name, json!({ "sendack": summary.json() }));
    }
    rows.extend(reads.iter().map(|(name, stats)| (*name, stats.latency.summary())));
    let reconnects = counts.reconnects.summary();
    rows.extend((reconnect_rate > 0.0).then_some(("reconnects", reconnects)));
    report.lines.extend(table(&rows));
    if reconnect_rate > 0.0 {
        report.lines.push(format!("reconnects {}, {} retries", reconnects.count, counts.redials));
        report.add("reconnects", reconnects.json());
        report.add("reconnect_retries", counts.redials.into());
    }
    let mut calls = Map::new();
    for (index, (name, stats)) in reads.iter().enumerate() {
        let response = stats.latency.summary();
        let late = stats.planned - response.count - stats.failed;
        report.lines.push(format!(
            "{:<11}{name}: {} of {} succeeded, {} failed, {late} not offered",
            if index == 0 { "requests" } else { "" },
            thousands(response.count),
            thousands(stats.planned),
            stats.failed,
        ));
        if let Some(reason) = &stats.first_error {
            report.failures.push(format!("{} {name} requests failed: {reason}", stats.failed));
        }
        let mut json = response.json();
        if let Some(members) = json.as_object_mut() {
            members.insert("planned".to_owned(), stats.planned.into());
            members.insert("failed".to_owned(), stats.failed.into());
        }
        calls.insert((*name).to_owned(), json);
    }
    report.add("calls", calls.into());
    let is_short = |rate, time, count| shortfall_warning(rate, time, count).is_some();
    let is_slow = |latency: &Latency| latency.summary().p99 > P99_MAX;
    let is_all_taken = counts.not_offered == 0 && counts.refused.is_empty();
    let evidence = limit::Evidence {
        generator: measured.limit.as_deref(),
        busy: measured.busy,
        has_failed: !report.failures.is_empty(),
        is_throttled: counts.held_back || counts.refused.contains_key(&RATE_LIMITED),
        sends_lag: is_short(load.rate, *elapsed, counts.window_acked) && is_all_taken
            || counts.unknown + counts.rest.unanswered > 0
            || is_slow(&counts.ack_latency)
            || is_slow(&counts.recv_latency),
        others_lag: !is_all_taken
            || is_short(Some(reconnect_rate), load.warmup + load.duration, reconnects.count)
            || is_slow(&counts.reconnects)
            || counts.redials > 0
            || reads.iter().any(|(_, stats)| {
                is_slow(&stats.latency) || stats.latency.summary().count < stats.planned * 98 / 100
            }),
    };
    let (side, reason) = evidence.verdict();
    report.lines.push(format!("limit      {side}: {reason}"));
    report.add("limit", json!({ "side": side, "reason": reason, "generator_busy": measured.busy }));
    let (summary, shards) = limit::shards(before.scrape.nodes(), after.scrape.nodes(), *elapsed);
    report.lines.push(format!("shards     {summary}"));
    report.add("shards", shards);
    report
}
