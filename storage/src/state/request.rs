//! Requests to the state thread.

use bytes::Bytes;
use jindou_core::model::{
    id::RaftGroupId,
    row::{Read, Rows},
};

use super::{pending::PreparedRows, sync_barrier::SyncBarrier, writer::StateWriter};
use crate::{
    completion::{CompletionSender, Done, Outcome},
    error::StorageError,
    purge::Removal,
};

pub(super) enum Request {
    /// `removed` is the result of [`removed_by`](crate::purge::removed_by).
    Persist {
        rows: PreparedRows,
        removed: Option<Removal>,
        size: usize,
        from: CompletionSender,
    },
    Query(Query, RaftGroupId, Done),
    Install(Install, RaftGroupId, Done),
    Sync(SyncBarrier),
    Task(Box<dyn FnOnce(&mut StateWriter) + Send>),
    Stop,
}

pub(super) enum Query {
    Read(Read),
    Open,
    Snapshot,
    Hash,
}

pub(super) enum Install {
    Begin,
    Chunk(Bytes),
    End,
}

impl Request {
    /// The Raft group that the request targets.
    pub(super) fn raft_group(&self) -> Option<RaftGroupId> {
        match self {
            Self::Persist { rows, .. } => Some(rows.raft_group),
            Self::Query(_, raft_group, _) | Self::Install(_, raft_group, _) => Some(*raft_group),
            Self::Sync(_) | Self::Task(_) | Self::Stop => None,
        }
    }

    pub(super) fn reject(self, error: &StorageError) {
        match self {
            Self::Query(Query::Read(_), _, done) => {
                done.respond(Ok(Outcome::Rows(Rows::Failed(error.to_string()))));
            }
            Self::Query(_, _, done) | Self::Install(_, _, done) => {
                done.respond(Err(error.clone()));
            }
            Self::Sync(barrier) => barrier.arrive(Err(error.clone())),
            Self::Persist { .. } | Self::Task(_) | Self::Stop => {}
        }
    }
}
