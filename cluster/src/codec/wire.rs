//! Archived forms of openraft's small types, for disk and links. All input is validated, so data
//! from a peer or a disk cannot cause a panic.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkyv::{
    Archive, Deserialize, Serialize,
    api::high::{HighSerializer, to_bytes_in},
    rancor,
    ser::allocator::ArenaHandle,
};

use crate::types::{LeaderId, Membership, Node, RaftLogId, StoredMembership, Vote};

/// Invalid encoded data.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot decode {what}: {reason}")]
pub struct WireError {
    what: &'static str,
    reason: String,
}

impl WireError {
    pub(crate) fn new(what: &'static str, reason: impl ToString) -> Self {
        Self { what, reason: reason.to_string() }
    }
}

/// A position in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireLogId {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) index: u64,
}

impl From<RaftLogId> for WireLogId {
    fn from(log_id: RaftLogId) -> Self {
        Self { term: log_id.leader_id.term, node: log_id.leader_id.node_id, index: log_id.index }
    }
}

impl From<WireLogId> for RaftLogId {
    fn from(log_id: WireLogId) -> Self {
        Self {
            leader_id: LeaderId { term: log_id.term, node_id: log_id.node },
            index: log_id.index,
        }
    }
}

/// A vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireVote {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
}

impl From<Vote> for WireVote {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<WireVote> for Vote {
    fn from(vote: WireVote) -> Self {
        Self {
            leader_id: LeaderId { term: vote.term, node_id: vote.node },
            committed: vote.committed,
        }
    }
}

/// A member's ID, link address and API URL.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireMember {
    id: u64,
    addr: String,
    api_url: String,
}

/// A group's membership.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireMembership {
    /// The voter sets: two during joint consensus.
    configs: Vec<Vec<u64>>,
    /// Voters and learners.
    members: Vec<WireMember>,
}

impl From<&Membership> for WireMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            configs: membership
                .get_joint_config()
                .iter()
                .map(|config| config.iter().copied().collect())
                .collect(),
            members: membership
                .nodes()
                .map(|(id, node)| WireMember {
                    id: *id,
                    addr: node.addr.to_string(),
                    api_url: node.api_url.to_string(),
                })
                .collect(),
        }
    }
}

impl TryFrom<WireMembership> for Membership {
    type Error = WireError;

    fn try_from(wire: WireMembership) -> Result<Self, WireError> {
        let configs: Vec<BTreeSet<u64>> =
            wire.configs.into_iter().map(|config| config.into_iter().collect()).collect();
        let nodes: BTreeMap<u64, Node> = wire
            .members
            .into_iter()
            .map(|member| (member.id, Node::new(&member.addr, &member.api_url)))
            .collect();
        // An unset membership is empty, which openraft's constructor rejects.
        if configs.is_empty() && nodes.is_empty() {
            return Ok(Self::default());
        }
        Self::new(configs, nodes).map_err(|e| WireError::new("a membership", e))
    }
}

/// A membership and the entry that set it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireStoredMembership {
    log_id: Option<WireLogId>,
    membership: WireMembership,
}

impl From<&StoredMembership> for WireStoredMembership {
    fn from(stored: &StoredMembership) -> Self {
        Self { log_id: (*stored.log_id()).map(Into::into), membership: stored.membership().into() }
    }
}

impl TryFrom<WireStoredMembership> for StoredMembership {
    type Error = WireError;

    fn try_from(wire: WireStoredMembership) -> Result<Self, WireError> {
        Ok(Self::new(wire.log_id.map(Into::into), wire.membership.try_into()?))
    }
}

/// A version byte and a CRC-32.
const HEADER_SIZE: usize = 5;

