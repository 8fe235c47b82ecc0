//! The stream rows of a commit. Each event rewrites its stream's head, substream and last text part,
//! so only the last version of each is kept and encoded.

use std::collections::BTreeMap;

use jindou_core::{
    model::{
        id::RaftGroupId,
        row::Row,
        stream::{StreamKey, StreamPart},
    },
    util::map::Map,
};

use super::Change;
use crate::{
    error::StorageError,
    keyspace::{self, stream::PartKey},
};

#[derive(Default)]
pub(super) struct Streams {
    parts: Map<(RaftGroupId, StreamKey), BTreeMap<PartKey, StreamPart>>,
}

impl Streams {
    pub(super) fn add(&mut self, raft_group: RaftGroupId, stream: StreamKey, part: StreamPart) {
        self.parts.entry((raft_group, stream)).or_default().insert(PartKey::of(&part), part);
    }

    /// Drops the pending parts of a deleted stream.
    pub(super) fn remove(&mut self, raft_group: RaftGroupId, stream: &StreamKey) {
        self.parts.swap_remove(&(raft_group, stream.clone()));
    }

    pub(super) fn encode(self, changes: &mut Vec<Change>) -> Result<(), StorageError> {
        for ((raft_group, stream), parts) in self.parts {
            for part in parts.into_values() {
                let row = Row::Stream { stream: stream.clone(), part };
                changes.push(keyspace::encode(raft_group, &row)?.into());
            }
        }
        Ok(())
    }
}
