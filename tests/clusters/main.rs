//! Operational tests on clusters of real nodes: bootstrap, scale-out, address changes, restores and
//! node loss. Fault injection under load is in `tests/faults`.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod address_change;
mod backup;
mod bench;
mod bootstrap;
mod drain;
mod harness;
mod health;
mod large_group;
mod node_loss;
mod purge;
mod restore;
mod retention;
mod revised_reads;
mod rooms;
mod scale_out;
mod scheduled_backups;
mod shards;
mod upgrade;
mod verify;
