//! Latency histograms with three significant digits, and their percentiles.

use hdrhistogram::Histogram;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Value, json};

/// In ns. Larger latencies are clamped.
const LATENCY_MAX: u64 = 3_600_000_000_000;

/// Latencies in ns.
#[derive(Clone, Debug)]
pub(crate) struct Latency(Histogram<u64>);

/// Percentiles in ns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    pub(crate) p999: u64,
    pub(crate) max: u64,
}

/// Serializes losslessly as the upper bound and count of each non-empty bucket.
impl Serialize for Latency {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.iter_recorded().map(|b| (b.value_iterated_to(), b.count_at_value())))
    }
}

impl<'de> Deserialize<'de> for Latency {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Latency, D::Error> {
        let mut latency = Latency::new().map_err(de::Error::custom)?;
        for (value, count) in Vec::<(u64, u64)>::deserialize(from)? {
            latency.0.record_n(value, count).map_err(de::Error::custom)?;
        }
        Ok(latency)
    }
}

impl Latency {
    pub(crate) fn new() -> anyhow::Result<Latency> {
        Ok(Latency(Histogram::new_with_bounds(1, LATENCY_MAX, 3)?))
    }

    pub(crate) fn record(&mut self, ns: u64) {
        self.0.saturating_record(ns.clamp(1, LATENCY_MAX));
    }

    /// Merges the histogram of another thread.
    pub(crate) fn merge(&mut self, other: &Latency) -> anyhow::Result<()> {
        Ok(self.0.add(&other.0)?)
    }

    /// In ns.
    pub(crate) fn min_and_mean(&self) -> (u64, f64) {
        if self.0.is_empty() { (0, 0.0) } else { (self.0.min(), self.0.mean()) }
    }

    pub(crate) fn summary(&self) -> Summary {
        let at = |quantile| self.0.value_at_quantile(quantile);
        match self.0.len() {
            0 => Summary::default(),
            count => Summary {
                count,
                p50: at(0.5),
                p90: at(0.9),
                p99: at(0.99),
                p999: at(0.999),
                max: self.0.max(),
            },
        }
    }
}

/// Percentiles of the distribution curve, denser towards the tail.
const CURVE: [f64; 27] = [
    0.0, 10.0, 20.0, 30.0, 40.0, 50.0, 60.0, 70.0, 75.0, 80.0, 85.0, 90.0, 92.5, 95.0, 96.0, 97.0,
    98.0, 99.0, 99.5, 99.7, 99.9, 99.95, 99.97, 99.99, 99.997, 99.999, 100.0,
];

impl Latency {
    /// The distribution as (percentile, µs) pairs, omitting percentiles with too few samples.
    pub(crate) fn curve(&self) -> Value {
        let count = self.0.len() as f64;
        let is_resolved =
            |percent: &&f64| **percent >= 100.0 || (1.0 - **percent / 100.0) * count >= 1.0;
        let points = CURVE.iter().filter(is_resolved).filter(|_| count > 0.0);
        points
            .map(|percent| {
                let ns = self.0.value_at_quantile(percent / 100.0);
                json!([percent, ns as f64 / 1000.0])
            })
            .collect()
    }
}

impl Summary {
    /// JSON with values in µs.
    pub(crate) fn json(&self) -> Value {
        let us = |ns: u64| ns as f64 / 1000.0;
        json!({
            "count": self.count,
            "p50_us": us(self.p50),
            "p90_us": us(self.p90),
            "p99_us": us(self.p99),
            "p999_us": us(self.p999),
            "max_us": us(self.max),
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn percentiles_keep_three_digits() {
        let mut latency = Latency::new().unwrap();
        for us in 1..=10_000 {
            latency.record(us * 1000);
        }
        let summary = latency.summary();
        assert_eq!(summary.count, 10_000);
        for (value, want) in [
            (summary.p50, 5_000_000u64),
            (summary.p90, 9_000_000),
            (summary.p99, 9_900_000),
            (summary.p999, 9_990_000),
            (summary.max, 10_000_000),
        ] {
            assert!(value.abs_diff(want) <= want / 1000, "{value} is not {want}");
        }
    }

    #[test]
    fn curve_omits_undersampled_percentiles() {
        let mut latency = Latency::new().unwrap();
        assert_eq!(latency.curve(), json!([]));
        (1..=100).for_each(|ms| latency.record(ms * 1_000_000));
        let curve = latency.curve();
        let curve = curve.as_array().unwrap();
        let percents: Vec<_> =
            curve.iter().map(|point| point.pointer("/0").unwrap().as_f64().unwrap()).collect();
        assert_eq!(percents.get(17..), Some(&[99.0, 100.0][..]));
        let median = curve.get(5).unwrap().pointer("/1").unwrap().as_f64().unwrap();
        assert!((median - 50_000.0).abs() <= 50.0, "{median}");
    }

    #[test]
    fn serialization_is_lossless() {
        let mut parts = [Latency::new().unwrap(), Latency::new().unwrap()];
        let mut all = Latency::new().unwrap();
        for n in 0..20_000u64 {
            let ns = n * n * 37 % 9_000_000_007;
            all.record(ns);
            parts.get_mut(usize::from(n % 3 == 0)).unwrap().record(ns);
        }
        let mut merged = Latency::new().unwrap();
        for part in &parts {
            let text = serde_json::to_string(part).unwrap();
            merged.merge(&serde_json::from_str(&text).unwrap()).unwrap();
        }
        assert_eq!((merged.summary(), merged.curve()), (all.summary(), all.curve()));
        assert_eq!(merged.0, all.0);
        assert!(serde_json::from_str::<Latency>("[[18446744073709551615,1]]").is_err());
    }

    #[test]
    fn handles_empty_and_out_of_range() {
        let mut latency = Latency::new().unwrap();
        assert_eq!(latency.summary(), Summary::default());
        latency.record(0);
        latency.record(u64::MAX);
        let mut other = Latency::new().unwrap();
        other.record(5);
        other.merge(&latency).unwrap();
        assert_eq!(other.summary().count, 3);
        assert!(other.summary().max.abs_diff(LATENCY_MAX) <= LATENCY_MAX / 1000);
    }
}
