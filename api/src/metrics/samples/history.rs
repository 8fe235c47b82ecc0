//! The metric history that a node keeps in memory.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use jindou_core::model::id::NodeId;

use super::{
    peers::PeerHistory,
    ring::{self, Ring, Window},
    series::{self, Counts},
};

/// The maximum age of a value reported as the latest.
const LATEST_S: i64 = 60;

/// The minimum history needed to estimate the disk fill rate.
const FILLING_S: i64 = 600;

/// A node's metric history, shared by its shards.
#[derive(Debug, Default)]
pub struct Samples(Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) ring: Ring,
    pub(super) peers: BTreeMap<NodeId, PeerHistory>,
    /// The counters at the last sample.
    pub(super) last: Option<Counts>,
    /// When each peer began lagging in locally led groups, in Unix ms.
    pub(super) behind: BTreeMap<NodeId, i64>,
}

impl Samples {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest value of a series.
    pub(crate) fn latest(&self, name: &str, now_s: i64) -> Option<f32> {
        let series = series::index_of(name)?;
        let values = self.lock().ring.read(Window::last(LATEST_S, now_s), series);
        values.into_iter().rev().flatten().next()
    }

    /// When a node began lagging, in Unix ms.
    pub(crate) fn behind_since(&self, node: NodeId) -> Option<i64> {
        self.lock().behind.get(&node).copied()
    }

    /// Seconds until the disk is full, extrapolated from up to one day.
    #[expect(clippy::cast_possible_truncation, reason = "saturation is acceptable")]
    pub(crate) fn full_in_s(&self, now_s: i64) -> Option<i64> {
        let (free, rate) = self.disk_trend(now_s)?;
        (rate > 0.0).then_some((free / rate) as i64)
    }

    /// Bytes by which disk use grows per day; negative if it shrinks.
    #[expect(clippy::cast_possible_truncation, reason = "saturation is acceptable")]
    pub(crate) fn growth_per_day(&self, now_s: i64) -> Option<i64> {
        self.disk_trend(now_s).map(|(_, rate)| (rate * 86_400.0) as i64)
    }

    /// The latest free space, and the bytes per second by which it has fallen.
    fn disk_trend(&self, now_s: i64) -> Option<(f64, f64)> {
        let series = series::index_of("disk_free")?;
        let window = Window::last(ring::LONG_S, now_s);
        let values = self.lock().ring.read(window, series);
        let mut known = window.times().zip(values).filter_map(|(time, value)| Some((time, value?)));
        let (first_s, first) = known.next()?;
        let (last_s, last) = known.last()?;
        let elapsed_s = last_s - first_s;
        let rate = f64::from(first - last) / (elapsed_s as f64);
        (elapsed_s >= FILLING_S).then_some((f64::from(last), rate))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn disk_forecast_needs_ten_minutes_and_follows_free_space() {
        let samples = Samples::default();
        let width = series::index_of("disk_free").unwrap() + 1;
        let forecast = |minute: i64, free: f32| {
            let now_s = ring::LONG_S + 60 * minute;
            samples.lock().ring.put(now_s, &vec![free; width], series::fold);
            (samples.growth_per_day(now_s), samples.full_in_s(now_s))
        };
        assert_eq!(forecast(0, 10_000.0), (None, None));
        assert_eq!(forecast(9, 9_000.0), (None, None));
        assert_eq!(forecast(10, 8_800.0), (Some(172_800), Some(4_400)));
        assert_eq!(forecast(15, 10_000.0), (Some(0), None));
        assert_eq!(forecast(20, 11_200.0), (Some(-86_400), None));
    }
}
