//! Stored formats of log entries, votes and log IDs.
//!
//! ```text
//! entry     version 1 | kind | term u64 | node u64 | payload      the index is the storage key
//! kind      0 blank, 1 entry (archived core entry, unchanged), 2 membership (archived)
//! vote      version 1 | committed u8 | term u64 | node u64
//!           version 2 | the same | state u8 | upto u64 | leader's term u64 | leader's node u64
//! state     1 awaiting removal, 2 awaiting promotion (see `voting`); voters write version 1
//! log ID    version 1 | term u64 | node u64 | index u64
//! ```
//!
//! Integers are big-endian. The payload is the proposal's own bytes, so that log, wire and apply
//! share one encoding.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::EntryPayload;

use crate::{
    codec::wire::{WireError, decode_membership, encode_membership},
    group::voting::{VotingState, Watermark},
    types::{EntryBytes, LeaderId, RaftEntry, RaftLogId, Vote},
};

const VERSION: u8 = 1;
/// The vote format of replicas that may not vote.
const VERSION_NON_VOTING: u8 = 2;
const HEADER_SIZE: usize = 18;

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Encodes an entry. A normal payload keeps the record, so that the log tail holds only one copy and
/// the next call is free.
pub(crate) fn encode_entry(entry: &mut RaftEntry) -> Result<Bytes, WireError> {
    let leader = entry.log_id.leader_id;
    match &mut entry.payload {
        EntryPayload::Blank => Ok(record(header(BLANK, leader), &[])),
        EntryPayload::Normal(bytes) => {
            let header = header(NORMAL, leader);
            if let Some(record) = bytes.record(&header) {
                return Ok(record.clone());
            }
            let record = record(header, bytes);
            *bytes = EntryBytes::in_record(record.clone(), HEADER_SIZE);
            Ok(record)
        }
        EntryPayload::Membership(membership) => {
            Ok(record(header(MEMBERSHIP, leader), &encode_membership(membership)?))
        }
    }
}

fn header(kind: u8, leader: LeaderId) -> [u8; HEADER_SIZE] {
    let mut header = [0; HEADER_SIZE];
    let mut rest = header.as_mut_slice();
    rest.put_u8(VERSION);
    rest.put_u8(kind);
    rest.put_u64(leader.term);
    rest.put_u64(leader.node_id);
    header
}

fn record(header: [u8; HEADER_SIZE], payload: &[u8]) -> Bytes {
    [&header, payload].concat().into()
}

/// Reads a record. A normal payload shares the record's memory.
pub(crate) fn decode_entry(index: u64, record: &Bytes) -> Result<RaftEntry, WireError> {
    let invalid = |reason: &str| WireError::new("a log record", format!("{index}: {reason}"));
    let (version, rest) = record.split_first().ok_or_else(|| invalid("no bytes"))?;
    if *version != VERSION {
        return Err(invalid("unknown version"));
    }
    let (kind, rest) = rest.split_first().ok_or_else(|| invalid("too short"))?;
    let (term, rest) = take_u64(rest).ok_or_else(|| invalid("too short"))?;
    let (node_id, rest) = take_u64(rest).ok_or_else(|| invalid("too short"))?;
    let payload = match *kind {
        BLANK if rest.is_empty() => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(EntryBytes::in_record(record.clone(), HEADER_SIZE)),
        MEMBERSHIP => EntryPayload::Membership(decode_membership(rest)?),
        _ => return Err(invalid("unknown kind")),
    };
    Ok(RaftEntry { log_id: RaftLogId { leader_id: LeaderId { term, node_id }, index }, payload })
}

/// An entry's approximate size in memory.
pub(crate) fn entry_size(entry: &RaftEntry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(bytes) => bytes.len(),
        // Rare, and small enough.
        EntryPayload::Membership(_) => 512,
    };
    payload + HEADER_SIZE + size_of::<RaftEntry>()
}

/// Encodes a vote and the voting state.
pub(crate) fn encode_vote(vote: &Vote, voting: VotingState) -> Bytes {
    let mut bytes = BytesMut::with_capacity(HEADER_SIZE + 25);
    let non_voting = match voting {
        VotingState::Eligible => None,
        VotingState::AwaitingRemoval(history) => Some((1, history)),
        VotingState::AwaitingPromotion(history) => Some((2, history)),
    };
    bytes.put_u8(if non_voting.is_some() { VERSION_NON_VOTING } else { VERSION });
    bytes.put_u8(u8::from(vote.committed));
    bytes.put_u64(vote.leader_id.term);
    bytes.put_u64(vote.leader_id.node_id);
    if let Some((kind, history)) = non_voting {
        bytes.put_u8(kind);
        bytes.put_u64(history.upto);
        bytes.put_u64(history.leader.0);
        bytes.put_u64(history.leader.1);
    }
    bytes.freeze()
}

