//! Builds the text and JSON reports of a run.

pub(crate) mod compare;
mod costs;
mod day;
pub(crate) mod environment;
pub(crate) mod html;
mod limit;
mod manager;
pub(crate) mod metrics;
mod neighbours;
pub(crate) mod progress;
mod timed;

use std::{
    fmt::{self, Display},
    time::Duration,
};

pub(crate) use jindou_bench_common::{thousands, thousands_f};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    args::{CommonArgs, Guarantees, Load},
    client::ClientStats,
    distributed::Generator,
    engine::{DialStats, add},
    stats::{
        counts::Counts,
        latency::{Latency, Summary},
        process::Usage,
    },
    verify::history::HistoryCheck,
};

use costs::{Costs, costs, micros_per, share, work};
pub(crate) use day::day;
pub(crate) use manager::{LoadLevel, RequestTimes, Visit, manager};
pub(crate) use neighbours::{ClientMeasurement, Neighbour, Phase, RequestStats, neighbours};
pub(crate) use timed::{Timed, timed};

/// A generator thread is saturated above this fraction of a core.
const BUSY_MAX: f64 = 0.9;

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) lines: Vec<String>,
    pub(crate) json: Value,
    /// Violated guarantees. Empty if the run passed.
    pub(crate) failures: Vec<String>,
}

impl Report {
    /// Adds a top-level JSON field.
    pub(crate) fn add(&mut self, name: &str, value: Value) {
        if let Some(members) = self.json.as_object_mut() {
            members.insert(name.to_owned(), value);
        }
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        for failure in &self.failures {
            writeln!(f, "FAILED     {failure}")?;
        }
        Ok(())
    }
}

/// The measurements of a messaging workload.
#[derive(Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) counts: Counts,
    pub(crate) tally: ClientStats,
    pub(crate) dialled: DialStats,
    /// Time between `before` and `after`.
    pub(crate) elapsed: Duration,
    pub(crate) before: Usage,
    pub(crate) after: Usage,
    pub(crate) proof: HistoryCheck,
    /// One entry per agent in a distributed run.
    pub(crate) generators: Vec<Generator>,
    /// The reason a generator thread may be the bottleneck.
    pub(crate) limit: Option<String>,
    /// The fraction of the time that the busiest thread ran or waited for a CPU.
    pub(crate) busy: f64,
}

impl Measurement {
    /// CPU cores used by the generators.
    pub(crate) fn generator_cores(&self) -> f64 {
        let own = self.after.own.saturating_sub(self.before.own);
        own.as_secs_f64() / self.elapsed.as_secs_f64().max(1e-9)
    }

    /// Merges the concurrent measurement of another part, except for resource usage.
    pub(crate) fn merge(&mut self, other: Measurement) -> anyhow::Result<()> {
        self.counts.merge(&other.counts)?;
        self.tally = add(self.tally, other.tally);
        self.elapsed = self.elapsed.max(other.elapsed);
        self.dialled = merge_dial_stats(&[self.dialled.clone(), other.dialled])?;
        self.proof.merge(other.proof);
        self.limit = self.limit.take().or(other.limit);
        self.busy = self.busy.max(other.busy);
        Ok(())
    }
}

/// The unit of work by which costs are divided.
pub(crate) struct Unit {
    pub(crate) name: &'static str,
    /// Units completed within the window.
    pub(crate) count: u64,
}

