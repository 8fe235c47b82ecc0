//! Handles vote and pre-vote requests.

use std::rc::Rc;

use openraft::{AsyncRuntime, Instant as _, raft::VoteRequest};

use crate::{
    Runtime,
    adapter::runtime::Instant,
    codec::frame::RaftResponse,
    group::{Group, election::PRE_VOTE_WAIT_MAX, inbound::error::FrameError},
    types::{NO_NODE, RaftLogId, TypeConfig, Vote, no_vote},
};

/// Whether a pre-vote candidate has already voted in a later term than `own`. The leader must find
/// out: its followers reject the candidate, the candidate rejects the leader, and an idle group
/// would stay that way forever.
fn has_higher_term(requested: &Vote, own: &Vote) -> bool {
    requested.leader_id.term > own.leader_id.term.saturating_add(1)
}

impl Group {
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
    pub(super) async fn handle_pre_vote(
        self: &Rc<Self>,
        vote: Vote,
        last: Option<RaftLogId>,
    ) -> Result<RaftResponse, FrameError> {
        let candidate = vote.leader_id.node_id;
        self.promise.on_pre_vote(vote.leader_id, last.map(|last| last.leader_id));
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
        let own = self.log.borrow().vote().unwrap_or_else(no_vote);
        let own_last = self.log.borrow().last();
        if last < own_last && self.can_redeliver() {
            // Usual under load, because the candidate may have been outside the quorum.
            self.election.expedite(Instant::now());
            self.tick();
        }
        let granted = last >= own_last && vote >= own;
        if granted {
            self.election.postpone(Instant::now());
        }
        let last = own_last.map(Into::into);
        Ok(RaftResponse::Voted { vote: own.into(), granted, last })
    }

    pub(super) async fn handle_vote(
        &self,
        vote: Vote,
        last_log_id: Option<RaftLogId>,
        leadership_transfer: bool,
    ) -> Result<RaftResponse, FrameError> {
        let bound =
            !leadership_transfer && self.vote_blocked_until(vote.leader_id.node_id).is_some();
        if bound || !self.may_vote() {
            return Ok(self.vote_rejection());
        }
        // Mark it as a transfer by the current leader to bypass openraft's own lease, which is
        // infinite. If openraft has a newer leader by then, it rejects the request.
        let leadership_transfer_from = self.log.borrow().vote();
        let request = VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer_from };
        let response = self.lease.suspend_during(self.raft().vote(request)).await;
        self.renew_lease();
        Ok(response?.into())
    }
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
