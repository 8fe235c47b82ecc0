//! Tracks whether a replica may vote.
//!
//! An empty replica opened by a peer's frame may be a former voter that lost its log, and with it
//! its acknowledgements and votes. It only replicates until its log shows that it was removed from
//! the voters and then re-added. Entries that the leader already had at first contact may predate
//! the loss, so they do not count.

use crate::types::{Membership, Vote};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VotingState {
    /// May vote, campaign and lead.
    #[default]
    Full,
    /// The last membership seen, if any, lists it as a voter.
    Lost(History),
    /// The last membership seen does not list it as a voter.
    Apart(History),
}

/// The end of the log prefix in which a promotion does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The highest last index of any leader at its first contact.
    pub(crate) upto: u64,
    /// The last of those leaders: term and node.
    pub(crate) leader: (u64, u64),
}

impl VotingState {
    /// The state of an empty replica.
    pub(crate) const BLANK: Self = Self::Lost(History { upto: 0, leader: (0, 0) });

    pub(crate) fn may_vote(self) -> bool {
        self == Self::Full
    }

    /// Records contact from a leader whose log ends at `last`.
    pub(crate) fn met(self, leader: &Vote, last: u64) -> Self {
        let id = (leader.leader_id.term, leader.leader_id.node_id);
        let meet = |history: History| {
            let first = history.leader < id;
            let upto = if first { history.upto.max(last) } else { history.upto };
            History { upto, leader: history.leader.max(id) }
        };
        match self {
            Self::Full => Self::Full,
            Self::Lost(history) => Self::Lost(meet(history)),
            Self::Apart(history) => Self::Apart(meet(history)),
        }
    }

    /// Records a log truncation. It may have discarded the removal, which must therefore be seen
    /// again.
    pub(crate) fn cut(self) -> Self {
        match self {
            Self::Full => Self::Full,
            Self::Lost(history) | Self::Apart(history) => Self::Lost(history),
        }
    }

    /// Records a membership entry at `index`.
    pub(crate) fn saw(self, node: u64, index: u64, membership: &Membership) -> Self {
        let votes = membership.voter_ids().any(|voter| voter == node);
        match self {
            Self::Full => Self::Full,
            Self::Apart(history) if votes && index > history.upto => Self::Full,
            Self::Lost(history) | Self::Apart(history) if votes => Self::Lost(history),
            Self::Lost(history) | Self::Apart(history) => Self::Apart(history),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn voters(ids: &[u64]) -> Membership {
        let ids: BTreeSet<u64> = ids.iter().copied().collect();
        Membership::new_with_defaults(vec![ids], [3])
    }

    #[test]
    fn a_wiped_voter_must_leave_and_come_back() {
        let voting = VotingState::BLANK.met(&Vote::new_committed(4, 1), 100);
        let voting = voting.saw(3, 0, &voters(&[1, 2, 3]));
        assert!(!voting.may_vote());
        let voting = voting.saw(3, 110, &voters(&[1, 2]));
        assert!(!voting.may_vote());
        assert!(voting.saw(3, 120, &voters(&[1, 2, 3])).may_vote());
    }

    #[test]
    fn a_membership_that_did_not_stand_shows_nothing() {
        let voting = VotingState::BLANK.met(&Vote::new_committed(4, 1), 100);
        let voting = voting.saw(3, 110, &voters(&[1, 2])).cut();
        assert!(!voting.saw(3, 111, &voters(&[1, 2, 3])).may_vote());
    }

    #[test]
    fn what_the_leader_knew_at_the_first_contact_shows_nothing() {
        let voting = VotingState::BLANK.met(&Vote::new_committed(4, 1), 100);
        let voting = voting.saw(3, 0, &voters(&[1, 2])).saw(3, 50, &voters(&[1, 2, 3]));
        assert!(matches!(voting, VotingState::Lost(_)));
        // A second leader may have more old entries.
        let voting = voting.met(&Vote::new_committed(5, 2), 200);
        let voting = voting.saw(3, 140, &voters(&[1, 2])).saw(3, 150, &voters(&[1, 2, 3]));
        assert!(matches!(voting, VotingState::Lost(_)));
        // Further contact from the same leader does not move the watermark.
        let voting = voting.met(&Vote::new_committed(5, 2), 300);
        let voting = voting.saw(3, 210, &voters(&[1, 2])).saw(3, 220, &voters(&[1, 2, 3]));
        assert!(voting.may_vote());
    }

    #[test]
    fn a_new_node_becomes_a_voter_as_it_is_made_one() {
        let voting = VotingState::BLANK.met(&Vote::new_committed(4, 1), 100);
        let voting = voting.saw(4, 0, &voters(&[1, 2, 3])).saw(4, 100, &voters(&[1, 2, 3]));
        assert!(voting.saw(4, 101, &voters(&[1, 2, 4])).may_vote());
    }
}
