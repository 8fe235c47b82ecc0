//! Extracts metrics from any JSON report by key suffix. Across repeated runs, each metric has a
//! median and a range; the range estimates its noise.

pub(crate) use jindou_bench_common::Spread;
use serde_json::{Map, Value, json};

use crate::report::format_number;

/// Minimum rounds for a meaningful range. With two rounds each, one in five identical
/// configurations appears to differ.
const ROUNDS_MIN: usize = 3;

/// A metric's unit and preferred direction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Kind {
    pub(crate) unit: &'static str,
    /// Divisor that converts the JSON value to `unit`.
    scale: f64,
    pub(crate) more_is_better: bool,
}

/// One metric over one or more identical runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Metric {
    /// JSON path, such as `sendack.p99_us`.
    pub(crate) name: String,
    /// Human-readable name.
    pub(crate) label: String,
    pub(crate) kind: Kind,
    /// One value per run, in the metric's unit.
    pub(crate) values: Vec<f64>,
}

/// The change of a metric between two reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Better,
    Worse,
    /// Within run-to-run variation.
    Noise,
    /// Too few runs to decide.
    Unknown,
}

/// Metric kinds by key suffix.
const KINDS: [(&str, Kind); 10] = [
    ("per_s", Kind { unit: "/s", scale: 1.0, more_is_better: true }),
    ("cpu_us_per_unit", Kind { unit: "µs", scale: 1.0, more_is_better: false }),
    ("cpu_us_per_connect", Kind { unit: "µs", scale: 1.0, more_is_better: false }),
    ("_us", Kind { unit: "ms", scale: 1_000.0, more_is_better: false }),
    ("_ms", Kind { unit: "ms", scale: 1.0, more_is_better: false }),
    ("cores", Kind { unit: "cores", scale: 1.0, more_is_better: false }),
    ("resident", Kind { unit: "MB", scale: 1e6, more_is_better: false }),
    ("written_per_unit", Kind { unit: "B", scale: 1.0, more_is_better: false }),
    ("fsyncs_per_unit", Kind { unit: "fsyncs", scale: 1.0, more_is_better: false }),
    ("bytes_per_connection", Kind { unit: "B", scale: 1.0, more_is_better: false }),
];
/// Report sections that contain no server metrics.
const IGNORED_SECTIONS: [&str; 9] = [
    "settings",
    "check",
    "series",
    "curves",
    "figures",
    "rounds",
    "generator",
    "generators",
    "knee",
];

/// Display order of metrics, by unit.
const UNITS: [&str; 7] = ["/s", "ms", "µs", "cores", "MB", "B", "fsyncs"];

impl Metric {
    /// Extracts the metrics of identical runs, omitting those missing from any run.
    pub(crate) fn from_runs(reports: &[&Value]) -> Vec<Metric> {
        let mut runs = reports.iter().map(|report| {
            let mut found = Vec::new();
            collect(report, "", &mut found);
            found
        });
        let unit =
            reports.first().and_then(|report| report.get("unit")?.as_str()).unwrap_or("call");
        let first = runs.next().unwrap_or_default();
        let mut metrics: Vec<Metric> = first
            .into_iter()
            .map(|MetricValue { name, kind, value }| Metric {
                label: label(&name, kind, unit),
                name,
                kind,
                values: vec![value],
            })
            .collect();
        for run in runs {
            metrics.retain_mut(|metric| {
                let same = run.iter().find(|found| found.name == metric.name);
                metric.values.extend(same.map(|found| found.value));
                same.is_some()
            });
        }
        metrics.sort_by_cached_key(|metric| {
            let index = UNITS.iter().position(|unit| *unit == metric.kind.unit);
            // p50, p90, p99, p999, max
            (index, metric.name.replace("max_us", "pmax").replace("_us", ""))
        });
        metrics
    }

    /// Extracts the metrics of all rounds of a JSON report.
    pub(crate) fn read(report: &Value) -> Vec<Metric> {
        match report.get("rounds").and_then(Value::as_array) {
            Some(rounds) if !rounds.is_empty() => {
                Metric::from_runs(&rounds.iter().collect::<Vec<_>>())
            }
            _ => Metric::from_runs(&[report]),
        }
    }

