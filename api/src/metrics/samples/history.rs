//! The metric history that a node keeps in memory.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use jindou_core::model::id::NodeId;

use super::{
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
        let series = series::index_of("disk_free")?;
        let window = Window::last(ring::LONG_S, now_s);
        let values = self.lock().ring.read(window, series);
        let mut known = window.times().zip(values).filter_map(|(time, value)| Some((time, value?)));
        let (first_s, first) = known.next()?;
        let (last_s, last) = known.last()?;
        let elapsed_s = last_s - first_s;
        let seconds = f64::from(last) * (elapsed_s as f64) / f64::from(first - last);
        let is_filling = elapsed_s >= FILLING_S && first > last;
        is_filling.then_some(seconds as i64)
    }
}
