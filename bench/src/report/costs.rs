//! Resource cost of a run: server CPU, memory and disk, and the generator's CPU, which should be
//! lower.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Unit, format_number, thousands_f};
use crate::{
    args::CommonArgs,
    stats::{process::Usage, scrape::Counters},
};

pub(crate) struct Costs {
    /// A line for each process of the server, and one for its disk.
    pub(crate) server: Vec<String>,
    pub(crate) generator: String,
    pub(crate) processes: Value,
    pub(crate) disk: Value,
    pub(crate) own: Value,
}

/// Computes the costs between two usage snapshots.
pub(crate) fn costs(
    common: &CommonArgs,
    unit: &Unit,
    elapsed: Duration,
    before: &Usage,
    after: &Usage,
) -> Costs {
    let mut server = Vec::new();
    let mut processes = Vec::new();
    for (index, pid) in common.pid.iter().enumerate() {
        let (line, json) = process(*pid, index, unit, elapsed, before, after);
        server.push(line);
        processes.push(json);
    }
    let (line, disk) = disk(unit, elapsed, before, after);
    server.extend(line);
    let (generator, own) = generator(unit, elapsed, before, after);
    Costs { server, generator, processes: processes.into(), disk, own }
}

fn process(
    pid: u32,
    index: usize,
    unit: &Unit,
    elapsed: Duration,
    before: &Usage,
    after: &Usage,
) -> (String, Value) {
    let at = |usage: &Usage| usage.cpu.get(index).copied().flatten();
    let resident = after.resident.get(index).copied().flatten();
    let (Some(first), Some(last)) = (at(before), at(after)) else {
        return (format!("cpu        pid {pid}: not measured"), json!({ "pid": pid }));
    };
    let used = last.saturating_sub(first);
    let cores = used.as_secs_f64() / elapsed.as_secs_f64().max(1e-9);
    let per = micros_per(used, unit.count);
    let line = format!(
        "cpu        pid {pid}: {per:.2} µs per {}, {cores:.2} cores; {:.1} MB resident",
        unit.name,
        resident.unwrap_or(0) as f64 / 1e6
    );
    let json = json!({
        "pid": pid,
        "cpu_us_per_unit": per,
        "cpu_s": used.as_secs_f64(),
        "cores": cores,
        "resident": resident,
    });
    (line, json)
}

/// The server's written bytes and fsyncs, where available.
fn disk(unit: &Unit, elapsed: Duration, before: &Usage, after: &Usage) -> (Option<String>, Value) {
    let [first, last] =
        [before, after].map(|usage| usage.scrape.nodes().first().cloned().unwrap_or_default());
    let since = |first: Option<u64>, last: Option<u64>| Some(last?.saturating_sub(first?));
    // Prefer the kernel's count: it covers all writes and needs no server metrics.
    let written = since(before.written(), after.written()).or(since(first.written, last.written));
    let fsyncs = since(first.fsyncs, last.fsyncs);
    let per = |n: u64| n as f64 / unit.count.max(1) as f64;
    let seconds = elapsed.as_secs_f64().max(1e-9);
    let text = [
        written.map(|n| {
            let rate = n as f64 / 1e6 / seconds;
            format!("{} B written per {}, {rate:.1} MB/s", thousands_f(per(n)), unit.name)
        }),
        fsyncs.map(|n| {
            format!(
                "{:.3} fsyncs per {}, {}/s",
                per(n),
                unit.name,
                format_number(n as f64 / seconds)
            )
        }),
    ];
    let text: Vec<_> = text.into_iter().flatten().collect();
    let line = (!text.is_empty()).then(|| format!("disk       {}", text.join("; ")));
    let json = json!({
        "written_per_unit": written.map(per),
        "written": written,
        "fsyncs_per_unit": fsyncs.map(per),
        "fsyncs": fsyncs,
    });
    (line, json)
}

