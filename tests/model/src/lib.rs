//! The shard harness, reference models, contracts and input generators shared by tests and fuzz
//! targets. No I/O.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "tests panic on unexpected results"
)]

pub mod conversations;
pub mod fuzz;
pub mod harness;
pub mod link_contract;
pub mod open_api;
pub mod store;
