//! The report of the `neighbours` workload.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Costs, Report, Unit, check, check_json, connect_json, connected, costs, table, thousands,
    verdict,
};
use crate::{
    args::NeighboursArgs,
    client::ClientStats,
    engine::{DialStats, http_load::Response, nanos},
    stats::{
        counts::Counts,
        latency::{Latency, Summary},
        process::Usage,
    },
};

/// The results of the measured clients.
pub(crate) struct ClientMeasurement {
    pub(crate) dialled: DialStats,
    pub(crate) tally: ClientStats,
    pub(crate) quiet: Phase,
    pub(crate) disturbed: Phase,
}

/// The measurements of one phase.
pub(crate) struct Phase {
    pub(crate) counts: Counts,
    /// Time between `before` and `after`.
    pub(crate) elapsed: Duration,
    pub(crate) before: Usage,
    pub(crate) after: Usage,
}

/// The noisy neighbour's own results.
pub(crate) enum Neighbour {
    /// Messages to a group.
    Group { counts: Box<Counts>, tally: ClientStats },
    /// HTTP API requests.
    Requests(RequestStats),
}

/// Statistics of scheduled HTTP API requests.
#[derive(Serialize, Deserialize)]
pub(crate) struct RequestStats {
    /// From the scheduled time, for successful requests.
    pub(crate) latency: Latency,
    /// Scheduled requests, including those skipped because no connection became free in time.
    pub(crate) planned: u64,
    /// Requests that were rejected or got no response.
    pub(crate) failed: u64,
    pub(crate) first_error: Option<String>,
    /// Total size of the response bodies.
    pub(crate) bytes: u64,
    /// Users or messages in the responses.
    pub(crate) items: u64,
}

impl RequestStats {
    pub(crate) fn new() -> anyhow::Result<RequestStats> {
        let latency = Latency::new()?;
        Ok(RequestStats { latency, planned: 0, failed: 0, first_error: None, bytes: 0, items: 0 })
    }

