//! Handles incoming Raft frames: appends, votes, leadership transfers and snapshots.

pub(crate) mod error;
mod snapshot;
mod vote;

use std::rc::Rc;

use bytes::Bytes;
use openraft::{async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest};

use self::snapshot::check_meta;
use crate::{
    codec::{
        frame::{
            RaftRequest, RaftResponse, append_from_wire, candidate_vote, is_plausible, leader_vote,
        },
        wire::WireLogId,
    },
    group::{Group, inbound::error::FrameError, rejoin::is_fencing_vote, voting::VotingState},
    multi_raft::Groups,
    types::{GroupId, RaftLogId, SnapshotMeta, TypeConfig, Vote},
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
        let _guard = if is_pre_vote { None } else { Some(self.acquire_openraft(&group).await) };
        match group.handle_request(request).await {
            Ok(response) => response.encode(),
            Err(error) => RaftResponse::Failed(error.to_string()).encode(),
        }
    }
}

/// The response for a group that is not open on this node.
pub(crate) fn no_such_group(group: GroupId) -> Bytes {
    RaftResponse::Failed(format!("{group} is not open on this node")).encode()
}

impl Group {
    /// Rare requests box their futures, which would otherwise enlarge the task of every append.
    async fn handle_request(
        self: &Rc<Self>,
        request: RaftRequest,
    ) -> Result<RaftResponse, FrameError> {
        match request {
            RaftRequest::Append { vote, prev, entries, commit, log_end } => {
                let request = append_from_wire(vote, prev, entries, commit)?;
                let ids = request.entries.iter().map(|entry| entry.log_id);
                self.ensure_same_history(&request.vote, ids.chain(request.prev_log_id))?;
                self.on_leader_contact(&request.vote, log_end).await?;
                if self.is_paused() && !request.entries.is_empty() {
                    return Box::pin(self.append_while_paused(request)).await;
                }
                let response = self.raft().append_entries(request).await?;
                Ok(response.into())
            }
            RaftRequest::Vote { vote, last, leadership_transfer, pre } => {
                let (vote, last) = candidate_vote(vote, last)?;
                self.ensure_remote_vote(&vote)?;
                if pre {
                    Box::pin(self.handle_pre_vote(vote, last)).await
                } else {
                    Box::pin(self.handle_vote(vote, last, leadership_transfer)).await
                }
            }
            RaftRequest::Transfer { from, to, last } => {
                let from = leader_vote(from)?;
                self.ensure_remote_vote(&from)?;
                if to == self.shared.node {
                    self.ensure_can_lead()?;
                }
                let last = last.map(Into::into);
                let request = TransferLeaderRequest::<TypeConfig>::new(from, to, last);
                Box::pin(self.raft().handle_transfer_leader(request)).await??;
                Ok(RaftResponse::Accepted)
            }
            RaftRequest::SnapshotBegin { vote, transfer, last, membership, log_end } => {
                let meta = SnapshotMeta {
                    last_log_id: last.map(Into::into),
                    last_membership: membership.try_into()?,
                };
                let vote = leader_vote(vote)?;
                check_meta(&vote, &meta)?;
                self.ensure_same_history(&vote, meta.last_log_id)?;
                self.on_leader_contact(&vote, log_end).await?;
                if self.is_paused() {
                    return crate::group::replication_pause::reject().await;
                }
                Box::pin(self.begin_snapshot(vote, transfer.into(), meta)).await
            }
            RaftRequest::ProbeTransfer => self.ensure_can_lead().map(|()| {
                if self.can_redeliver() {
                    RaftResponse::Accepted
                } else {
                    RaftResponse::CannotRedeliver
                }
            }),
            RaftRequest::Replicated { index } => {
                self.on_replicated(index);
                Ok(RaftResponse::Accepted)
            }
            RaftRequest::Removed { vote, set_at } => {
                self.handle_removed(leader_vote(vote)?, set_at)
            }
            RaftRequest::SnapshotChunk { transfer, number, chunk } => {
                Box::pin(self.receive_chunk(transfer.into(), number, chunk.into())).await
            }
            RaftRequest::SnapshotEnd { transfer, count } => {
                Box::pin(self.end_snapshot(transfer.into(), count)).await
            }
        }
    }

    /// Checks that this replica can accept a leadership transfer.
    fn ensure_can_lead(&self) -> Result<(), FrameError> {
        if self.is_paused() {
            return Err(FrameError::DiskFull);
        }
        if self.eligibility.is_shutting_down() {
            return Err(FrameError::ShuttingDown);
        }
        if !self.may_vote() {
            return Err(FrameError::LogLost);
        }
        if !self.is_running() {
            return Err(FrameError::NotRunning);
        }
        Ok(())
    }

    pub(crate) fn ensure_remote_vote(&self, vote: &Vote) -> Result<(), FrameError> {
        if vote.leader_id.node_id == self.shared.node {
            return Err(FrameError::OwnVote(*vote));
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

    /// Handles a removal notification. It is accepted only if its membership is newer than the
    /// local one.
    fn handle_removed(&self, vote: Vote, set_at: WireLogId) -> Result<RaftResponse, FrameError> {
        self.ensure_remote_vote(&vote)?;
        let set_at: RaftLogId = set_at.into();
        let own = self.raft().server_metrics().borrow_watched().vote;
        let is_old = own.leader_id > vote.leader_id && !is_fencing_vote(&own);
        let is_stale = is_old || self.knows_membership_of(set_at);
        if !is_plausible(&set_at, &vote) || is_stale {
            return Err(FrameError::StaleRemoval);
        }
        self.membership.on_removed(set_at);
        Ok(RaftResponse::Accepted)
    }
}
