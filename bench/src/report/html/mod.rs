//! Renders one or more reports as a self-contained HTML page: metrics, time series and percentile
//! curves. The page has no scripts or external resources, and user input is escaped.

mod chart;
mod details;

use std::fmt::Write as _;

use jindou_bench_common::escape;
use serde_json::Value;

use crate::report::compare::{Row, compare_metrics};
use chart::{Axes, Line, XAxis, chart};
pub(crate) use details::plain;

const STYLE: &str = include_str!("page.css");

/// A report and its display name.
#[derive(Clone, Debug)]
pub(crate) struct NamedReport<'a> {
    pub(crate) name: String,
    pub(crate) report: &'a Value,
}

pub(crate) fn render_page(named: &[NamedReport<'_>]) -> String {
    let workloads =
        named.iter().filter_map(|one| one.report.pointer("/settings/workload")?.as_str());
    let mut workloads: Vec<&str> = workloads.collect();
    workloads.dedup();
    let title = escape(&format!("Load test: {}", workloads.join(", ")));
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title><style>{STYLE}</style>\
         <h1>{title}</h1>"
    );
    for one in named {
        page.push_str(&verdict(one, named.len() > 1));
    }
    if named.iter().any(|one| one.report.get("limit").is_some()) {
        page.push_str(&details::section("Capacity", named, details::capacity));
    }
    page.push_str(&details::section("Environment", named, details::environment));
    page.push_str(&metrics_table(named));
    // For a single report, plot each round as a line.
    let rounds = match named {
        [one] => one.report.get("rounds").and_then(Value::as_array),
        _ => None,
    };
    let rounds = rounds.into_iter().flatten().enumerate();
    let rounds: Vec<NamedReport<'_>> = rounds
        .map(|(round, report)| NamedReport { name: format!("round {}", round + 1), report })
        .collect();
    let lines = if rounds.is_empty() { named } else { &rounds };
    page.push_str(&charts(lines));
    page.push_str(&details::section("Delivery verification", named, details::verification));
    page.push_str(&details::section("Settings", named, details::settings));
    page.push_str("</html>\n");
    page
}

fn verdict(named: &NamedReport<'_>, is_named: bool) -> String {
    let name = if is_named { format!("{}: ", escape(&named.name)) } else { String::new() };
    let failures = named.report.get("failures").and_then(Value::as_array);
    let failures: Vec<&str> = failures.into_iter().flatten().filter_map(Value::as_str).collect();
    if failures.is_empty() {
        return format!("<p class=\"good\">{name}passed</p>");
    }
    let items: String =
        failures.iter().map(|reason| format!("<li>{}</li>", escape(reason))).collect();
    format!("<div class=\"bad\">{name}failed<ul>{items}</ul></div>")
}

