//! Opens the storage, and connects its notifications to the rest of the node.

use std::sync::{Arc, OnceLock};

use jindou_core::model::id::{LogId, NodeId, RaftGroupId, ShardId, SlotLayout};
use jindou_storage::{OnIdle, Partitioning, PurgeOptions, Storage, StorageError, StorageOptions};

use crate::{
    config::Config,
    node::{
        RunningShards,
        health::NodeHealth,
        settings,
        shard::Synced,
        shutdown_watchdog::{ShutdownCause, ShutdownWatchdog},
    },
};

/// The storage's options that the configuration alone does not determine.
pub(super) struct StorageSizing {
    pub(super) layout: SlotLayout,
    /// Tables that it keeps open.
    pub(super) open_count_max: usize,
    /// Shards that write a log of their own.
    pub(super) wal_count: u16,
}

/// The requested number of state partitions.
pub(crate) fn partitioning(config: &Config, group_count: u16) -> Partitioning {
    match config.storage.partition_count {
        Some(count) => Partitioning::AtLeast(count.min(group_count)),
        None => Partitioning::Auto { shard_count: settings::shard_count(config), group_count },
    }
}

/// Opens the data directory and forwards sync notifications to their shards. A storage failure stops
/// the node, and no further write is acknowledged.
pub(super) fn open(
    config: &Config,
    sizing: StorageSizing,
    health: &Arc<NodeHealth>,
    watchdog: &ShutdownWatchdog,
    senders: Vec<flume::Sender<Synced>>,
    running: &Arc<OnceLock<RunningShards>>,
) -> anyhow::Result<Storage> {
    let StorageSizing { layout, open_count_max, wal_count } = sizing;
    let on_fatal = {
        let (health, watchdog, running) = (health.clone(), watchdog.clone(), running.clone());
        move |error: &StorageError| {
            tracing::error!(%error, "storage failed; stopping node");
            health.set_fatal_error(format!("the storage failed: {error}"));
            watchdog.arm(ShutdownCause::StorageFailure);
            if let Some(running) = running.get() {
                running.stop.drain();
            }
        }
    };
    let shard_count = settings::shard_count(config);
    let on_synced = {
        let running = running.clone();
        move |moved: &[(RaftGroupId, LogId)]| {
            for (shard, sender) in (0..shard_count).zip(&senders) {
                let mut hosted = moved.to_vec();
                hosted.retain(|(raft_group, _)| ShardId::of(*raft_group, shard_count).0 == shard);
                // Sending fails if the shard has exited.
                if !hosted.is_empty()
                    && sender.send(hosted).is_ok()
                    && let Some(waker) =
                        running.get().and_then(|running| running.wakers.get(usize::from(shard)))
                {
                    waker.wake();
                }
            }
        }
    };
    let storage = Storage::open(&StorageOptions {
        path: config.data_dir.clone(),
        node: NodeId(config.cluster.node_id.into()),
        layout,
        partitioning: partitioning(config, layout.group_count),
        state_cache_size: config.memory.block_cache_max as u64,
        buffer_size_max: config.memory.storage_buffers_max as u64,
        open_count_max,
        wal_count,
        state_sync_interval: jindou_storage::STATE_SYNC_INTERVAL,
        on_fatal: Arc::new(on_fatal),
        on_synced: Arc::new(on_synced),
        on_idle: OnIdle::new(jindou_allocator::release_unused),
    })?;
    let health = health.clone();
    storage.start_purge(PurgeOptions {
        // The retention job has the first half, to delete expired and trimmed rows.
        deadline: config.retention.purge_time / 2,
        is_disk_low: Box::new(move || health.disk_space.is_low()),
    })?;
    Ok(storage)
}
