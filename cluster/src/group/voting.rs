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
    Eligible,
    /// The last membership seen, if any, lists it as a voter.
    AwaitingRemoval(Watermark),
    /// The last membership seen does not list it as a voter.
    AwaitingPromotion(Watermark),
}

/// The end of the log prefix in which a promotion does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// The highest last index of any leader at its first contact.
    pub(crate) upto: u64,
    /// The last of those leaders: term and node.
    pub(crate) leader: (u64, u64),
}

impl VotingState {
    /// The state of an empty replica.
    pub(crate) const BLANK: Self = Self::AwaitingRemoval(Watermark { upto: 0, leader: (0, 0) });

    pub(crate) fn may_vote(self) -> bool {
        self == Self::Eligible
    }

    /// Records contact from a leader whose log ends at `last`.
    pub(crate) fn on_leader_contact(self, leader: &Vote, last: u64) -> Self {
        let id = (leader.leader_id.term, leader.leader_id.node_id);
        let advance = |watermark: Watermark| {
            let first = watermark.leader < id;
            let upto = if first { watermark.upto.max(last) } else { watermark.upto };
            Watermark { upto, leader: watermark.leader.max(id) }
        };
        match self {
            Self::Eligible => Self::Eligible,
            Self::AwaitingRemoval(watermark) => Self::AwaitingRemoval(advance(watermark)),
            Self::AwaitingPromotion(watermark) => Self::AwaitingPromotion(advance(watermark)),
        }
    }

    /// Records a log truncation. It may have discarded the removal, which must therefore be seen
    /// again.
    pub(crate) fn on_truncate(self) -> Self {
        match self {
            Self::Eligible => Self::Eligible,
            Self::AwaitingRemoval(watermark) | Self::AwaitingPromotion(watermark) => {
                Self::AwaitingRemoval(watermark)
            }
        }
    }

    /// Records a membership entry at `index`.
    pub(crate) fn on_membership(self, node: u64, index: u64, membership: &Membership) -> Self {
        let votes = membership.voter_ids().any(|voter| voter == node);
        match self {
            Self::Eligible => Self::Eligible,
            Self::AwaitingPromotion(watermark) if votes && index > watermark.upto => Self::Eligible,
            Self::AwaitingRemoval(watermark) | Self::AwaitingPromotion(watermark) if votes => {
                Self::AwaitingRemoval(watermark)
            }
            Self::AwaitingRemoval(watermark) | Self::AwaitingPromotion(watermark) => {
                Self::AwaitingPromotion(watermark)
            }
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
    fn wiped_voter_must_be_removed_and_readded() {
        let voting = VotingState::BLANK.on_leader_contact(&Vote::new_committed(4, 1), 100);
        let voting = voting.on_membership(3, 0, &voters(&[1, 2, 3]));
        assert!(!voting.may_vote());
        let voting = voting.on_membership(3, 110, &voters(&[1, 2]));
        assert!(!voting.may_vote());
        assert!(voting.on_membership(3, 120, &voters(&[1, 2, 3])).may_vote());
    }

    #[test]
    fn truncated_removal_does_not_count() {
        let voting = VotingState::BLANK.on_leader_contact(&Vote::new_committed(4, 1), 100);
        let voting = voting.on_membership(3, 110, &voters(&[1, 2])).on_truncate();
        assert!(!voting.on_membership(3, 111, &voters(&[1, 2, 3])).may_vote());
    }

    #[test]
    fn promotion_before_first_contact_does_not_count() {
        let voting = VotingState::BLANK.on_leader_contact(&Vote::new_committed(4, 1), 100);
        let voting =
            voting.on_membership(3, 0, &voters(&[1, 2])).on_membership(3, 50, &voters(&[1, 2, 3]));
        assert!(matches!(voting, VotingState::AwaitingRemoval(_)));
        // A second leader may have more old entries.
        let voting = voting.on_leader_contact(&Vote::new_committed(5, 2), 200);
        let voting = voting.on_membership(3, 140, &voters(&[1, 2])).on_membership(
            3,
            150,
            &voters(&[1, 2, 3]),
        );
        assert!(matches!(voting, VotingState::AwaitingRemoval(_)));
        // Further contact from the same leader does not move the watermark.
        let voting = voting.on_leader_contact(&Vote::new_committed(5, 2), 300);
        let voting = voting.on_membership(3, 210, &voters(&[1, 2])).on_membership(
            3,
            220,
            &voters(&[1, 2, 3]),
        );
        assert!(voting.may_vote());
    }

    #[test]
    fn new_node_may_vote_once_promoted() {
        let voting = VotingState::BLANK.on_leader_contact(&Vote::new_committed(4, 1), 100);
        let voting = voting.on_membership(4, 0, &voters(&[1, 2, 3])).on_membership(
            4,
            100,
            &voters(&[1, 2, 3]),
        );
        assert!(voting.on_membership(4, 101, &voters(&[1, 2, 4])).may_vote());
    }
}