/// Archives a value behind a version byte and a CRC-32: the archive's root is at its end, so a
/// torn one could pass for another value.
///
/// `nested_size` is the expected size of what precedes the root. If it is exact, this allocates once.
pub(crate) fn encode<T>(version: u8, value: &T, nested_size: usize) -> Result<Bytes, WireError>
where
    T: for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, rancor::Error>>,
{
    let mut bytes = Vec::with_capacity(HEADER_SIZE + nested_size + size_of::<T::Archived>());
    bytes.resize(HEADER_SIZE, 0);
    // Archives are unaligned and use relative offsets, so the header does not affect the body.
    let mut bytes = to_bytes_in(value, bytes).map_err(|e| WireError::new("a value", e))?;
    if let Some((header, body)) = bytes.split_first_chunk_mut::<HEADER_SIZE>() {
        let [a, b, c, d] = crc32fast::hash(body).to_be_bytes();
        *header = [version, a, b, c, d];
    }
    Ok(bytes.into())
}

/// Reads what [`encode`] wrote.
pub(crate) fn decode<T>(what: &'static str, version: u8, bytes: &[u8]) -> Result<T, WireError>
where
    T: Archive,
    T::Archived: for<'a> rkyv::bytecheck::CheckBytes<rkyv::api::high::HighValidator<'a, rancor::Error>>
        + Deserialize<T, rkyv::api::high::HighDeserializer<rancor::Error>>,
{
    let Some((&[found, a, b, c, d], body)) = bytes.split_first_chunk::<HEADER_SIZE>() else {
        return Err(WireError::new(what, "too short"));
    };
    if found != version {
        return Err(WireError::new(what, format!("version {found}")));
    }
    if crc32fast::hash(body) != u32::from_be_bytes([a, b, c, d]) {
        return Err(WireError::new(what, "checksum mismatch"));
    }
    rkyv::from_bytes::<T, rancor::Error>(body).map_err(|e| WireError::new(what, e))
}

const MEMBERSHIP_VERSION: u8 = 1;

/// Encodes a membership for the state store (`Row::Membership`).
pub(crate) fn encode_stored_membership(stored: &StoredMembership) -> Result<Bytes, WireError> {
    encode(MEMBERSHIP_VERSION, &WireStoredMembership::from(stored), 0)
}

/// Reads what [`encode_stored_membership`] wrote.
pub(crate) fn decode_stored_membership(bytes: &[u8]) -> Result<StoredMembership, WireError> {
    decode::<WireStoredMembership>("a stored membership", MEMBERSHIP_VERSION, bytes)?.try_into()
}

/// Encodes a membership for a log record.
pub(crate) fn encode_membership(membership: &Membership) -> Result<Bytes, WireError> {
    encode(MEMBERSHIP_VERSION, &WireMembership::from(membership), 0)
}

/// Reads what [`encode_membership`] wrote.
pub(crate) fn decode_membership(bytes: &[u8]) -> Result<Membership, WireError> {
    decode::<WireMembership>("a membership", MEMBERSHIP_VERSION, bytes)?.try_into()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn membership() -> Membership {
        let node =
            |n: u64| Node::new(&format!("10.0.0.{n}:11110"), &format!("http://10.0.0.{n}:5001"));
        Membership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
            BTreeMap::from([(1, node(1)), (2, node(2)), (3, node(3)), (4, node(4))]),
        )
        .unwrap()
    }

    #[test]
    fn membership_round_trips() {
        let stored = StoredMembership::new(
            Some(RaftLogId { leader_id: LeaderId { term: 3, node_id: 2 }, index: 9 }),
            membership(),
        );
        let bytes = encode_stored_membership(&stored).unwrap();
        assert_eq!(decode_stored_membership(&bytes).unwrap(), stored);
        let empty = StoredMembership::default();
        let bytes = encode_stored_membership(&empty).unwrap();
        assert_eq!(decode_stored_membership(&bytes).unwrap(), empty);
        let bytes = encode_membership(&membership()).unwrap();
        assert_eq!(decode_membership(&bytes).unwrap(), membership());
    }

    #[test]
    fn corrupt_bytes_are_rejected() {
        let bytes = encode_membership(&membership()).unwrap();
        assert!(decode_membership(&[]).is_err());
        assert!(decode_membership(&[9, 0, 0]).is_err());
        for cut in 0..bytes.len() {
            assert!(decode_membership(&bytes.slice(..cut)).is_err(), "{cut}");
        }
    }
}
