//! The reasons for rejecting a Raft frame.

use jindou_storage::{Outcome, StorageError};
use openraft::{
    errors::{Fatal, RaftError},
    raft::TransferLeaderError,
};

use crate::{
    codec::wire::WireError,
    types::{GroupId, RaftLogId, SnapshotMeta, TypeConfig, Vote},
};

/// The sender receives the message as text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Malformed(#[from] WireError),
    #[error(transparent)]
    Stopped(#[from] Fatal<TypeConfig>),
    #[error(transparent)]
    Raft(#[from] RaftError<TypeConfig>),
    #[error(transparent)]
    Transfer(#[from] TransferLeaderError<TypeConfig>),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("unexpected storage response: {0:?}")]
    UnexpectedOutcome(Box<Outcome>),
    #[error("vote {0} names this node")]
    OwnVote(Vote),
    #[error("entry {entry} of {group} contradicts what is committed here: {committed}")]
    Diverged { group: GroupId, entry: RaftLogId, committed: RaftLogId },
    #[error("stale or invalid removal notification")]
    StaleRemoval,
    #[error("replication is paused: the disk is full")]
    ReplicationPaused,
    #[error("the disk of this node is full")]
    DiskFull,
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("this replica has lost its log")]
    LogLost,
    #[error("this replica is not running")]
    NotRunning,
    #[error("snapshot has no last log ID")]
    SnapshotEmpty,
    #[error("snapshot is invalid for vote {0}: {1}")]
    SnapshotInvalid(Vote, Box<SnapshotMeta>),
    #[error("snapshot contradicts committed entries: {0}")]
    SnapshotDiverged(Box<SnapshotMeta>),
    #[error("a snapshot is being installed")]
    SnapshotInstalling,
    #[error("this shard is busy with another snapshot")]
    SnapshotGateBusy,
    #[error("snapshot transfer timed out and another Raft group took its place")]
    SnapshotPermitLost,
    #[error("unexpected snapshot chunk")]
    UnexpectedChunk,
    #[error("unexpected end of snapshot")]
    UnexpectedSnapshotEnd,
}
