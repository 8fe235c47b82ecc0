//! Raft requests and responses between the replicas of a group.
//!
//! A frame is a version byte, a CRC-32 and an archived [`RaftRequest`] or [`RaftResponse`]. The
//! link's envelope carries the group ID and routes the response.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    codec::{
        log_record::{decode_entry, encode_entry},
        wire::{WireError, WireLogId, WireStoredMembership, WireVote, decode, encode},
    },
    group::shared::SnapshotId,
    types::{Membership, RaftEntry, RaftLogId, TypeConfig, Vote},
};

const VERSION: u8 = 1;

/// An entry in its stored form (see `log_record`).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireEntry {
    index: u64,
    record: Bytes,
}

/// Identifies a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct WireSnapshotId {
    node: u64,
    term: u64,
    count: u64,
}

impl From<SnapshotId> for WireSnapshotId {
    fn from(transfer: SnapshotId) -> Self {
        Self { node: transfer.node, term: transfer.term, count: transfer.count }
    }
}

impl From<WireSnapshotId> for SnapshotId {
    fn from(transfer: WireSnapshotId) -> Self {
        Self { node: transfer.node, term: transfer.term, count: transfer.count }
    }
}

/// A request from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    /// AppendEntries; a heartbeat when empty. `log_end`: the last index of the leader's log.
    Append {
        vote: WireVote,
        prev: Option<WireLogId>,
        entries: Vec<WireEntry>,
        commit: Option<WireLogId>,
        log_end: u64,
    },
    /// RequestVote or PreVote.
    Vote { vote: WireVote, last: Option<WireLogId>, leadership_transfer: bool, pre: bool },
    /// Transfers leadership to `to`.
    Transfer { from: WireVote, to: u64, last: Option<WireLogId> },
    /// Starts a snapshot transfer.
    SnapshotBegin {
        vote: WireVote,
        transfer: WireSnapshotId,
        last: Option<WireLogId>,
        membership: WireStoredMembership,
        log_end: u64,
    },
    /// The next snapshot chunk.
    SnapshotChunk { transfer: WireSnapshotId, number: u64, chunk: Vec<u8> },
    /// All chunks are sent: install it.
    SnapshotEnd { transfer: WireSnapshotId, count: u64 },
    /// The committed membership at `set_at` no longer includes the receiver.
    Removed { vote: WireVote, set_at: WireLogId },
    /// Checks whether the receiver would accept a leadership transfer.
    ProbeTransfer,
    /// Every member has the entries up to `index`.
    Replicated { index: u64 },
}

/// A response to a [`RaftRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    /// All entries were appended.
    Appended,
    /// Entries up to this one were appended.
    AppendedTo(Option<WireLogId>),
    /// The previous log ID does not match.
    Conflict,
    /// The requester is not the leader any more.
    HigherVote(WireVote),
    /// The response to a vote or pre-vote.
    Voted { vote: WireVote, granted: bool, last: Option<WireLogId> },
    /// Acknowledges a snapshot part, a leadership transfer or a transfer probe.
    Accepted,
    /// The snapshot was installed or, if the vote is higher, rejected.
    Installed(WireVote),
    /// A retryable failure.
    Failed(String),
    /// To a transfer probe, from entry format 10: the replica could lead, but would close sessions.
    CannotRedeliver,
}

impl RaftRequest {
    pub(crate) fn encode(&self) -> Result<Bytes, WireError> {
        encode(VERSION, self, self.nested_size())
    }

    /// The archived size of the entries or the chunk.
    fn nested_size(&self) -> usize {
        if let Self::Append { entries, .. } = self {
            entries.iter().map(|entry| size_of::<ArchivedWireEntry>() + entry.record.len()).sum()
        } else if let Self::SnapshotChunk { chunk, .. } = self {
            chunk.len()
        } else {
            0
        }
    }

    pub(crate) fn decode(frame: &[u8]) -> Result<Self, WireError> {
        decode("a raft frame", VERSION, frame)
    }
}

impl RaftResponse {
    pub(crate) fn encode(&self) -> Bytes {
        // Serializing a response to memory cannot fail, and the requester would reject an empty
        // frame.
        encode(VERSION, self, 0).unwrap_or_default()
    }

