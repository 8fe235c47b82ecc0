//! Small utilities: deterministic maps, histograms, prefetching, decaying counts, log throttling,
//! timer alignment, secret comparison, the decoding of text files and the syntax of sizes and
//! durations.

pub mod histogram;
pub mod map;
pub(crate) mod prefetch;
pub mod recent_usage;
pub mod rejection_log;
pub mod secret;
pub mod text_file;
pub mod timer_alignment;
pub mod units;
pub mod warning;