/// Link frames, turns and allocations per unit, summed over the nodes that `--metrics` names.
pub(super) fn work(unit: &Unit, before: &Usage, after: &Usage) -> (Option<String>, Value) {
    let per_unit = |counter: fn(&Counters) -> Option<u64>| {
        let nodes = before.scrape.nodes().iter().zip(after.scrape.nodes());
        let increases = nodes.map(|(first, last)| counter(last)?.checked_sub(counter(first)?));
        Some(increases.reduce(|a, b| Some(a? + b?))?? as f64 / unit.count.max(1) as f64)
    };
    let counts = [
        ("link_frames", per_unit(|node| node.link_frames)),
        ("turns", per_unit(|node| node.turns)),
        ("allocations", per_unit(|node| node.allocations)),
    ];
    let text = counts
        .iter()
        .filter_map(|(name, n)| Some(format!("{:.1} {}", (*n)?, name.replace('_', " "))));
    let text: Vec<_> = text.collect();
    let line =
        (!text.is_empty()).then(|| format!("work       {} per {}", text.join(", "), unit.name));
    (line, counts.into_iter().map(|(name, n)| (format!("{name}_per_unit"), n)).collect())
}

fn generator(unit: &Unit, elapsed: Duration, before: &Usage, after: &Usage) -> (String, Value) {
    let own = after.own.saturating_sub(before.own);
    let cores = own.as_secs_f64() / elapsed.as_secs_f64().max(1e-9);
    let per = micros_per(own, unit.count);
    let of_server = share(own, before, after);
    let comparison = of_server.map(|share| format!(", {:.0} % of the server's", 100.0 * share));
    let comparison = comparison.unwrap_or_default();
    let line = format!("generator  {per:.2} µs per {}, {cores:.2} cores{comparison}", unit.name);
    (line, json!({ "cpu_us_per_unit": per, "cores": cores, "of_server": of_server }))
}

/// The generator's CPU time as a fraction of that of all server processes.
pub(super) fn share(own: Duration, before: &Usage, after: &Usage) -> Option<f64> {
    let all = |usage: &Usage| usage.cpu.iter().copied().sum::<Option<Duration>>();
    let server = all(after)?.saturating_sub(all(before)?);
    (!server.is_zero()).then(|| own.as_secs_f64() / server.as_secs_f64())
}

pub(super) fn micros_per(time: Duration, count: u64) -> f64 {
    time.as_secs_f64() * 1e6 / (count.max(1)) as f64
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::stats::scrape::Scrape;

    fn usage(cpu_ms: [u64; 2], written: u64, own_ms: u64) -> Usage {
        Usage {
            cpu: cpu_ms.map(|ms| Some(Duration::from_millis(ms))).to_vec(),
            written: vec![Some(written), Some(0)],
            own: Duration::from_millis(own_ms),
            ..Usage::default()
        }
    }

    #[test]
    fn work_is_summed_only_if_every_node_reports_it() {
        let usage = |nodes: [(u64, Option<u64>); 2]| {
            let node = |(turns, allocations)| Counters {
                turns: Some(turns),
                allocations,
                ..Counters::default()
            };
            Usage { scrape: Scrape::completed(nodes.map(node).to_vec()), ..Usage::default() }
        };
        let (before, after) =
            (usage([(5, Some(1)), (0, Some(1))]), usage([(25, Some(9)), (15, None)]));
        let unit = Unit { name: "send", count: 10 };
        let (line, json) = work(&unit, &before, &after);
        assert_eq!(line.unwrap(), "work       3.5 turns per send");
        assert_eq!(json.get("turns_per_unit").unwrap(), 3.5);
        assert_eq!(work(&unit, &Usage::default(), &Usage::default()).0, None);
    }

    #[test]
    fn generator_cost_is_relative_to_all_server_processes() {
        let (before, after) = (usage([10, 0], 1_000, 5), usage([110, 300], 41_000, 105));
        let unit = Unit { name: "send", count: 1_000 };
        let (line, json) = generator(&unit, Duration::from_secs(2), &before, &after);
        assert_eq!(line, "generator  100.00 µs per send, 0.05 cores, 25 % of the server's");
        assert_eq!(json.get("of_server").unwrap(), 0.25);
        let (line, json) = disk(&unit, Duration::from_secs(2), &before, &after);
        assert_eq!(line.unwrap(), "disk       40 B written per send, 0.0 MB/s");
        assert_eq!(
            (json.get("written").unwrap(), json.get("fsyncs").unwrap()),
            (&json!(40_000), &Value::Null)
        );
        let nothing = Usage::default();
        assert_eq!(disk(&unit, Duration::from_secs(2), &nothing, &nothing).0, None);
        assert_eq!(share(Duration::ZERO, &nothing, &nothing), None);
    }
}
