//! Rejoining after lost vote state, by fencing earlier leaders, and forced recovery of a group as a
//! single node.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use jindou_core::{effect::TERMS_SKIPPED, id::SlotId};
use jindou_storage::Outcome;
use openraft::{EntryPayload, async_runtime::watch::WatchReceiver, raft::VoteRequest};

use crate::{
    group::Group,
    groups::{Groups, GroupsError},
    lanes::unexpected,
    liveness::Dice,
    log_store::LogCore,
    record::{encode_entry, encode_vote},
    types::{
        GroupId, LeaderId, Membership, NOBODY, Node, RaftEntry, RaftLogId, TypeConfig, Vote,
        no_vote, to_raft,
    },
    voting::VotingState,
};

/// A fencing vote skips up to this multiple of `TERMS_SKIPPED` terms.
const LEAP_MAX: u64 = 1 << 16;

impl Group {
    /// Handles contact from an established leader whose log ends at `log_end`. This counts as a
    /// ping, since its pings may be queued behind its frames.
    pub(crate) async fn meet(&self, leader: &Vote, log_end: u64) -> Result<(), String> {
        self.not_from_here(leader)?;
        self.name(*leader);
        self.liveness.heard(leader.leader_id.node_id);
        let (voting, own, is_fresh) = {
            let log = self.log.borrow();
            (log.voting(), log.vote().unwrap_or_else(no_vote), log.is_fresh())
        };
        // The leader may have been deposed by a vote that this node lost with its disk. So if peers
        // remember the node, an empty replica fences the first leader that contacts it and follows
        // the one elected afterwards ([`Groups::revoke_votes`]). A new node has never voted and
        // follows immediately.
        let is_doubtful = !voting.may_vote() && is_far_beyond(&own, leader)
            || is_fresh && self.positions.has_forgotten();
        if is_doubtful {
            return self.refuse_leaders(leader.leader_id.term).await;
        }
        // Ignore a stale leader, whose log may be overwritten.
        if !voting.may_vote() && own <= *leader {
            self.set_voting(voting.met(leader, log_end));
        }
        Ok(())
    }

    /// Fences every leader that this replica may have known, based on its vote. An empty replica
    /// knows none, and fences the first leader that contacts it instead.
    async fn refuse_known_leaders(&self) -> Result<(), String> {
        let known = self.raft().with_raft_state(|state| *state.vote_ref()).await;
        let known = known.map_err(|error| error.to_string())?;
        if known.leader_id.term > 0 || !self.log.borrow().is_fresh() {
            self.refuse_leaders(known.leader_id.term).await?;
        }
        Ok(())
    }

    async fn refuse_leaders(&self, term: u64) -> Result<(), String> {
        let vote = refusal_of(term, self.shared.node, self.positions.life());
        let request = VoteRequest::<TypeConfig> {
            vote,
            // openraft does not vote for a candidate with a shorter log.
            last_log_id: Some(RaftLogId { leader_id: vote.leader_id, index: u64::MAX }),
            leadership_transfer: true,
        };
        self.raft().vote(request).await.map(drop).map_err(|error| error.to_string())
    }

    /// Whether a replica has fenced the earlier leaders and no candidate has campaigned since.
    pub(crate) fn is_refused(&self) -> bool {
        is_refusal(&self.raft().server_metrics().borrow_watched().vote)
    }
}

/// Whether this vote fences earlier leaders.
pub(crate) fn is_refusal(vote: &Vote) -> bool {
    vote.leader_id.node_id == NOBODY && vote.leader_id.term > 0
}

/// A vote without a candidate that rejects the leaders of `term` and of any term that may have
/// followed.
///
/// Each node and disk generation skips a different number of terms. So a stale leader elected after
/// another fencing vote does not fall just above this one, where the next leader will be.
fn refusal_of(term: u64, node: u64, life: u64) -> Vote {
    let leap = 1 + Dice::new(node.rotate_left(32) ^ life).roll() % LEAP_MAX;
    Vote::new(term.saturating_add(leap * TERMS_SKIPPED), NOBODY)
}

/// Whether a leader's term is too high for it to have been elected after this fencing vote.
fn is_far_beyond(refusal: &Vote, leader: &Vote) -> bool {
    let upto = refusal.leader_id.term.saturating_add(TERMS_SKIPPED);
    is_refusal(refusal) && leader.leader_id.term >= upto
}

impl Groups {
    /// Handles a disk rollback: the replicas may have lost acknowledged entries and votes. They
    /// give up leadership, and neither vote nor campaign until their log shows that they were
    /// removed and re-added. Returns once that is durable.
    ///
    /// They also stop following earlier leaders. Such a leader may have been deposed by a lost
    /// vote, and could use this replica to commit entries that contradict its successor's. A vote
    /// in a later term fences them all, and the next leader is elected by a majority with intact
    /// state.
    pub async fn distrust(&self) -> Result<(), GroupsError> {
        self.0.is_distrusted.set(true);
        let groups = self.slots().into_iter().filter_map(|slot| self.group(slot));
        let (led, followed): (Vec<_>, Vec<_>) =
            groups.filter(|group| !group.is_alone()).partition(|group| group.is_leader());
        self.refuse_leaders_of(&followed).await?;
        // Followers do not campaign while the leader's node is alive.
        self.hand_over_groups(&led).await;
        self.refuse_leaders_of(&led).await
    }

