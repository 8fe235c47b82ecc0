//! Divides the memory that the node may use among its queues, caches and buffers
//! (docs/operate/sizing.md#memory). The defaults leave a fifth of it for connections and the rest.

use jindou_core::{
    memory_budget::{Budget, Queue},
    settings::Settings,
};
use jindou_net::MeshSettings;

use crate::config::{
    keys::{self, Key},
    machine::Machine,
    parsing::reader::Reader,
    warning::ConfigWarning,
};

const MIB: usize = 1 << 20;
/// Below this, what the limits do not count no longer fits beside them under overload.
const SIZE_MIN: usize = 512 * MIB;
/// The memory that each shard needs.
const SIZE_PER_SHARD: usize = 256 * MIB;
/// A queue admits an item of any size while it is not full, so the largest requests still pass.
const SHARD_BUDGET_MIN: usize = SIZE_PER_SHARD / 4;
const ROW_CACHE_SIZE_MAX: usize = 128 * MIB;
/// The page cache holds the same blocks, so a larger cache saves only system calls and decompression.
/// Scans fill it, whatever its size.
const BLOCK_CACHE_SIZE_PER_SHARD: usize = 128 * MIB;
/// These cover the storage's default buffers.
const BUFFER_SIZE_BASE: usize = 384 * MIB;
const BUFFER_SIZE_PER_PARTITION: usize = 128 * MIB;
const FEED_SIZE_MAX: usize = 64 * MIB;

/// Limits in bytes. Except for the rings, nothing is allocated in advance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Memory {
    /// RAM or the cgroup limit; `None`: unknown.
    pub available: Option<usize>,
    /// Each shard's part of the memory budget for queues.
    pub budget: Budget,
    /// Unsent bytes of all connections of the node; above it the slowest readers are closed.
    pub output_total_max: usize,
    /// Each shard's rows that wait for the state store; above it nothing is proposed.
    pub state_queue_max: usize,
    /// The HTTP request bodies of one shard and port.
    pub http_bodies_max: usize,
    /// Each shard's cache of channels, members and conversations.
    pub row_cache_max: usize,
    /// Each shard's deduplication windows.
    pub dedupe_max: usize,
    /// Their size above which records are kept only for the minimum time. A restart reads them all.
    pub dedupe_target: usize,
    /// The block caches of all state partitions.
    pub block_cache_max: usize,
    /// The memtables and write queues of all databases.
    pub storage_buffers_max: usize,
    /// The rings between shards.
    pub rings_max: usize,
    /// The change feed for backups.
    pub feed_max: usize,
    /// The node's sum of all these limits, with the bodies of one port.
    pub total: usize,
}

/// The most shards that fit the machine's memory.
pub(super) fn shard_count_max(machine: &Machine) -> usize {
    machine.memory.map_or(usize::MAX, |size| (size / SIZE_PER_SHARD).max(1))
}

impl Memory {
    /// `partitions` is the configured number of state partitions.
    pub(in crate::config) fn read(
        reader: &mut Reader<'_>,
        machine: &Machine,
        shards: usize,
        partitions: Option<u16>,
        http_body_max: usize,
    ) -> Memory {
        let size = machine.memory.unwrap_or(usize::MAX);
        let budget = shard_budget(reader, size / 4 / shards, shards);
        let (output, storage) = (budget.limit(Queue::ClientOutput), budget.limit(Queue::Storage));
        // On a small shard, the limit for HTTP bodies exceeds its share, and this cache makes up for it.
        let excess =
            (SIZE_PER_SHARD / 8).saturating_sub(size / 16 / shards).min(size / 16 / shards);
        let row_cache = (size / 8 / shards - excess).min(ROW_CACHE_SIZE_MAX);
        let block_cache = (size / 16).min(BLOCK_CACHE_SIZE_PER_SHARD * shards);
        let partitions = shards.max(partitions.map_or(0, usize::from));
        let buffers = BUFFER_SIZE_BASE + BUFFER_SIZE_PER_PARTITION * partitions;
        let Settings { dedupe_size_target, dedupe_size_max, .. } = Settings::default();
        let dedupe = (size / 16 / shards).clamp(SIZE_PER_SHARD / 16, dedupe_size_max);
        let mut memory = Memory {
            available: machine.memory,
            budget,
            output_total_max: size_or(reader, &keys::OUTPUT_TOTAL_MAX, output * shards),
            state_queue_max: size_or(reader, &keys::STATE_QUEUE_MAX, storage),
            // The total must fit at least one body of the maximum size.
            http_bodies_max: (budget.0 / 4).max(http_body_max),
            row_cache_max: size_or(reader, &keys::ROW_CACHE, row_cache),
            dedupe_max: dedupe,
            dedupe_target: (dedupe / 4).min(dedupe_size_target),
            block_cache_max: size_or(reader, &keys::STORE_CACHE, block_cache),
            storage_buffers_max: (size / 16 * 3).min(buffers),
            rings_max: (size / 64).min(MeshSettings::default().size_max),
            feed_max: size_or(reader, &keys::BACKUP_FEED_SIZE, (size / 32).min(FEED_SIZE_MAX)),
            total: 0,
        };
        let queues = budget.0 - output - storage + memory.state_queue_max;
        memory.total = (queues + memory.http_bodies_max + memory.row_cache_max + dedupe) * shards
            + memory.output_total_max
            + memory.block_cache_max
            + memory.storage_buffers_max
            + memory.rings_max
            + memory.feed_max;
        reader.warnings.extend(shortage(size, memory.total).map(ConfigWarning::Conflict));
        memory
    }
}