    pub(crate) fn decode(frame: &[u8]) -> Result<Self, WireError> {
        decode("a raft response", VERSION, frame)
    }
}

/// AppendEntries for the wire.
pub(crate) fn append_to_wire(
    request: AppendEntriesRequest<TypeConfig>,
    log_end: u64,
) -> Result<RaftRequest, WireError> {
    let entries = request
        .entries
        .into_iter()
        .map(|mut entry| {
            Ok(WireEntry { index: entry.log_id.index, record: encode_entry(&mut entry)? })
        })
        .collect::<Result<_, WireError>>()?;
    Ok(RaftRequest::Append {
        vote: request.vote.into(),
        prev: request.prev_log_id.map(Into::into),
        entries,
        commit: request.leader_commit.map(Into::into),
        log_end,
    })
}

/// Decodes and validates AppendEntries. openraft trusts its peers, and would treat an impossible
/// request as a violation of its own invariants.
pub(crate) fn append_from_wire(
    vote: WireVote,
    prev: Option<WireLogId>,
    entries: Vec<WireEntry>,
    commit: Option<WireLogId>,
) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let invalid = |reason: &str| WireError::new("a raft frame", reason);
    let vote = leader_vote(vote)?;
    let entries = entries
        .into_iter()
        .map(|entry| decode_entry(entry.index, &entry.record))
        .collect::<Result<Vec<RaftEntry>, WireError>>()?;
    let prev: Option<RaftLogId> = prev.map(Into::into);
    let commit: Option<RaftLogId> = commit.map(Into::into);
    let first = prev.map_or(0, |prev| prev.index.saturating_add(1));
    if entries.iter().zip(first..).any(|(entry, index)| entry.log_id.index != index) {
        return Err(invalid("entry indexes are not consecutive"));
    }
    let mut before = prev;
    for log_id in entries.iter().map(|entry| entry.log_id) {
        if before.is_some_and(|before| before.leader_id > log_id.leader_id) {
            return Err(invalid("entry terms decrease"));
        }
        before = Some(log_id);
    }
    if [before, commit].into_iter().flatten().any(|log_id| !is_plausible(&log_id, &vote)) {
        return Err(invalid("entry from a future term"));
    }
    for entry in &entries {
        if let EntryPayload::Membership(membership) = &entry.payload {
            check_membership(membership)?;
        }
    }
    Ok(AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit: commit })
}

/// The upper limit for terms and indexes, which keeps arithmetic on them from overflowing.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// Whether this log ID can occur in the log of the vote's leader.
pub(crate) fn is_plausible(log_id: &RaftLogId, vote: &Vote) -> bool {
    log_id.leader_id <= vote.leader_id && log_id.index < NUMBER_MAX
}

/// Validates the vote of an established leader.
pub(crate) fn leader_vote(vote: WireVote) -> Result<Vote, WireError> {
    if !vote.committed || vote.term >= NUMBER_MAX {
        return Err(WireError::new("a raft frame", "not the vote of a leader"));
    }
    Ok(vote.into())
}

/// Validates a candidate's vote and last log ID.
pub(crate) fn candidate_vote(
    vote: WireVote,
    last: Option<WireLogId>,
) -> Result<(Vote, Option<RaftLogId>), WireError> {
    let last: Option<RaftLogId> = last.map(Into::into);
    let fitting = last.is_none_or(|last| is_plausible(&last, &vote.into()));
    if vote.committed || vote.term >= NUMBER_MAX || !fitting {
        return Err(WireError::new("a raft frame", "not the vote of a candidate"));
    }
    Ok((vote.into(), last))
}

/// Checks that there are one or two voter sets, and that none is empty.
pub(crate) fn check_membership(membership: &Membership) -> Result<(), WireError> {
    let configs = membership.get_joint_config();
    if configs.is_empty() || configs.len() > 2 || configs.iter().any(BTreeSet::is_empty) {
        return Err(WireError::new("a raft frame", "a membership without voters"));
    }
    Ok(())
}

impl From<AppendResult<TypeConfig>> for RaftResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            // openraft accepts all entries of a request or none.
            Ok(_) => Self::Appended,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<VoteResponse<TypeConfig>> for RaftResponse {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(Into::into),
        }
    }
}

