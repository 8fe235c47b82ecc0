//! A generic report for latency-oriented workloads: summary, latencies and costs.

use std::time::Duration;

use serde_json::{Map, Value};

use super::{Costs, Report, Unit, costs, table};
use crate::{
    args::CommonArgs,
    stats::{latency::Summary, process::Usage},
};

/// The input of such a report.
pub(crate) struct Timed {
    /// Title and result lines.
    pub(crate) lines: Vec<String>,
    /// Keyed by the name used in the table and in JSON.
    pub(crate) latencies: Vec<(&'static str, Summary)>,
    pub(crate) unit: Unit,
    /// Time between `before` and `after`.
    pub(crate) elapsed: Duration,
    pub(crate) before: Usage,
    pub(crate) after: Usage,
    /// Additional JSON fields, including the settings.
    pub(crate) json: Value,
    pub(crate) failures: Vec<String>,
}

pub(crate) fn timed(common: &CommonArgs, timed: Timed) -> Report {
    let Timed { mut lines, latencies, unit, elapsed, before, after, json, failures } = timed;
    if !latencies.is_empty() {
        lines.extend(table(&latencies));
    }
    let Costs { server, generator, processes, disk, own } =
        costs(common, &unit, elapsed, &before, &after);
    lines.extend(server);
    lines.push(generator);
    let mut all: Map<String, Value> =
        latencies.iter().map(|(name, summary)| (name.to_lowercase(), summary.json())).collect();
    all.insert("unit".to_owned(), unit.name.into());
    all.insert("processes".to_owned(), processes);
    all.insert("disk".to_owned(), disk);
    all.insert("generator".to_owned(), own);
    if let Value::Object(more) = json {
        all.extend(more);
    }
    Report { lines, json: all.into(), failures }
}
