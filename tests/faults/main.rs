//! Fault injection on clusters of real nodes. Client histories are checked against G1 to G14. See
//! `docs/internals/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod campaign;
mod cluster;
mod net;
mod outages;
mod replay;
mod runner;
mod scenarios;
mod short;
mod soak;
mod volumes;
mod workload;
