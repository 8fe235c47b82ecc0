//! Restarts a group that has permanently lost its quorum from one of its replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use jindou_core::model::{
    id::{LogId, NodeId, RaftGroupId, ShardId},
    row::{Persist, Row},
};
use jindou_storage::completions;

use super::lifecycle::Opener;
use crate::{
    codec::wire::encode_stored_membership,
    group::{rejoin::storage_error, voting::VotingState},
    multi_raft::{Groups, GroupsError},
    types::{GroupId, Membership, Node, StoredMembership, Vote, to_core, to_raft},
};

impl Groups {
    /// A replica's last entry, committed or not, and the highest term that it has seen. It may be
    /// closed.
    pub async fn log_position(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<(Option<LogId>, u64), GroupsError> {
        let (last, vote) = match self.group(raft_group) {
            Some(group) => {
                let log = group.log.borrow();
                (log.last().max(group.shared.applied().map(to_raft)), log.vote())
            }
            None => {
                let group = GroupId::of(raft_group);
                let stored = self.load_closed(group).await;
                let (log, last) = stored.map_err(|error| GroupsError::Storage { group, error })?;
                (last, log.vote())
            }
        };
        let leader = vote.map(|vote| vote.leader_id).max(last.map(|last| last.leader_id));
        Ok((last.as_ref().map(to_core), leader.map_or(0, |leader| leader.term)))
    }

    /// Closes a replica, and keeps peers from opening it. Its log is final once this returns.
    pub async fn suspend(&self, raft_group: RaftGroupId) {
        let id = GroupId::of(raft_group);
        self.wait_while_busy(id).await;
        self.0.registry.suspend(id);
        self.close(raft_group).await;
        self.0.storage.flush_wal().await;
    }

    /// Undoes [`Self::suspend`], if it was called.
    pub async fn resume(&self, raft_group: RaftGroupId) -> Result<(), GroupsError> {
        let was_open = self.0.registry.resume(GroupId::of(raft_group));
        if was_open { self.open(&[raft_group]).await } else { Ok(()) }
    }

    /// Makes this node a group's only voter, with the other `members` as learners. Every entry that
    /// its leader may have acknowledged counts as committed. A node without a replica starts an empty one.
    ///
    /// The group continues after `start`, as if it had installed a snapshot there. That term must
    /// exceed all earlier ones. A repeated call completes an interrupted one, and otherwise does
    /// nothing.
    pub async fn force_sole_voter(
        &self,
        raft_group: RaftGroupId,
        start: LogId,
        members: &BTreeMap<NodeId, Node>,
    ) -> Result<(), GroupsError> {
        let id = GroupId::of(raft_group);
        let last_term = self.log_position(raft_group).await?.0.map(|last| last.term);
        if last_term <= Some(start.term) {
            // Once the state has moved, opening the group would elect a leader in a later term.
            let must_move = last_term < Some(start.term);
            self.suspend(raft_group).await;
            if must_move {
                self.open_one(id, Opener::Recovery).await?;
                self.suspend(raft_group).await;
            }
            let (last, term) = self.log_position(raft_group).await?;
            let index = last.map_or(0, |last| last.index + 1).max(start.index);
            // The vote must cover the new position, but must not elect a leader without it.
            let vote = Vote::new(term.max(start.term), start.node);
            if must_move {
                self.save_vote(id, &vote, VotingState::BLANK).await?;
                self.skip_to(id, LogId { index, ..start }, members).await?;
            }
            self.save_vote(id, &vote, VotingState::Eligible).await?;
        }
        self.0.registry.resume(id);
        self.open(&[raft_group]).await
    }

    /// Moves a closed replica's state to a later position, with a new membership. openraft purges
    /// the log up to there when it opens.
    async fn skip_to(
        &self,
        id: GroupId,
        applied: LogId,
        members: &BTreeMap<NodeId, Node>,
    ) -> Result<(), GroupsError> {
        let mut nodes: BTreeMap<u64, Node> =
            members.iter().map(|(id, node)| (id.0, node.clone())).collect();
        nodes.entry(applied.node).or_default();
        let membership = Membership::new(vec![BTreeSet::from([applied.node])], nodes)
            .map_err(|error| GroupsError::Raft { group: id, reason: error.to_string() })?;
        let stored = StoredMembership::new(Some(to_raft(applied)), membership);
        let bytes = encode_stored_membership(&stored)
            .map_err(|error| GroupsError::Storage { group: id, error: io::Error::other(error) })?;
        let rows = vec![Row::Membership(bytes)];
        // The shard did not queue these bytes, so it must not be told that they are written.
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        let persist = Persist { raft_group: id.raft_group(), applied, time_ms: 0, rows };
        self.0.storage.state.persist(persist, &sender);
        let synced = self.0.storage.request(|storage, done| storage.state.sync(done));
        synced.await.map(drop).map_err(|error| storage_error(id, error))
    }

    /// Another node restarts the group at `start`. This replica keeps its data until it receives a
    /// snapshot, but follows no earlier leader, and does not vote until it is added again.
    pub async fn supersede(
        &self,
        raft_group: RaftGroupId,
        start: LogId,
    ) -> Result<(), GroupsError> {
        let id = GroupId::of(raft_group);
        if (1..start.term).contains(&self.log_position(raft_group).await?.1) {
            self.suspend(raft_group).await;
            self.save_vote(id, &Vote::new(start.term, start.node), VotingState::BLANK).await?;
        }
        self.0.registry.resume(id);
        Ok(())
    }
}
