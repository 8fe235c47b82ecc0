//! Multi-node tests: failover, partitions, and state that spans Raft groups.

mod cluster_time;
mod command_messages;
mod conversations;
mod deduplication;
mod delivery_gaps;
mod device_cursors;
mod erasure;
mod failover;
mod late_requests;
mod multicast;
mod outsiders;
mod partitions;
mod permits;
mod properties;
mod redelivery;
mod requests;
pub(crate) mod resync;
mod revised_reads;
mod seq_gaps;
mod sessions;
mod streams;
mod system_accounts;