pub(crate) fn messaging(
    title: String,
    settings: Value,
    common: &CommonArgs,
    load: &Load,
    unit: &Unit,
    measured: &Measurement,
) -> Report {
    let Measurement { counts, tally, dialled, elapsed, before, after, proof, generators, .. } =
        measured;
    let mut lines = vec![title, connected(dialled)];
    let per_second = |n: u64| n as f64 / elapsed.as_secs_f64().max(1e-9);
    lines.push(format!(
        "acked      {} in {:.1} s = {}/s",
        thousands(counts.window_acked),
        elapsed.as_secs_f64(),
        thousands_f(per_second(counts.window_acked))
    ));
    let rate = load.rate.filter(|_| load.messages.is_none());
    lines.extend(shortfall_warning(rate, *elapsed, counts.window_acked));
    lines.push(format!(
        "delivered  {} = {}/s",
        thousands(counts.window_delivered),
        thousands_f(per_second(counts.window_delivered))
    ));
    let (acks, recvs) = (counts.ack_latency.summary(), counts.recv_latency.summary());
    let late = counts.lateness.summary();
    let mut rows = vec![("SENDACK", acks), ("RECV", recvs)];
    let rejections = counts.rejection_latency.summary();
    rows.extend((rejections.count > 0).then_some(("rejected", rejections)));
    rows.extend(load.rate.map(|_| ("send lag", late)));
    lines.extend(table(&rows));
    let Costs { server, generator, processes, disk, own: mut own_json } =
        costs(common, unit, *elapsed, before, after);
    let (work_line, work) = work(unit, before, after);
    lines.extend(server.into_iter().chain(work_line));
    lines.push(generator);
    let mut limit = measured.limit.clone();
    if !generators.is_empty() {
        // Each agent has determined whether it was saturated.
        let limits = generators.iter().filter(|own| own.limit.is_some());
        let names: Vec<_> = limits.map(|own| own.name.as_str()).collect();
        limit = (!names.is_empty())
            .then(|| format!("saturated generators may limit this result: {}", names.join(", ")));
    }
    lines.extend(
        generators.iter().map(|own| format!("           {:.2} cores on {}", own.cores, own.name)),
    );
    lines.extend(limit.as_ref().map(|limit| format!("           {limit}")));
    lines.extend(check("check", counts, tally));
    lines.push(proof.line());
    if let Some(own) = own_json.as_object_mut() {
        own.insert("late_p50_us".to_owned(), (late.p50 as f64 / 1e3).into());
        own.insert("late_p99_us".to_owned(), (late.p99 as f64 / 1e3).into());
        own.insert("is_limit".to_owned(), limit.is_some().into());
    }
    let json = json!({
        "settings": settings,
        "connect": connect_json(dialled),
        "seconds": elapsed.as_secs_f64(),
        "acked": counts.window_acked,
        "acked_per_s": per_second(counts.window_acked),
        "delivered": counts.window_delivered,
        "delivered_per_s": per_second(counts.window_delivered),
        "sendack": acks.json(),
        "recv": recvs.json(),
        "rejection": rejections.json(),
        "unit": unit.name,
        "processes": processes,
        "disk": disk,
        "work": work,
        "generator": own_json,
        "generators": generators,
        "check": check_json(counts, tally),
        "history": proof.json(),
        "series": counts.series.json(),
        "curves": {
            "sendack": counts.ack_latency.curve(),
            "recv": counts.recv_latency.curve(),
        },
    });
    let mut failures = verdict(counts, tally, load.guarantees);
    failures.extend(proof.failure(common.prove.is_some()));
    Report { lines, json, failures }
}

/// Warns if an open loop's acknowledged rate fell short of its target.
fn shortfall_warning(rate: Option<f64>, elapsed: Duration, acked: u64) -> Option<String> {
    let rate = rate?;
    let due = rate * elapsed.as_secs_f64();
    // With Poisson arrivals, the count's standard deviation is its square root.
    let is_behind = due - acked as f64 > (0.02 * due).max(4.0 * due.sqrt());
    is_behind.then(|| {
        let rate = thousands_f(rate);
        format!(
            "           below the target of {rate}/s: the remainder is queued, rejected or unsent"
        )
    })
}

/// The reason a generator thread, rather than the server, may be the bottleneck.
pub(crate) fn generator_bottleneck(cores: f64, counts: &Counts) -> Option<String> {
    if cores > BUSY_MAX {
        return Some("the generator was CPU-bound and may limit this result".to_owned());
    }
    let (late, taken) = (counts.lateness.summary().p99, counts.ack_latency.summary().p99);
    let is_late = !counts.held_back && late > 1_000_000 && late > taken / 2;
    let late = late as f64 / 1e6;
    is_late.then(|| {
        format!("sends were {late:.1} ms late (p99): the generator causes most of the latency")
    })
}

