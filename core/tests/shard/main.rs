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
#[path = "../model/mod.rs"]
mod model;
#[path = "../nodes/mod.rs"]
mod nodes;
#[path = "../world/mod.rs"]
mod world;

mod atomic_updates;
mod chat;
mod cluster;
mod cluster_commands;
mod cluster_conversations;
mod cluster_gaps;
mod cluster_losses;
mod cluster_properties;
mod cluster_sessions;
mod cluster_systems;
mod command_devices;
mod conversations;
mod costs;
mod datasource;
mod doors;
mod encrypted;
mod flow_control;
mod group_size;
mod hooks;
mod imports;
mod jwt;
mod losses;
mod notices;
mod streams;
mod turns;
mod two_shards;
