//! Opens a node's data directory with both databases.

use std::{fs::File, path::PathBuf, sync::Arc, thread, time::Duration};

use jindou_core::id::{NodeId, Slots};

use crate::{
    dir::{DataDir, sync_dir},
    error::OpenError,
    idle::OnIdle,
    log::{LogLane, LogOptions, LogStorage, OnFatal, Wal},
    scrub::{ScrubStats, Scrubber},
    state::{OnSynced, StateLane, StateOptions, StateStorage},
    synced,
};

/// Tables that the databases keep open if they may.
pub const OPEN_COUNT_MAX: usize = 512 + 64;
/// Files that they have open beside those: journals, locks, what is merged and installed.
pub const WORK_COUNT_MAX: usize = 48;

/// What a node's storage needs to know.
#[derive(Clone)]
pub struct StorageOptions {
    /// The data directory: missing, empty or ours.
    pub path: PathBuf,
    /// Whose data it is.
    pub node: NodeId,
    /// The slots of the cluster; fixed for good.
    pub slots: Slots,
    /// Bytes of the state database's blocks kept in memory ([`StateOptions::cache_size`]).
    pub state_cache_size: u64,
    /// Tables of both databases that are kept open, at least 9; usually [`OPEN_COUNT_MAX`].
    pub open_count_max: usize,
    /// Shards that can write a log of their own ([`LogOptions::wal_count`]).
    pub wal_count: u16,
    /// How long what was persisted may wait for its fsync ([`StateOptions::sync_interval`]).
    pub state_sync_interval: Duration,
    /// Called if a database fails, from its lane's thread. The process must stop acknowledging
    /// and end.
    pub on_fatal: OnFatal,
    /// Called when applied positions have become durable, from the state lane's thread.
    pub on_synced: OnSynced,
    /// Called by each lane's thread when it has had nothing to do for a while.
    pub on_idle: OnIdle,
}

/// The open storage of a node. Holds the directory's lock.
pub struct Storage {
    scrubber: Scrubber,
    log: Arc<LogLane>,
    state: Arc<StateLane>,
    dir: DataDir,
    written_ms: Option<i64>,
}

impl Storage {
    /// Opens or makes the data directory, and starts the lanes. Databases recover side by side.
    pub fn open(options: &StorageOptions) -> Result<Self, OpenError> {
        let dir = DataDir::open(&options.path, options.node, options.slots)?;
        let written_ms = synced::written_ms(&dir.log());
        // The log has few tables.
        let open_in_log = options.open_count_max / 9;
        let log_options = LogOptions {
            open_count_max: open_in_log,
            wal_count: options.wal_count,
            on_idle: options.on_idle.clone(),
            ..LogOptions::new(dir.log())
        };
        let state_options = StateOptions {
            cache_size: options.state_cache_size,
            open_count_max: options.open_count_max - open_in_log,
            sync_interval: options.state_sync_interval,
            on_idle: options.on_idle.clone(),
            ..StateOptions::new(dir.state(), dir.install())
        };
        let (log, state) = thread::scope(|scope| {
            let log = scope.spawn(|| LogLane::prepare(&log_options, options.on_fatal.clone()));
            let state = scope.spawn(|| {
                StateLane::open(&state_options, options.on_fatal.clone(), options.on_synced.clone())
            });
            (log.join(), state.join())
        });
        let panicked = |path| OpenError::Database { path, reason: "recovery panicked".into() };
        let start_log = log.map_err(|_| panicked(dir.log()))??;
        let state = state.map_err(|_| panicked(dir.state()))??;
        // Only now: if the state is corrupt, a repair can replay purged entries from the write-ahead logs.
        let log = start_log()?;
        // The databases' own names are durable, too, before anything in them is.
        sync_dir(dir.root())
            .map_err(|source| OpenError::Io { path: dir.root().to_owned(), source })?;
        let scrubber =
            Scrubber::start(dir.root()).map_err(|source| OpenError::Thread { source })?;
        Ok(Self { scrubber, log: Arc::new(log), state: Arc::new(state), dir, written_ms })
    }

    /// A handle of the log.
    pub fn log(&self) -> Arc<dyn LogStorage> {
        self.log.clone()
    }

    /// A write-ahead log for a shard, if one is left ([`StorageOptions::wal_count`]), and its file.
    pub fn take_wal(&self) -> Option<(Wal, File)> {
        self.log.take_wal()
    }

    /// A handle of the state.
    pub fn state(&self) -> Arc<dyn StateStorage> {
        self.state.clone()
    }

    /// Counters of the background checksum scrub. Never waits for the disk.
    pub fn scrub_stats(&self) -> ScrubStats {
        self.scrubber.stats()
    }

    /// The directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// When the last process to use the directory wrote to the log last, in Unix ms of the clock of then.
    /// `None`: there was none, or nobody knows.
    pub fn written_ms(&self) -> Option<i64> {
        self.written_ms
    }

    /// Performs what was handed over, makes the state durable and closes both databases. Handles
    /// that are left answer [`StorageError::Closed`](crate::StorageError::Closed).
    pub fn close(&self) {
        self.scrubber.stop();
        self.state.stop();
        self.log.stop();
    }
}
