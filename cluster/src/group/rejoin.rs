//! Rejoining after lost vote state, by fencing earlier leaders.

use std::rc::Rc;

use jindou_core::effect::TERMS_SKIPPED;
use openraft::{async_runtime::watch::WatchReceiver, raft::VoteRequest};

use crate::{
    codec::log_record::encode_vote,
    group::{Group, inbound::error::FrameError, voting::VotingState},
    multi_raft::{Groups, GroupsError},
    rng::SplitMix64,
    types::{GroupId, NO_NODE, RaftLogId, TypeConfig, Vote, no_vote},
};

/// A fencing vote skips up to this multiple of `TERMS_SKIPPED` terms.
const SKIP_FACTOR_MAX: u64 = 1 << 16;

impl Group {
    /// Whether this replica leads, or a leader has replicated to it since it was opened.
    pub(crate) fn has_met_leader(&self) -> bool {
        self.is_leading() || self.promise.is_confirmed(no_vote().leader_id)
    }

    /// Handles contact from an established leader whose log ends at `log_end`. This counts as a
    /// ping, since its pings may be queued behind its frames.
    pub(crate) async fn on_leader_contact(
        &self,
        leader: &Vote,
        log_end: u64,
    ) -> Result<(), FrameError> {
        self.ensure_remote_vote(leader)?;
        self.promise.on_leader_contact(leader.leader_id);
        self.liveness.on_ping(leader.leader_id.node_id);
        if self.is_leading() {
            self.update_leadership();
        }
        let (voting, own, is_fresh) = {
            let log = self.log.borrow();
            (log.voting(), log.vote().unwrap_or_else(no_vote), log.is_fresh())
        };
        // The leader may have been deposed by a vote that this node lost with its disk. So if peers
        // remember the node, an empty replica fences the first leader that contacts it and follows
        // the one elected afterwards ([`Groups::revoke_votes`]). A new node has never voted and
        // follows immediately.
        let must_fence = !voting.may_vote() && is_far_beyond(&own, leader)
            || is_fresh && self.positions.has_lost_state();
        if must_fence {
            return Box::pin(self.fence_leaders(leader.leader_id.term)).await;
        }
        // Ignore a stale leader, whose log may be overwritten.
        if !voting.may_vote() && own <= *leader {
            self.set_voting(voting.on_leader_contact(leader, log_end));
        }
        Ok(())
    }

    /// Fences every leader that this replica may have known, based on its vote. An empty replica
    /// knows none, and fences the first leader that contacts it instead.
    async fn fence_known_leaders(&self) -> Result<(), FrameError> {
        let known = self.raft().with_raft_state(|state| *state.vote_ref()).await?;
        if known.leader_id.term > 0 || !self.log.borrow().is_fresh() {
            self.fence_leaders(known.leader_id.term).await?;
        }
        Ok(())
    }

    async fn fence_leaders(&self, term: u64) -> Result<(), FrameError> {
        let vote = fencing_vote(term, self.shared.node, self.positions.generation());
        // openraft does not vote for a candidate with a shorter log.
        let last_log_id = Some(RaftLogId { leader_id: vote.leader_id, index: u64::MAX });
        // Bypassing openraft's lease requires its exact vote, which a queued frame may change.
        let mut leadership_transfer_from = self.log.borrow().vote();
        loop {
            let request = VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer_from };
            let own = self.raft().vote(request).await?.vote;
            if own >= vote {
                return Ok(());
            }
            leadership_transfer_from = Some(own);
        }
    }

    /// Whether a replica has fenced the earlier leaders and no candidate has campaigned since.
    pub(crate) fn is_fenced(&self) -> bool {
        is_fencing_vote(&self.raft().server_metrics().borrow_watched().vote)
    }
}

/// Whether this vote fences earlier leaders.
pub(crate) fn is_fencing_vote(vote: &Vote) -> bool {
    vote.leader_id.node_id == NO_NODE && vote.leader_id.term > 0
}

/// A vote without a candidate that rejects the leaders of `term` and of any term that may have
/// followed.
///
/// Each node and disk generation skips a different number of terms. So a stale leader elected after
/// another fencing vote does not fall just above this one, where the next leader will be.
fn fencing_vote(term: u64, node: u64, generation: u64) -> Vote {
    let skip = 1 + SplitMix64::new(node.rotate_left(32) ^ generation).next_u64() % SKIP_FACTOR_MAX;
    Vote::new(term.saturating_add(skip * TERMS_SKIPPED), NO_NODE)
}

/// Whether a leader's term is too high for it to have been elected after this fencing vote.
fn is_far_beyond(fence: &Vote, leader: &Vote) -> bool {
    let upto = fence.leader_id.term.saturating_add(TERMS_SKIPPED);
    is_fencing_vote(fence) && leader.leader_id.term >= upto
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
    pub async fn revoke_votes(&self) -> Result<(), GroupsError> {
        self.0.is_rolled_back.set(true);
        let groups = self.raft_groups().into_iter().filter_map(|raft_group| self.group(raft_group));
        let (led, followed): (Vec<_>, Vec<_>) =
            groups.filter(|group| !group.is_sole_voter()).partition(|group| group.is_leader());
        self.fence_groups(&followed).await?;
        // Followers do not campaign while the leader's node is alive.
        self.transfer_leadership_of(&led).await;
        self.fence_groups(&led).await
    }

    async fn fence_groups(&self, groups: &[Rc<Group>]) -> Result<(), GroupsError> {
        for group in groups {
            if group.log.borrow().voting().may_vote() {
                group.set_voting(VotingState::BLANK);
            }
            if let Err(reason) = group.fence_known_leaders().await {
                let raft_group = group.shared.raft_group;
                tracing::warn!(raft_group = raft_group.0, %reason, "reopening stopped Raft group");
                self.reopen_fenced(group).await?;
            }
        }
        Ok(())
    }

    async fn reopen_fenced(&self, group: &Group) -> Result<(), GroupsError> {
        let known = group.log.borrow().vote().unwrap_or_else(no_vote);
        let generation = group.positions.generation();
        let fence = fencing_vote(known.leader_id.term, group.shared.node, generation);
        // Save before closing, so that a retry still finds the group if this fails.
        self.save_vote(group.shared.group, &fence, VotingState::BLANK).await?;
        self.close(group.shared.raft_group).await;
        self.open(&[group.shared.raft_group]).await
    }

    pub(crate) async fn save_vote(
        &self,
        id: GroupId,
        vote: &Vote,
        voting: VotingState,
    ) -> Result<(), GroupsError> {
        let bytes = encode_vote(vote, voting);
        let saved =
            self.0.storage.request(|storage, done| storage.log.save_vote(id.0, bytes, done));
        saved.await.map(drop).map_err(|error| storage_error(id, error))
    }
}

pub(crate) fn storage_error(group: GroupId, error: jindou_storage::StorageError) -> GroupsError {
    GroupsError::Storage { group, error: std::io::Error::other(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_elected_after_another_fence_is_rejected() {
        let fences: Vec<_> = (1..=5)
            .flat_map(|node| (1..=5).map(move |generation| fencing_vote(7, node, generation)))
            .collect();
        for (at, fence) in fences.iter().enumerate() {
            let next = |fence: &Vote| Vote::new_committed(fence.leader_id.term + 1, 1);
            assert!(next(fence) > *fence && !is_far_beyond(fence, &next(fence)));
            for other in fences.iter().skip(at + 1) {
                let (first, last) = if other > fence { (fence, other) } else { (other, fence) };
                assert!(next(first) < *last && is_far_beyond(first, &next(last)));
            }
        }
    }
}
