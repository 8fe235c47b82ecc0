//! Additional report sections of the `day` workload.

use serde_json::{Map, json};

use super::{Called, Report, table, thousands};
use crate::counts::Counts;

/// Adds the latencies of direct messages, group messages and reads.
pub(crate) fn day(mut report: Report, counts: &Counts, reads: &[(&'static str, Called)]) -> Report {
    let [persons, groups] = counts.kinds.each_ref().map(|latency| latency.summary());
    let kinds = [("persons", persons), ("groups", groups)];
    let mut rows: Vec<_> = kinds.into_iter().filter(|(_, summary)| summary.count > 0).collect();
    for (name, summary) in &rows {
        report.add(name, json!({ "sendack": summary.json() }));
    }
    rows.extend(reads.iter().map(|(name, called)| (*name, called.latency.summary())));
    report.lines.extend(table(&rows));
    let mut calls = Map::new();
    for (place, (name, called)) in reads.iter().enumerate() {
        let answer = called.latency.summary();
        let late = called.planned - answer.count - called.failed;
        report.lines.push(format!(
            "{:<11}{name}: {} of {} succeeded, {} failed, {late} not offered",
            if place == 0 { "reads" } else { "" },
            thousands(answer.count),
            thousands(called.planned),
            called.failed,
        ));
        if let Some(why) = &called.why {
            report.failures.push(format!("{} reads of {name} failed: {why}", called.failed));
        }
        let mut json = answer.json();
        if let Some(members) = json.as_object_mut() {
            members.insert("planned".to_owned(), called.planned.into());
            members.insert("failed".to_owned(), called.failed.into());
        }
        calls.insert((*name).to_owned(), json);
    }
    report.add("calls", calls.into());
    report
}
