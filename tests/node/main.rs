//! Black-box tests of the node binary. Each test starts its own processes and uses only public
//! protocols. See `docs/internals/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod api;
mod durability;
mod integrations;
mod operations;
mod packaging;
mod protocol;
mod security;
mod shim;