/// Summarizes message outcomes.
fn check(label: &str, counts: &Counts, tally: &ClientStats) -> [String; 2] {
    let rest = &counts.rest;
    let refused: u64 = counts.refused.values().sum();
    let first = format!(
        "{label:<11}sent {}, acked {}, delivered {}; rejected {refused}{}, outcome unknown {}, unanswered {}, \
         undelivered {}; not offered {}",
        thousands(counts.sent),
        thousands(counts.acked),
        thousands(counts.delivered),
        reasons(counts),
        counts.unknown,
        rest.unanswered,
        rest.undelivered,
        thousands(counts.not_offered),
    );
    let second = format!(
        "           duplicates {}, out of order {}, foreign {}; {} keys checked, {} wrong",
        counts.duplicates,
        counts.disordered,
        counts.foreign,
        thousands(tally.verified),
        tally.wrong
    );
    [first, second]
}

fn check_json(counts: &Counts, tally: &ClientStats) -> Value {
    let rest = &counts.rest;
    json!({
        "sent": counts.sent,
        "acked": counts.acked,
        "delivered": counts.delivered,
        "refused": counts.refused.iter().map(|(k, v)| (k.to_string(), json!(v))).collect::<serde_json::Map<_, _>>(),
        "unknown": counts.unknown,
        "not_offered": counts.not_offered,
        "unanswered": rest.unanswered,
        "undelivered": rest.undelivered,
        "phantoms": rest.phantoms,
        "duplicates": counts.duplicates,
        "stored_again": counts.stored_again,
        "doubled": counts.doubled,
        "out_of_order": counts.disordered,
        "misdelivered": counts.misdelivered,
        "foreign": counts.foreign,
        "connections_lost": counts.lost,
        "keys_checked": tally.verified,
        "keys_wrong": tally.wrong,
    })
}

/// Lists the guarantees that a messaging run violated.
fn verdict(counts: &Counts, tally: &ClientStats, promises: Guarantees) -> Vec<String> {
    let Guarantees { strict, unordered } = promises;
    let rest = &counts.rest;
    let lost = format!(
        "connections were lost; first error: {}",
        counts.lost_why.as_deref().unwrap_or("?")
    );
    let checks = [
        (rest.undelivered, "messages were acknowledged and never delivered", true),
        (rest.phantoms, "rejected messages were delivered", true),
        (counts.misdelivered, "RECVs were delivered to the wrong connection", true),
        (tally.wrong, "RECVs had a wrong key or content", true),
        (counts.lost, lost.as_str(), true),
        (u64::from(counts.acked == 0), "run without any acknowledgement", true),
        (counts.stored_again, "messages were stored more than once", true),
        (counts.doubled, "RECVs or SENDACKs were duplicated", true),
        (
            counts.duplicates - counts.doubled - counts.stored_again,
            "RECVs were retransmitted",
            strict,
        ),
        (counts.disordered, "RECVs were out of order", !unordered),
        (rest.unanswered, "SENDs received no SENDACK", strict),
    ];
    checks
        .into_iter()
        .filter(|(n, _, counts)| *n > 0 && *counts)
        .map(|(n, words, _)| format!("{} {words}", thousands(n)))
        .collect()
}

/// The measurements of the `idle` workload.
pub(crate) struct IdleMeasurement {
    pub(crate) dialled: DialStats,
    pub(crate) connections: usize,
    pub(crate) alive: usize,
    pub(crate) ponged: u64,
    pub(crate) held: Duration,
    /// Before dialling, after dialling, after holding.
    pub(crate) usage: [Usage; 3],
}

