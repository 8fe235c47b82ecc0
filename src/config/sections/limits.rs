//! Resource limits and the memory budget (docs/reference/configuration.md#limits).
//!
//! The example configuration lists units and ranges. Defaults suit 2 cores and 4 GB.

use std::time::Duration;

use jindou_core::memory_budget::{Budget, Queue};

use crate::config::{
    keys::{self, Key},
    machine::Machine,
    parsing::reader::Reader,
    warning::ConfigWarning,
};

const MIB: usize = 1 << 20;
/// With this budget, a shard's queues still hold the largest command (8 MiB) and link frame (16 MiB).
const SHARD_BUDGET_MIN: usize = 256 * MIB;

/// Limits that are derived or enforced outside the core. The rest are in `Config::core`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Each shard's part of the memory budget for queues.
    pub budget: Budget,
    /// Unsent bytes of one connection; above it the connection is closed.
    pub connection_output_max: usize,
    /// Unsent bytes of all connections of the node; above it the slowest readers are closed.
    pub output_total_max: usize,
    /// Bytes of one HTTP request body.
    pub http_body_max: usize,
    /// Client connections of the node.
    pub connection_max: usize,
    /// Client connections per IP address; `None`: unlimited, since a reverse proxy may hide
    /// addresses.
    pub connection_per_ip_max: Option<usize>,
    /// Bytes of rows that wait for the state store; above it nothing is proposed.
    pub state_queue_max: usize,
    /// Uids in one HTTP request.
    pub members_per_request_max: usize,
    /// Graceful shutdown timeout. The default plus one second fits within Docker's 10 s.
    pub drain_time_max: Duration,
}

impl Limits {
    pub(in crate::config) fn read(
        reader: &mut Reader<'_>,
        machine: &Machine,
        shards: usize,
    ) -> Limits {
        let budget = shard_budget(reader, machine, shards);
        let client_output = budget.limit(Queue::ClientOutput) * shards;
        Limits {
            budget,
            connection_output_max: reader.count(&keys::OUTPUT_MAX),
            output_total_max: size_or(reader, &keys::OUTPUT_TOTAL_MAX, client_output),
            http_body_max: reader.count(&keys::BODY_MAX),
            connection_max: reader.count(&keys::CONNECTION_MAX),
            connection_per_ip_max: Some(reader.count(&keys::CONNECTION_IP_MAX)).filter(|n| *n > 0),
            state_queue_max: size_or(reader, &keys::STATE_QUEUE_MAX, budget.limit(Queue::Storage)),
            members_per_request_max: reader.count(&keys::MEMBERS_MAX),
            drain_time_max: reader.duration(&keys::DRAIN_MAX),
        }
    }
}

fn shard_budget(reader: &mut Reader<'_>, machine: &Machine, shards: usize) -> Budget {
    let (key, Budget(default_max)) = (&keys::QUEUE_MEMORY_MAX, Budget::default());
    let quarter = machine.memory.map_or(default_max, |memory| memory / 4 / shards);
    let total = size_or(reader, key, quarter.clamp(SHARD_BUDGET_MIN, default_max) * shards);
    let total_min = SHARD_BUDGET_MIN * shards;
    if total < total_min {
        let raised = format!("{}MiB", total_min / MIB);
        let warning = format!("{} is too small for {shards} shard(s); using {raised}", key.name);
        reader.warnings.push(ConfigWarning::Conflict(warning));
        reader.derive(key, raised);
    }
    Budget(total.max(total_min) / shards)
}

/// The configured size, or `derived` in whole MiB.
fn size_or(reader: &mut Reader<'_>, key: &'static Key, derived: usize) -> usize {
    match reader.count(key) {
        0 => {
            reader.derive(key, format!("{}MiB", derived / MIB));
            derived / MIB * MIB
        }
        size => size,
    }
}
