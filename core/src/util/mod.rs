//! Small utilities: deterministic maps, histograms, prefetching, log throttling and secret
//! comparison.

pub mod histogram;
pub mod map;
pub(crate) mod prefetch;
pub mod rejection_log;
pub mod secret;
pub mod warning;
