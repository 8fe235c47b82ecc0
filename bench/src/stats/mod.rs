//! Measurements: counters, latency histograms, time series and resource usage.

pub(crate) mod counts;
pub(crate) mod latency;
pub(crate) mod process;
pub(crate) mod scrape;
mod series;
