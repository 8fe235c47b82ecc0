//! Integration tests of Raft groups with mock shards and links. They share one binary, because each
//! binary would compile openraft again.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

mod batching;
mod crash;
mod failover;
mod forced_recovery;
mod membership;
mod replication;
mod retention;
mod single_node;
mod support;
