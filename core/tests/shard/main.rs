//! Scenario, property and model-based tests of shards, without sockets, clocks or disks.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

mod atomic_updates;
mod changes;
mod chat;
mod client_api;
mod cluster;
mod conversations;
mod costs;
mod cross_shard;
mod encryption;
mod fairness;
mod flow_control;
mod fuzz_smoke;
mod group_size;
mod imports;
mod integrations;
mod jsonrpc_dialects;
mod latency_metrics;
mod old_formats;
mod overload;
mod pacing;
mod read_queue;
mod regressions;
mod rejections;
mod revoked_senders;
mod rooms;
mod visitors;

use jindou_model::harness::{nodes, settings_without_tokens, world};
