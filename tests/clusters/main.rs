//! What operators do to clusters of real nodes: found, grow, move, restore and lose them. Faults under load are in
//! `tests/faults`.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "a test stops at the first surprise"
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
