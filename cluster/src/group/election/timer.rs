//! Schedules the campaigns of a replica that has no live leader.

use std::{cell::Cell, rc::Rc, time::Duration};

use crate::{
    adapter::runtime::Instant,
    rng::SplitMix64,
    types::{NO_NODE, Vote, no_vote},
};

/// The delay between the campaigns of successive voters.
const STAGGER: Duration = Duration::from_millis(70);
/// The maximum random delay added to each campaign.
const JITTER: Duration = Duration::from_millis(25);
/// A candidate has won its pre-vote, and is elected once the votes are durable. It gets this long
/// before any replica tries again. The timeout then doubles, to allow for slow disks.
const CANDIDATE_TIMEOUT: Duration = Duration::from_millis(400);
/// The initial backoff after a failed pre-vote; it doubles with each attempt.
const PRE_VOTE_BACKOFF: Duration = Duration::from_millis(120);
/// The maximum number of doublings.
const BACKOFF_SHIFT_MAX: u32 = 4;

#[derive(Clone, Copy)]
enum State {
    /// This replica leads, or follows a live leader.
    Idle,
    Scheduled {
        at: Instant,
        /// This replica's campaigns since the last leader.
        attempts: u32,
        /// Candidates since the last leader.
        rounds: u32,
    },
}

/// The input of [`ElectionTimer::poll`].
pub(super) struct Candidacy {
    /// The number of live voters that campaign before this replica.
    pub(super) rank: u32,
    /// Delays count from here.
    pub(super) earliest: Instant,
    /// An additional delay before the first campaign.
    pub(super) grace: Duration,
    pub(super) vote: Vote,
    pub(super) has_leader: bool,
}

/// Simulator seeds depend on the order of this timer's RNG draws.
pub(crate) struct ElectionTimer {
    state: Cell<State>,
    /// The vote at the last poll.
    last_vote: Cell<Vote>,
    rng: SplitMix64,
    /// Campaigns started by all replicas of the shard.
    campaign_count: Rc<Cell<u64>>,
}

impl ElectionTimer {
    pub(crate) fn new(seed: u64, vote: Option<Vote>, campaign_count: Rc<Cell<u64>>) -> Self {
        Self {
            state: Cell::new(State::Idle),
            last_vote: Cell::new(vote.unwrap_or_else(no_vote)),
            rng: SplitMix64::new(seed),
            campaign_count,
        }
    }

    pub(super) fn reset(&self) {
        self.state.set(State::Idle);
    }

    /// Returns whether to campaign now, and when to poll again.
    pub(super) fn poll(&self, now: Instant, candidacy: &Candidacy) -> (bool, Instant) {
        let Candidacy { rank, earliest, grace, vote, has_leader } = *candidacy;
        let delay = STAGGER * rank + self.rng.below(JITTER);
        let (mut at, mut attempts, mut rounds) = match self.state.get() {
            State::Idle => (earliest + grace + delay, 0, 0),
            State::Scheduled { at, attempts, rounds } => (at, attempts, rounds),
        };
        let has_new_candidate = self.last_vote.replace(vote) != vote && !has_leader;
        if has_new_candidate && vote.leader_id.node_id != NO_NODE {
            at = earliest + CANDIDATE_TIMEOUT * (1 << rounds.min(BACKOFF_SHIFT_MAX)) + delay;
            rounds = rounds.saturating_add(1);
        }
        let is_due = now >= at;
        if is_due {
            let backoff = PRE_VOTE_BACKOFF * (1 << attempts.min(BACKOFF_SHIFT_MAX));
            at = now + backoff + self.rng.below(backoff / 2) + STAGGER * rank;
            attempts = attempts.saturating_add(1);
            self.campaign_count.set(self.campaign_count.get().wrapping_add(1));
        }
        self.state.set(State::Scheduled { at, attempts, rounds });
        (is_due, at)
    }

    /// Brings the campaign forward, because this replica has a longer log than a candidate.
    pub(crate) fn expedite(&self, now: Instant) {
        self.reschedule(|_| now);
    }

    /// Postpones the campaign, because a candidate will request this replica's vote once its own is
    /// durable.
    pub(crate) fn postpone(&self, now: Instant) {
        self.reschedule(|at| at.max(now + CANDIDATE_TIMEOUT));
    }

    fn reschedule(&self, change: impl FnOnce(Instant) -> Instant) {
        if let State::Scheduled { at, attempts, rounds } = self.state.get() {
            self.state.set(State::Scheduled { at: change(at), attempts, rounds });
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::Instant as _;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn poll(timer: &ElectionTimer, now: Instant, vote: Vote) -> (bool, Instant) {
        timer.poll(
            now,
            &Candidacy { rank: 1, earliest: now, grace: Duration::ZERO, vote, has_leader: false },
        )
    }

    #[test]
    fn campaigns_back_off_up_to_a_limit() {
        let timer = ElectionTimer::new(1, None, Rc::default());
        let (_, mut now) = poll(&timer, Instant::now(), no_vote());
        for backoff in [120, 240, 480, 960, 1_920, 1_920].map(|ms| MS * ms) {
            let (is_due, next) = poll(&timer, now, no_vote());
            let earliest = now + backoff + STAGGER;
            assert!(is_due && (earliest..earliest + backoff / 2).contains(&next));
            now = next;
        }
        assert_eq!(timer.campaign_count.get(), 6);
    }

    #[test]
    fn each_new_candidate_gets_more_time() {
        let (timer, now) = (ElectionTimer::new(1, None, Rc::default()), Instant::now());
        for (term, ms) in [(1, 400), (1, 400), (2, 800)] {
            let earliest = now + MS * ms + STAGGER;
            assert!(
                (earliest..earliest + JITTER).contains(&poll(&timer, now, Vote::new(term, 2)).1)
            );
        }
    }

    #[test]
    fn only_a_scheduled_campaign_is_moved() {
        let (timer, now) = (ElectionTimer::new(1, None, Rc::default()), Instant::now());
        timer.expedite(now);
        assert!(!poll(&timer, now, no_vote()).0);
        timer.postpone(now);
        assert_eq!(poll(&timer, now, no_vote()), (false, now + CANDIDATE_TIMEOUT));
        timer.expedite(now);
        assert!(poll(&timer, now, no_vote()).0);
    }
}
