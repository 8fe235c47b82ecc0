//! Ring buffers of metric history: a sample every 5 s for an hour, and one per minute for a day. 50
//! series take under half a megabyte, allocated on the first sample.

/// Seconds between samples.
pub(super) const STEP_S: i64 = 5;
/// Seconds between downsampled values.
pub(super) const LONG_STEP_S: i64 = 60;
/// The longest range that has a sample every 5 s.
const SHORT_S: i64 = 3_600;
/// The local retention period.
pub(super) const LONG_S: i64 = 86_400;
/// The longest range queried from Prometheus.
const PROMETHEUS_RANGE_S_MAX: i64 = 366 * LONG_S;
/// The approximate number of samples in such a range.
const PROMETHEUS_SAMPLES: i64 = 432;

/// The downsampling function for one minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aggregate {
    Mean,
    Max,
}

/// Samples at a fixed interval. Unknown values are NaN.
#[derive(Debug)]
struct Track {
    step_s: i64,
    count: usize,
    /// The step stored at each index.
    steps: Vec<i64>,
    values: Vec<f32>,
}

impl Track {
    fn new(step_s: i64, range_s: i64) -> Self {
        let count = usize::try_from(range_s / step_s).unwrap_or(0);
        Self { step_s, count, steps: Vec::new(), values: Vec::new() }
    }

    fn index_of(&self, step: i64) -> usize {
        let count = i64::try_from(self.count).unwrap_or(1);
        usize::try_from(step.rem_euclid(count)).unwrap_or(0)
    }

    fn put(&mut self, step: i64, sample: &[f32]) {
        if self.steps.is_empty() {
            self.steps = vec![i64::MIN; self.count];
            self.values = vec![f32::NAN; self.count * sample.len()];
        }
        let index = self.index_of(step);
        let values = self.values.get_mut(index * sample.len()..(index + 1) * sample.len());
        if let (Some(at), Some(values)) = (self.steps.get_mut(index), values) {
            *at = step;
            values.copy_from_slice(sample);
        }
    }

    fn get(&self, step: i64, series: usize) -> Option<f32> {
        let index = self.index_of(step);
        self.steps.get(index).filter(|at| **at == step)?;
        let width = self.values.len() / self.count;
        self.values.get(index * width + series).copied().filter(|value| !value.is_nan())
    }
}

#[derive(Debug)]
pub(super) struct Ring {
    short: Track,
    long: Track,
}

impl Default for Ring {
    fn default() -> Self {
        Self { short: Track::new(STEP_S, SHORT_S), long: Track::new(LONG_STEP_S, LONG_S) }
    }
}

/// A range of evenly spaced samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Window {
    /// Seconds between samples.
    pub(super) step_s: i64,
    /// The Unix second of the first.
    pub(super) from: i64,
    pub(super) count: usize,
}

impl Window {
    /// The last `range_s` seconds.
    pub(super) fn last(range_s: i64, now_s: i64) -> Self {
        let range_s = range_s.clamp(STEP_S, LONG_S);
        let step_s = if range_s <= SHORT_S { STEP_S } else { LONG_STEP_S };
        let count = range_s / step_s;
        let from = (now_s.div_euclid(step_s) - count + 1) * step_s;
        Self { step_s, from, count: usize::try_from(count).unwrap_or(0) }
    }

    /// The last `range_s` seconds, for ranges beyond local retention.
    pub(super) fn long_term(range_s: i64, now_s: i64) -> Self {
        let range_s = range_s.clamp(LONG_S, PROMETHEUS_RANGE_S_MAX);
        let minutes = (range_s / PROMETHEUS_SAMPLES + LONG_STEP_S - 1) / LONG_STEP_S;
        let step_s = minutes * LONG_STEP_S;
        let count = range_s / step_s;
        let from = (now_s.div_euclid(step_s) - count + 1) * step_s;
        Self { step_s, from, count: usize::try_from(count).unwrap_or(0) }
    }

