//! Measurements: counters, latency histograms, time series and resource usage.

pub(crate) mod counts;
mod disk;
pub(crate) mod latency;
pub(crate) mod process;
mod series;
