//! Multi-node tests: failover, partitions, and state that spans Raft groups.

mod command_messages;
mod conversations;
mod delivery_gaps;
mod device_cursors;
mod failover;
mod partitions;
mod permits;
mod properties;
mod sessions;
mod streams;
mod system_accounts;