    /// Whether nodes retain samples at this resolution.
    pub(super) fn is_retained(self) -> bool {
        self.step_s <= LONG_STEP_S
    }

    /// The sample times in Unix seconds.
    pub(super) fn times(self) -> impl Iterator<Item = i64> {
        (0_i64..).take(self.count).map(move |n| self.from + n * self.step_s)
    }
}

impl Ring {
    /// Records a sample.
    pub(super) fn put(&mut self, now_s: i64, sample: &[f32], fold: impl Fn(usize) -> Aggregate) {
        self.short.put(now_s.div_euclid(STEP_S), sample);
        let minute = now_s.div_euclid(LONG_STEP_S);
        let per_minute = LONG_STEP_S / STEP_S;
        let steps = minute * per_minute..(minute + 1) * per_minute;
        let folded: Vec<f32> = (0..sample.len())
            .map(|series| {
                let known = steps.clone().filter_map(|step| self.short.get(step, series));
                let (mut count, mut sum, mut max) = (0_u8, 0.0, f32::NAN);
                for value in known {
                    (count, sum, max) = (count + 1, sum + value, value.max(max));
                }
                match fold(series) {
                    Aggregate::Max => max,
                    // No samples yields NaN, as intended.
                    Aggregate::Mean => sum / f32::from(count),
                }
            })
            .collect();
        self.long.put(minute, &folded);
    }

    /// A series in a window.
    pub(super) fn read(&self, window: Window, series: usize) -> Vec<Option<f32>> {
        let track = if window.step_s == self.long.step_s { &self.long } else { &self.short };
        window.times().map(|time| track.get(time.div_euclid(track.step_s), series)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fold(series: usize) -> Aggregate {
        if series == 0 { Aggregate::Mean } else { Aggregate::Max }
    }

    #[test]
    fn hour_has_full_resolution_and_day_is_downsampled() {
        let mut ring = Ring::default();
        for n in 0..17_280_u16 {
            let value = f32::from(n);
            ring.put(1_200_000 + 5 * i64::from(n), &[value, value], fold);
        }
        let now_s = 1_200_000 + 86_395;
        let hour = Window::last(3_600, now_s);
        assert_eq!((hour.step_s, hour.count, hour.from), (5, 720, now_s - 3_595));
        let read = ring.read(hour, 0);
        assert_eq!((read.first(), read.last()), (Some(&Some(16_560.0)), Some(&Some(17_279.0))));
        assert!(read.iter().all(Option::is_some));
        let day = Window::last(86_400, now_s);
        assert_eq!((day.step_s, day.count, day.from), (60, 1_440, 1_200_000));
        assert_eq!(ring.read(day, 0).first(), Some(&Some(5.5)), "the mean of twelve");
        assert_eq!(ring.read(day, 1).first(), Some(&Some(11.0)), "the maximum of twelve");
        assert!(ring.read(day, 1).iter().all(Option::is_some));
    }

    #[test]
    fn missing_samples_are_none() {
        let mut ring = Ring::default();
        assert_eq!(ring.read(Window::last(10, 100), 0), [None, None]);
        ring.put(95, &[1.0, f32::NAN], fold);
        assert_eq!(ring.read(Window::last(10, 100), 0), [Some(1.0), None]);
        assert_eq!(ring.read(Window::last(10, 100), 1), [None, None]);
        assert_eq!(ring.read(Window::last(10, 100 + 3_600), 0), [None, None], "an hour later");
        assert_eq!(ring.read(Window::last(7_200, 100), 0).last(), Some(&Some(1.0)));
        assert_eq!(ring.read(Window::last(7_200, 100), 1).last(), Some(&None));
    }

    #[test]
    fn history_fits_in_one_mebibyte() {
        let mut ring = Ring::default();
        ring.put(0, &vec![0.0; super::super::series::SERIES.len()], fold);
        let size = |track: &Track| 4 * track.values.capacity() + 8 * track.steps.capacity();
        assert!(size(&ring.short) + size(&ring.long) < 1 << 20);
    }
}
