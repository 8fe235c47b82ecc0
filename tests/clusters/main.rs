//! Operational tests on clusters of real nodes: bootstrap, scale-out, address changes, restores and
//! node loss. Fault injection under load is in `tests/faults`.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests panic on unexpected results"
)]

mod acked;
mod address_change;
mod admission;
mod backup;
mod bench;
mod bootstrap;
mod client_api;
mod drain;
mod health;
mod large_group;
mod layout;
mod messenger;
mod node_loss;
mod purge;
mod removal;
mod restore;
mod retention;
mod revised_reads;
mod rooms;
mod scale_out;
mod scheduled_backups;
mod search;
mod send_costs;
mod shards;
mod sync;
mod token_digests;
mod upgrade;
mod upgrade_hold;
mod verify;

/// For tests that copy or elect whole replicas, which costs per Raft group. Each shard still has two.
const FEW_GROUPS: &[(&str, &str)] = &[("WK_CLUSTER_GROUPCOUNT", "4")];
