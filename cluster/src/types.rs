//! openraft's type configuration, and conversions to and from core types.

use std::{fmt, ops::Deref, sync::Arc};

use bytes::{Buf as _, Bytes};
use jindou_core::model::id::{LogId, RaftGroupId};
pub use jindou_core::shard::METADATA_GROUP;
use openraft::{EntryPayload, RaftTypeConfig, impls::leader_id_adv};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Runtime, adapter::proposal::WriteResponder};

/// A group's number in the log store and on links: 0 is the metadata group, and `RaftGroupId` n is
/// n + 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GroupId(pub u16);

impl GroupId {
    /// The metadata group.
    pub const METADATA: Self = Self(0);

    /// Converts from the core's ID.
    pub fn of(raft_group: RaftGroupId) -> Self {
        // `u16::MAX`, the metadata group, wraps to 0.
        Self(raft_group.0.wrapping_add(1))
    }

    /// Converts to the core's ID.
    pub fn raft_group(self) -> RaftGroupId {
        RaftGroupId(self.0.wrapping_sub(1))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::METADATA {
            f.write_str("the metadata group")
        } else {
            self.raft_group().fmt(f)
        }
    }
}

/// A member's addresses. Cheap to clone, because a follower's openraft clones its leader's several
/// times per entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its address for peer links, `host:port`.
    pub addr: Arc<str>,
    /// The external URL of its HTTP API.
    pub api_url: Arc<str>,
}

impl Node {
    pub fn new(addr: &str, api_url: &str) -> Self {
        Self { addr: addr.into(), api_url: api_url.into() }
    }
}

/// The bytes of an entry: an archived [`jindou_core::entry::Entry`], the same in log, wire and
/// apply. Cheap to clone.
///
/// Once it is in the log, it keeps its whole record, which then serves replication and the
/// follower's log without being encoded again.
#[derive(Clone, Default)]
pub(crate) struct EntryBytes {
    bytes: Bytes,
    /// The size of the record header at the start of `bytes`; 0 for a proposal.
    header_size: usize,
}

impl EntryBytes {
    pub(crate) fn new(payload: Bytes) -> Self {
        Self { bytes: payload, header_size: 0 }
    }

    /// The payload that follows a record's header.
    pub(crate) fn in_record(record: Bytes, header_size: usize) -> Self {
        Self { header_size: header_size.min(record.len()), bytes: record }
    }

    /// The record around this payload, if it has exactly this header.
    pub(crate) fn record(&self, header: &[u8]) -> Option<&Bytes> {
        (self.bytes.get(..self.header_size) == Some(header)).then_some(&self.bytes)
    }

    pub(crate) fn into_payload(mut self) -> Bytes {
        self.bytes.advance(self.header_size);
        self.bytes
    }
}

impl Deref for EntryBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(self.header_size..).unwrap_or_default()
    }
}

impl PartialEq for EntryBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for EntryBytes {}

impl fmt::Debug for EntryBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntryBytes({})", self.len())
    }
}

impl fmt::Display for EntryBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

impl Serialize for EntryBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for EntryBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(Vec::<u8>::deserialize(deserializer)?.into()))
    }
}

/// The marker type for openraft's type configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type RaftLogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Payload = EntryPayload<EntryBytes, Membership>;
pub(crate) type RaftEntry = openraft::Entry<LeaderId, Payload>;
pub(crate) type Membership = openraft::Membership<u64, Node>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type Snapshot =
    openraft::Snapshot<LeaderId, Membership, crate::adapter::state_machine::SnapshotData>;
pub(crate) type Raft = openraft::Raft<TypeConfig, crate::adapter::state_machine::StateMachine>;

impl RaftTypeConfig for TypeConfig {
    type D = EntryBytes;
    type R = ();
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Node>;
    type Payload = Payload;
    type Entry = RaftEntry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = WriteResponder<T>
    where
        T: 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// An ID that no node has.
pub(crate) const NO_NODE: u64 = 0;

/// The initial vote, lower than all others.
pub(crate) fn no_vote() -> Vote {
    Vote::new(0, NO_NODE)
}

/// Converts a log ID to the core's type.
pub(crate) fn to_core(log_id: &RaftLogId) -> LogId {
    LogId { term: log_id.leader_id.term, node: log_id.leader_id.node_id, index: log_id.index }
}

/// Converts a log ID to openraft's type.
pub(crate) fn to_raft(log_id: LogId) -> RaftLogId {
    RaftLogId {
        leader_id: LeaderId { term: log_id.term, node_id: log_id.node },
        index: log_id.index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_group_is_number_zero() {
        assert_eq!(GroupId::of(METADATA_GROUP), GroupId::METADATA);
        assert_eq!(GroupId::METADATA.raft_group(), METADATA_GROUP);
        assert_eq!(GroupId::of(RaftGroupId(0)), GroupId(1));
        assert_eq!(GroupId(64).raft_group(), RaftGroupId(63));
    }
}