/// A vote request for the wire.
pub(crate) fn vote_to_wire(request: &VoteRequest<TypeConfig>, pre: bool) -> RaftRequest {
    RaftRequest::Vote {
        vote: request.vote.into(),
        last: request.last_log_id.map(Into::into),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        pre,
    }
}

/// A transfer of leadership for the wire.
pub(crate) fn transfer_to_wire(request: &TransferLeaderRequest<TypeConfig>) -> RaftRequest {
    RaftRequest::Transfer {
        from: (*request.from_leader()).into(),
        to: *request.to_node_id(),
        last: request.last_log_id().copied().map(Into::into),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::types::{EntryBytes, LeaderId};

    fn log_id(index: u64) -> RaftLogId {
        RaftLogId { leader_id: LeaderId { term: 2, node_id: 1 }, index }
    }

    fn request(first: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| RaftEntry {
            log_id: log_id(index),
            payload: EntryPayload::Normal(EntryBytes::new(Bytes::from_static(b"abc"))),
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(4)),
            entries: vec![entry(first), entry(first + 1)],
            leader_commit: Some(log_id(3)),
        }
    }

    fn over_the_wire(
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
        let frame = append_to_wire(request, 9).unwrap().encode().unwrap();
        let RaftRequest::Append { vote, prev, entries, commit, log_end: 9 } =
            RaftRequest::decode(&frame).unwrap()
        else {
            unreachable!("an append was encoded");
        };
        append_from_wire(vote, prev, entries, commit)
    }

    #[test]
    fn entries_round_trip() {
        let back = over_the_wire(request(5)).unwrap();
        assert_eq!(format!("{back:?}"), format!("{:?}", request(5)));
    }

    #[test]
    fn append_is_a_plain_archive_in_an_exact_buffer() {
        let append = append_to_wire(request(5), 9).unwrap();
        let body = rkyv::to_bytes::<rkyv::rancor::Error>(&append).unwrap();
        let frame = Vec::from(append.encode().unwrap());
        assert_eq!(frame, [&[VERSION][..], &crc32fast::hash(&body).to_be_bytes(), &body].concat());
        assert_eq!(frame.capacity(), frame.len());
    }

    #[test]
    fn gaps_and_truncated_frames_are_rejected() {
        assert!(over_the_wire(request(6)).is_err());
        let frame = append_to_wire(request(5), 9).unwrap().encode().unwrap();
        for cut in 0..frame.len() {
            assert!(RaftRequest::decode(&frame.slice(..cut)).is_err(), "{cut}");
        }
        assert!(RaftResponse::decode(b"").is_err());
        let response = RaftResponse::Failed("busy".into());
        assert_eq!(RaftResponse::decode(&response.encode()).unwrap(), response);
    }

    #[test]
    fn impossible_requests_are_rejected() {
        let with = |change: fn(&mut AppendEntriesRequest<TypeConfig>)| {
            let mut request = request(5);
            change(&mut request);
            over_the_wire(request)
        };
        assert!(with(|_| ()).is_ok());
        assert!(with(|request| request.vote.committed = false).is_err());
        assert!(with(|request| request.vote.leader_id.term = u64::MAX).is_err());
        assert!(
            with(|request| request.vote.leader_id.term = 1).is_err(),
            "entries of a later term"
        );
        assert!(
            with(|request| {
                request.prev_log_id =
                    Some(RaftLogId { leader_id: LeaderId { term: 3, node_id: 1 }, index: 4 });
            })
            .is_err()
        );
        assert!(
            with(|request| {
                let none = Membership::default();
                request.entries.last_mut().unwrap().payload = EntryPayload::Membership(none);
            })
            .is_err()
        );
        let vote = WireVote { term: 5, node: 2, committed: true };
        assert!(candidate_vote(vote, None).is_err());
        let vote = WireVote { term: 5, node: 2, committed: false };
        assert!(candidate_vote(vote, None).is_ok());
        let later = WireLogId { term: 6, node: 2, index: 3 };
        assert!(candidate_vote(vote, Some(later)).is_err());
        assert!(leader_vote(vote).is_err());
    }
}
