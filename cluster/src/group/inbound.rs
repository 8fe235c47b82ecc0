//! Handles incoming Raft frames: appends, votes, leadership transfers and snapshots.

use std::rc::Rc;

use bytes::Bytes;
use jindou_storage::Outcome;
use openraft::{
    AsyncRuntime, Instant as _,
    async_runtime::watch::WatchReceiver,
    raft::{TransferLeaderRequest, VoteRequest},
};

use crate::{
    Runtime,
    adapter::{
        runtime::Instant,
        state_machine::{SnapshotData, StagedSnapshot},
    },
    codec::{
        frame::{
            RaftRequest, RaftResponse, append_from_wire, candidate_vote, check_membership,
            is_plausible, leader_vote,
        },
        wire::WireLogId,
    },
    group::{
        Group,
        election::PRE_VOTE_WAIT_MAX,
        rejoin::is_fencing_vote,
        shared::{IncomingSnapshot, SnapshotId},
        voting::VotingState,
    },
    multi_raft::Groups,
    types::{
        GroupId, NO_NODE, RaftLogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, Vote,
        no_vote,
    },
};

impl Groups {
    /// Handles one frame. The first poll submits the request to openraft or to storage.
    pub(crate) async fn handle_frame(&self, group: Rc<Group>, frame: Bytes) -> Bytes {
        let request = match RaftRequest::decode(&frame) {
            Ok(request) => request,
            Err(error) => return RaftResponse::Failed(error.to_string()).encode(),
        };
        // A replica removed while offline keeps sending pre-votes. They change no state, so they do
        // not need openraft.
        let is_pre_vote = matches!(request, RaftRequest::Vote { pre: true, .. });
        let _engaged = if is_pre_vote { None } else { Some(self.acquire_openraft(&group).await) };
        match group.handle_request(request).await {
            Ok(response) => response.encode(),
            Err(reason) => RaftResponse::Failed(reason).encode(),
        }
    }
}

/// The response for a group that is not open on this node.
pub(crate) fn no_such_group(group: GroupId) -> Bytes {
    RaftResponse::Failed(format!("{group} is not open on this node")).encode()
}

/// Whether a pre-vote candidate has already voted in a later term than `own`. The leader must find
/// out: its followers reject the candidate, the candidate rejects the leader, and an idle group
/// would stay that way forever.
fn has_higher_term(requested: &Vote, own: &Vote) -> bool {
    requested.leader_id.term > own.leader_id.term.saturating_add(1)
}

fn error_string(error: impl ToString) -> String {
    error.to_string()
}

impl Group {
    async fn handle_request(&self, request: RaftRequest) -> Result<RaftResponse, String> {
        match request {
            RaftRequest::Append { vote, prev, entries, commit, log_end } => {
                let request =
                    append_from_wire(vote, prev, entries, commit).map_err(error_string)?;
                let ids = request.entries.iter().map(|entry| entry.log_id);
                self.ensure_same_history(&request.vote, ids.chain(request.prev_log_id))?;
                self.on_leader_contact(&request.vote, log_end).await?;
                if self.is_paused() && !request.entries.is_empty() {
                    return self.append_while_paused(request).await;
                }
                let response = self.raft().append_entries(request).await.map_err(error_string)?;
                Ok(response.into())
            }
            RaftRequest::Vote { vote, last, leadership_transfer, pre } => {
                let (vote, last) = candidate_vote(vote, last).map_err(error_string)?;
                self.ensure_remote_vote(&vote)?;
                if pre {
                    self.handle_pre_vote(vote, last).await
                } else {
                    self.handle_vote(vote, last, leadership_transfer).await
                }
            }
            RaftRequest::Transfer { from, to, last } => {
                let from = leader_vote(from).map_err(error_string)?;
                self.ensure_remote_vote(&from)?;
                if to == self.shared.node {
                    self.ensure_can_lead()?;
                }
                let last = last.map(Into::into);
                let request = TransferLeaderRequest::<TypeConfig>::new(from, to, last);
                let response = self.raft().handle_transfer_leader(request).await;
                response.map_err(error_string)?.map_err(error_string)?;
                Ok(RaftResponse::Accepted)
            }
            RaftRequest::SnapshotBegin { vote, transfer, last, membership, log_end } => {
                let meta = SnapshotMeta {
                    last_log_id: last.map(Into::into),
                    last_membership: membership.try_into().map_err(error_string)?,
                };
                let vote = leader_vote(vote).map_err(error_string)?;
                check_meta(&vote, &meta)?;
                self.ensure_same_history(&vote, meta.last_log_id)?;
                self.on_leader_contact(&vote, log_end).await?;
                if self.is_paused() {
                    return crate::group::replication_pause::reject().await;
                }
                self.begin_snapshot(vote, transfer.into(), meta).await
            }
            RaftRequest::ProbeTransfer => self.ensure_can_lead().map(|()| RaftResponse::Accepted),
            RaftRequest::Removed { vote, set_at } => {
                self.handle_removed(leader_vote(vote).map_err(error_string)?, set_at)
            }
            RaftRequest::SnapshotChunk { transfer, number, chunk } => {
                self.receive_chunk(transfer.into(), number, chunk.into()).await
            }
            RaftRequest::SnapshotEnd { transfer, count } => {
                self.end_snapshot(transfer.into(), count).await
            }
        }
    }

