//! Opens a node's data directory with its log and state.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use jindou_core::model::id::{NodeId, SlotLayout};

use crate::{
    backup::BackupReader,
    completion::Done,
    data_dir::{DataDir, sync_dir},
    disk::{
        scrub::{ScrubStats, Scrubber},
        sync_marker,
    },
    error::{OpenError, io_error_at},
    fjall_internals::group_sizes::GroupSizes,
    idle::OnIdle,
    mutex::lock,
    purge::{PurgeOptions, PurgeThread, Removals, RemovedReplicas},
    raft_log::{DiskLog, LogOptions, LogStorage, OnFatal, Wal},
    state::{IndexBackfill, OnSynced, PartitionedState, Partitioning, StateOptions, StateStorage},
};

/// The default limit on cached table descriptors.
pub const OPEN_COUNT_MAX: usize = 512 + 64;
/// Additional descriptors for journals, locks, compactions and installs.
pub const EXTRA_FD_COUNT_MAX: usize = 48;
/// Additional descriptors for each state partition after the first: the same kinds, and fjall's
/// rounding of its share of the cached tables.
pub const PARTITION_FD_COUNT_MAX: usize = 40;

/// Options for [`Storage::open`].
#[derive(Clone)]
pub struct StorageOptions {
    /// The data directory. Must be missing, empty or created by Jindou.
    pub path: PathBuf,
    /// The node that owns the data.
    pub node: NodeId,
    /// The cluster's slot layout, which never changes.
    pub layout: SlotLayout,
    /// The number of state databases.
    pub partitioning: Partitioning,
    /// Their total block cache size ([`StateOptions::cache_size`]).
    pub state_cache_size: u64,
    /// Memory for the memtables and write queues of all databases. They shrink if their default
    /// sizes do not fit.
    pub buffer_size_max: u64,
    /// Maximum open tables across all databases. At least 9; usually [`OPEN_COUNT_MAX`].
    pub open_count_max: usize,
    /// The number of shards that can write a WAL ([`LogOptions::wal_count`]).
    pub wal_count: u16,
    /// Maximum time between a state write and its fsync. Only tests deviate from
    /// [`STATE_SYNC_INTERVAL`](crate::STATE_SYNC_INTERVAL).
    pub state_sync_interval: Duration,
    /// Called when a database fails. The process must stop acknowledging writes and exit.
    pub on_fatal: OnFatal,
    /// Called on a state thread when applied positions become durable.
    pub on_synced: OnSynced,
    /// Called on each storage thread when it becomes idle.
    pub on_idle: OnIdle,
}

#[cfg(feature = "memory")]
impl StorageOptions {
    /// Options for node 1 with 64 groups and one WAL. A database failure panics.
    #[expect(clippy::panic, reason = "fails the test")]
    pub fn for_tests(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            node: NodeId(1),
            layout: SlotLayout::one_to_one(64),
            partitioning: Partitioning::AtLeast(1),
            state_cache_size: 32 << 20,
            buffer_size_max: u64::MAX,
            open_count_max: OPEN_COUNT_MAX,
            wal_count: 1,
            state_sync_interval: crate::STATE_SYNC_INTERVAL,
            on_fatal: Arc::new(|error| panic!("{error}")),
            on_idle: OnIdle::default(),
            on_synced: Arc::new(|_| {}),
        }
    }
}

/// The open storage of a node. Holds the directory's lock.
pub struct Storage {
    // Dropped before the databases.
    purge: Mutex<Option<PurgeThread>>,
    sizes: Mutex<GroupSizes>,
    removals: Arc<Removals>,
    removed: RemovedReplicas,
    backfill: Arc<IndexBackfill>,
    scrubber: Scrubber,
    backup: Arc<BackupReader>,
    log: Arc<DiskLog>,
    state: Arc<PartitionedState>,
    dir: DataDir,
    written_ms: Option<i64>,
}

