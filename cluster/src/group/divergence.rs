//! Rejects a leader whose log contradicts what this replica has committed.
//!
//! Raft rules that out unless a disk was rolled back, and the handshake normally isolates such nodes. If it lacks the
//! evidence, openraft must still not see the request: it assumes that every entry up to its commit index matches. It
//! never truncates those, but it would append the other history after them, or panic.

use jindou_core::model::id::NodeId;

use crate::{
    group::{Group, inbound::error::FrameError},
    types::{RaftLogId, Vote, to_raft},
};

/// Whether one log can hold both entries: leaders never decrease along a log.
fn can_share_log(one: RaftLogId, other: RaftLogId) -> bool {
    one.leader_id == other.leader_id
        || one.leader_id.cmp(&other.leader_id) == one.index.cmp(&other.index)
}

impl Group {
    /// Checks entries of a leader's log against the last committed entry of this replica.
    pub(crate) fn ensure_same_history(
        &self,
        leader: &Vote,
        entries: impl IntoIterator<Item = RaftLogId>,
    ) -> Result<(), FrameError> {
        let log = self.log.borrow();
        let Some(committed) = log.committed().max(self.shared.applied().map(to_raft)) else {
            return Ok(());
        };
        // A deposed leader may lack committed entries. openraft responds with the higher vote.
        let newest = log.vote().map(|vote| vote.leader_id).max(Some(committed.leader_id));
        if Some(leader.leader_id) < newest {
            return Ok(());
        }
        let Some(entry) = entries.into_iter().find(|entry| !can_share_log(*entry, committed))
        else {
            return Ok(());
        };
        let group = self.shared.group;
        let cause = FrameError::Diverged { group, entry, committed };
        self.positions.report_fork(NodeId(leader.leader_id.node_id), &cause.to_string());
        Err(cause)
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::LogId;

    use super::*;

    #[test]
    fn terms_never_decrease_along_a_log() {
        let at = |term, index| to_raft(LogId { term, node: 1, index });
        let fits = |term| [9, 10, 11].map(|index| can_share_log(at(term, index), at(5, 10)));
        assert_eq!(fits(4), [true, false, false]);
        assert_eq!(fits(5), [true, true, true]);
        assert_eq!(fits(6), [false, false, true]);
    }
}