pub(crate) fn idle(
    title: String,
    settings: Value,
    common: &CommonArgs,
    idled: &IdleMeasurement,
) -> Report {
    let IdleMeasurement { dialled, connections, alive, ponged, held: partial, usage } = idled;
    let [before, up, end] = usage;
    let n = *connections as f64;
    let mut lines = vec![title, connected(dialled)];
    lines.extend(table(&[("CONNACK", dialled.latency.summary())]));
    let mut processes = Vec::new();
    for (index, pid) in common.pid.iter().enumerate() {
        let resident = |usage: &Usage| usage.resident.get(index).copied().flatten().unwrap_or(0);
        let cpu = |usage: &Usage| usage.cpu.get(index).copied().flatten().unwrap_or_default();
        let grown = |to: &Usage| (resident(to) as f64 - resident(before) as f64) / n;
        let dial_cpu = cpu(up).saturating_sub(cpu(before));
        let hold_cpu = cpu(end).saturating_sub(cpu(up));
        lines.push(format!(
            "memory     pid {pid}: {:.1} MB before, {:.1} MB connected, {:.1} MB at the end: {:+.0} B each, {:+.0} B each at the end",
            resident(before) as f64 / 1e6,
            resident(up) as f64 / 1e6,
            resident(end) as f64 / 1e6,
            grown(up),
            grown(end),
        ));
        lines.push(format!(
            "cpu        pid {pid}: {:.1} µs per connect; {:.3} cores while idle",
            micros_per(dial_cpu, u64::try_from(*connections).unwrap_or(u64::MAX)),
            hold_cpu.as_secs_f64() / partial.as_secs_f64().max(1e-9),
        ));
        processes.push(json!({
            "pid": pid,
            "resident_before": resident(before),
            "resident_connected": resident(up),
            "resident_end": resident(end),
            "bytes_per_connection": grown(up),
            "bytes_per_connection_end": grown(end),
            "cpu_us_per_connect": micros_per(dial_cpu, u64::try_from(*connections).unwrap_or(u64::MAX)),
            "idle_cores": hold_cpu.as_secs_f64() / partial.as_secs_f64().max(1e-9),
        }));
    }
    let own = up.own.saturating_sub(before.own);
    let own_cores = own.as_secs_f64() / dialled.took.as_secs_f64().max(1e-9);
    let own_per = micros_per(own, u64::try_from(*connections).unwrap_or(u64::MAX));
    let of_server = share(own, before, up);
    let comparison = of_server.map(|share| format!(", {:.0} % of the server's", 100.0 * share));
    lines.push(format!(
        "generator  {own_per:.2} µs per connect, {own_cores:.2} cores while dialling{}",
        comparison.unwrap_or_default()
    ));
    lines.push(format!(
        "check      {alive} of {connections} alive after {:.1} s, {ponged} answered the last PING",
        partial.as_secs_f64()
    ));
    let mut failures = Vec::new();
    if alive < connections {
        failures.push(format!("{} connections were lost", connections - alive));
    }
    let silent = u64::try_from(*connections).unwrap_or(u64::MAX).saturating_sub(*ponged);
    if silent > 0 {
        failures.push(format!("{silent} connections did not answer a PING"));
    }
    let json = json!({
        "settings": settings,
        "connect": connect_json(dialled),
        "connack": dialled.latency.summary().json(),
        "held_s": partial.as_secs_f64(),
        "alive": alive,
        "ponged": ponged,
        "processes": processes,
        "generator": {
            "cores_dialling": own_cores,
            "cpu_us_per_connect": own_per,
            "of_server": of_server,
        },
    });
    Report { lines, json, failures }
}

/// The measurements of the `requests` workload.
pub(crate) struct RequestsMeasurement {
    pub(crate) latency: Summary,
    /// Total size of the response bodies.
    pub(crate) bytes: u64,
    /// Time between `before` and `after`.
    pub(crate) elapsed: Duration,
    pub(crate) before: Usage,
    pub(crate) after: Usage,
}

pub(crate) fn requests(
    title: String,
    settings: Value,
    common: &CommonArgs,
    requested: &RequestsMeasurement,
) -> Report {
    let RequestsMeasurement { latency, bytes, elapsed, before, after } = requested;
    let seconds = elapsed.as_secs_f64().max(1e-9);
    let rate = latency.count as f64 / seconds;
    let response = *bytes as f64 / latency.count.max(1) as f64;
    let mut lines = vec![
        title,
        format!(
            "responses  {} in {seconds:.2} s = {}/s, {response:.0} B each",
            thousands(latency.count),
            thousands_f(rate)
        ),
    ];
    lines.extend(table(&[("response", *latency)]));
    let unit = Unit { name: "request", count: latency.count };
    let Costs { server, generator, processes, disk, own } =
        costs(common, &unit, *elapsed, before, after);
    lines.extend(server);
    lines.push(generator);
    let json = json!({
        "settings": settings,
        "answered": latency.count,
        "per_s": rate,
        "bytes_per_answer": response,
        "latency": latency.json(),
        "unit": unit.name,
        "processes": processes,
        "disk": disk,
        "generator": own,
    });
    let failures = match latency.count {
        0 => vec!["no request completed".to_owned()],
        _ => Vec::new(),
    };
    Report { lines, json, failures }
}