impl Storage {
    /// Opens or creates the data directory and starts the storage threads. All databases recover
    /// in parallel.
    pub fn open(options: &StorageOptions) -> Result<Self, OpenError> {
        let dir = DataDir::open(&options.path, options.node, options.layout)?;
        let written_ms = sync_marker::written_ms(&dir.log());
        // The log has few tables.
        let open_in_log = options.open_count_max / 9;
        let log_buffer_size = options.buffer_size_max / 16 * 7;
        let log_options = LogOptions {
            open_count_max: open_in_log,
            wal_count: options.wal_count,
            on_idle: options.on_idle.clone(),
            ..LogOptions::new(dir.log()).within(log_buffer_size)
        };
        let removals = Arc::new(Removals::open(dir.root()).map_err(io_error_at(dir.root()))?);
        let state_options = StateOptions {
            removals: removals.clone(),
            cache_size: options.state_cache_size,
            buffer_size_max: options.buffer_size_max - log_buffer_size,
            open_count_max: options.open_count_max - open_in_log,
            sync_interval: options.state_sync_interval,
            on_idle: options.on_idle.clone(),
            ..StateOptions::new(dir.state(), dir.install())
        };
        let (log, state) = thread::scope(|scope| {
            let log = scope.spawn(|| DiskLog::prepare(&log_options, options.on_fatal.clone()));
            let state = scope.spawn(|| {
                let StorageOptions { partitioning, on_fatal, on_synced, .. } = options;
                PartitionedState::open(
                    dir.root(),
                    *partitioning,
                    &state_options,
                    on_fatal,
                    on_synced,
                )
            });
            (log.join(), state.join())
        });
        let panicked = |path| OpenError::Database { path, reason: "recovery panicked".into() };
        let start_log = log.map_err(|_| panicked(dir.log()))??;
        let state = state.map_err(|_| panicked(dir.state()))??;
        // Reset the WALs only now: if the state is corrupt, a repair can replay purged entries from
        // them.
        let log = start_log()?;
        // Make the databases' directory entries durable before anything is acknowledged.
        sync_dir(dir.root())
            .map_err(|source| OpenError::Io { path: dir.root().to_owned(), source })?;
        let scrubber =
            Scrubber::start(dir.root()).map_err(|source| OpenError::Thread { source })?;
        let (log, state) = (Arc::new(log), Arc::new(state));
        let backup = Arc::new(BackupReader::new(state.clone(), state_options.feed));
        let (purge, backfill) = (Mutex::default(), state_options.backfill);
        let sizes = Mutex::new(GroupSizes::new(state.keyspaces()));
        let removed = RemovedReplicas::open(log.clone()).map_err(io_error_at(&log.path))?;
        Ok(Self {
            purge,
            sizes,
            removals,
            removed,
            backfill,
            scrubber,
            backup,
            log,
            state,
            dir,
            written_ms,
        })
    }

    /// Starts clearing removed content out of all files; call it once. A purge completes only if
    /// Raft groups honour [`LogStorage::purge_target`], and shards [`Wal::needs_wipe`].
    pub fn start_purge(&self, options: PurgeOptions) -> Result<(), OpenError> {
        let (log, state) = (self.log.clone(), self.state.clone());
        let thread = PurgeThread::start(options, self.removals.clone(), log, state);
        *lock(&self.purge) = Some(thread.map_err(|source| OpenError::Thread { source })?);
        Ok(())
    }

    /// The age of the oldest removal that may still be in a file. Never waits for the disk.
    pub fn purge_lag(&self) -> Option<Duration> {
        self.removals.lag().max(self.removed.age())
    }

    /// The replicas that await deletion, which count towards [`Self::purge_lag`].
    pub fn removed_replicas(&self) -> &RemovedReplicas {
        &self.removed
    }

    /// Whether this node has ever removed content, or [`Self::enable_purge`] was called.
    pub fn is_purge_enabled(&self) -> bool {
        self.removals.is_enabled()
    }

    /// Reports that the cluster has removed content, which snapshots may have replaced here.
    pub fn enable_purge(&self) {
        self.removals.enable();
    }

    /// Durably deletes the log of a closed Raft group, except for its vote.
    pub fn reset_log(&self, group: u16, done: Done) {
        self.log.reset(group, done);
    }

    /// A handle to the Raft log.
    pub fn log(&self) -> Arc<dyn LogStorage> {
        self.log.clone()
    }

    /// A write-ahead log for a shard, if one is left ([`StorageOptions::wal_count`]), and its file.
    pub fn take_wal(&self) -> Option<(Wal, File)> {
        self.log.take_wal()
    }

    /// A handle to the applied state.
    pub fn state(&self) -> Arc<dyn StateStorage> {
        self.state.clone()
    }

    /// A handle for reading snapshots and the change feed.
    pub fn backup_reader(&self) -> Arc<BackupReader> {
        self.backup.clone()
    }

    /// The bytes that each Raft group has in tables and blob files. Reads the disk for about `time`,
    /// and returns `None` if it needs more calls.
    pub fn group_sizes(&self, time: Duration) -> Option<BTreeMap<u16, u64>> {
        lock(&self.sizes).measure(time)
    }

    /// The number of state partitions.
    pub fn partition_count(&self) -> u16 {
        self.state.count()
    }

    /// A handle to the background build of the channel index.
    pub fn index_backfill(&self) -> Arc<IndexBackfill> {
        self.backfill.clone()
    }

    /// Counters of the background checksum scrub. Never waits for the disk.
    pub fn scrub_stats(&self) -> ScrubStats {
        self.scrubber.stats()
    }

    /// The directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// The wall-clock time of the previous process's last log write, in Unix ms, if known.
    pub fn written_ms(&self) -> Option<i64> {
        self.written_ms
    }

    /// Finishes queued requests, syncs the state and closes all databases. Remaining handles fail
    /// with [`StorageError::Closed`](crate::StorageError::Closed).
    pub fn close(&self) {
        *lock(&self.purge) = None;
        *lock(&self.sizes) = GroupSizes::default();
        self.scrubber.stop();
        self.backup.close();
        self.state.stop();
        self.log.stop();
    }
}
