//! Which side limited an open-loop run, and how evenly it loaded the shards.

use std::time::Duration;

use serde_json::{Value, json};

use super::BUSY_MAX;
use crate::stats::scrape::Counters;

#[derive(Clone, Copy, Default)]
pub(super) struct Evidence<'a> {
    /// The reason a generator thread was saturated.
    pub(super) generator: Option<&'a str>,
    /// The fraction of the time that the busiest one ran or waited for a CPU.
    pub(super) busy: f64,
    pub(super) has_failed: bool,
    /// The cluster applied flow control.
    pub(super) is_throttled: bool,
    /// Messages that were written completed late or never.
    pub(super) sends_lag: bool,
    /// Any other shortfall, which the mix or the generator's concurrency limits can also cause.
    pub(super) others_lag: bool,
}

impl<'a> Evidence<'a> {
    /// The limiting side and the reason.
    pub(super) fn verdict(self) -> (&'static str, &'a str) {
        let starved = (self.busy > BUSY_MAX).then_some("a generator thread lacked CPU time");
        match self.generator.or(starved) {
            Some(_) if self.is_throttled => ("unknown", "both sides showed signs of overload"),
            Some(reason) => ("generator", reason),
            None if self.is_throttled => ("cluster", "it throttled sends"),
            None if self.sends_lag => ("cluster", "messages lagged, and the generator kept up"),
            None if self.has_failed => ("unknown", "the run failed"),
            None if self.others_lag => {
                ("unknown", "some actions were slow, rejected or not offered")
            }
            None => ("neither", "the load was sustained"),
        }
    }
}

/// A summary and the JSON of the fraction of the time that each shard spent in event loop turns.
pub(super) fn shards(
    before: &[Counters],
    after: &[Counters],
    elapsed: Duration,
) -> (String, Value) {
    let node = |(first, last): (&Counters, &Counters)| {
        let (first, last) = (&first.shard_seconds, &last.shard_seconds);
        let busy = first.iter().zip(last).map(|(a, b)| (b - a) / elapsed.as_secs_f64());
        let is_valid =
            !first.is_empty() && first.len() == last.len() && busy.clone().all(|n| n >= 0.0);
        is_valid.then(|| busy.collect())
    };
    let nodes: Option<Vec<Vec<f64>>> = before.iter().zip(after).map(node).collect();
    let all = nodes.as_deref().unwrap_or_default().concat();
    let mean = all.iter().sum::<f64>() / all.len() as f64;
    if !mean.is_normal() {
        let summary = match before {
            [] => "unknown: needs --metrics with the URL of every node",
            _ => "unknown: a node was unreachable, restarted or has no shard metrics",
        };
        return (
            summary.to_owned(),
            json!({ "summary": summary, "imbalance": null, "busy": null }),
        );
    }
    let [low, high] = [f64::min, f64::max].map(|pick| all.iter().copied().fold(mean, pick));
    let summary = format!(
        "the busiest of {} worked {:.2} times the mean; busy {:.1}% to {:.1}% of the time",
        all.len(),
        high / mean,
        100.0 * low,
        100.0 * high
    );
    let json = json!({ "summary": summary, "imbalance": high / mean, "busy": nodes });
    (summary, json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_is_blamed_only_if_the_generator_kept_up() {
        let calm = Evidence::default();
        let (late, slow) =
            (Evidence { generator: Some("late"), ..calm }, Evidence { sends_lag: true, ..calm });
        for (evidence, side) in [
            (calm, "neither"),
            (late, "generator"),
            (slow, "cluster"),
            (Evidence { busy: 0.95, ..slow }, "generator"),
            (Evidence { is_throttled: true, ..calm }, "cluster"),
            (Evidence { is_throttled: true, ..late }, "unknown"),
            (Evidence { others_lag: true, ..calm }, "unknown"),
            (Evidence { has_failed: true, ..calm }, "unknown"),
        ] {
            assert_eq!(evidence.verdict().0, side);
        }
    }

    #[test]
    fn shard_load_needs_every_node() {
        let node =
            |seconds: &[f64]| Counters { shard_seconds: seconds.to_vec(), ..Counters::default() };
        let summary = |last: &[f64]| {
            let (before, after) =
                ([node(&[1.0, 1.0]), node(&[5.0])], [node(&[2.0, 3.0]), node(last)]);
            shards(&before, &after, Duration::from_secs(10)).0
        };
        assert_eq!(
            summary(&[11.0]),
            "the busiest of 3 worked 2.00 times the mean; busy 10.0% to 60.0% of the time"
        );
        for last in [&[][..], &[4.0], &[6.0, 6.0]] {
            assert!(summary(last).starts_with("unknown"), "{last:?}");
        }
    }
}
