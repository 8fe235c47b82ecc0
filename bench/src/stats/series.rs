//! Time series of a run: rates and latencies per interval.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Maximum number of intervals per run.
const INTERVALS_MAX: u64 = 120;
/// Candidate interval widths in ms.
const WIDTHS: [u64; 12] =
    [100, 200, 500, 1_000, 2_000, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000, 3_600_000];
/// Larger latencies are clamped.
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// The measurement window, divided into intervals.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Series {
    /// In ns.
    begin: u64,
    /// In ns. Earlier than planned if sending stopped early.
    end: u64,
    /// In ns.
    width: u64,
    intervals: Vec<Interval>,
}

/// The counters of one interval.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Interval {
    acked: u64,
    delivered: u64,
    errors: u64,
    /// Scheduled time to SENDACK in µs, for messages scheduled in this interval.
    #[serde(with = "buckets")]
    latency: Option<Histogram<u32>>,
}

impl Series {
    /// From `begin` to `end`, ns.
    pub(crate) fn new(begin: u64, end: u64) -> Series {
        let length = end.saturating_sub(begin);
        let fits = |ms: &u64| length.div_ceil(ms * 1_000_000) <= INTERVALS_MAX;
        let width = WIDTHS.into_iter().find(fits).unwrap_or(u64::MAX / 1_000_000) * 1_000_000;
        let count = usize::try_from(length.div_ceil(width)).unwrap_or(0);
        Series { begin, end, width, intervals: vec![Interval::default(); count] }
    }

    /// Ends the series when sending stopped.
    pub(crate) fn truncate(&mut self, end: u64) {
        self.end = self.end.min(end);
    }

    fn at(&mut self, now: u64) -> Option<&mut Interval> {
        let index = now.checked_sub(self.begin)? / self.width;
        self.intervals.get_mut(usize::try_from(index).ok()?)
    }

    /// Records a successful SENDACK at `now` for a message scheduled at `intended`.
    pub(crate) fn acked(&mut self, now: u64, intended: u64) {
        if let Some(interval) = self.at(now) {
            interval.acked += 1;
        }
        self.record_latency(intended, now.saturating_sub(intended));
    }

    /// Records a latency in ns in the interval where the message was scheduled.
    pub(crate) fn record_latency(&mut self, intended: u64, latency: u64) {
        let Some(interval) = self.at(intended) else { return };
        if interval.latency.is_none() {
            interval.latency = Histogram::new_with_bounds(1, LATENCY_US_MAX, 2).ok();
        }
        if let Some(histogram) = &mut interval.latency {
            histogram.saturating_record((latency / 1000).clamp(1, LATENCY_US_MAX));
        }
    }

    pub(crate) fn delivered(&mut self, now: u64) {
        if let Some(interval) = self.at(now) {
            interval.delivered += 1;
        }
    }

    /// Records a rejection or a lost connection.
    pub(crate) fn failed(&mut self, now: u64) {
        if let Some(interval) = self.at(now) {
            interval.errors += 1;
        }
    }

    /// A latency quantile of the last interval before `now` that has one, µs.
    pub(crate) fn last_quantile(&self, now: u64, quantile: f64) -> u64 {
        let ended = usize::try_from(now.saturating_sub(self.begin) / self.width).unwrap_or(0);
        let ended = self.intervals.iter().take(ended).rev();
        let last = ended.filter_map(|interval| interval.latency.as_ref()).next();
        last.map_or(0, |latency| latency.value_at_quantile(quantile))
    }

    /// Merges the series of another thread with the same window.
    pub(crate) fn merge(&mut self, other: &Series) -> anyhow::Result<()> {
        if self.intervals.is_empty() {
            self.clone_from(other);
            return Ok(());
        }
        self.end = self.end.max(other.end);
        for (own, other) in self.intervals.iter_mut().zip(&other.intervals) {
            own.acked += other.acked;
            own.delivered += other.delivered;
            own.errors += other.errors;
            match (&mut own.latency, &other.latency) {
                (Some(own), Some(other)) => own.add(other)?,
                (own @ None, other) => own.clone_from(other),
                (Some(_), None) => {}
            }
        }
        Ok(())
    }

