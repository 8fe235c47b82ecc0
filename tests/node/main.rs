//! Black-box tests of the node binary. Each test starts its own processes and uses only public
//! protocols. See `tests/README.md`.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod backpressure;
mod browser;
mod burst;
mod closed;
mod command_line;
mod commands;
mod conformance;
mod conversations;
mod crowd;
mod disk;
mod doors;
mod durability;
mod fsync;
mod gateway;
mod grpc;
mod homes;
mod hooks;
mod hostile;
mod import;
mod installing;
mod jwt;
mod machine;
mod many;
mod order;
mod package;
mod pairs;
mod past;
mod plugins;
mod programs;
mod receiver;
mod released;
mod repair;
mod restart;
mod routes;
mod scripts;
mod sdk;
mod shim;
mod streams;
mod stress;
#[path = "../support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the targets that share it use different parts")]
mod support;
mod webhooks;
mod workload;
mod wss;
