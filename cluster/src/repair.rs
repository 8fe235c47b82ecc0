//! The Raft part of `jindou data repair`: turns what was salvaged of a group into a replica that opens.
//!
//! This rewrites history, so it is only for a node that is the sole member of its cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use jindou_core::{
    entry::{Command, Entry},
    model::{
        content_epoch::{CONTENT_EPOCH_KEY, merge},
        id::{LogId, NodeId, RaftGroupId},
    },
};
use openraft::EntryPayload;

use crate::{
    codec::{
        log_record::{decode_entry, decode_vote, encode_entry, encode_log_id, encode_vote},
        wire::{decode_stored_membership, encode_stored_membership},
    },
    group::voting::VotingState,
    types::{LeaderId, Membership, RaftEntry, RaftLogId, StoredMembership, Vote, to_core, to_raft},
};

/// The pseudo-group whose vote holds the node record (`control::node_record`). No real group has this ID.
pub const NODE_RECORD_GROUP: u16 = u16::MAX;

/// Whether a node record marks its node as the only member of the cluster.
pub fn is_single_node(record: &[u8]) -> bool {
    let record: serde_json::Value = serde_json::from_slice(record).unwrap_or_default();
    record.get("alone_in").is_some_and(serde_json::Value::is_u64)
}

/// The content epoch according to a node record and the metadata keys, either of which may be lost.
pub fn content_epoch(record: Option<&[u8]>, metadata: &BTreeMap<String, Bytes>) -> u64 {
    let record: serde_json::Value =
        record.and_then(|record| serde_json::from_slice(record).ok()).unwrap_or_default();
    let stored = metadata.get(CONTENT_EPOCH_KEY).and_then(|value| value.first_chunk());
    let recorded = record.get("content_epoch").and_then(serde_json::Value::as_u64);
    merge(recorded.unwrap_or(0), stored.map_or(0, |bytes| u64::from_le_bytes(*bytes)))
}

/// The node record with a new content epoch, or a placeholder if the record is lost.
pub fn with_content_epoch(record: Option<&[u8]>, epoch: u64, entry_format: u8) -> Bytes {
    let record = record.and_then(|record| serde_json::from_slice(record).ok());
    let mut record: serde_json::Map<String, serde_json::Value> = record.unwrap_or_default();
    record.insert("content_epoch".into(), epoch.into());
    // Otherwise the new log directory would count as a copy, and raise the epoch again.
    record.remove("directory_id");
    // Skipping seqs needs a recent format, which a sole node can use at once.
    record.insert("format".into(), entry_format.into());
    serde_json::Value::Object(record).to_string().into()
}

/// The readable remains of one group.
pub struct Salvaged {
    pub applied: Option<LogId>,
    /// The last applied membership.
    pub membership: Option<Bytes>,
    pub vote: Option<Bytes>,
    /// Entries after `applied`, possibly with gaps.
    pub entries: BTreeMap<u64, Bytes>,
    /// The highest index that anything on disk refers to. Indexes up to it are never reused.
    pub last_index: u64,
}

/// A consistent replica.
pub struct Repaired {
    /// The applied position, up to which the log counts as purged.
    pub applied: LogId,
    pub purge_mark: Bytes,
    pub membership: Bytes,
    pub vote: Bytes,
    pub committed: Bytes,
    /// Consecutive entries after `applied`.
    pub entries: Vec<(u64, Bytes)>,
    /// Entries that were skipped or replaced by blank ones.
    pub lost_count: u64,
}

impl Salvaged {
    /// All nodes named by the applied membership or a later one.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let logged = self.decoded().filter_map(|entry| match entry.payload {
            EntryPayload::Membership(membership) => Some(membership),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        });
        let mut members = BTreeSet::new();
        for membership in logged.chain(self.stored().map(|stored| stored.membership().clone())) {
            members.extend(membership.nodes().map(|(id, _)| NodeId(*id)));
        }
        members
    }

    /// The outbox rows that the entries consume, by source group and index.
    pub fn received(&self) -> Vec<(RaftGroupId, u64)> {
        let mut received = Vec::new();
        for entry in self.decoded() {
            let EntryPayload::Normal(bytes) = entry.payload else { continue };
            for command in Entry::decode(&bytes).into_iter().flat_map(|entry| entry.commands) {
                if let Command::FromOutbox { source, index, .. } = command {
                    received.push((RaftGroupId(source), index));
                }
            }
        }
        received
    }

    fn stored(&self) -> Option<StoredMembership> {
        decode_stored_membership(self.membership.as_deref()?).ok()
    }

    fn decoded(&self) -> impl Iterator<Item = RaftEntry> {
        self.entries.iter().filter_map(|(index, record)| decode_entry(*index, record).ok())
    }

    /// Closes the gaps in the log and recreates a missing vote or membership.
    pub fn repair(&self, node: NodeId) -> io::Result<Repaired> {
        let origin = RaftLogId { leader_id: LeaderId { term: 0, node_id: node.0 }, index: 0 };
        let stored =
            self.stored().filter(|stored| stored.log_id().is_some()).unwrap_or_else(|| {
                let single_node = Membership::new_with_defaults(vec![BTreeSet::from([node.0])], []);
                StoredMembership::new(Some(origin), single_node)
            });
        let known = self.applied.map(to_raft).max(*stored.log_id()).unwrap_or(origin);
        let found = self.decoded().filter(|entry| entry.log_id.index > known.index);
        let mut found: BTreeMap<_, _> = found.map(|entry| (entry.log_id.index, entry)).collect();
        let last_index = self.last_index.max(known.index);
        let index = found.keys().next().map_or(last_index, |first| first - 1);
        let applied = RaftLogId { index, ..known };

        let (mut last, mut entries, mut lost_count) = (applied, Vec::new(), index - known.index);
        while last.index < last_index {
            let log_id = RaftLogId { index: last.index + 1, ..last };
            let entry = found.remove(&log_id.index).filter(|entry| entry.log_id >= log_id);
            lost_count += u64::from(entry.is_none());
            let mut entry = entry.unwrap_or(RaftEntry { log_id, payload: EntryPayload::Blank });
            entries.push((log_id.index, encode_entry(&mut entry).map_err(io::Error::other)?));
            last = entry.log_id;
        }
        let voted = self.vote.as_deref().and_then(|vote| decode_vote(vote).ok());
        let term = voted.map_or(0, |(vote, _)| vote.leader_id.term).max(last.leader_id.term);
        Ok(Repaired {
            applied: to_core(&applied),
            purge_mark: encode_log_id(&applied),
            membership: encode_stored_membership(&stored).map_err(io::Error::other)?,
            vote: encode_vote(&Vote::new(term.saturating_add(1), node.0), VotingState::Eligible),
            committed: encode_log_id(&last),
            entries,
            lost_count,
        })
    }
}
