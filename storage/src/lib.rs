//! A node's persistent storage and the threads that own it.
//!
//! This crate owns the data directory: the Raft logs and votes ([`LogStorage`]) and the applied
//! state ([`StateStorage`]) of all Raft groups, their formats (one file per keyspace in
//! `keyspace/`) and crash recovery. It uses fjall, files and threads, but no sockets, async runtime
//! or Raft library: votes, entries and memberships are opaque bytes.
//!
//! ```text
//! shard ──append──► its own write-ahead log (WAL), where supported
//! shard ──append, vote, truncate, purge──► log thread ───► log/    one fsync per batch,
//!   ▲                                         │                    shared by all groups
//!   │◄─────── completion queue, one wake ─────┤
//!   │                                         │
//! shard ──persist, read, snapshot, install─► state thread ► state/ periodic fsync; the
//!                                           (one per partition)    log covers the rest
//! ```
//!
//! Submitting a request never blocks, and never fails except with [`LogFull`]. The response arrives
//! as a [`Completion`] on the shard's queue:
//!
//! ```
//! use std::sync::Arc;
//! use jindou_core::model::id::ShardId;
//! use jindou_storage::{Completion, LogStorage, MemoryLog, completions};
//!
//! let log: Arc<dyn LogStorage> = Arc::new(MemoryLog::new());
//! let (sender, receiver) = completions(ShardId(0), Arc::new(|| { /* write to an eventfd */ }));
//! log.save_vote(7, vec![1].into(), sender.done(42));
//! assert!(matches!(receiver.try_recv(), Ok(Completion::Response { token: 42, result: Ok(_) })));
//! ```
//!
//! | Store | Request | Response |
//! |---|---|---|
//! | log | `append`, `save_vote`, `truncate_after`, `purge_to` | `Done`, after the fsync |
//! | log | `save_committed` | none; durable with a later commit |
//! | log | `read`, `load` | `Entries`, `Log`, after the group's earlier requests |
//! | state | `persist` | `Completion::Persisted`, once written but before the fsync |
//! | state | `read`, `open_raft_group`, `hash`, `snapshot` | `Rows`, `RaftGroup`, `Hash`, `Snapshot`, reflecting every earlier `persist` |
//! | state | `install_begin`, `install_chunk`, `install_end` | `Done`, `Done`, `RaftGroup` once the new rows are durable |
//! | state | `sync` | `Synced`, once all earlier writes are durable; see also [`OnSynced`] |
//!
//! Every queue is bounded in bytes. The log rejects an append when its queue is full. The state
//! store cannot reject applied rows, so callers limit the bytes in flight. A failed write or fsync
//! poisons the database: [`OnFatal`] is called, and all later requests fail with
//! [`StorageError::Poisoned`].
//!
//! [`Storage::open`] provides the on-disk implementations. The `memory` feature adds `MemoryLog`
//! and `MemoryState` for tests and the simulator. They pass the same contract tests.

pub mod backup;
mod codec;
mod completion;
pub mod data_dir;
pub mod disk;
mod error;
mod fjall_internals;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod idle;
mod keyspace;
#[cfg(feature = "memory")]
pub mod memory;
mod mutex;
mod purge;
pub mod raft_log;
pub mod salvage;
mod scan;
pub mod state;
mod storage;
#[cfg(test)]
mod strategies;
#[cfg(test)]
mod tests;

pub use completion::{
    Completion, CompletionSender, Done, Outcome, Responses, Wake, completions, wait,
};
pub use disk::{
    free_space::{Volume, disk_usage},
    scrub::ScrubStats,
};
pub use error::{OpenError, StorageError};
pub use idle::OnIdle;
#[cfg(feature = "memory")]
pub use memory::{MemoryLog, MemoryState};
pub use purge::{PurgeOptions, Removals, RemovedReplicas};
pub use raft_log::{
    DiskLog, LogFull, LogOptions, LogState, LogStorage, OnFatal, Sharing, WAL_APPEND_SIZE_MAX, Wal,
    WalWrite, entries_size,
};
pub use state::{
    DiskState, IndexBackfill, OnSynced, OpenedRaftGroup, PartitionedState, Partitioning,
    STATE_SYNC_INTERVAL, SnapshotReader, StateOptions, StateStorage, empty_snapshot,
};
pub use storage::{
    EXTRA_FD_COUNT_MAX, OPEN_COUNT_MAX, PARTITION_FD_COUNT_MAX, Storage, StorageOptions,
};
