//! Repeats a run. The spread between rounds is the noise that a significant change must exceed.

use serde_json::{Value, json};

use crate::figures::{self, Figure};
use crate::report::{Report, number};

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
    let figures = Figure::of(&jsons.iter().collect::<Vec<_>>());
    let count = reports.len();
    let failures = reports.iter().enumerate().flat_map(|(round, report)| {
        report.failures.iter().map(move |failure| match count {
            1 => failure.clone(),
            _ => format!("round {}: {failure}", round + 1),
        })
    });
    let failures = failures.collect();
    let middle = middle(&figures);
    let mut report =
        reports.into_iter().nth(middle).ok_or_else(|| anyhow::anyhow!("nothing was run"))?;
    report.failures = failures;
    report.add("figures", figures::json(&figures));
    if count > 1 {
        report.lines.push(String::new());
        report.lines.push(format!(
            "Round {} of {count} is shown above. All rounds: median, noise (half the range), range",
            middle + 1
        ));
        report.lines.extend(figures.iter().map(line));
        report.add("rounds", json!(jsons));
    }
    Ok(report)
}

/// The round with the lower median of a headline metric. Prefers a metric that varies, because a
/// fixed rate is the same in every round.
fn middle(figures: &[Figure]) -> usize {
    let headlines = || figures.iter().filter(|figure| is_headline(figure));
    let figure = headlines().find(|figure| figure.spread().noise() >= 1.0);
    let Some(figure) = figure.or_else(|| headlines().next()) else { return 0 };
    let mut places: Vec<(usize, f64)> = figure.values.iter().copied().enumerate().collect();
    places.sort_by(|a, b| a.1.total_cmp(&b.1));
    places.get((places.len().max(1) - 1) / 2).map_or(0, |place| place.0)
}

/// Whether a metric is a primary result: a rate or a p99.
fn is_headline(figure: &Figure) -> bool {
    figure.name.ends_with("p99_us") || figure.kind.unit == "/s"
}

fn line(figure: &Figure) -> String {
    let spread = figure.spread();
    let range = format!("{} to {}", number(spread.low), number(spread.high));
    format!("  {:<32} {:<26} {range}", figure.label, figure.told())
}

/// A one-line summary printed after each round.
fn brief(json: &Value) -> String {
    let figures = Figure::of(&[json]);
    let told = figures.iter().filter(|figure| is_headline(figure)).take(5);
    let told = told.map(|figure| format!("{} {}", figure.label, figure.told()));
    told.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn equal_runs_become_one_report_with_their_noise() {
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
    fn where_the_rate_was_given_latency_tells_the_rounds_apart() {
        let jsons = [(1_000, 9), (1_001, 2), (999, 5)]
            .map(|(rate, p99)| json!({ "acked_per_s": rate, "sendack": { "p99_us": p99 } }));
        assert_eq!(middle(&Figure::of(&jsons.iter().collect::<Vec<_>>())), 2);
    }

    #[test]
    fn one_run_stays_as_it_is() {
        let json = json!({ "per_s": 5 });
        let report = rounds(1, || {
            Ok(Report { lines: Vec::new(), json: json.clone(), failures: Vec::new() })
        });
        let report = report.unwrap();
        assert!(report.to_string().is_empty() && report.json.get("rounds").is_none());
        assert!(rounds(1, || anyhow::bail!("no server")).is_err());
    }
}