    /// Checks that this replica can accept a leadership transfer.
    fn ensure_can_lead(&self) -> Result<(), String> {
        if self.is_paused() {
            return Err("the disk of this node is full".into());
        }
        if self.liveness.is_shutting_down.get() {
            return Err("this node is shutting down".into());
        }
        if !self.may_vote() {
            return Err("this replica has lost its log".into());
        }
        if !self.is_running() {
            return Err("this replica is not running".into());
        }
        Ok(())
    }

    pub(crate) fn ensure_remote_vote(&self, vote: &Vote) -> Result<(), String> {
        if vote.leader_id.node_id == self.shared.node {
            return Err(format!("vote {vote} names this node"));
        }
        Ok(())
    }

    pub(crate) fn set_voting(&self, voting: VotingState) {
        let bytes = self.log.borrow_mut().set_voting(voting);
        if let Some(bytes) = bytes {
            let group = self.shared.group;
            self.storage.submit_before_appends(group, |storage, done| {
                storage.log.save_vote(group.0, bytes, done)
            });
        }
    }

    /// Builds a vote rejection. A replica without vote state responds with `NO_NODE`, and may then
    /// count towards the quorum ([`crate::group::ballot`]).
    fn vote_rejection(&self) -> RaftResponse {
        let log = self.log.borrow();
        let mut vote = log.vote().unwrap_or_else(no_vote);
        if !self.may_vote() {
            vote = Vote::new(vote.leader_id.term, NO_NODE);
        }
        RaftResponse::Voted { vote: vote.into(), granted: false, last: log.last().map(Into::into) }
    }

    /// Handles a pre-vote. Nothing is persisted, but this replica's own campaign may be
    /// rescheduled.
    async fn handle_pre_vote(
        &self,
        vote: Vote,
        last: Option<RaftLogId>,
    ) -> Result<RaftResponse, String> {
        let candidate = vote.leader_id.node_id;
        let own = self.log.borrow().vote().unwrap_or_else(no_vote);
        if self.is_leader() && has_higher_term(&vote, &own) {
            let _ = self.raft().trigger().heartbeat().await;
        }
        if let Some(until) = self.vote_blocked_until(candidate) {
            // The leader's last ping may have reached the candidate slightly earlier than this
            // node.
            if until > Instant::now() + PRE_VOTE_WAIT_MAX {
                return Ok(self.vote_rejection());
            }
            Runtime::sleep_until(until).await;
        }
        if !self.may_vote() || self.vote_blocked_until(candidate).is_some() {
            return Ok(self.vote_rejection());
        }
        let log = self.log.borrow();
        let own = log.vote().unwrap_or_else(no_vote);
        if last < log.last() {
            self.expedite_campaign();
        }
        let granted = last >= log.last() && vote >= own;
        if granted {
            self.postpone_campaign();
        }
        let last = log.last().map(Into::into);
        Ok(RaftResponse::Voted { vote: own.into(), granted, last })
    }