    /// Formats a value with its unit.
    pub(crate) fn format_value(&self, value: f64) -> String {
        let gap = if self.kind.unit == "/s" { "" } else { " " };
        format!("{}{gap}{}", format_number(value), self.kind.unit)
    }

    /// Formats the median, with the noise if there are several runs.
    pub(crate) fn format_median(&self) -> String {
        let spread = self.spread();
        match self.values.len() {
            1 => self.format_value(spread.median),
            _ => format!("{} ±{:.1} %", self.format_value(spread.median), spread.noise()),
        }
    }

    pub(crate) fn spread(&self) -> Spread {
        Spread::of(&self.values)
    }

    /// Classifies the change to `later`. It is significant if the ranges are disjoint and the
    /// medians differ by more than the wider range. The false-positive rate is 1 in 22 with three
    /// rounds each, and 1 in 100 with four.
    pub(crate) fn change(&self, later: &Metric) -> Change {
        let (old, new) = (self.spread(), later.spread());
        if self.values.len().min(later.values.len()) < ROUNDS_MIN {
            return Change::Unknown;
        }
        let is_apart = old.high < new.low || new.high < old.low;
        let widest = (old.high - old.low).max(new.high - new.low);
        if !is_apart || (new.median - old.median).abs() <= widest {
            return Change::Noise;
        }
        match (new.median > old.median) == self.kind.more_is_better {
            true => Change::Better,
            false => Change::Worse,
        }
    }
}

/// All metrics with their spread, for the JSON report.
pub(crate) fn json(metrics: &[Metric]) -> Value {
    let one = |metric: &Metric| {
        let Spread { low, median, high } = metric.spread();
        let spread =
            json!({ "median": median, "low": low, "high": high, "unit": metric.kind.unit });
        (metric.name.clone(), spread)
    };
    metrics.iter().map(one).collect::<Map<_, _>>().into()
}

/// A metric value from one report.
struct MetricValue {
    name: String,
    kind: Kind,
    value: f64,
}

/// CSV with one row per run and one column per metric.
pub(crate) fn csv(metrics: &[Metric]) -> String {
    let cell = |text: String| match text.contains([',', '"', '\n']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    };
    let heads =
        metrics.iter().map(|metric| cell(format!("{} ({})", metric.label, metric.kind.unit)));
    let mut lines = vec![std::iter::once("round".to_owned()).chain(heads).collect::<Vec<_>>()];
    let rounds = metrics.first().map_or(0, |metric| metric.values.len());
    for round in 0..rounds {
        let values = metrics.iter().filter_map(|metric| metric.values.get(round));
        let values = values.map(f64::to_string);
        lines.push(std::iter::once((round + 1).to_string()).chain(values).collect());
    }
    lines.into_iter().map(|cells| cells.join(",") + "\n").collect()
}

fn collect(value: &Value, name: &str, into: &mut Vec<MetricValue>) {
    let mut enter = |own: &str, value: &Value| match name {
        "" if IGNORED_SECTIONS.contains(&own) => {}
        "" => collect(value, own, into),
        _ => collect(value, &format!("{name}.{own}"), into),
    };
    match value {
        Value::Object(members) => members.iter().for_each(|(own, value)| enter(own, value)),
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, value)| enter(&index.to_string(), value));
        }
        Value::Number(number) => {
            // Array elements take their kind from the array's key.
            let word = name.rsplit('.').find(|part| part.parse::<usize>().is_err());
            let kind = KINDS.iter().find(|(end, _)| word.is_some_and(|word| word.ends_with(end)));
            if let (Some((_, kind)), Some(value)) = (kind, number.as_f64()) {
                into.push(MetricValue {
                    name: name.to_owned(),
                    kind: *kind,
                    value: value / kind.scale,
                });
            }
        }
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