    pub(crate) fn json(&self) -> Value {
        let each = |value: &dyn Fn(&Interval, f64) -> Value| -> Value {
            // The last one may be shorter than the others.
            let starts = (0..).map(|index: u64| self.begin + index * self.width);
            let intervals = self.intervals.iter().zip(starts);
            let shown = intervals.take_while(|(_, start)| *start < self.end);
            shown
                .map(|(interval, start)| value(interval, seconds(self.width.min(self.end - start))))
                .collect()
        };
        let quantile = |quantile: f64| {
            each(&|interval, _| match &interval.latency {
                Some(latency) => json!(latency.value_at_quantile(quantile)),
                None => Value::Null,
            })
        };
        json!({
            "interval_s": seconds(self.width),
            "acked_per_s": each(&|interval, seconds| json!(interval.acked as f64 / seconds)),
            "delivered_per_s": each(&|interval, seconds| json!(interval.delivered as f64 / seconds)),
            "errors": each(&|interval, _| json!(interval.errors)),
            "sendack_p50_us": quantile(0.5),
            "sendack_p99_us": quantile(0.99),
        })
    }
}

/// Serializes a histogram as its non-empty buckets.
mod buckets {
    use hdrhistogram::Histogram;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    use super::LATENCY_US_MAX;

    pub(crate) fn serialize<S: Serializer>(
        latency: &Option<Histogram<u32>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let buckets = latency.as_ref().map(|latency| {
            let buckets = latency.iter_recorded();
            buckets.map(|b| (b.value_iterated_to(), b.count_at_value())).collect::<Vec<_>>()
        });
        buckets.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Histogram<u32>>, D::Error> {
        let Some(buckets) = Option::<Vec<(u64, u32)>>::deserialize(from)? else {
            return Ok(None);
        };
        let mut latency =
            Histogram::new_with_bounds(1, LATENCY_US_MAX, 2).map_err(D::Error::custom)?;
        for (value, count) in buckets {
            latency.record_n(value, count).map_err(D::Error::custom)?;
        }
        Ok(Some(latency))
    }
}

fn seconds(ns: u64) -> f64 {
    Duration::from_nanos(ns).as_secs_f64()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const S: u64 = 1_000_000_000;

    #[test]
    fn rate_uses_ack_time_and_latency_uses_scheduled_time() {
        let mut series = Series::new(10 * S, 11 * S);
        assert_eq!(series.intervals.len(), 10);
        series.acked(10 * S + S / 2, 10 * S);
        series.acked(12 * S, 11 * S - 1);
        series.acked(9 * S, 8 * S);
        series.delivered(10 * S);
        series.failed(11 * S - 1);
        let mut other = Series::new(10 * S, 11 * S);
        other.acked(10 * S + S / 2, 10 * S + S / 2);
        series.merge(&other).unwrap();
        let json = series.json();
        assert_eq!(json.pointer("/acked_per_s/5").unwrap(), 20.0);
        assert_eq!(json.pointer("/delivered_per_s/0").unwrap(), 10.0);
        assert_eq!(json.pointer("/errors/9").unwrap(), 1);
        let p99 = |index| json.pointer(&format!("/sendack_p99_us/{index}")).unwrap();
        assert!(p99(0).as_u64().unwrap().abs_diff(500_000) <= 5_000);
        assert!(p99(9).as_u64().unwrap().abs_diff(1_000_000) <= 10_000);
        assert_eq!((p99(5), p99(1)), (&json!(1), &Value::Null));
    }

    #[test]
    fn early_stop_truncates_series() {
        let mut series = Series::new(0, 10 * S);
        series.acked(S + S / 20, S);
        series.truncate(S + S / 10);
        let mut other = Series::new(0, 10 * S);
        other.truncate(S);
        series.merge(&other).unwrap();
        let json = series.json();
        let rates = json.pointer("/acked_per_s").unwrap().as_array().unwrap();
        assert_eq!((rates.len(), rates.last().unwrap()), (11, &json!(10.0)));
        series.truncate(S + S / 20 + 1);
        let shorter = series.json();
        assert!(shorter.pointer("/acked_per_s/10").unwrap().as_f64().unwrap() > 19.9);
    }

    #[test]
    fn serialized_series_merge() {
        let mut all = Series::new(5 * S, 6 * S);
        all.acked(5 * S + S / 100, 5 * S);
        let text = serde_json::to_string(&all).unwrap();
        all.merge(&serde_json::from_str(&text).unwrap()).unwrap();
        let json = all.json();
        assert_eq!(json.pointer("/acked_per_s/0").unwrap(), 20.0);
        assert!(
            json.pointer("/sendack_p50_us/0").unwrap().as_u64().unwrap().abs_diff(10_000) <= 100
        );
    }

    #[test]
    fn long_runs_have_long_intervals() {
        let count = |seconds: u64| Series::new(0, seconds * S).intervals.len();
        assert_eq!((count(10), count(60), count(3_600), count(0)), (100, 120, 120, 0));
        assert!(count(86_400 * 30) <= 720);
    }
}