fn connected(dialled: &DialStats) -> String {
    let summary = dialled.latency.summary();
    format!(
        "connected  {} in {:.2} s = {}/s, {} retries",
        thousands(summary.count),
        dialled.took.as_secs_f64(),
        thousands_f(summary.count as f64 / dialled.took.as_secs_f64().max(1e-9)),
        dialled.again
    )
}

fn connect_json(dialled: &DialStats) -> Value {
    let summary = dialled.latency.summary();
    json!({
        "connections": summary.count,
        "seconds": dialled.took.as_secs_f64(),
        "per_s": summary.count as f64 / dialled.took.as_secs_f64().max(1e-9),
        "dialled_again": dialled.again,
    })
}

/// Merges the connection statistics of concurrent threads.
pub(crate) fn merge_dial_stats(parts: &[DialStats]) -> anyhow::Result<DialStats> {
    let mut all = DialStats { took: Duration::ZERO, latency: Latency::new()?, again: 0 };
    for part in parts {
        all.took = all.took.max(part.took);
        all.latency.merge(&part.latency)?;
        all.again += part.again;
    }
    Ok(all)
}

pub(crate) fn table(rows: &[(&str, Summary)]) -> Vec<String> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0).max(9);
    let mut lines = vec![format!(
        "{:<head$}{:>9}{:>10}{:>10}{:>10}{:>10}  ms",
        "latency",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "max",
        head = width + 2
    )];
    for (name, s) in rows {
        let ms = |ns: u64| match s.count {
            0 => "-".to_owned(),
            _ => format!("{:.3}", ns as f64 / 1e6),
        };
        lines.push(format!(
            "  {name:<width$} {:>8}{:>10}{:>10}{:>10}{:>10}",
            ms(s.p50),
            ms(s.p90),
            ms(s.p99),
            ms(s.p999),
            ms(s.max)
        ));
    }
    lines
}

fn reasons(counts: &Counts) -> String {
    if counts.refused.is_empty() {
        return String::new();
    }
    let list: Vec<String> =
        counts.refused.iter().map(|(reason, n)| format!("{n} with reason {reason}")).collect();
    format!(" ({})", list.join(", "))
}

/// Formats a number with a precision suited to its magnitude.
pub(crate) fn format_number(n: f64) -> String {
    match n {
        n if n < 0.0 => format!("-{}", format_number(-n)),
        n if n >= 1_000.0 => thousands_f(n),
        n if n >= 100.0 => format!("{n:.0}"),
        n if n >= 10.0 => format!("{n:.1}"),
        _ => format!("{n:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_without_samples_shows_no_latency() {
        let text = |count| table(&[("during", Summary { count, ..Summary::default() })]).concat();
        assert!(!text(0).contains("0.000") && text(1).contains("0.000"));
    }

    #[test]
    fn rate_shortfall_is_reported() {
        let text = |rate, acked| shortfall_warning(rate, Duration::from_secs(5), acked);
        assert_eq!((text(Some(1_000.0), 4_800), text(None, 0)), (None, None));
        let text = text(Some(1_000.0), 4_600).unwrap_or_default();
        assert!(text.contains("below the target of 1,000/s"), "{text}");
    }

    #[test]
    fn numbers_are_grouped() {
        assert_eq!(thousands(0), "0");
        assert_eq!(thousands(999), "999");
        assert_eq!(thousands(1_234_567), "1,234,567");
        assert_eq!(thousands_f(9_999.6), "10,000");
    }
}