    async fn refuse_leaders_of(&self, groups: &[Rc<Group>]) -> Result<(), GroupsError> {
        for group in groups {
            if group.log.borrow().voting().may_vote() {
                group.set_voting(VotingState::BLANK);
            }
            if let Err(reason) = group.refuse_known_leaders().await {
                let slot = group.shared.slot;
                tracing::warn!(raft_group = slot.0, %reason, "reopening stopped Raft group");
                self.reopen_refusing(group).await?;
            }
        }
        Ok(())
    }

    async fn reopen_refusing(&self, group: &Group) -> Result<(), GroupsError> {
        let known = group.log.borrow().vote().unwrap_or_else(no_vote);
        let life = group.positions.life();
        let refusal = refusal_of(known.leader_id.term, group.shared.node, life);
        // Save before closing, so that a retry still finds the group if this fails.
        self.save_vote(group.shared.group, &refusal, VotingState::BLANK).await?;
        self.close(group.shared.slot).await;
        self.open(&[group.shared.slot]).await
    }

    async fn save_vote(
        &self,
        id: GroupId,
        vote: &Vote,
        voting: VotingState,
    ) -> Result<(), GroupsError> {
        let bytes = encode_vote(vote, voting);
        let saved = self.0.lanes.ask(|lanes, done| lanes.log.save_vote(id.0, bytes, done));
        saved.await.map(drop).map_err(|error| storage(id, error))
    }

    /// Forces this node to be a group's only member, after the others are permanently lost. Its
    /// whole log counts as committed. Returns whether the replica could vote before, or `None` if
    /// there was no replica and the group starts empty.
    pub async fn stand_alone(
        &self,
        slot: SlotId,
        addr: String,
    ) -> Result<Option<bool>, GroupsError> {
        let (id, own) = (GroupId::of(slot), self.0.setup.node);
        let node = Node { addr, api_url: String::new() };
        if self.group(slot).is_some_and(|group| group.is_alone()) {
            return Ok(Some(true));
        }
        self.close(slot).await;
        let stored = match self.0.lanes.ask(|lanes, done| lanes.log.load(id.0, 0, done)).await {
            Ok(Outcome::Log(stored)) => stored,
            Ok(other) => return Err(GroupsError::Storage { group: id, error: unexpected(&other) }),
            Err(error) => return Err(storage(id, error)),
        };
        let core =
            LogCore::restore(&stored).map_err(|error| GroupsError::Storage { group: id, error })?;
        let opened = self.0.lanes.ask(|lanes, done| lanes.state.open_slot(slot, done)).await;
        let opened = opened.map_err(|error| storage(id, error))?;
        let Outcome::Slot(opened) = &opened else {
            return Err(GroupsError::Storage { group: id, error: unexpected(&opened) });
        };
        let last = core.last().max(opened.rows.applied.map(to_raft));
        let vote = core.vote().unwrap_or_else(no_vote);
        let term = vote.leader_id.term.max(last.map_or(0, |last| last.leader_id.term)) + 1;
        let index = last.map_or(0, |last| last.index + 1);
        let leader_id = LeaderId { term, node_id: own.0 };
        let voters = BTreeSet::from([own.0]);
        let members = Membership::new(vec![voters], BTreeMap::from([(own.0, node)]))
            .map_err(|error| GroupsError::Raft { group: id, reason: error.to_string() })?;
        let mut entry = RaftEntry {
            log_id: RaftLogId { leader_id, index },
            payload: EntryPayload::Membership(members),
        };
        let record = encode_entry(&mut entry).map_err(|error| GroupsError::Storage {
            group: id,
            error: std::io::Error::other(error),
        })?;
        // Save the vote first: an entry must not have a term without a vote.
        self.save_vote(id, &Vote { leader_id, committed: false }, VotingState::Full).await?;
        let appended = self.0.lanes.ask(|lanes, done| {
            // A full queue rejects the append without completing `done`.
            if let Err(full) = lanes.log.append(id.0, vec![(index, record)], done) {
                full.done.answer(Err(jindou_storage::StorageError::Closed));
            }
        });
        appended.await.map_err(|error| storage(id, error))?;
        self.open(&[slot]).await?;
        Ok(last.map(|_| core.voting().may_vote()))
    }
}

fn storage(group: GroupId, error: jindou_storage::StorageError) -> GroupsError {
    GroupsError::Storage { group, error: std::io::Error::other(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_came_after_another_refusal_is_refused_too() {
        let refusals: Vec<_> =
            (1..=5).flat_map(|node| (1..=5).map(move |life| refusal_of(7, node, life))).collect();
        for (at, refusal) in refusals.iter().enumerate() {
            let next = |refusal: &Vote| Vote::new_committed(refusal.leader_id.term + 1, 1);
            assert!(next(refusal) > *refusal && !is_far_beyond(refusal, &next(refusal)));
            for other in refusals.iter().skip(at + 1) {
                let (first, last) =
                    if other > refusal { (refusal, other) } else { (other, refusal) };
                assert!(next(first) < *last && is_far_beyond(first, &next(last)));
            }
        }
    }
}
