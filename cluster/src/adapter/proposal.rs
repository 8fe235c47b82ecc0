//! Proposal outcomes. A commit needs no notification, because the shard sees the entry; a failure
//! is reported exactly once.

use std::rc::Rc;

use bytes::Bytes;
use openraft::{
    RaftTypeConfig,
    errors::{ClientWriteError, ForwardReason},
    raft::{ClientWriteResult, responder::Responder},
};

/// openraft's response to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The entry is committed.
    Committed,
    /// The group was idle and the leader has no recent quorum contact: wake it and retry.
    LeaseExpired,
    /// This leader did not commit the entry, or the outcome is unknown.
    Failed,
}

/// Receives proposal outcomes.
pub(crate) trait ProposalListener {
    /// Called for every outcome.
    fn on_completed(&self);
    /// `verdict` is never `Committed`.
    fn on_rejected(&self, proposal: u64, entry: Bytes, verdict: Verdict);
}

struct PendingProposal<T> {
    group: Rc<dyn ProposalListener>,
    proposal: u64,
    entry: Bytes,
    classify: fn(T) -> Verdict,
}

/// Accompanies a proposal through openraft, and reports failure if dropped without a result (the
/// group stopped).
pub(crate) struct WriteResponder<T>(Option<PendingProposal<T>>);

impl<T> PendingProposal<T> {
    fn complete(self, verdict: Verdict) {
        self.group.on_completed();
        if verdict != Verdict::Committed {
            self.group.on_rejected(self.proposal, self.entry, verdict);
        }
    }
}

impl<T> Drop for WriteResponder<T> {
    fn drop(&mut self) {
        if let Some(waiting) = self.0.take() {
            waiting.complete(Verdict::Failed);
        }
    }
}

impl<C: RaftTypeConfig, T: 'static> Responder<C, T> for WriteResponder<T> {
    fn on_complete(mut self, result: T) {
        if let Some(waiting) = self.0.take() {
            let verdict = (waiting.classify)(result);
            waiting.complete(verdict);
        }
    }
}

/// Creates the responder for a proposal.
pub(crate) fn responder<C: RaftTypeConfig>(
    group: Rc<dyn ProposalListener>,
    proposal: u64,
    entry: Bytes,
) -> WriteResponder<ClientWriteResult<C>> {
    WriteResponder(Some(PendingProposal {
        group,
        proposal,
        entry,
        classify: |result| match result {
            Ok(_) => Verdict::Committed,
            Err(ClientWriteError::ForwardToLeader(forward))
                if forward.reason == ForwardReason::LeaseExpired =>
            {
                Verdict::LeaseExpired
            }
            Err(
                ClientWriteError::ForwardToLeader(_)
                | ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => Verdict::Failed,
        },
    }))
}
