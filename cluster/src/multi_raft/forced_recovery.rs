//! Rewrites the membership of a group that has permanently lost its quorum.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::RaftGroupId;
use jindou_storage::Outcome;
use openraft::EntryPayload;

use crate::{
    adapter::{log_store::LogCore, storage_client::unexpected},
    codec::log_record::encode_entry,
    group::{rejoin::storage_error, voting::VotingState},
    multi_raft::{Groups, GroupsError},
    types::{GroupId, LeaderId, Membership, Node, RaftEntry, RaftLogId, Vote, no_vote, to_raft},
};

impl Groups {
    /// Forces this node to be a group's only member, after the others are permanently lost. Its
    /// whole log counts as committed. Returns whether the replica could vote before, or `None` if
    /// there was no replica and the group starts empty.
    pub async fn force_single_node(
        &self,
        raft_group: RaftGroupId,
        addr: String,
    ) -> Result<Option<bool>, GroupsError> {
        let (id, own) = (GroupId::of(raft_group), self.0.setup.node);
        let node = Node { addr, api_url: String::new() };
        if self.group(raft_group).is_some_and(|group| group.is_sole_voter()) {
            return Ok(Some(true));
        }
        // A removed replica must not be deleted during its recovery.
        self.wait_while_busy(id).await;
        self.close(raft_group).await;
        self.0.registry.forget_closed(id);
        let stored =
            match self.0.storage.request(|storage, done| storage.log.load(id.0, 0, done)).await {
                Ok(Outcome::Log(stored)) => stored,
                Ok(other) => {
                    return Err(GroupsError::Storage { group: id, error: unexpected(&other) });
                }
                Err(error) => return Err(storage_error(id, error)),
            };
        let core =
            LogCore::restore(&stored).map_err(|error| GroupsError::Storage { group: id, error })?;
        let opened = self
            .0
            .storage
            .request(|storage, done| storage.state.open_raft_group(raft_group, done))
            .await;
        let opened = opened.map_err(|error| storage_error(id, error))?;
        let Outcome::RaftGroup(opened) = &opened else {
            return Err(GroupsError::Storage { group: id, error: unexpected(&opened) });
        };
        let last = core.last().max(opened.rows.applied.map(to_raft));
        let vote = core.vote().unwrap_or_else(no_vote);
        let term = vote.leader_id.term.max(last.map_or(0, |last| last.leader_id.term)) + 1;
        let index = last.map_or(0, |last| last.index + 1);
        let leader_id = LeaderId { term, node_id: own.0 };
        let voters = BTreeSet::from([own.0]);
        let members = Membership::new(vec![voters], BTreeMap::from([(own.0, node)]))
            .map_err(|error| GroupsError::Raft { group: id, reason: error.to_string() })?;
        let mut entry = RaftEntry {
            log_id: RaftLogId { leader_id, index },
            payload: EntryPayload::Membership(members),
        };
        let record = encode_entry(&mut entry).map_err(|error| GroupsError::Storage {
            group: id,
            error: std::io::Error::other(error),
        })?;
        // Save the vote first: an entry must not have a term without a vote.
        self.save_vote(id, &Vote { leader_id, committed: false }, VotingState::Eligible).await?;
        let appended = self.0.storage.request(|storage, done| {
            // A full queue rejects the append without completing `done`.
            if let Err(full) = storage.log.append(id.0, vec![(index, record)], done) {
                full.done.respond(Err(jindou_storage::StorageError::Closed));
            }
        });
        appended.await.map_err(|error| storage_error(id, error))?;
        self.open(&[raft_group]).await?;
        Ok(last.map(|_| core.voting().may_vote()))
    }
}
