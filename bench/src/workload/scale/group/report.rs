//! The result of a group workload.

use serde_json::{Value, json};

use super::audit::{Counts, Findings};
use crate::{
    args::GroupArgs,
    report::{Report, RequestStats, table, thousands},
    stats::latency::Latency,
    verify::ledger::Ack,
    workload::{
        scale::{
            failures,
            senders::{Log, Outcomes},
        },
        setup::describe_target,
    },
};

pub(super) fn build(
    args: &GroupArgs,
    log: &Log,
    findings: &Findings,
    churn: &RequestStats,
) -> anyhow::Result<Report> {
    let (mut acks, mut fanout, mut phantoms) = (Latency::new()?, Latency::new()?, 0);
    for (index, record) in log.records.iter().enumerate() {
        let last_delivery = findings.last_delivery.get(&index);
        phantoms += u64::from(record.ack == Some(Ack::Rejected) && last_delivery.is_some());
        if record.is_accepted() {
            acks.record(record.acked_at.saturating_sub(record.due));
            if let Some(time) = last_delivery {
                fanout.record(time.saturating_sub(record.acked_at));
            }
        }
    }
    let sends = Outcomes::count(&log.records);
    let [acks, fanout, delay, reconnect, changes] =
        [&acks, &fanout, &findings.delay, &findings.reconnect, &churn.latency]
            .map(Latency::summary);
    let Counts { missing, gaps, out_of_order, misdelivered, duplicates, stored_again, disconnects } =
        findings.counts;
    let GroupArgs { common, groups, members, online, size, .. } = args;
    let mut lines = vec![
        format!(
            "group      {groups} × {members} members, {online} online, {size} B, {}",
            describe_target(common)
        ),
        format!("sends      {sends}"),
        format!(
            "           own messages received {}, disconnects {}",
            log.own_received, log.disconnects
        ),
        format!(
            "delivered  {}; missing {missing}, gaps {gaps}, out of order {out_of_order}, duplicates {duplicates}, \
             disconnects {disconnects}",
            thousands(delay.count)
        ),
    ];
    if args.churn.is_some() {
        let RequestStats { planned, failed, .. } = churn;
        lines.push(format!("churn      {} of {planned} applied, {failed} failed", changes.count));
    }
    let mut rows = vec![
        ("SENDACK", acks),
        ("RECV", delay),
        ("fan-out", fanout),
        ("reconnect", reconnect),
        ("churn", changes),
    ];
    rows.retain(|(_, summary)| summary.count > 0);
    lines.extend(table(&rows));
    let json = json!({
        "settings": settings(args),
        "sends": sends,
        "senders": { "own_received": log.own_received, "disconnects": log.disconnects },
        "delivered": delay.count,
        "phantoms": phantoms,
        "check": findings.counts,
        "sendack": acks.json(),
        "recv": delay.json(),
        "fanout": fanout.json(),
        "reconnect": reconnect.json(),
        "churn": { "planned": churn.planned, "failed": churn.failed, "latency": changes.json() },
        "curves": { "recv": findings.delay.curve() },
    });
    let failures = failures(&[
        (missing, "deliveries of accepted messages are missing"),
        (gaps, "seq gaps occurred within a connection"),
        (out_of_order, "deliveries were out of order"),
        (misdelivered, "deliveries went to another group"),
        (stored_again, "deliveries repeated a message with a new seq"),
        (phantoms, "rejected messages were delivered"),
        (log.own_received, "messages came back to their sender"),
        (disconnects.saturating_sub(reconnect.count), "members could not reconnect"),
        (u64::from(sends.accepted == 0), "run without any acknowledgement"),
    ]);
    Ok(Report { lines, json, failures })
}

fn settings(args: &GroupArgs) -> Value {
    json!({
        "workload": "group",
        "target": args.common.target.to_string(),
        "rpc": args.common.rpc,
        "groups": args.groups,
        "members": args.members,
        "online": args.online,
        "no_ack": args.no_ack,
        "senders": args.senders,
        "channel_type": args.channel_type,
        "via": args.via,
        "rate": args.rate,
        "burst": args.burst,
        "size": args.size,
        "churn": args.churn,
        "duration_s": args.duration.as_secs_f64(),
    })
}
