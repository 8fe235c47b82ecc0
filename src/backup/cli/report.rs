//! Formats the results of `jindou backup`.

use std::io::Write;

use anyhow::Result;
use jiff::Timestamp;
use jindou_backup::{BackupInfo, Listing, Problem, PruneReport, VerifyReport, Window};
use serde::Serialize;

pub(crate) fn print_json(out: &mut dyn Write, value: &impl Serialize) -> Result<()> {
    Ok(writeln!(out, "{}", serde_json::to_string_pretty(value)?)?)
}

/// RFC 3339 with milliseconds, so that a printed time can be passed to `jindou restore --at`.
pub(crate) fn format_time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

pub(crate) fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|&(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / 2_f64.powi(shift)),
        None => format!("{bytes} B"),
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn kind(backup: &BackupInfo) -> &'static str {
    if backup.parent.is_some() { "incremental" } else { "full" }
}

pub(super) fn created(out: &mut dyn Write, backup: &BackupInfo) -> Result<()> {
    let seconds = backup.finished_ms.saturating_sub(backup.started_ms) as f64 / 1000.0;
    let [data, stored] = [backup.data_bytes, backup.stored_bytes].map(format_bytes);
    let (kind, id) = (kind(backup), &backup.id);
    Ok(writeln!(
        out,
        "created {kind} backup {id} in {seconds:.1} s: {data} of data, {stored} stored"
    )?)
}

pub(super) fn listed(out: &mut dyn Write, listing: &Listing) -> Result<()> {
    let width = listing.backups.iter().map(|backup| backup.id.len()).max().unwrap_or_default();
    let row = |[id, kind, time, data, stored]: [&str; 5]| {
        format!("{id:<width$}  {kind:<11}  {time:<24}  {data:>10}  {stored:>10}")
    };
    match listing.backups.is_empty() {
        true => writeln!(out, "no complete backups")?,
        false => writeln!(out, "{}", row(["ID", "TYPE", "FINISHED", "DATA", "STORED"]))?,
    }
    for backup in &listing.backups {
        let [data, stored] = [backup.data_bytes, backup.stored_bytes].map(format_bytes);
        let (id, time) = (backup.id.escape_debug().to_string(), format_time(backup.finished_ms));
        writeln!(out, "{}", row([&id, kind(backup), &time, &data, &stored]))?;
    }
    findings(out, &listing.windows, &listing.problems, &listing.unrestorable)
}

pub(super) fn verified(out: &mut dyn Write, report: &VerifyReport) -> Result<()> {
    findings(out, &report.windows, &report.problems, &report.unrestorable)?;
    let (backups, objects) = (count(report.backups, "backup"), count(report.objects, "object"));
    let (size, problems) =
        (format_bytes(report.bytes), count(report.problems.len() as u64, "problem"));
    Ok(writeln!(out, "checked {backups} ({objects}, {size}): {problems}")?)
}

pub(super) fn pruned(out: &mut dyn Write, report: &PruneReport, dry_run: bool) -> Result<()> {
    let verb = if dry_run { "would delete" } else { "deleted" };
    for id in &report.removed {
        writeln!(out, "{verb} backup {}", id.escape_debug())?;
    }
    if report.retained > 0 {
        let retained = count(report.retained, "object");
        writeln!(out, "the destination's retention policy still protects at least {retained}")?;
    }
    let (objects, kept) =
        (count(report.objects, "object"), count(report.kept.len() as u64, "backup"));
    Ok(writeln!(out, "{verb} {objects} ({}), keeping {kept}", format_bytes(report.bytes))?)
}

fn findings(
    out: &mut dyn Write,
    windows: &[Window],
    problems: &[Problem],
    unrestorable: &[String],
) -> Result<()> {
    for window in windows.iter().filter(|window| window.from_ms < window.to_ms) {
        let [from, to] = [window.from_ms, window.to_ms].map(format_time);
        writeln!(out, "restorable from {from} to {to}")?;
    }
    for problem in problems {
        writeln!(out, "{}: {}", problem.object.escape_debug(), problem.reason)?;
    }
    for id in unrestorable {
        writeln!(out, "backup {} cannot be restored", id.escape_debug())?;
    }
    Ok(())
}