/// Reads what [`encode_vote`] wrote.
pub(crate) fn decode_vote(bytes: &[u8]) -> Result<(Vote, VotingState), WireError> {
    let parse = || {
        let (&[version, committed @ (0 | 1)], rest) = bytes.split_first_chunk::<2>()? else {
            return None;
        };
        let (term, rest) = take_u64(rest)?;
        let (node_id, rest) = take_u64(rest)?;
        let vote = Vote { leader_id: LeaderId { term, node_id }, committed: committed == 1 };
        let voting = match version {
            VERSION if rest.is_empty() => VotingState::Eligible,
            VERSION_NON_VOTING => decode_voting(rest)?,
            _ => return None,
        };
        Some((vote, voting))
    };
    parse().ok_or_else(|| WireError::new("a vote", format!("{bytes:?}")))
}

fn decode_voting(bytes: &[u8]) -> Option<VotingState> {
    let (kind, rest) = bytes.split_first()?;
    let (upto, rest) = take_u64(rest)?;
    let (term, rest) = take_u64(rest)?;
    let (node, rest) = take_u64(rest)?;
    let history = Watermark { upto, leader: (term, node) };
    match kind {
        1 if rest.is_empty() => Some(VotingState::AwaitingRemoval(history)),
        2 if rest.is_empty() => Some(VotingState::AwaitingPromotion(history)),
        _ => None,
    }
}

/// Encodes a log ID.
pub(crate) fn encode_log_id(log_id: &RaftLogId) -> Bytes {
    let mut bytes = BytesMut::with_capacity(25);
    bytes.put_u8(VERSION);
    bytes.put_u64(log_id.leader_id.term);
    bytes.put_u64(log_id.leader_id.node_id);
    bytes.put_u64(log_id.index);
    bytes.freeze()
}

/// Decodes a log ID.
pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<RaftLogId, WireError> {
    let parts = match bytes.split_first() {
        Some((&VERSION, rest)) => take_u64(rest).and_then(|(term, rest)| {
            let (node_id, rest) = take_u64(rest)?;
            let (index, end) = take_u64(rest)?;
            end.is_empty().then_some(RaftLogId { leader_id: LeaderId { term, node_id }, index })
        }),
        _ => None,
    };
    parts.ok_or_else(|| WireError::new("a log ID", format!("{bytes:?}")))
}

fn take_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*head), rest))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::{Membership, Payload};

    fn entry(payload: Payload) -> RaftEntry {
        RaftEntry {
            log_id: RaftLogId { leader_id: LeaderId { term: 5, node_id: 1001 }, index: 77 },
            payload,
        }
    }

    #[test]
    fn entries_round_trip() {
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([1, 2])], []);
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(EntryBytes::new(Bytes::new())),
            EntryPayload::Normal(EntryBytes::new(Bytes::from_static(b"payload"))),
            EntryPayload::Membership(membership),
        ] {
            let mut entry = entry(payload);
            let before = entry.clone();
            let record = encode_entry(&mut entry).unwrap();
            assert_eq!(entry, before);
            assert_eq!(decode_entry(77, &record).unwrap(), before);
        }
    }

    #[test]
    fn record_is_reused_unless_the_leader_differs() {
        let payload = EntryPayload::Normal(EntryBytes::new(Bytes::from_static(b"payload")));
        let mut proposed = entry(payload);
        let record = encode_entry(&mut proposed).unwrap();
        let mut received = decode_entry(77, &record).unwrap();
        for entry in [&mut proposed, &mut received] {
            assert_eq!(encode_entry(entry).unwrap().as_ptr(), record.as_ptr());
        }
        received.log_id.leader_id.term += 1;
        assert_eq!(decode_entry(77, &encode_entry(&mut received).unwrap()).unwrap(), received);
    }

    #[test]
    fn corrupt_records_are_rejected() {
        for bytes in [&b""[..], b"\x02", b"\x01\x01\0\0\0", b"\x01\x09"] {
            assert!(decode_entry(1, &Bytes::copy_from_slice(bytes)).is_err());
        }
        let mut blank = entry(EntryPayload::Blank);
        let mut long = encode_entry(&mut blank).unwrap().to_vec();
        long.push(0);
        assert!(decode_entry(1, &long.into()).is_err());
    }

    #[test]
    fn votes_and_log_ids_round_trip() {
        for committed in [false, true] {
            let vote = Vote { leader_id: LeaderId { term: 1, node_id: 2 }, committed };
            let bytes = encode_vote(&vote, VotingState::Eligible);
            assert_eq!(bytes.len(), HEADER_SIZE, "the version 1 format is unchanged");
            assert_eq!(decode_vote(&bytes).unwrap(), (vote, VotingState::Eligible));
            assert!(decode_vote(&bytes.slice(..17)).is_err());
            let history = Watermark { upto: 7, leader: (3, 2) };
            for voting in
                [VotingState::AwaitingRemoval(history), VotingState::AwaitingPromotion(history)]
            {
                let bytes = encode_vote(&vote, voting);
                assert_eq!(decode_vote(&bytes).unwrap(), (vote, voting));
                for cut in 0..bytes.len() {
                    assert!(decode_vote(&bytes.slice(..cut)).is_err(), "{cut}");
                }
            }
        }
        let log_id = entry(EntryPayload::Blank).log_id;
        let bytes = encode_log_id(&log_id);
        assert_eq!(decode_log_id(&bytes).unwrap(), log_id);
        assert!(decode_log_id(&bytes.slice(..24)).is_err());
        assert!(decode_vote(&bytes).is_err());
    }
}
