//! Fuzzing entry points for peer frames and log records, used by `fuzz/fuzz_targets/raft_frame.rs`
//! and the test below.

#![expect(clippy::expect_used, reason = "fuzz targets report failures by panicking")]

use bytes::Bytes;

use crate::{
    codec::{
        frame::{
            RaftRequest, RaftResponse, append_from_wire, append_to_wire, candidate_vote,
            leader_vote,
        },
        log_record::{
            decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote,
        },
        wire::{
            decode_membership, decode_stored_membership, encode_membership,
            encode_stored_membership,
        },
    },
    types::StoredMembership,
};

/// Prepends the version and checksum used by frames and memberships.
fn with_header(body: &[u8]) -> Vec<u8> {
    [&[1], &crc32fast::hash(body).to_be_bytes()[..], body].concat()
}

/// Decodes a body as every type that a peer may send. Each must fail or round-trip.
pub fn frame(body: &[u8]) {
    crate::control::recovery::history::fuzz(body);
    let frame = with_header(body);
    if let Ok(response) = RaftResponse::decode(&frame) {
        assert_eq!(RaftResponse::decode(&response.encode()).expect("round trip"), response);
    }
    if let Ok(request) = RaftRequest::decode(&frame) {
        let again = request.encode().expect("a decoded value encodes");
        assert_eq!(RaftRequest::decode(&again).expect("round trip"), request);
        validate(request);
    }
    if let Ok(membership) = decode_membership(&frame) {
        let again = encode_membership(&membership).expect("a decoded value encodes");
        assert_eq!(decode_membership(&again).expect("round trip"), membership);
    }
    if let Ok(stored) = decode_stored_membership(&frame) {
        let again = encode_stored_membership(&stored).expect("a decoded value encodes");
        assert_eq!(decode_stored_membership(&again).expect("round trip"), stored);
    }
}

/// Runs the validation that precedes openraft.
fn validate(request: RaftRequest) {
    match request {
        RaftRequest::Append { vote, prev, entries, commit, log_end } => {
            let Ok(request) = append_from_wire(vote, prev, entries, commit) else {
                return;
            };
            let text = format!("{request:?}");
            let again = append_to_wire(request, log_end).expect("a decoded value encodes");
            let RaftRequest::Append { vote, prev, entries, commit, .. } = again else {
                unreachable!("an append was encoded");
            };
            let again = append_from_wire(vote, prev, entries, commit).expect("round trip");
            assert_eq!(format!("{again:?}"), text);
        }
        RaftRequest::Vote { vote, last, .. } => drop(candidate_vote(vote, last)),
        RaftRequest::SnapshotBegin { vote, membership, .. } => {
            drop((leader_vote(vote), StoredMembership::try_from(membership)));
        }
        RaftRequest::Transfer { .. }
        | RaftRequest::SnapshotChunk { .. }
        | RaftRequest::SnapshotEnd { .. }
        | RaftRequest::Removed { .. }
        | RaftRequest::Replicated { .. }
        | RaftRequest::ProbeTransfer => {}
    }
}

/// Decodes bytes as every log record type.
pub fn record(bytes: &[u8]) {
    if let Ok(mut entry) = decode_entry(7, &Bytes::copy_from_slice(bytes)) {
        let again = encode_entry(&mut entry).expect("a decoded value encodes");
        let again = decode_entry(7, &again).expect("round trip");
        assert_eq!(format!("{again:?}"), format!("{entry:?}"));
    }
    if let Ok((vote, voting)) = decode_vote(bytes) {
        assert_eq!(encode_vote(&vote, voting), bytes);
    }
    if let Ok(log_id) = decode_log_id(bytes) {
        assert_eq!(encode_log_id(&log_id), bytes);
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use openraft::EntryPayload;

    use super::*;
    use crate::{
        codec::frame::transfer_to_wire,
        types::{LeaderId, RaftEntry, RaftLogId, Vote},
    };

    #[test]
    fn mutated_frame_is_rejected_or_round_trips() {
        let log_id = |index| RaftLogId { leader_id: LeaderId { term: 2, node_id: 1 }, index };
        let request = openraft::raft::AppendEntriesRequest::<crate::types::TypeConfig> {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(4)),
            entries: vec![RaftEntry { log_id: log_id(5), payload: EntryPayload::Blank }],
            leader_commit: Some(log_id(3)),
        };
        let transfer = openraft::raft::TransferLeaderRequest::<crate::types::TypeConfig>::new(
            Vote::new_committed(2, 1),
            2,
            Some(log_id(5)),
        );
        for request in [
            append_to_wire(request, 9).unwrap(),
            transfer_to_wire(&transfer),
            RaftRequest::ProbeTransfer,
        ] {
            let whole = request.encode().unwrap().slice(5..);
            for place in 0..whole.len() {
                for change in [1, 2, 4, 8, 16, 32, 64, 128, 255] {
                    let mut body = whole.to_vec();
                    *body.get_mut(place).unwrap() ^= change;
                    frame(&body);
                    record(&body);
                }
            }
        }
    }
}
