//! The data directory on a real file system: its formats, corruption, failed writes and recovery.
//!
//! `startup_cost` counts the reads of its whole process. It relies on nextest, which runs each test
//! in its own process.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

mod corruption;
mod data_dir;
mod format;
mod poison;
mod startup_cost;
