//! Decides when a replica that lost its vote state may count towards an election quorum.
//!
//! Such a replica cannot vote, so a two-voter group could never elect a leader again. But if voters
//! with intact state grant their votes and make up at least half of a voter set, every earlier
//! majority included one of them. That voter has the committed entries, and would not grant its
//! vote if another leader had been elected.

use std::{
    cell::{Ref, RefCell},
    collections::BTreeSet,
};

use futures::channel::oneshot;

use crate::types::Vote;

/// A candidate's vote, and whether this is a pre-vote.
pub(crate) type VoteRound = (Vote, bool);

/// The state of this replica's most recent campaign.
#[derive(Default)]
pub(crate) struct Ballot {
    /// The effective voter sets: two during joint consensus.
    voters: RefCell<Vec<BTreeSet<u64>>>,
    tally: RefCell<Tally>,
}

#[derive(Default)]
struct Tally {
    round: Option<VoteRound>,
    /// Voters with intact state that granted their vote, including the candidate.
    granted: BTreeSet<u64>,
    /// Voters without vote state whose logs are not ahead of the candidate's.
    abstained: BTreeSet<u64>,
    /// Notified once enough votes are granted.
    waiting: Vec<oneshot::Sender<()>>,
}

impl Ballot {
    pub(crate) fn set_voters(&self, sets: &[BTreeSet<u64>]) {
        self.voters.replace(sets.to_vec());
    }

    /// Whether the group has at most one voter.
    pub(crate) fn has_single_voter(&self) -> bool {
        self.voters.borrow().iter().all(|voters| voters.len() < 2)
    }

    /// The voters, except during joint consensus.
    pub(crate) fn stable_voters(&self) -> Option<Ref<'_, BTreeSet<u64>>> {
        Ref::filter_map(self.voters.borrow(), |sets| sets.first().filter(|_| sets.len() == 1)).ok()
    }

    /// Called for each outgoing vote request. A new round discards the previous tally.
    pub(crate) fn start_round(&self, round: VoteRound, candidate: u64) {
        let mut tally = self.tally.borrow_mut();
        if tally.round != Some(round) {
            let granted = BTreeSet::from([candidate]);
            *tally = Tally { round: Some(round), granted, ..Tally::default() };
        }
    }

    /// Records a vote granted by a voter with intact state.
    pub(crate) fn record_grant(&self, round: VoteRound, voter: u64) {
        self.count(round, |tally| &mut tally.granted, voter);
    }

    /// Records a voter that has no vote state and is not ahead of the candidate. One that is being
    /// added to a two-voter group cannot have voted yet.
    pub(crate) fn record_abstention(&self, round: VoteRound, voter: u64) {
        self.count(round, |tally| &mut tally.abstained, voter);
    }

    fn count(
        &self,
        round: VoteRound,
        among: impl FnOnce(&mut Tally) -> &mut BTreeSet<u64>,
        voter: u64,
    ) {
        let mut tally = self.tally.borrow_mut();
        if tally.round == Some(round) {
            among(&mut tally).insert(voter);
            if self.has_half(&tally) {
                for waiting in tally.waiting.drain(..) {
                    let _ = waiting.send(());
                }
            }
        }
    }

    /// Waits until enough votes are granted that the others' lost vote state is irrelevant. Returns
    /// `false` if the round is superseded.
    pub(crate) async fn wait_for_half(&self, round: VoteRound) -> bool {
        let waits = {
            let mut tally = self.tally.borrow_mut();
            if tally.round != Some(round) {
                return false;
            }
            if self.has_half(&tally) {
                return true;
            }
            let (sender, receiver) = oneshot::channel();
            tally.waiting.push(sender);
            receiver
        };
        waits.await.is_ok()
    }

    fn has_half(&self, tally: &Tally) -> bool {
        let sets = self.voters.borrow();
        // The first set is the old configuration. Only if it has two voters are both required, so
        // that the lost disk must be one of theirs. Otherwise the new voter may have lost entries
        // that it committed without them, or may commit such entries after responding.
        let is_new = |voter: &u64| {
            matches!(sets.as_slice(), [before, after]
                if before.len() == 2 && after.difference(before).eq([voter]))
        };
        let agrees = |voter: &&u64| {
            tally.granted.contains(voter) || tally.abstained.contains(voter) && is_new(voter)
        };
        let has_half = |set: &BTreeSet<u64>| 2 * set.iter().filter(agrees).count() >= set.len();
        !sets.is_empty() && sets.iter().all(has_half)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::join};
    use openraft::AsyncRuntime;

    use super::*;
    use crate::{Runtime, types::LeaderId};

    const PRE_VOTE: VoteRound =
        (Vote { leader_id: LeaderId { term: 7, node_id: 1 }, committed: false }, true);

    fn ballot(sets: &[&[u64]]) -> Ballot {
        let ballot = Ballot::default();
        let sets: Vec<BTreeSet<u64>> =
            sets.iter().map(|set| set.iter().copied().collect()).collect();
        ballot.set_voters(&sets);
        ballot.start_round(PRE_VOTE, 1);
        ballot
    }

    fn is_enough(ballot: &Ballot) -> Option<bool> {
        ballot.wait_for_half(PRE_VOTE).now_or_never()
    }

    /// Runs an action during a pending wait and returns the wait's result.
    fn result_after(ballot: &Ballot, happens: impl FnOnce(&Ballot)) -> bool {
        assert_eq!(is_enough(ballot), None);
        let then = async { happens(ballot) };
        Runtime::new(1).block_on(join(ballot.wait_for_half(PRE_VOTE), then)).0
    }

    #[test]
    fn half_of_the_voters_is_required() {
        assert_eq!(is_enough(&ballot(&[&[1, 2]])), Some(true));
        assert_eq!(is_enough(&ballot(&[&[1, 2, 3]])), None);
        assert_eq!(is_enough(&ballot(&[&[1, 2, 3, 4]])), None);
        // The voter set is not known yet.
        assert_eq!(is_enough(&ballot(&[])), None);
    }

    /// The leader loses its disk while the group grows from two voters to three.
    #[test]
    fn joint_consensus_needs_half_of_each_set() {
        let two_and_three: &[&[u64]] = &[&[1, 2], &[1, 2, 3]];
        assert!(result_after(&ballot(two_and_three), |ballot| ballot.record_grant(PRE_VOTE, 3)));
        // Node 3 does not know yet that it is a voter.
        assert!(
            result_after(&ballot(two_and_three), |ballot| ballot.record_abstention(PRE_VOTE, 3))
        );
        // A voter of the old set may have voted for another candidate.
        let ballot = ballot(&[&[1, 2, 3], &[1, 2, 3, 4]]);
        ballot.record_abstention(PRE_VOTE, 2);
        assert_eq!(is_enough(&ballot), None);
    }

    #[test]
    fn abstention_of_replacement_voter_does_not_count() {
        let ballot = ballot(&[&[1, 2, 3], &[1, 2, 4]]);
        ballot.record_grant(PRE_VOTE, 3);
        ballot.record_abstention(PRE_VOTE, 4);
        assert_eq!(is_enough(&ballot), None);
    }

    #[test]
    fn grant_for_stale_round_is_ignored() {
        let ballot = ballot(&[&[1, 2, 3]]);
        let stands = (PRE_VOTE.0, false);
        assert!(!result_after(&ballot, |ballot| {
            ballot.start_round(stands, 1);
            ballot.record_grant(PRE_VOTE, 3);
        }));
        assert_eq!(ballot.wait_for_half(stands).now_or_never(), None);
    }
}
