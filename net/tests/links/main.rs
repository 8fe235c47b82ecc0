//! Links between nodes: ordering, failures, rejections and limits.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

#[path = "../common/mod.rs"]
mod common;

mod cluster;
mod congestion;
mod failures;
mod handshake;
mod relay;
mod tls;
mod traffic;
