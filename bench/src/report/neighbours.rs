//! The report of the `neighbours` workload.

use std::time::Duration;

use serde_json::{Value, json};

use super::{
    Costs, Report, Unit, check, check_json, connect_json, connected, costs, table, thousands,
    verdict,
};
use crate::args::NeighboursArgs;
use crate::client::Tally;
use crate::counts::Counts;
use crate::engine::Dialled;
use crate::latency::{Latency, Summary};
use crate::process::Usage;

/// The results of the measured clients.
pub(crate) struct Calm {
    pub(crate) dialled: Dialled,
    pub(crate) tally: Tally,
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
    Group { counts: Box<Counts>, tally: Tally },
    /// HTTP API requests.
    Calls(Called),
}

/// Statistics of scheduled HTTP API requests.
pub(crate) struct Called {
    /// From the scheduled time, for successful requests.
    pub(crate) latency: Latency,
    /// Scheduled requests, including those skipped because no connection became free in time.
    pub(crate) planned: u64,
    /// Requests that were rejected or got no response.
    pub(crate) failed: u64,
    pub(crate) why: Option<String>,
    /// Total size of the response bodies.
    pub(crate) bytes: u64,
    /// Users or messages in the responses.
    pub(crate) items: u64,
}

impl Called {
    pub(crate) fn new() -> anyhow::Result<Called> {
        let latency = Latency::new()?;
        Ok(Called { latency, planned: 0, failed: 0, why: None, bytes: 0, items: 0 })
    }

    /// Merges the statistics of another connection.
    pub(crate) fn merge(&mut self, other: Called) -> anyhow::Result<()> {
        self.latency.merge(&other.latency)?;
        self.planned += other.planned;
        self.failed += other.failed;
        self.why = self.why.take().or(other.why);
        self.bytes += other.bytes;
        self.items += other.items;
        Ok(())
    }
}

pub(crate) fn neighbours(
    titles: [String; 2],
    settings: Value,
    args: &NeighboursArgs,
    calm: &Calm,
    neighbour: &Neighbour,
) -> anyhow::Result<Report> {
    let Calm { dialled, tally, quiet, disturbed } = calm;
    let mut lines = Vec::from(titles);
    lines.push(connected(dialled));
    let (alone, beside) =
        (quiet.counts.ack_latency.summary(), disturbed.counts.ack_latency.summary());
    lines.extend(table(&[("quiet", alone), ("disturbed", beside)]));
    let ratios = ratios(&alone, &beside);
    let columns: String = ratios.iter().map(|ratio| format!("{ratio:>10.2}")).collect();
    lines.push(format!("  ratio   {columns}"));
    let fared = Fared::new(args, neighbour);
    let late = disturbed.counts.lateness.summary();
    let rows: Vec<_> = fared.rows.into_iter().chain([("sent late", late)]).collect();
    lines.extend(table(&rows).into_iter().skip(1));
    lines.push(fared.line);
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
        own_cores(quiet),
        own_cores(disturbed)
    ));
    let mut failures = verdict(&all, tally, args.pairs.promises);
    if disturbed.counts.acked == 0 {
        failures.push("no send was acknowledged in the disturbed phase".to_owned());
    }
    failures.extend(fared.failures);
    let [p50, p90, p99, p999, max] = ratios;
    let json = json!({
        "settings": settings,
        "connect": connect_json(dialled),
        "quiet": quiet_json,
        "disturbed": disturbed_json,
        "ratio": { "p50": p50, "p90": p90, "p99": p99, "p999": p999, "max": max },
        "disturbance": fared.json,
        "check": check_json(&all, tally),
    });
    Ok(Report { lines, json, failures })
}

/// The ratio of disturbed to quiet latency for each percentile.
fn ratios(quiet: &Summary, disturbed: &Summary) -> [f64; 5] {
    let figures = |s: &Summary| [s.p50, s.p90, s.p99, s.p999, s.max];
    let mut ratios = figures(disturbed).map(|ns| ns as f64);
    for (ratio, ns) in ratios.iter_mut().zip(figures(quiet)) {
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

fn own_cores(phase: &Phase) -> f64 {
    let own = phase.after.own.saturating_sub(phase.before.own);
    own.as_secs_f64() / phase.elapsed.as_secs_f64().max(1e-9)
}

/// The report section on the disturbance itself.
struct Fared {
    rows: Vec<(&'static str, Summary)>,
    line: String,
    json: Value,
    failures: Vec<String>,
}

impl Fared {
    fn new(args: &NeighboursArgs, neighbour: &Neighbour) -> Fared {
        match neighbour {
            Neighbour::Group { counts, tally } => Fared::group(args, counts, tally),
            Neighbour::Calls(called) => Fared::calls(args.disturbance.name(), called),
        }
    }

    fn group(args: &NeighboursArgs, counts: &Counts, tally: &Tally) -> Fared {
        let [ack, recv, last] =
            [&counts.ack_latency, &counts.recv_latency, &counts.last_latency].map(Latency::summary);
        let [line, _] = check("group", counts, tally);
        let failures = verdict(counts, tally, args.pairs.promises);
        Fared {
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

    fn calls(name: &str, called: &Called) -> Fared {
        let Called { latency, planned, failed, why, bytes, items } = called;
        let answer = latency.summary();
        let each = |n: u64| thousands(n / answer.count.max(1));
        let because = why.as_ref().map(|why| format!(" (the first: {why})")).unwrap_or_default();
        let late = planned - answer.count - failed;
        let found = if *items == 0 { String::new() } else { format!(", {} found", each(*items)) };
        let line = format!(
            "{name:<11}{} of {planned} requests succeeded, {failed} failed{because}, {late} not offered; \
             {} B{found} each",
            answer.count,
            each(*bytes),
        );
        let failures = match answer.count {
            0 => vec![format!("{name}: no request succeeded{because}")],
            _ => Vec::new(),
        };
        let json = json!({
            "answer": answer.json(),
            "planned": planned,
            "failed": failed,
            "why": why,
            "bytes": bytes,
            "items": items,
        });
        Fared { rows: vec![("response", answer)], line, json, failures }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn ratios_are_of_the_same_figure_and_need_no_quiet_one() {
        let quiet = Summary { count: 9, p50: 100, p90: 200, p99: 400, p999: 500, max: 0 };
        let disturbed = Summary { count: 1, p50: 150, p90: 200, p99: 100, p999: 1_000, max: 7 };
        assert_eq!(ratios(&quiet, &disturbed), [1.5, 1.0, 0.25, 2.0, 7.0]);
    }

    #[test]
    fn calls_fail_a_run_only_when_none_was_answered() {
        let mut called = Called::new().unwrap();
        (called.planned, called.failed, called.why) = (3, 3, Some("busy".to_owned()));
        let fared = Fared::calls("status", &called);
        assert_eq!(fared.failures, ["status: no request succeeded (the first: busy)"]);
        (called.planned, called.bytes, called.items) = (6, 6_000, 40);
        called.latency.record(1);
        called.latency.record(1);
        let fared = Fared::calls("status", &called);
        assert!(fared.failures.is_empty());
        let line = "2 of 6 requests succeeded, 3 failed (the first: busy), 1 not offered; \
                    3,000 B, 20 found each";
        assert_eq!(fared.line, format!("status     {line}"));
    }
}
