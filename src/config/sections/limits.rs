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

/// Limits on queues, caches, buffers and inputs.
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
    /// Connections per uid.
    pub connection_per_user_max: usize,
    /// From accept to the first bytes of CONNECT.
    pub connect_deadline: Duration,
    /// From CONNECT to CONNACK; a timeout returns a retryable error.
    pub auth_deadline: Duration,
    /// SENDs per second per connection; `None`: unlimited.
    pub send_rate_max: Option<u32>,
    /// SENDs per second per user on this node; 0: unlimited.
    pub send_rate_per_user_max: u32,
    /// SENDs per second per IP address on this node; 0: unlimited.
    pub send_rate_per_ip_max: u32,
    /// Client SENDs per second per channel; 0: unlimited.
    pub send_rate_per_channel_max: u32,
    /// Bytes per slot of messages waiting for the Raft log; above it SENDs fail with a retryable
    /// error.
    pub accumulator_max: usize,
    /// Bytes of rows that wait for the state store; above it nothing is proposed.
    pub state_queue_max: usize,
    /// Bytes of channels, members and conversations that one shard keeps in memory.
    pub cache_max: usize,
    /// Bytes of one uid.
    pub uid_max: usize,
    /// Bytes of one channel ID as sent by a client.
    pub channel_id_max: usize,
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
            connection_per_user_max: reader.count(&keys::CONNECTION_USER_MAX),
            connect_deadline: reader.duration(&keys::CONNECT_DEADLINE),
            auth_deadline: reader.duration(&keys::AUTH_DEADLINE),
            send_rate_max: Some(reader.number_u32(&keys::SEND_RATE_MAX)).filter(|n| *n > 0),
            send_rate_per_user_max: reader.number_u32(&keys::SEND_USER_MAX),
            send_rate_per_ip_max: reader.number_u32(&keys::SEND_IP_MAX),
            send_rate_per_channel_max: reader.number_u32(&keys::SEND_CHANNEL_MAX),
            accumulator_max: reader.count(&keys::ACCUMULATOR_MAX),
            state_queue_max: size_or(reader, &keys::STATE_QUEUE_MAX, budget.limit(Queue::Storage)),
            cache_max: reader.count(&keys::CACHE_MAX),
            uid_max: reader.count(&keys::UID_MAX),
            channel_id_max: reader.count(&keys::CHANNEL_ID_MAX),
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

/// The window in which a repeated (sender, client_msg_no) gets the original response (G4). Apply
/// depends on it, so it must be identical on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dedupe {
    /// Messages retained per slot.
    pub count_max: usize,
    /// Retention time.
    pub time_max: Duration,
}

impl Dedupe {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Dedupe {
        Dedupe {
            count_max: reader.count(&keys::DEDUPE_COUNT),
            time_max: reader.duration(&keys::DEDUPE_TIME),
        }
    }
}

/// Log entry batching settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batching {
    /// Size in bytes at which a Raft group's pending messages become a log entry.
    pub size_max: usize,
}

impl Batching {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Batching {
        Batching { size_max: reader.count(&keys::BATCH_SIZE) }
    }
}
