//! Searches for the knee: the highest rate at which latency stays within a limit. Above it, the
//! server's queue grows for as long as the load lasts, so throughput alone is misleading.

use std::time::Duration;

use anstream::eprintln;
use anyhow::bail;
use jindou_bench_common::{next_rate, round_rate};
use serde_json::{Value, json};

use crate::{
    report::{Report, format_number},
    rounds::rounds,
};

/// Default initial rate, in messages per second.
const START: f64 = 1_000.0;
/// The search ends when the lowest failed rate is within this factor of the highest sustained rate.
const PRECISION: f64 = 1.05;
/// Maximum number of times the rate is lowered because the final rounds do not sustain it.
const CORRECTIONS_MAX: usize = 10;

/// One rate that was tried.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) rate: f64,
    /// The slower of SENDACK and RECV, µs.
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// The reason the rate was not sustained. `None`: p99 was within the limit, without significant
    /// rejections or any loss.
    pub(crate) missed: Option<String>,
    /// The generator was saturated.
    pub(crate) is_generator_limited: bool,
}

/// The result of the search.
#[derive(Debug)]
pub(crate) struct Knee {
    /// The highest sustained rate.
    pub(crate) sustained: f64,
    /// The lowest failed rate.
    pub(crate) missed: Step,
    pub(crate) steps: Vec<Step>,
}

/// Finds the knee and measures there, lowering the rate until the median p99 of the rounds is
/// within the limit.
pub(crate) fn measure(
    bound: Duration,
    start: Option<f64>,
    count: usize,
    run: &mut dyn FnMut(Option<f64>) -> anyhow::Result<Report>,
) -> anyhow::Result<Report> {
    let knee = search(start.unwrap_or(START), |rate| {
        let step = Step::read(rate, bound, &run(Some(rate))?);
        eprintln!(
            "{}/s: p50 {} ms, p99 {} ms, {}",
            format_number(rate),
            format_number(step.p50_us / 1000.0),
            format_number(step.p99_us / 1000.0),
            step.missed.as_deref().unwrap_or("sustained"),
        );
        Ok(step)
    })?;
    let mut rate = knee.sustained;
    for _ in 0..CORRECTIONS_MAX {
        let mut report = rounds(count, || run(Some(rate)))?;
        let median = |name: &str| {
            report.json.pointer(&format!("/figures/{name}.p99_us/median")).and_then(Value::as_f64)
        };
        let p99_ms = median("sendack").unwrap_or(0.0).max(median("recv").unwrap_or(0.0));
        if p99_ms > bound.as_secs_f64() * 1000.0 {
            rate = round_rate(rate / PRECISION);
            continue;
        }
        let limit = if knee.missed.is_generator_limited { "the generator" } else { "the server" };
        report.lines.push(format!(
            "knee       {}/s keeps p99 at or below {} ms, {}/s does not; the limit is {limit}",
            format_number(rate),
            format_number(bound.as_secs_f64() * 1000.0),
            format_number(knee.missed.rate),
        ));
        report.add("knee", knee.json(bound, rate));
        return Ok(report);
    }
    bail!(
        "latency is too unstable: no rate near {}/s is sustained across rounds",
        format_number(knee.sustained)
    )
}

/// Doubles or halves the rate until the knee is bracketed, then bisects. A rate must fail twice, to
/// tolerate transient load on the machine.
pub(crate) fn search(
    start: f64,
    mut attempt: impl FnMut(f64) -> anyhow::Result<Step>,
) -> anyhow::Result<Knee> {
    let (mut held, mut missed): (Option<f64>, Option<Step>) = (None, None);
    let mut steps = Vec::new();
    let mut rate = start;
    loop {
        let mut step = attempt(rate)?;
        steps.push(step.clone());
        if step.missed.is_some() {
            step = attempt(rate)?;
            steps.push(step.clone());
        }
        match step.missed {
            None => held = Some(rate),
            Some(_) => missed = Some(step),
        }
        let next = next_rate(held, missed.as_ref().map(|step| step.rate), PRECISION);
        if let (None, Some(sustained), Some(missed)) = (next, held, &missed) {
            return Ok(Knee { sustained, missed: missed.clone(), steps });
        }
        rate = next.unwrap_or(start);
        if rate < 1.0 {
            bail!("latency exceeds the limit even at one message per second");
        }
        if rate > 1e8 {
            bail!("no knee found: the server sustained every rate");
        }
    }
}