/// The human-readable name of a metric. `unit` is the run's unit of work.
fn label(name: &str, kind: Kind, unit: &str) -> String {
    let name = name.replace("processes.0.", "server ").replace("processes.", "server ");
    let name = match name.as_str() {
        "per_s" => "answered".to_owned(),
        _ => name
            .replace("cpu_us_per_unit", &format!("CPU per {unit}"))
            .replace("cpu_us_per_connect", "CPU per connect")
            .replace("_per_unit", &format!(" per {unit}"))
            .replace("resident", "memory"),
    };
    let end = match kind.unit {
        "/s" => "per_s",
        "ms" if name.ends_with("_ms") => "_ms",
        "ms" => "_us",
        _ => "",
    };
    let name = name.strip_suffix(end).unwrap_or(&name);
    name.replace("p999", "p99.9")
        .replace(['_', '.'], " ")
        .replace("p99 9", "p99.9")
        .trim()
        .to_owned()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn report(rate: f64, p99: f64) -> Value {
        json!({
            "settings": { "duration_s": 3, "rate_per_s": 1 },
            "acked_per_s": rate,
            "sendack": { "count": 5, "p99_us": p99, "p999_us": 1, "max_us": 2_000 },
            "unit": "send",
            "processes": [{ "pid": 7, "cpu_us_per_unit": 2.5, "cpu_s": 1 }],
            "generator": { "cores": 1 },
        })
    }

    fn rate(values: &[f64]) -> Metric {
        let (_, kind) = KINDS.into_iter().next().unwrap();
        let name = "acked_per_s".to_owned();
        Metric { label: name.clone(), name, kind, values: values.to_vec() }
    }

    #[test]
    fn metrics_are_extracted_by_suffix() {
        let reports = [report(100.0, 2_000.0), report(300.0, 4_000.0), report(140.0, 3_000.0)];
        let metrics = Metric::from_runs(&reports.iter().collect::<Vec<_>>());
        let text: Vec<_> = metrics
            .iter()
            .map(|metric| (metric.label.as_str(), metric.kind.unit, metric.spread().median))
            .collect();
        let expected = [
            ("acked", "/s", 140.0),
            ("sendack p99", "ms", 3.0),
            ("sendack p99.9", "ms", 0.001),
            ("sendack max", "ms", 2.0),
            ("server CPU per send", "µs", 2.5),
        ];
        assert_eq!(text, expected);
        let spread = metrics.first().unwrap().spread();
        assert_eq!((spread.low, spread.high), (100.0, 300.0));
        assert!((spread.noise() - 100.0 / 1.4).abs() < 1e-9);
        assert_eq!(Metric::from_runs(&[]), []);
        assert!((rate(&[1.0, 4.0]).spread().median - 2.5).abs() < 1e-9);
    }

    #[test]
    fn csv_has_one_row_per_round() {
        let mut odd = rate(&[0.25, 2.0]);
        odd.label = "a, \"b\"".to_owned();
        let table = csv(&[rate(&[1.5, 3.0]), odd]);
        assert_eq!(table, "round,acked_per_s (/s),\"a, \"\"b\"\" (/s)\"\n1,1.5,0.25\n2,3,2\n");
        assert_eq!(csv(&[]), "round\n");
    }

    #[test]
    fn metrics_have_readable_labels() {
        let report = json!({
            "per_s": 1,
            "connect": { "per_s": 2 },
            "idle": { "cores": [0.5], "visits": { "/metrics": { "cpu_ms": [4, 5] } } },
            "processes": [{ "resident": 1, "bytes_per_connection": 2 }, { "cpu_us_per_connect": 3 }],
        });
        let metrics = Metric::from_runs(&[&report]);
        let labels: Vec<_> = metrics.iter().map(|metric| metric.label.as_str()).collect();
        let expected = [
            "connect",
            "answered",
            "idle visits /metrics cpu ms 0",
            "idle visits /metrics cpu ms 1",
            "server 1 CPU per connect",
            "idle cores 0",
            "server memory",
            "server bytes per connection",
        ];
        assert_eq!(labels, expected);
    }

    #[test]
    fn change_must_exceed_noise() {
        let old = rate(&[100.0, 102.0, 104.0]);
        for (new, change) in [
            (&[110.0, 111.0, 112.0][..], Change::Better),
            (&[90.0, 91.0, 92.0], Change::Worse),
            (&[104.0, 105.0, 105.5], Change::Noise),
            (&[105.0, 105.2, 105.4], Change::Noise),
            (&[105.0, 115.0, 125.0], Change::Noise),
            (&[200.0, 200.0], Change::Unknown),
        ] {
            assert_eq!(old.change(&rate(new)), change, "{new:?}");
        }
        let mut slower = rate(&[200.0; 3]);
        slower.kind.more_is_better = false;
        let mut old = old;
        old.kind.more_is_better = false;
        assert_eq!(old.change(&slower), Change::Worse);
    }
}