fn metrics_table(named: &[NamedReport<'_>]) -> String {
    let reports: Vec<&Value> = named.iter().map(|one| one.report).collect();
    let mut table = String::from("<h2>Results</h2><table><tr><th>");
    for one in named {
        let name = if named.len() > 1 { escape(&one.name) } else { String::new() };
        let _ = write!(table, "<th>{name}");
    }
    for Row { label, cells, changes } in compare_metrics(&reports) {
        let _ = write!(table, "<tr><th>{}", escape(&label));
        for (index, cell) in cells.iter().enumerate() {
            let _ = write!(table, "<td>{}", escape(cell));
            if let Some((words, class)) = index.checked_sub(1).and_then(|index| changes.get(index))
            {
                let _ = write!(table, " <small class=\"{class}\">{}</small>", escape(words));
            }
        }
    }
    let has_rounds = reports.iter().any(|report| {
        report.get("rounds").and_then(Value::as_array).is_some_and(|rounds| rounds.len() > 1)
    });
    let noise = "<p>Medians of repeated runs, ± half the range.</p>";
    table + "</table>" + if has_rounds { noise } else { "" }
}

fn charts(named: &[NamedReport<'_>]) -> String {
    let over_time = |title: &str, unit, is_logarithmic, parts: &[(&str, &str, f64)]| {
        let mut lines = Vec::new();
        for (colour, one) in named.iter().enumerate() {
            for (index, (part, field, scale)) in parts.iter().enumerate() {
                let name = if named.len() > 1 {
                    format!("{} {part}", one.name)
                } else {
                    (*part).to_owned()
                };
                let colour = if named.len() > 1 { colour } else { index };
                let points = series(one.report, field, *scale);
                lines.push(Line { name, colour, is_dashed: index > 0, points });
            }
        }
        chart(title, Axes { x: XAxis::Seconds, unit, is_logarithmic }, &lines)
    };
    let rates = [("acked", "acked_per_s", 1.0), ("delivered", "delivered_per_s", 1.0)];
    let latencies = [("p99", "sendack_p99_us", 1e3), ("p50", "sendack_p50_us", 1e3)];
    let mut curves = Vec::new();
    for (colour, one) in named.iter().enumerate() {
        for (index, part) in ["sendack", "recv"].into_iter().enumerate() {
            let points = one.report.pointer(&format!("/curves/{part}")).and_then(Value::as_array);
            let points = points.into_iter().flatten().filter_map(|point| {
                let (percent, us) = (point.get(0)?.as_f64()?, point.get(1)?.as_f64()?);
                (percent < 100.0).then_some((percent, Some(us / 1e3)))
            });
            let points = points.collect();
            let name =
                if named.len() > 1 { format!("{} {part}", one.name) } else { part.to_owned() };
            let colour = if named.len() > 1 { colour } else { index };
            curves.push(Line { name, colour, is_dashed: index > 0, points });
        }
    }
    let axes = Axes { x: XAxis::Percentiles, unit: "ms", is_logarithmic: true };
    [
        over_time("Messages per second", "/s", false, &rates),
        over_time("SENDACK latency by scheduled send time", "ms", true, &latencies),
        chart("Latency percentiles", axes, &curves),
    ]
    .concat()
}

/// One time series of a report, as (second, value) points.
fn series(report: &Value, field: &str, scale: f64) -> Vec<(f64, Option<f64>)> {
    let width = report.pointer("/series/interval_s").and_then(Value::as_f64).unwrap_or(1.0);
    let values = report.pointer(&format!("/series/{field}")).and_then(Value::as_array);
    let values = values.into_iter().flatten().enumerate();
    values.map(|(index, value)| (index as f64 * width, value.as_f64().map(|n| n / scale))).collect()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn report(rate: f64, prefix: &str) -> Value {
        json!({
            "settings": { "workload": "send", "size": 128, "prefix": prefix },
            "acked_per_s": rate,
            "series": { "interval_s": 0.5, "acked_per_s": [rate, rate], "sendack_p99_us": [1_000, null] },
            "curves": { "sendack": [[0.0, 10.0], [50.0, 100.0], [100.0, 900.0]], "recv": [] },
            "failures": [],
        })
    }

    #[test]
    fn page_is_self_contained_and_escaped() {
        let hostile = "<script>alert('x')</script>\"onload=\"";
        let mut bad = report(5.0, hostile);
        bad["failures"] = json!([hostile]);
        bad["settings"]["workload"] = hostile.into();
        bad["environment"] = json!({ "server_version": hostile });
        bad["check"] = json!({ hostile: 1 });
        let good = report(7.0, "bench");
        let named = [
            NamedReport { name: hostile.to_owned(), report: &bad },
            NamedReport { name: "b".to_owned(), report: &good },
        ];
        for page in [render_page(&named), render_page(&named[..1])] {
            assert!(!page.contains("<script") && !page.contains("\"onload"), "{page}");
            assert!(page.contains("&lt;script&gt;alert(&#39;x&#39;)"));
            for outside in ["http:", "https:", "url(", "@import", "src=", "href="] {
                assert!(!page.contains(outside), "{outside}");
            }
        }
    }

    #[test]
    fn single_report_shows_rounds() {
        let mut all = report(5.0, "a");
        all["rounds"] = json!([report(5.0, "a"), report(6.0, "a")]);
        let text = render_page(&[NamedReport { name: "all".to_owned(), report: &all }]);
        assert!(text.contains("round 2 acked: 6.000 /s at 0.5 s"), "{text}");
        assert!(text.contains("round 1 sendack: 0.100 ms at 50 %"), "{text}");
        assert!(text.contains("<th>size<td>128") && text.contains("passed"));
        let one = report(5.0, "a");
        let single = render_page(&[NamedReport { name: "all".to_owned(), report: &one }]);
        assert!(text.contains("Medians") && !single.contains("Medians"));
    }
}
