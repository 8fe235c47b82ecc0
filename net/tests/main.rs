//! Shards, connections and links on real sockets.
//!
//! Some tests change or measure process-wide state, such as the open file limit. They rely on
//! nextest, which runs each test in its own process.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]
#![expect(unreachable_pub, reason = "a test binary exports nothing")]

mod common;
mod connections;
mod descriptors;
mod http;
mod idle_connections;
mod links;
mod seccomp;
mod shard_affinity;
mod shards;
mod tls_clients;
