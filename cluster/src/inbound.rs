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
    election::PATIENCE,
    frame::{
        RaftRequest, RaftResponse, append_from_wire, candidate_vote, check_membership, fits,
        leader_vote,
    },
    group::Group,
    groups::Groups,
    recovery::is_refusal,
    runtime::Instant,
    shared::{Incoming, Transfer},
    state_machine::{SnapshotData, StagedSnapshot},
    types::{
        GroupId, NOBODY, RaftLogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, Vote,
        no_vote,
    },
    voting::VotingState,
    wire::WireLogId,
};

impl Groups {
    /// Handles one frame. The first poll submits the request to openraft or to storage.
    pub(crate) async fn answer(&self, group: Rc<Group>, frame: Bytes) -> Bytes {
        let request = match RaftRequest::decode(&frame) {
            Ok(request) => request,
            Err(error) => return RaftResponse::Failed(error.to_string()).encode(),
        };
        // A replica removed while offline keeps sending pre-votes. They change no state, so they do
        // not need openraft.
        let is_question = matches!(request, RaftRequest::Vote { pre: true, .. });
        let _engaged = if is_question { None } else { Some(self.engage(&group).await) };
        match group.perform(request).await {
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
fn is_past(asked: &Vote, own: &Vote) -> bool {
    asked.leader_id.term > own.leader_id.term.saturating_add(1)
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Group {
    async fn perform(&self, request: RaftRequest) -> Result<RaftResponse, String> {
        match request {
            RaftRequest::Append { vote, prev, entries, commit, log_end } => {
                let request = append_from_wire(vote, prev, entries, commit).map_err(text)?;
                let ids = request.entries.iter().map(|entry| entry.log_id);
                self.ensure_same_history(&request.vote, ids.chain(request.prev_log_id))?;
                self.meet(&request.vote, log_end).await?;
                if self.is_paused() && !request.entries.is_empty() {
                    return self.append_while_paused(request).await;
                }
                let response = self.raft().append_entries(request).await.map_err(text)?;
                Ok(response.into())
            }
            RaftRequest::Vote { vote, last, leadership_transfer, pre } => {
                let (vote, last) = candidate_vote(vote, last).map_err(text)?;
                self.not_from_here(&vote)?;
                if pre {
                    self.answer_pre_vote(vote, last).await
                } else {
                    self.answer_vote(vote, last, leadership_transfer).await
                }
            }
            RaftRequest::Transfer { from, to, last } => {
                let from = leader_vote(from).map_err(text)?;
                self.not_from_here(&from)?;
                if to == self.shared.node {
                    self.ensure_willing()?;
                }
                let last = last.map(Into::into);
                let request = TransferLeaderRequest::<TypeConfig>::new(from, to, last);
                let response = self.raft().handle_transfer_leader(request).await;
                response.map_err(text)?.map_err(text)?;
                Ok(RaftResponse::Taken)
            }
            RaftRequest::SnapshotBegin { vote, transfer, last, membership, log_end } => {
                let meta = SnapshotMeta {
                    last_log_id: last.map(Into::into),
                    last_membership: membership.try_into().map_err(text)?,
                };
                let vote = leader_vote(vote).map_err(text)?;
                check_meta(&vote, &meta)?;
                self.ensure_same_history(&vote, meta.last_log_id)?;
                self.meet(&vote, log_end).await?;
                if self.is_paused() {
                    return crate::pause::reject().await;
                }
                self.begin_snapshot(vote, transfer.into(), meta).await
            }
            RaftRequest::Willing => self.ensure_willing().map(|()| RaftResponse::Taken),
            RaftRequest::Removed { vote, set_at } => {
                self.removed(leader_vote(vote).map_err(text)?, set_at)
            }
            RaftRequest::SnapshotChunk { transfer, number, chunk } => {
                self.take_chunk(transfer.into(), number, chunk.into()).await
            }
            RaftRequest::SnapshotEnd { transfer, count } => {
                self.end_snapshot(transfer.into(), count).await
            }
        }
    }

    /// Checks that this replica can accept a leadership transfer.
    fn ensure_willing(&self) -> Result<(), String> {
        if self.is_paused() {
            return Err("the disk of this node is full".into());
        }
        if self.liveness.retiring.get() {
            return Err("this node is shutting down".into());
        }
        if !self.may_vote() {
            return Err("this replica has lost its log".into());
        }
        if !self.runs() {
            return Err("this replica is not running".into());
        }
        Ok(())
    }

    pub(crate) fn not_from_here(&self, vote: &Vote) -> Result<(), String> {
        if vote.leader_id.node_id == self.shared.node {
            return Err(format!("vote {vote} names this node"));
        }
        Ok(())
    }

    pub(crate) fn set_voting(&self, voting: VotingState) {
        let bytes = self.log.borrow_mut().set_voting(voting);
        if let Some(bytes) = bytes {
            let group = self.shared.group;
            self.lanes.tell_first(group, |lanes, done| lanes.log.save_vote(group.0, bytes, done));
        }
    }

    /// Builds a vote rejection. A replica without vote state responds with `NO_NODE`, and may then
    /// count towards the quorum ([`crate::ballot`]).
    fn refusal(&self) -> RaftResponse {
        let log = self.log.borrow();
        let mut vote = log.vote().unwrap_or_else(no_vote);
        if !self.may_vote() {
            vote = Vote::new(vote.leader_id.term, NOBODY);
        }
        RaftResponse::Voted { vote: vote.into(), granted: false, last: log.last().map(Into::into) }
    }

    /// Handles a pre-vote. Nothing is persisted, but this replica's own campaign may be
    /// rescheduled.
    async fn answer_pre_vote(
        &self,
        vote: Vote,
        last: Option<RaftLogId>,
    ) -> Result<RaftResponse, String> {
        let candidate = vote.leader_id.node_id;
        let own = self.log.borrow().vote().unwrap_or_else(no_vote);
        if self.is_leader() && is_past(&vote, &own) {
            let _ = self.raft().trigger().heartbeat().await;
        }
        if let Some(until) = self.bound_until(candidate) {
            // The leader's last ping may have reached the candidate slightly earlier than this
            // node.
            if until > Instant::now() + PATIENCE {
                return Ok(self.refusal());
            }
            Runtime::sleep_until(until).await;
        }
        if !self.may_vote() || self.bound_until(candidate).is_some() {
            return Ok(self.refusal());
        }
        let log = self.log.borrow();
        let own = log.vote().unwrap_or_else(no_vote);
        if last < log.last() {
            self.stand_soon();
        }
        let granted = last >= log.last() && vote >= own;
        if granted {
            self.stand_later();
        }
        let last = log.last().map(Into::into);
        Ok(RaftResponse::Voted { vote: own.into(), granted, last })
    }

    async fn answer_vote(
        &self,
        vote: Vote,
        last_log_id: Option<RaftLogId>,
        leadership_transfer: bool,
    ) -> Result<RaftResponse, String> {
        let bound = !leadership_transfer && self.bound_until(vote.leader_id.node_id).is_some();
        if bound || !self.may_vote() {
            return Ok(self.refusal());
        }
        // Mark it as a leadership transfer to bypass openraft's own lease, which is infinite.
        let request = VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer: true };
        Ok(self.raft().vote(request).await.map_err(text)?.into())
    }

    /// Handles a removal notification. It is accepted only if its membership is newer than the
    /// local one.
    fn removed(&self, vote: Vote, set_at: WireLogId) -> Result<RaftResponse, String> {
        self.not_from_here(&vote)?;
        let set_at: RaftLogId = set_at.into();
        let own = self.raft().server_metrics().borrow_watched().vote;
        let is_old = own.leader_id > vote.leader_id && !is_refusal(&own);
        let knows_better = is_old || self.knows_membership_of(set_at);
        if !fits(&set_at, &vote) || knows_better {
            return Err("stale or invalid removal notification".into());
        }
        self.removed.set(Some(set_at));
        Ok(RaftResponse::Taken)
    }

    /// Two different committed entries cannot share an index; openraft would panic.
    fn contradicts_nothing(&self, meta: &SnapshotMeta) -> Result<(), String> {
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
        transfer: Transfer,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, String> {
        self.lanes.turns.take(self.shared.group).await?;
        let begun = self.begin_in_turn(vote, transfer, meta).await;
        if !matches!(begun, Ok(RaftResponse::Taken)) {
            self.forget_snapshot(transfer);
        }
        begun
    }

    async fn begin_in_turn(
        &self,
        vote: Vote,
        transfer: Transfer,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, String> {
        let own: Vote = self.raft().server_metrics().borrow_watched().vote;
        if own > vote {
            return Ok(RaftResponse::Installed(own.into()));
        }
        self.contradicts_nothing(&meta)?;
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            if incoming.as_ref().is_some_and(|i| i.installing) {
                return Err("a snapshot is being installed".into());
            }
            *incoming = Some(Incoming { transfer, vote, meta, next: 0, installing: false });
        }
        let slot = self.shared.slot;
        self.lanes.ask(|lanes, done| lanes.state.install_begin(slot, done)).await.map_err(text)?;
        Ok(RaftResponse::Taken)
    }

    async fn take_chunk(
        &self,
        transfer: Transfer,
        number: u64,
        chunk: Bytes,
    ) -> Result<RaftResponse, String> {
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == number && !i.installing)
                .ok_or("unexpected snapshot chunk")?;
            self.lanes.turns.go_on(self.shared.group)?;
            incoming.next += 1;
        }
        let slot = self.shared.slot;
        let taken =
            self.lanes.ask(|lanes, done| lanes.state.install_chunk(slot, chunk, done)).await;
        match taken {
            Ok(Outcome::Done) => Ok(RaftResponse::Taken),
            Ok(other) => Err(format!("unexpected storage response: {other:?}")),
            Err(error) => {
                self.forget_snapshot(transfer);
                Err(text(error))
            }
        }
    }

    async fn end_snapshot(&self, transfer: Transfer, count: u64) -> Result<RaftResponse, String> {
        let incoming = self.shared.incoming.borrow().as_ref().map(|i| i.meta.clone());
        if let Some(meta) = incoming {
            self.contradicts_nothing(&meta)?;
        }
        let (vote, meta) = {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == count && !i.installing)
                .ok_or("unexpected end of snapshot")?;
            self.lanes.turns.install(self.shared.group)?;
            incoming.installing = true;
            (incoming.vote, incoming.meta.clone())
        };
        let shown = meta.last_membership.clone();
        let staged = SnapshotData::Staged(Box::new(StagedSnapshot(transfer)));
        let snapshot = Snapshot { meta, snapshot: staged };
        let response = self.raft().install_full_snapshot(vote, snapshot).await;
        self.forget_snapshot(transfer);
        if response.is_ok() {
            let index = shown.log_id().map_or(0, |set_at| set_at.index);
            let voting = self.log.borrow().voting();
            self.set_voting(voting.saw(self.shared.node, index, shown.membership()));
        }
        Ok(RaftResponse::Installed(response.map_err(text)?.vote.into()))
    }

    fn forget_snapshot(&self, transfer: Transfer) {
        self.shared.incoming.borrow_mut().take_if(|incoming| incoming.transfer == transfer);
        if self.shared.incoming.borrow().is_none() {
            self.lanes.turns.leave(self.shared.group);
        }
    }
}

/// Rejects impossible snapshot metadata as a peer error. openraft would treat it as an invariant
/// violation and panic.
fn check_meta(vote: &Vote, meta: &SnapshotMeta) -> Result<(), String> {
    let last: RaftLogId = meta.last_log_id.ok_or("snapshot has no last log ID")?;
    let membership: &StoredMembership = &meta.last_membership;
    let membership_fits = membership.log_id().is_none_or(|set_at| set_at <= last);
    if !fits(&last, vote) || !membership_fits {
        return Err(format!("snapshot is invalid for vote {vote}: {meta}"));
    }
    check_membership(membership.membership()).map_err(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_of_the_next_term_is_not_past_the_leader() {
        let own = Vote::new_committed(4, 1);
        assert!(!is_past(&Vote::new(5, 2), &own));
        assert!(is_past(&Vote::new(6, 2), &own));
        assert!(!is_past(&Vote::new(u64::MAX, 2), &Vote::new_committed(u64::MAX, 1)));
    }
}
