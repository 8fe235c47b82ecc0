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
// Depending on its crate would rebuild these tests after every edit of the server.
#[path = "../../api/plugins/src/protocol/mod.rs"]
pub mod plugin_protocol;
mod protocol;
mod security;
mod shim;
