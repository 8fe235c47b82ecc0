//! Scenario, property and model-based tests of shards, without sockets, clocks or disks.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

#[path = "../../../tests/support/apt.rs"]
#[expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "it waits for apt's lock")]
mod apt;
mod cluster;
mod integrations;
#[path = "../model/mod.rs"]
mod model;
#[path = "../nodes/mod.rs"]
mod nodes;
#[path = "../world/mod.rs"]
mod world;

mod atomic_updates;
mod chat;
mod conversations;
mod costs;
mod cross_shard;
mod encryption;
mod fairness;
mod flow_control;
mod group_size;
mod imports;
mod regressions;
mod rejections;
