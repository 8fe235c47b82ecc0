//! Additional report sections of the `day` workload.

use serde_json::{Map, json};

use super::{Report, RequestStats, table, thousands};
use crate::stats::counts::Counts;

/// Adds the latencies of direct messages, group messages and reads.
pub(crate) fn day(
    mut report: Report,
    counts: &Counts,
    reads: &[(&'static str, RequestStats)],
) -> Report {
    let [persons, groups] = counts.kinds.each_ref().map(|latency| latency.summary());
    let kinds = [("persons", persons), ("groups", groups)];
    let mut rows: Vec<_> = kinds.into_iter().filter(|(_, summary)| summary.count > 0).collect();
    for (name, summary) in &rows {
        report.add(name, json!({ "sendack": summary.json() }));
    }
    rows.extend(reads.iter().map(|(name, stats)| (*name, stats.latency.summary())));
    report.lines.extend(table(&rows));
    let mut calls = Map::new();
    for (index, (name, stats)) in reads.iter().enumerate() {
        let response = stats.latency.summary();
        let late = stats.planned - response.count - stats.failed;
        report.lines.push(format!(
            "{:<11}{name}: {} of {} succeeded, {} failed, {late} not offered",
            if index == 0 { "reads" } else { "" },
            thousands(response.count),
            thousands(stats.planned),
            stats.failed,
        ));
        if let Some(reason) = &stats.first_error {
            report.failures.push(format!("{} reads of {name} failed: {reason}", stats.failed));
        }
        let mut json = response.json();
        if let Some(members) = json.as_object_mut() {
            members.insert("planned".to_owned(), stats.planned.into());
            members.insert("failed".to_owned(), stats.failed.into());
        }
        calls.insert((*name).to_owned(), json);
    }
    report.add("calls", calls.into());
    report
}
