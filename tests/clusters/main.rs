//! Operational tests on clusters of real nodes: bootstrap, scale-out, address changes, restores and
//! node loss. Fault injection under load is in `tests/faults`.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod bench;
mod drain;
mod found;
mod grow;
mod health;
mod large_group;
mod lose;
mod machines;
mod moves;
mod restore;
#[path = "../support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the targets that share it use different parts")]
mod support;
mod upgrade;
mod verify;
