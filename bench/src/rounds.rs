//! Repeats a run. The spread between rounds is the noise that a significant change must exceed.

use anstream::eprintln;
use serde_json::{Value, json};

use crate::report::{
    Report, format_number,
    metrics::{self, Metric},
};

/// Runs `count` rounds and merges their reports. The detailed report is that of the median round.
pub(crate) fn rounds(
    count: usize,
    mut run: impl FnMut() -> anyhow::Result<Report>,
) -> anyhow::Result<Report> {
    let mut reports = Vec::with_capacity(count);
    for round in 1..=count {
        let report = run()?;
        if count > 1 {
            eprintln!("round {round} of {count}: {}", brief(&report.json));
        }
        reports.push(report);
    }
    join(reports)
}

fn join(reports: Vec<Report>) -> anyhow::Result<Report> {
    let jsons: Vec<Value> = reports.iter().map(|report| report.json.clone()).collect();
    let metrics = Metric::from_runs(&jsons.iter().collect::<Vec<_>>());
    let count = reports.len();
    let failures = reports.iter().enumerate().flat_map(|(round, report)| {
        report.failures.iter().map(move |failure| match count {
            1 => failure.clone(),
            _ => format!("round {}: {failure}", round + 1),
        })
    });
    let failures = failures.collect();
    let middle = median_round(&metrics);
    let mut report =
        reports.into_iter().nth(middle).ok_or_else(|| anyhow::anyhow!("nothing was run"))?;
    report.failures = failures;
    report.add("figures", metrics::json(&metrics));
    if count > 1 {
        report.lines.push(String::new());
        report.lines.push(format!(
            "Round {} of {count} is shown above. All rounds: median, noise (half the range), range",
            middle + 1
        ));
        report.lines.extend(metrics.iter().map(line));
        report.add("rounds", json!(jsons));
    }
    Ok(report)
}

/// The round with the lower median of a headline metric. Prefers a metric that varies, because a
/// fixed rate is the same in every round.
fn median_round(metrics: &[Metric]) -> usize {
    let headlines = || metrics.iter().filter(|metric| is_headline(metric));
    let metric = headlines().find(|metric| metric.spread().noise() >= 1.0);
    let Some(metric) = metric.or_else(|| headlines().next()) else { return 0 };
    let mut ranked: Vec<(usize, f64)> = metric.values.iter().copied().enumerate().collect();
    ranked.sort_by(|a, b| a.1.total_cmp(&b.1));
    ranked.get((ranked.len().max(1) - 1) / 2).map_or(0, |index| index.0)
}

/// Whether a metric is a primary result: a rate or a p99.
fn is_headline(metric: &Metric) -> bool {
    metric.name.ends_with("p99_us") || metric.kind.unit == "/s"
}

fn line(metric: &Metric) -> String {
    let spread = metric.spread();
    let range = format!("{} to {}", format_number(spread.low), format_number(spread.high));
    format!("  {:<32} {:<26} {range}", metric.label, metric.format_median())
}

/// A one-line summary printed after each round.
fn brief(json: &Value) -> String {
    let metrics = Metric::from_runs(&[json]);
    let shown = metrics
        .iter()
        .filter(|metric| is_headline(metric) || metric.name.ends_with("p50_us"))
        .take(7);
    let shown = shown.map(|metric| format!("{} {}", metric.label, metric.format_median()));
    shown.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn rounds_merge_with_noise() {
        let mut rates = [1_000.0, 3_000.0, 1_200.0].into_iter();
        let report = rounds(3, || {
            let rate = rates.next().unwrap();
            let failures = if rate > 2_000.0 { vec!["too fast".to_owned()] } else { Vec::new() };
            Ok(Report {
                lines: vec![format!("ran at {rate}")],
                json: json!({ "acked_per_s": rate, "sendack": { "p99_us": 4_000 } }),
                failures,
            })
        });
        let report = report.unwrap();
        assert_eq!(report.failures, ["round 2: too fast"]);
        assert_eq!(report.json.pointer("/acked_per_s").unwrap(), 1_200.0);
        assert_eq!(report.json.pointer("/rounds/1/acked_per_s").unwrap(), 3_000.0);
        let spread = json!({ "median": 1_200.0, "low": 1_000.0, "high": 3_000.0, "unit": "/s" });
        assert_eq!(report.json.pointer("/figures/acked_per_s").unwrap(), &spread);
        let text = report.to_string();
        assert!(text.starts_with("ran at 1200\n"), "{text}");
        assert!(text.contains("1,200/s ±83.3 %            1,000 to 3,000\n"), "{text}");
        assert!(text.contains("4.000 ms ±0.0 %            4.000 to 4.000\n"), "{text}");
        assert_eq!(brief(&report.json), "acked 1,200/s, sendack p99 4.000 ms");
    }

    #[test]
    fn latency_selects_median_round_at_fixed_rate() {
        let jsons = [(1_000, 9), (1_001, 2), (999, 5)]
            .map(|(rate, p99)| json!({ "acked_per_s": rate, "sendack": { "p99_us": p99 } }));
        assert_eq!(median_round(&Metric::from_runs(&jsons.iter().collect::<Vec<_>>())), 2);
    }

    #[test]
    fn single_round_is_unchanged() {
        let json = json!({ "per_s": 5 });
        let report = rounds(1, || {
            Ok(Report { lines: Vec::new(), json: json.clone(), failures: Vec::new() })
        });
        let report = report.unwrap();
        assert!(report.to_string().is_empty() && report.json.get("rounds").is_none());
        assert!(rounds(1, || anyhow::bail!("no server")).is_err());
    }
}
