//! The result of a room workload.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::audit::{Counts, Findings};
use crate::{
    args::{CommonArgs, RoomArgs},
    client::any::ServerKind,
    report::{Report, table, thousands, thousands_f},
    stats::{latency::Latency, process::Usage},
    verify::ledger::Ack,
    workload::{
        scale::{
            failures,
            senders::{Log, Outcomes},
        },
        setup::describe_target,
    },
};

/// The resource usage of the `--pid` processes during part of a run.
pub(super) struct Phase {
    elapsed: Duration,
    before: Usage,
    after: Usage,
}

impl Phase {
    pub(super) fn measure<T>(
        common: &CommonArgs,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Self)> {
        let (before, start) = (Usage::read(common), Instant::now());
        let result = work()?;
        Ok((result, Self { elapsed: start.elapsed(), before, after: Usage::read(common) }))
    }

    /// The increase of a sum over the processes. `None` unless all of them reported it.
    fn increase(&self, values: impl Fn(&Usage) -> Vec<Option<f64>>) -> Option<f64> {
        let sum = |usage| values(usage).into_iter().reduce(|a, b| Some(a? + b?)).flatten();
        Some(sum(&self.after)? - sum(&self.before)?)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.increase(|usage| usage.cpu.iter().map(|cpu| Some((*cpu)?.as_secs_f64())).collect())
    }

    fn bytes(&self, field: fn(&Usage) -> &Vec<Option<u64>>) -> Option<f64> {
        self.increase(|usage| field(usage).iter().map(|bytes| Some((*bytes)? as f64)).collect())
    }
}

pub(super) fn build(
    args: &RoomArgs,
    log: &Log,
    findings: &Findings,
    joins: Option<&Phase>,
    load: &Phase,
) -> anyhow::Result<Report> {
    let (mut acks, mut phantoms) = (Latency::new()?, 0);
    for (index, record) in log.records.iter().enumerate() {
        phantoms += u64::from(record.ack == Some(Ack::Rejected) && findings.seen.contains(&index));
        if record.is_accepted() {
            acks.record(record.acked_at.saturating_sub(record.due));
        }
    }
    let (sends, acks, delay) =
        (Outcomes::count(&log.records), acks.summary(), findings.delay.summary());
    let Counts { skipped, out_of_order, duplicates, wrong_payloads, disconnects, offline, starved } =
        findings.counts;
    let RoomArgs { common, viewers, rate, size, .. } = args;
    let longest_pause_ms = findings.longest_pause / 1_000_000;
    let json = json!({
        "settings": settings(args),
        "unit": "delivery",
        "sends": sends,
        "delivered": delay.count,
        "check": findings.counts,
        "longest_pause_ms": longest_pause_ms,
        "sendack": acks.json(),
        "recv": delay.json(),
        "curves": { "recv": findings.delay.curve() },
    });
    let echoes = common.target.server_kind == ServerKind::Centrifugo;
    // Only a failover may skip the messages of exempt senders.
    let must_deliver = args.hosts && disconnects == 0;
    let failures = failures(&[
        (out_of_order, "deliveries were out of order"),
        (duplicates, "deliveries were duplicates"),
        (wrong_payloads, "deliveries had a wrong payload"),
        (phantoms, "rejected messages were delivered"),
        (if echoes { 0 } else { log.own_received }, "messages came back to their sender"),
        (offline, "viewers could not rejoin"),
        (starved, "viewers received nothing"),
        (if must_deliver { skipped } else { 0 }, "deliveries of hosts' messages are missing"),
        (u64::from(sends.accepted == 0), "run without any acknowledgement"),
    ]);
    let title =
        format!("room       {viewers} viewers, {rate}/s of {size} B, {}", describe_target(common));
    let mut report = Report { lines: vec![title], json, failures };
    if let Some(joins) = joins {
        add_joins(&mut report, joins, *viewers as f64);
    }
    report.lines.push(format!("sends      {sends}"));
    report.lines.push(format!(
        "delivered  {}; skipped {}, out of order {out_of_order}, duplicates {duplicates}, \
         disconnects {disconnects}, longest pause {longest_pause_ms} ms",
        thousands(delay.count),
        thousands(skipped),
    ));
    report.lines.extend(table(&[("SENDACK", acks), ("RECV", delay)]));
    if let Some(cpu) = load.cpu_seconds() {
        let per_delivery = cpu * 1e6 / delay.count.max(1) as f64;
        let cores = cpu / load.elapsed.as_secs_f64();
        let resident: u64 = load.after.resident.iter().flatten().sum();
        report.lines.push(format!(
            "server     {per_delivery:.2} µs of CPU per delivery, {cores:.2} cores, {} MB",
            resident / 1_000_000
        ));
        let server =
            json!({ "cpu_us_per_unit": per_delivery, "cores": cores, "resident": resident });
        report.add("server", server);
    }
    Ok(report)
}

fn add_joins(report: &mut Report, phase: &Phase, viewers: f64) {
    let rate = viewers / phase.elapsed.as_secs_f64();
    let per_core = phase.cpu_seconds().map(|cpu| viewers / cpu);
    let memory = phase.bytes(|usage| &usage.resident).map(|bytes| bytes / viewers);
    let written = phase.bytes(|usage| &usage.written);
    let mut line = format!("joins      {}/s", thousands_f(rate));
    if let (Some(per_core), Some(memory), Some(written)) = (per_core, memory, written) {
        let per_core = thousands_f(per_core);
        line += &format!(
            "; {per_core} per CPU second, {memory:.0} B of memory each, {written} B written"
        );
    }
    report.lines.push(line);
    let json = json!({
        "per_s": rate,
        "per_cpu_second": per_core,
        "bytes_per_viewer": memory,
        "written": written,
    });
    report.add("joins", json);
}

fn settings(args: &RoomArgs) -> Value {
    json!({
        "workload": "room",
        "target": args.common.target.to_string(),
        "rpc": args.common.rpc,
        "viewers": args.viewers,
        "senders": args.senders,
        "hosts": args.hosts,
        "rate": args.rate,
        "room_rate": args.room_rate,
        "size": args.size,
        "duration_s": args.duration.as_secs_f64(),
    })
}
