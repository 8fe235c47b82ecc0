//! The report of the `manager` workload.

use serde_json::{Map, Value, json};

use super::{
    Phase, Report, check, check_json, connect_json, connected, table, thousands_f, verdict,
};
use crate::{
    args::ManagerArgs,
    client::ClientStats,
    engine::DialStats,
    stats::{counts::Counts, latency::Latency},
};

/// Phases that share one send rate.
pub(crate) struct LoadLevel {
    pub(crate) name: &'static str,
    /// The phase without manager requests.
    pub(crate) baseline: Phase,
    /// The phases with manager requests, by name.
    pub(crate) visits: Vec<(&'static str, Visit)>,
}

/// A phase with manager requests.
pub(crate) struct Visit {
    pub(crate) sends: Phase,
    pub(crate) times: RequestTimes,
}

/// Latencies of a repeated sequence of requests.
pub(crate) struct RequestTimes {
    /// From the scheduled time to the last response.
    pub(crate) all: Latency,
    /// Per request.
    pub(crate) each: Vec<(&'static str, Latency)>,
}

pub(crate) fn manager(
    titles: [String; 2],
    settings: Value,
    args: &ManagerArgs,
    dialled: &DialStats,
    tally: &ClientStats,
    loads: &[LoadLevel],
) -> anyhow::Result<Report> {
    let mut lines = Vec::from(titles);
    lines.push(connected(dialled));
    let mut json = Map::new();
    let mut all = Counts::new()?;
    for load in loads {
        lines.extend(load.lines(args));
        json.insert(load.name.to_owned(), load.json(args));
        for phase in load.phases() {
            all.merge(&phase.counts)?;
        }
    }
    lines.extend(check("check", &all, tally));
    json.insert("settings".to_owned(), settings);
    json.insert("connect".to_owned(), connect_json(dialled));
    json.insert("check".to_owned(), check_json(&all, tally));
    let failures = verdict(&all, tally, args.pairs.guarantees);
    Ok(Report { lines, json: json.into(), failures })
}

impl LoadLevel {
    fn phases(&self) -> impl Iterator<Item = &Phase> {
        std::iter::once(&self.baseline).chain(self.visits.iter().map(|(_, visit)| &visit.sends))
    }

    fn lines(&self, args: &ManagerArgs) -> Vec<String> {
        let acked = self.baseline.counts.window_acked as f64 / self.baseline.elapsed.as_secs_f64();
        let mut lines = vec![format!("{:<11}{} sends/s", self.name, thousands_f(acked))];
        let mut rows = Vec::new();
        for (name, Visit { times, .. }) in &self.visits {
            rows.push((*name, times.all.summary()));
            // A single request needs no breakdown.
            let each = times.each.iter().filter(|_| times.each.len() > 1);
            rows.extend(each.map(|(name, latency)| (*name, latency.summary())));
        }
        let acks = self.baseline.counts.ack_latency.summary();
        rows.extend((acks.count > 0).then_some(("SENDACK", acks)));
        lines.extend(table(&rows));
        for (index, pid) in args.common.pid.iter().enumerate() {
            let Some(cores) = cores(&self.baseline, index) else {
                lines.push(format!("cpu        pid {pid}: not measured"));
                continue;
            };
            let costs = self.visits.iter().filter_map(|(name, visit)| {
                Some(format!(", {:.2} ms per {name}", self.cost_ms(visit, index)?))
            });
            let costs: String = costs.collect();
            lines.push(format!("cpu        pid {pid}: {cores:.3} cores at baseline{costs}"));
        }
        lines
    }

    fn json(&self, args: &ManagerArgs) -> Value {
        let indexes = || 0..args.common.pid.len();
        let visits = self.visits.iter().map(|(name, visit)| {
            let each = visit.times.each.iter();
            let each = each.map(|(name, latency)| ((*name).to_owned(), latency.summary().json()));
            let costs: Vec<_> = indexes().map(|index| self.cost_ms(visit, index)).collect();
            let all = visit.times.all.summary().json();
            let each: Map<_, _> = each.collect();
            ((*name).to_owned(), json!({ "all": all, "each": each, "cpu_ms": costs }))
        });
        let cores: Vec<_> = indexes().map(|index| cores(&self.baseline, index)).collect();
        json!({
            "sendack": self.baseline.counts.ack_latency.summary().json(),
            "cores": cores,
            "visits": visits.collect::<Map<_, _>>(),
        })
    }

    /// A process's CPU time per visit, above the baseline.
    fn cost_ms(&self, visit: &Visit, index: usize) -> Option<f64> {
        let more = cores(&visit.sends, index)? - cores(&self.baseline, index)?;
        let count = visit.times.all.summary().count.max(1) as f64;
        Some(more * visit.sends.elapsed.as_secs_f64() * 1e3 / count)
    }
}

/// CPU cores used by a process.
fn cores(phase: &Phase, index: usize) -> Option<f64> {
    let [before, after] =
        [&phase.before, &phase.after].map(|usage| usage.cpu.get(index).copied().flatten());
    Some(after?.saturating_sub(before?).as_secs_f64() / phase.elapsed.as_secs_f64())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::time::Duration;

    use super::*;
    use crate::stats::process::Usage;

    /// A two-second phase with the given CPU time.
    fn phase(cpu_ms: u64) -> Phase {
        let usage = |ms| Usage { cpu: vec![Some(Duration::from_millis(ms))], ..Usage::default() };
        let counts = Counts::new().unwrap();
        Phase {
            counts,
            elapsed: Duration::from_secs(2),
            before: usage(50),
            after: usage(50 + cpu_ms),
        }
    }

    #[test]
    fn visit_cost_excludes_baseline() {
        let mut all = Latency::new().unwrap();
        (0..4).for_each(|_| all.record(1));
        let visit = Visit { sends: phase(110), times: RequestTimes { all, each: Vec::new() } };
        let load = LoadLevel { name: "idle", baseline: phase(100), visits: Vec::new() };
        assert!((load.cost_ms(&visit, 0).unwrap() - 2.5).abs() < 1e-9);
        assert_eq!(load.cost_ms(&visit, 1), None);
    }
}
