//! Paged reads of a group's log, for operators. Entry contents are not decoded.

use std::{io, ops::Range};

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;
use openraft::{EntryPayload, storage::RaftLogReader as _};

use crate::multi_raft::Groups;

/// An entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogItem {
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The payload.
    pub content: LogContent,
}

/// An entry's payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogContent {
    /// The empty first entry of a leader's term.
    Blank,
    /// An encoded entry of the shard.
    Entry(Bytes),
    /// A membership change.
    Membership,
}

/// A log page could not be read.
#[derive(Debug, thiserror::Error)]
pub enum LogPageError {
    #[error("this node has no replica of the Raft group")]
    NoReplica,
    #[error(transparent)]
    Read(#[from] io::Error),
}

impl Groups {
    /// Reads unpurged local entries in `range`, ascending: as many as one log read returns, and at
    /// least one if any exists.
    pub async fn log_page(
        &self,
        raft_group: RaftGroupId,
        range: Range<u64>,
    ) -> Result<Vec<LogItem>, LogPageError> {
        let group = self.group(raft_group).ok_or(LogPageError::NoReplica)?;
        let mut log = group.store.clone();
        let entries = log.limited_get_log_entries(range.start, range.end).await;
        let items = entries?.into_iter().map(|entry| LogItem {
            index: entry.log_id.index,
            term: entry.log_id.leader_id.term,
            content: match entry.payload {
                EntryPayload::Blank => LogContent::Blank,
                EntryPayload::Normal(bytes) => LogContent::Entry(bytes.into_payload()),
                EntryPayload::Membership(_) => LogContent::Membership,
            },
        });
        Ok(items.collect())
    }
}