impl Step {
    /// Evaluates the report of a run at `rate`.
    fn read(rate: f64, limit: Duration, report: &Report) -> Step {
        let number = |pointer: &str| report.json.pointer(pointer).and_then(Value::as_f64);
        let [p50_us, p99_us] = ["p50_us", "p99_us"].map(|key| {
            let of = |name: &str| number(&format!("/{name}/{key}")).unwrap_or(0.0);
            of("sendack").max(of("recv"))
        });
        let refused = report.json.pointer("/check/refused").and_then(Value::as_object);
        let refused: f64 = refused.into_iter().flatten().filter_map(|(_, n)| n.as_f64()).sum();
        let sent = number("/check/sent").unwrap_or(0.0);
        let unknown = number("/check/unknown").unwrap_or(0.0);
        let not_offered = number("/check/not_offered").unwrap_or(0.0);
        let is_generator_limited =
            report.json.pointer("/generator/is_limit") == Some(&Value::Bool(true));
        let missed = match report.failures.first() {
            Some(failure) => Some(failure.clone()),
            None if refused * 100.0 > sent => Some(format!("{refused} of {sent} were rejected")),
            None if (refused + unknown + not_offered) * 100.0 > sent => Some(format!(
                "{refused} rejected, {unknown} with unknown outcome, {not_offered} not offered"
            )),
            None if p99_us <= limit.as_secs_f64() * 1e6 => None,
            None if is_generator_limited => Some("too slow; generator saturated".to_owned()),
            None => Some("too slow".to_owned()),
        };
        Step { rate, p50_us, p99_us, missed, is_generator_limited }
    }
}

impl Knee {
    fn json(&self, limit: Duration, rate: f64) -> Value {
        let step = |step: &Step| {
            json!({
                "rate": step.rate,
                "p50_us": step.p50_us,
                "p99_us": step.p99_us,
                "missed": step.missed,
                "generator_was_limit": step.is_generator_limited,
            })
        };
        json!({
            "bound_us": limit.as_secs_f64() * 1e6,
            "rate": rate,
            "missed_rate": self.missed.rate,
            "limit": if self.missed.is_generator_limited { "generator" } else { "server" },
            "steps": self.steps.iter().map(step).collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn step(rate: f64, is_held: bool, is_generator_limited: bool) -> Step {
        let missed = (!is_held).then(|| "too slow".to_owned());
        Step { rate, p50_us: rate, p99_us: rate, missed, is_generator_limited }
    }

    #[test]
    fn search_converges_from_both_sides() {
        for (start, knee) in [(1_000.0, 12_345.0), (1_000.0, 17.0), (500.0, 500.0), (1e6, 2.0)] {
            let found = search(start, |rate| Ok(step(rate, rate <= knee, false))).unwrap();
            assert!(found.sustained <= knee && knee < found.missed.rate, "{found:?}");
            assert!(found.missed.rate / found.sustained <= PRECISION);
        }
        assert!(search(4.0, |rate| Ok(step(rate, false, false))).is_err());
        assert!(search(4.0, |rate| Ok(step(rate, true, false))).is_err());
    }

    #[test]
    fn transient_failure_is_retried() {
        let mut calls = 0;
        let found = search(1_000.0, |rate| {
            calls += 1;
            Ok(step(rate, rate <= 7_000.0 && calls != 2, rate > 7_000.0))
        });
        let found = found.unwrap();
        assert!((6_600.0..=7_000.0).contains(&found.sustained), "{found:?}");
        assert!(found.missed.is_generator_limited);
    }

    #[test]
    fn sustained_rate_requires_timely_acks() {
        let report = |p99: f64, refused: u64, failures: &[&str]| Report {
            lines: Vec::new(),
            json: json!({
                "sendack": { "p99_us": 10 },
                "recv": { "p99_us": p99 },
                "check": { "sent": 100, "refused": { "22": refused } },
            }),
            failures: failures.iter().map(|failure| (*failure).to_owned()).collect(),
        };
        let limit = Duration::from_millis(20);
        for (report, missed) in [
            (report(20_000.0, 1, &[]), None),
            (report(20_001.0, 0, &[]), Some("too slow")),
            (report(5.0, 2, &[]), Some("2 of 100 were rejected")),
            (report(5.0, 0, &["lost"]), Some("lost")),
        ] {
            assert_eq!(Step::read(1.0, limit, &report).missed.as_deref(), missed);
        }
    }

    #[test]
    fn final_rounds_must_sustain_rate() {
        // The first measurement at the knee is unlucky.
        let mut runs = 0;
        let mut run = |rate: Option<f64>| {
            let rate = rate.unwrap();
            runs += 1;
            let p99 = if rate > 1_000.0 || runs == 12 { 30_000.0 } else { 10_000.0 };
            let json =
                json!({ "sendack": { "p99_us": p99 }, "check": { "sent": 9 }, "rate": rate });
            Ok(Report { lines: Vec::new(), json, failures: Vec::new() })
        };
        let report = measure(Duration::from_millis(20), None, 1, &mut run).unwrap();
        let rate = report.json.pointer("/knee/rate").unwrap().as_f64().unwrap();
        assert!((900.0..=1_000.0).contains(&rate), "{rate}");
        assert_eq!(report.json.pointer("/rate").unwrap(), rate);
        assert!(report.to_string().contains("the limit is the server"));
    }
}