    /// Records the result of a request that was due `due` ns after `clock`.
    pub(crate) fn record(&mut self, result: anyhow::Result<Response>, clock: Instant, due: u64) {
        match result {
            Ok(response) => {
                let came = nanos(response.received_at.saturating_duration_since(clock));
                self.latency.record(came.saturating_sub(due));
                self.bytes += u64::try_from(response.bytes).unwrap_or(0);
                self.items += u64::try_from(response.items).unwrap_or(0);
            }
            Err(error) => {
                self.failed += 1;
                self.first_error.get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }

    /// Merges the statistics of another connection.
    pub(crate) fn merge(&mut self, other: RequestStats) -> anyhow::Result<()> {
        self.latency.merge(&other.latency)?;
        self.planned += other.planned;
        self.failed += other.failed;
        self.first_error = self.first_error.take().or(other.first_error);
        self.bytes += other.bytes;
        self.items += other.items;
        Ok(())
    }
}

pub(crate) fn neighbours(
    titles: [String; 2],
    settings: Value,
    args: &NeighboursArgs,
    calm: &ClientMeasurement,
    neighbour: &Neighbour,
) -> anyhow::Result<Report> {
    let ClientMeasurement { dialled, tally, quiet, disturbed } = calm;
    let mut lines = Vec::from(titles);
    lines.push(connected(dialled));
    let (baseline, noisy) =
        (quiet.counts.ack_latency.summary(), disturbed.counts.ack_latency.summary());
    lines.extend(table(&[("quiet", baseline), ("disturbed", noisy)]));
    let ratios = ratios(&baseline, &noisy);
    let columns: String = ratios.iter().map(|ratio| format!("{ratio:>10.2}")).collect();
    lines.push(format!("  ratio   {columns}"));
    let summary = DisturbanceReport::new(args, neighbour);
    let late = disturbed.counts.lateness.summary();
    let rows: Vec<_> = summary.rows.into_iter().chain([("sent late", late)]).collect();
    lines.extend(table(&rows).into_iter().skip(1));
    lines.push(summary.line);
    let mut all = quiet.counts.clone();
    all.merge(&disturbed.counts)?;
    let [line, _] = check("quiet", &quiet.counts, tally);
    lines.push(line);
    let [line, _] = check("disturbed", &disturbed.counts, tally);
    lines.push(line);
    let [_, line] = check("", &all, tally);
    lines.push(line);
    let quiet_json = phase(args, "send of the quiet phase", quiet, &mut lines);
    let disturbed_json = phase(args, "send of the disturbed phase", disturbed, &mut lines);
    lines.push(format!(
        "generator  {:.2} cores in the quiet phase, {:.2} in the disturbed one",
        generator_cores(quiet),
        generator_cores(disturbed)
    ));
    let mut failures = verdict(&all, tally, args.pairs.guarantees);
    if disturbed.counts.acked == 0 {
        failures.push("no send was acknowledged in the disturbed phase".to_owned());
    }
    failures.extend(summary.failures);
    let [p50, p90, p99, p999, max] = ratios;
    let json = json!({
        "settings": settings,
        "connect": connect_json(dialled),
        "quiet": quiet_json,
        "disturbed": disturbed_json,
        "ratio": { "p50": p50, "p90": p90, "p99": p99, "p999": p999, "max": max },
        "disturbance": summary.json,
        "check": check_json(&all, tally),
    });
    Ok(Report { lines, json, failures })
}

/// The ratio of disturbed to quiet latency for each percentile.
fn ratios(quiet: &Summary, disturbed: &Summary) -> [f64; 5] {
    let percentiles = |s: &Summary| [s.p50, s.p90, s.p99, s.p999, s.max];
    let mut ratios = percentiles(disturbed).map(|ns| ns as f64);
    for (ratio, ns) in ratios.iter_mut().zip(percentiles(quiet)) {
        *ratio /= ns.max(1) as f64;
    }
    ratios
}

/// Appends a phase's server costs to `lines` and returns its JSON.
fn phase(
    args: &NeighboursArgs,
    unit: &'static str,
    phase: &Phase,
    lines: &mut Vec<String>,
) -> Value {
    let Phase { counts, elapsed, before, after } = phase;
    let unit = Unit { name: unit, count: counts.window_acked };
    let Costs { server, processes, disk, own, .. } =
        costs(&args.common, &unit, *elapsed, before, after);
    lines.extend(server);
    json!({
        "seconds": elapsed.as_secs_f64(),
        "acked": counts.window_acked,
        "refused": counts.refused.values().sum::<u64>(),
        "unknown": counts.unknown,
        "sendack": counts.ack_latency.summary().json(),
        "sent_late": counts.lateness.summary().json(),
        "processes": processes,
        "disk": disk,
        "generator": own,
    })
}

fn generator_cores(phase: &Phase) -> f64 {
    let own = phase.after.own.saturating_sub(phase.before.own);
    own.as_secs_f64() / phase.elapsed.as_secs_f64().max(1e-9)
}

/// The report section on the disturbance itself.
struct DisturbanceReport {
    rows: Vec<(&'static str, Summary)>,
    line: String,
    json: Value,
    failures: Vec<String>,
}

impl DisturbanceReport {
    fn new(args: &NeighboursArgs, neighbour: &Neighbour) -> DisturbanceReport {
        match neighbour {
            Neighbour::Group { counts, tally } => DisturbanceReport::group(args, counts, tally),
            Neighbour::Requests(stats) => {
                DisturbanceReport::requests(args.disturbance.name(), stats)
            }
        }
    }

    fn group(args: &NeighboursArgs, counts: &Counts, tally: &ClientStats) -> DisturbanceReport {
        let [ack, recv, last] =
            [&counts.ack_latency, &counts.recv_latency, &counts.last_latency].map(Latency::summary);
        let [line, _] = check("group", counts, tally);
        let failures = verdict(counts, tally, args.pairs.guarantees);
        DisturbanceReport {
            rows: vec![("group ack", ack), ("each RECV", recv), ("last RECV", last)],
            line,
            json: json!({
                "sendack": ack.json(),
                "recv": recv.json(),
                "last_recv": last.json(),
                "check": check_json(counts, tally),
            }),
            failures: failures.into_iter().map(|failure| format!("group: {failure}")).collect(),
        }
    }

    fn requests(name: &str, stats: &RequestStats) -> DisturbanceReport {
        let RequestStats { latency, planned, failed, first_error: reason, bytes, items } = stats;
        let response = latency.summary();
        let each = |n: u64| thousands(n / response.count.max(1));
        let cause =
            reason.as_ref().map(|reason| format!(" (the first: {reason})")).unwrap_or_default();
        let late = planned - response.count - failed;
        let found = if *items == 0 { String::new() } else { format!(", {} found", each(*items)) };
        let line = format!(
            "{name:<11}{} of {planned} requests succeeded, {failed} failed{cause}, {late} not offered; \
             {} B{found} each",
            response.count,
            each(*bytes),
        );
        let failures = match response.count {
            0 => vec![format!("{name}: no request succeeded{cause}")],
            _ => Vec::new(),
        };
        let json = json!({
            "answer": response.json(),
            "planned": planned,
            "failed": failed,
            "why": reason,
            "bytes": bytes,
            "items": items,
        });
        DisturbanceReport { rows: vec![("response", response)], line, json, failures }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn ratios_match_percentiles_and_tolerate_zero() {
        let quiet = Summary { count: 9, p50: 100, p90: 200, p99: 400, p999: 500, max: 0 };
        let disturbed = Summary { count: 1, p50: 150, p90: 200, p99: 100, p999: 1_000, max: 7 };
        assert_eq!(ratios(&quiet, &disturbed), [1.5, 1.0, 0.25, 2.0, 7.0]);
    }

    #[test]
    fn run_fails_only_if_all_requests_fail() {
        let mut stats = RequestStats::new().unwrap();
        (stats.planned, stats.failed, stats.first_error) = (3, 3, Some("busy".to_owned()));
        let summary = DisturbanceReport::requests("status", &stats);
        assert_eq!(summary.failures, ["status: no request succeeded (the first: busy)"]);
        (stats.planned, stats.bytes, stats.items) = (6, 6_000, 40);
        stats.latency.record(1);
        stats.latency.record(1);
        let summary = DisturbanceReport::requests("status", &stats);
        assert!(summary.failures.is_empty());
        let line = "2 of 6 requests succeeded, 3 failed (the first: busy), 1 not offered; \
                    3,000 B, 20 found each";
        assert_eq!(summary.line, format!("status     {line}"));
    }
}
