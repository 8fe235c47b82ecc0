//! Requests to the state thread.

use bytes::Bytes;
use jindou_core::{
    id::SlotId,
    row::{Read, Rows},
};

use super::pending::Handed;
use crate::{
    completion::{CompletionSender, Done, Outcome},
    error::StorageError,
};

pub(super) enum Request {
    Persist { rows: Handed, size: usize, from: CompletionSender },
    Query(Query, SlotId, Done),
    Install(Install, SlotId, Done),
    Sync(Done),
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
    pub(super) fn slot(&self) -> Option<SlotId> {
        match self {
            Self::Persist { rows, .. } => Some(rows.slot),
            Self::Query(_, slot, _) | Self::Install(_, slot, _) => Some(*slot),
            Self::Sync(_) | Self::Stop => None,
        }
    }

    pub(super) fn refuse(self, error: &StorageError) {
        match self {
            Self::Query(Query::Read(_), _, done) => {
                done.answer(Ok(Outcome::Rows(Rows::Failed(error.to_string()))));
            }
            Self::Query(_, _, done) | Self::Install(_, _, done) | Self::Sync(done) => {
                done.answer(Err(error.clone()));
            }
            Self::Persist { .. } | Self::Stop => {}
        }
    }
}