fn shortage(available: usize, total: usize) -> Option<String> {
    let [available_mib, total_mib, min_mib] = [available, total, SIZE_MIN].map(|n| n / MIB);
    let cause = if total > available {
        format!("shards and the configured limits allow {total_mib}MiB")
    } else if available < SIZE_MIN {
        format!("it needs at least {min_mib}MiB")
    } else {
        return None;
    };
    Some(format!(
        "this node has {available_mib}MiB of memory, but {cause}; it may be killed under load"
    ))
}

fn shard_budget(reader: &mut Reader<'_>, share: usize, shards: usize) -> Budget {
    let (key, Budget(default_max)) = (&keys::QUEUE_MEMORY_MAX, Budget::default());
    let total = size_or(reader, key, share.clamp(SHARD_BUDGET_MIN, default_max) * shards);
    let total_min = SHARD_BUDGET_MIN * shards;
    if total < total_min {
        let raised = format!("{}MiB", total_min / MIB);
        let warning = format!("{} is too small for {shards} shard(s); using {raised}", key.name);
        reader.warnings.push(ConfigWarning::Ignored(warning));
        reader.derive(key, raised);
    }
    Budget(total.max(total_min) / shards)
}

/// The configured size, or `derived` in whole MiB.
fn size_or(reader: &mut Reader<'_>, key: &'static Key, derived: usize) -> usize {
    match reader.count(key) {
        0 => {
            let mib = (derived / MIB).max(1);
            reader.derive(key, format!("{mib}MiB"));
            mib * MIB
        }
        size => size,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{
        Config,
        tests::{config_on, warnings_of},
    };

    fn config(file: &str, memory_mib: usize) -> Config {
        config_on(file, 2, memory_mib * MIB)
    }

    #[test]
    fn defaults_fit_every_machine() {
        for size in (28..39).flat_map(|bits| [2, 3, 4].map(|halves| halves << (bits - 1))) {
            for cores in [1, 2, 3, 8, 31, 128] {
                let config = config_on("", cores, size);
                assert!(config.memory.total <= size / 5 * 4, "{cores} cores: {:?}", config.memory);
                assert_eq!(warnings_of(&config).len(), usize::from(size < SIZE_MIN));
            }
        }
    }

    #[test]
    fn shards_and_caches_follow_memory_unless_configured() {
        let sizes = |file, memory_mib| {
            let Config { runtime, memory, .. } = config(file, memory_mib);
            let sizes = [memory.row_cache_max, memory.block_cache_max, memory.feed_max];
            (runtime.shards, sizes.map(|size| size / MIB))
        };
        assert_eq!(sizes("", 256), (1, [16, 16, 8]));
        assert_eq!(sizes("", 4_096), (2, [128, 256, 64]));
        assert_eq!(sizes("", 65_536), (2, [128, 256, 64]));
        let file = "{shards: 3, limits: {cacheMax: 1GiB}, storage: {cacheMax: 2GiB}, backup: {feedSizeMax: 1MiB}}";
        assert_eq!(sizes(file, 256), (3, [1_024, 2_048, 1]));
    }

    #[test]
    fn the_queue_budget_follows_memory_unless_configured() {
        let mib = |file: &str, memory_gib: usize| {
            let memory = config(file, memory_gib << 10).memory;
            [memory.budget.0, memory.output_total_max, memory.state_queue_max].map(|n| n / MIB)
        };
        assert_eq!(mib("shards: 2", 1), [128, 64, 8]);
        assert_eq!(mib("shards: 2", 4), [512, 256, 32]);
        assert_eq!(mib("shards: 2", 64), [1_024, 512, 64]);
        let configured = "{shards: 2, limits: {queueMemoryMax: 4GiB, stateQueueMax: 3MiB}}";
        assert_eq!(mib(configured, 1), [2_048, 1_024, 3]);
        let small = "{shards: 2, limits: {queueMemoryMax: 1MiB}}";
        assert_eq!(mib(small, 64), [64, 32, 4]);
        assert_eq!(
            warnings_of(&config(small, 8_192)),
            ["limits.queueMemoryMax is too small for 2 shard(s); using 128MiB"]
        );
    }

    #[test]
    fn shortage_is_reported() {
        let warning = |file, memory_mib| warnings_of(&config(file, memory_mib)).concat();
        assert!(warning("", 256).contains("has 256MiB of memory, but it needs at least 512MiB"));
        assert!(warning("shards: 2", 256).contains("limits allow 316MiB"));
        for file in ["storage: {cacheMax: 3GiB}", "limits: {outputTotalMax: 3GiB}"] {
            assert!(warning(file, 4_096).contains("may be killed"), "{file}");
            assert_eq!(warning(file, 16_384), "");
        }
    }
}