    async fn handle_vote(
        &self,
        vote: Vote,
        last_log_id: Option<RaftLogId>,
        leadership_transfer: bool,
    ) -> Result<RaftResponse, String> {
        let bound =
            !leadership_transfer && self.vote_blocked_until(vote.leader_id.node_id).is_some();
        if bound || !self.may_vote() {
            return Ok(self.vote_rejection());
        }
        // Mark it as a leadership transfer to bypass openraft's own lease, which is infinite.
        let request = VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer: true };
        Ok(self.raft().vote(request).await.map_err(error_string)?.into())
    }

    /// Handles a removal notification. It is accepted only if its membership is newer than the
    /// local one.
    fn handle_removed(&self, vote: Vote, set_at: WireLogId) -> Result<RaftResponse, String> {
        self.ensure_remote_vote(&vote)?;
        let set_at: RaftLogId = set_at.into();
        let own = self.raft().server_metrics().borrow_watched().vote;
        let is_old = own.leader_id > vote.leader_id && !is_fencing_vote(&own);
        let is_stale = is_old || self.knows_membership_of(set_at);
        if !is_plausible(&set_at, &vote) || is_stale {
            return Err("stale or invalid removal notification".into());
        }
        self.removed.set(Some(set_at));
        Ok(RaftResponse::Accepted)
    }

    /// Two different committed entries cannot share an index; openraft would panic.
    fn ensure_snapshot_consistent(&self, meta: &SnapshotMeta) -> Result<(), String> {
        let committed = self.raft().data_metrics().borrow_watched().local_committed;
        let index = |log_id: Option<RaftLogId>| log_id.map(|log_id| log_id.index);
        let last = meta.last_log_id;
        if last > committed && index(last) <= index(committed) {
            return Err(format!("snapshot contradicts committed entries: {meta}"));
        }
        Ok(())
    }

    async fn begin_snapshot(
        &self,
        vote: Vote,
        transfer: SnapshotId,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, String> {
        self.storage.snapshot_gate.acquire(self.shared.group).await?;
        let begun = self.begin_snapshot_with_permit(vote, transfer, meta).await;
        if !matches!(begun, Ok(RaftResponse::Accepted)) {
            self.clear_incoming_snapshot(transfer);
        }
        begun
    }

    async fn begin_snapshot_with_permit(
        &self,
        vote: Vote,
        transfer: SnapshotId,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, String> {
        let own: Vote = self.raft().server_metrics().borrow_watched().vote;
        if own > vote {
            return Ok(RaftResponse::Installed(own.into()));
        }
        self.ensure_snapshot_consistent(&meta)?;
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            if incoming.as_ref().is_some_and(|i| i.installing) {
                return Err("a snapshot is being installed".into());
            }
            *incoming = Some(IncomingSnapshot { transfer, vote, meta, next: 0, installing: false });
        }
        let raft_group = self.shared.raft_group;
        self.storage
            .request(|storage, done| storage.state.install_begin(raft_group, done))
            .await
            .map_err(error_string)?;
        Ok(RaftResponse::Accepted)
    }

    async fn receive_chunk(
        &self,
        transfer: SnapshotId,
        number: u64,
        chunk: Bytes,
    ) -> Result<RaftResponse, String> {
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == number && !i.installing)
                .ok_or("unexpected snapshot chunk")?;
            self.storage.snapshot_gate.renew(self.shared.group)?;
            incoming.next += 1;
        }
        let raft_group = self.shared.raft_group;
        let taken = self
            .storage
            .request(|storage, done| storage.state.install_chunk(raft_group, chunk, done))
            .await;
        match taken {
            Ok(Outcome::Done) => Ok(RaftResponse::Accepted),
            Ok(other) => Err(format!("unexpected storage response: {other:?}")),
            Err(error) => {
                self.clear_incoming_snapshot(transfer);
                Err(error_string(error))
            }
        }
    }

    async fn end_snapshot(&self, transfer: SnapshotId, count: u64) -> Result<RaftResponse, String> {
        let incoming = self.shared.incoming.borrow().as_ref().map(|i| i.meta.clone());
        if let Some(meta) = incoming {
            self.ensure_snapshot_consistent(&meta)?;
        }
        let (vote, meta) = {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == count && !i.installing)
                .ok_or("unexpected end of snapshot")?;
            self.storage.snapshot_gate.install(self.shared.group)?;
            incoming.installing = true;
            (incoming.vote, incoming.meta.clone())
        };
        let membership = meta.last_membership.clone();
        let staged = SnapshotData::Staged(Box::new(StagedSnapshot(transfer)));
        let snapshot = Snapshot { meta, snapshot: staged };
        let response = self.raft().install_full_snapshot(vote, snapshot).await;
        self.clear_incoming_snapshot(transfer);
        if response.is_ok() {
            let index = membership.log_id().map_or(0, |set_at| set_at.index);
            let voting = self.log.borrow().voting();
            self.set_voting(voting.on_membership(self.shared.node, index, membership.membership()));
        }
        Ok(RaftResponse::Installed(response.map_err(error_string)?.vote.into()))
    }

    fn clear_incoming_snapshot(&self, transfer: SnapshotId) {
        self.shared.incoming.borrow_mut().take_if(|incoming| incoming.transfer == transfer);
        if self.shared.incoming.borrow().is_none() {
            self.storage.snapshot_gate.release(self.shared.group);
        }
    }
}

/// Rejects impossible snapshot metadata as a peer error. openraft would treat it as an invariant
/// violation and panic.
fn check_meta(vote: &Vote, meta: &SnapshotMeta) -> Result<(), String> {
    let last: RaftLogId = meta.last_log_id.ok_or("snapshot has no last log ID")?;
    let membership: &StoredMembership = &meta.last_membership;
    let membership_fits = membership.log_id().is_none_or(|set_at| set_at <= last);
    if !is_plausible(&last, vote) || !membership_fits {
        return Err(format!("snapshot is invalid for vote {vote}: {meta}"));
    }
    check_membership(membership.membership()).map_err(error_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_vote_for_next_term_is_not_a_higher_term() {
        let own = Vote::new_committed(4, 1);
        assert!(!has_higher_term(&Vote::new(5, 2), &own));
        assert!(has_higher_term(&Vote::new(6, 2), &own));
        assert!(!has_higher_term(&Vote::new(u64::MAX, 2), &Vote::new_committed(u64::MAX, 1)));
    }
}
