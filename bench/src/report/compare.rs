//! `jindou bench compare`: shows changes between reports that exceed run-to-run noise.

use anstream::print;
use anyhow::Context;
use serde_json::Value;

use crate::{
    args::CompareArgs,
    report::{
        html::{NamedReport, plain, render_page},
        metrics::{Change, Metric},
    },
};

/// One metric across several reports.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) label: String,
    /// Median and noise in each report.
    pub(crate) cells: Vec<String>,
    /// For each report after the first: its change from the first, and the classification.
    pub(crate) changes: Vec<(String, &'static str)>,
}

/// Reads the reports, prints the changes and optionally writes an HTML report.
pub(crate) fn compare(args: &CompareArgs) -> anyhow::Result<()> {
    let mut reports = Vec::new();
    for path in &args.reports {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let report: Value = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a --json report", path.display()))?;
        reports.push(report);
    }
    let reports: Vec<&Value> = reports.iter().collect();
    let names = args.reports.iter().map(|path| path.display().to_string());
    let names: Vec<String> = names.collect();
    let rows = compare_metrics(&reports);
    anyhow::ensure!(!rows.is_empty(), "the reports have no metric in common");
    print!("{}", text(&names, &rows, &differences(&reports)));
    if let Some(path) = &args.html {
        let shown: Vec<_> = names
            .into_iter()
            .zip(&reports)
            .map(|(name, report)| NamedReport { name, report })
            .collect();
        std::fs::write(path, render_page(&shown))
            .with_context(|| format!("write {}", path.display()))?;
    }
    let worse = rows.iter().filter(|row| row.changes.iter().any(|change| change.1 == "worse"));
    let worse: Vec<&str> = worse.map(|row| row.label.as_str()).collect();
    anyhow::ensure!(!args.strict || worse.is_empty(), "regressions: {}", worse.join(", "));
    let is_unsure = rows.iter().any(|row| row.changes.iter().any(|change| change.1 == "unknown"));
    anyhow::ensure!(
        !args.strict || !is_unsure,
        "cannot estimate noise: --strict requires reports with at least three rounds"
    );
    Ok(())
}

/// Compares the metrics present in all reports.
pub(crate) fn compare_metrics(reports: &[&Value]) -> Vec<Row> {
    let mut metrics = reports.iter().map(|report| Metric::read(report));
    let first = metrics.next().unwrap_or_default();
    let others: Vec<Vec<Metric>> = metrics.collect();
    let row = |metric: Metric| {
        let same = |others: &Vec<Metric>| others.iter().find(|o| o.name == metric.name).cloned();
        let later: Option<Vec<Metric>> = others.iter().map(same).collect();
        let later = later?;
        let changes = later.iter().map(|later| change(&metric, later)).collect();
        let cells = std::iter::once(&metric).chain(&later).map(Metric::format_median).collect();
        Some(Row { label: metric.label, cells, changes })
    };
    first.into_iter().filter_map(row).collect()
}

fn change(old: &Metric, new: &Metric) -> (String, &'static str) {
    let class = match old.change(new) {
        Change::Better => "better",
        Change::Worse => "worse",
        Change::Noise => "noise",
        Change::Unknown => "unknown",
    };
    let description = match class {
        "unknown" => "noise unknown: fewer than 3 rounds",
        "noise" => "within the noise",
        class => class,
    };
    let (before, after) = (old.spread().median, new.spread().median);
    let percent = (after - before) / before.abs() * 100.0;
    if percent.is_finite() {
        (format!("{percent:+.1} % {description}"), class)
    } else {
        (description.to_owned(), class)
    }
}

/// Settings that are not the same in all reports, with their values.
pub(crate) fn differences(reports: &[&Value]) -> Vec<(String, Vec<String>)> {
    let mut names: Vec<&String> = Vec::new();
    for report in reports {
        let settings = report.get("settings").and_then(Value::as_object);
        names.extend(settings.into_iter().flatten().map(|(name, _)| name));
    }
    names.sort();
    names.dedup();
    let values = |name: &String| {
        let value = |report: &&Value| report.get("settings")?.get(name).and_then(plain);
        reports
            .iter()
            .map(|report| value(report).unwrap_or_else(|| "–".to_owned()))
            .collect::<Vec<_>>()
    };
    let each = names.into_iter().map(|name| (name.clone(), values(name)));
    each.filter(|(_, values)| values.iter().any(|value| Some(value) != values.first())).collect()
}

fn text(names: &[String], rows: &[Row], differing: &[(String, Vec<String>)]) -> String {
    let mut text = String::new();
    for (name, values) in differing {
        text.push_str(&format!("{name}: {}\n", values.join(", ")));
    }
    let width = rows.iter().map(|row| row.label.chars().count()).max().unwrap_or(0);
    for (index, name) in names.iter().enumerate() {
        text.push_str(&format!("{}{name}\n", if index == 0 { "from " } else { "to   " }));
        for row in rows {
            let cell = row.cells.get(index).map_or("", String::as_str);
            let change = index.checked_sub(1).and_then(|index| row.changes.get(index));
            let change = change.map_or("", |change| change.0.as_str());
            let line = format!("  {:<width$}  {cell:<26} {change}", row.label);
            text.push_str(line.trim_end());
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn report(rates: [f64; 3], size: u64) -> Value {
        let round = |rate: f64| json!({ "acked_per_s": rate, "sendack": { "p99_us": 2_000 } });
        json!({ "settings": { "size": size, "seed": 1 }, "rounds": rates.map(round) })
    }

    #[test]
    fn changes_account_for_noise() {
        let (old, new) = (report([100.0, 101.0, 102.0], 1), report([120.0, 121.0, 122.0], 2));
        let rows = compare_metrics(&[&old, &new, &old]);
        let rates = Row {
            label: "acked".to_owned(),
            cells: ["101/s ±1.0 %", "121/s ±0.8 %", "101/s ±1.0 %"].map(str::to_owned).to_vec(),
            changes: vec![
                ("+19.8 % better".to_owned(), "better"),
                ("+0.0 % within the noise".to_owned(), "noise"),
            ],
        };
        assert_eq!((rows.len(), rows.first()), (2, Some(&rates)));
        let differing = differences(&[&old, &new]);
        assert_eq!(differing, [("size".to_owned(), vec!["1".to_owned(), "2".to_owned()])]);
        let names = ["a.json".to_owned(), "b.json".to_owned()];
        let description = text(&names, &compare_metrics(&[&old, &new]), &differing);
        assert!(
            description.starts_with("size: 1, 2\nfrom a.json\n  acked        101/s ±1.0 %\n"),
            "{description}"
        );
        assert!(
            description.contains(
                "to   b.json\n  acked        121/s ±0.8 %               +19.8 % better\n"
            ),
            "{description}"
        );
    }

    #[test]
    fn single_round_has_unknown_noise() {
        let old = json!({ "per_s": 1.0 });
        let rows = compare_metrics(&[&old, &json!({ "per_s": 3.0, "x": 1 })]);
        let change =
            rows.first().and_then(|row| row.changes.first()).map(|change| change.0.as_str());
        assert_eq!(change, Some("+200.0 % noise unknown: fewer than 3 rounds"));
        assert_eq!(compare_metrics(&[&old, &json!({})]), []);
    }
}
