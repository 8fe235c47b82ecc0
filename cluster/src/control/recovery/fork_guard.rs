//! Keeps a restored disk from forking the history, and isolates the sides of a fork that has happened.
//!
//! Prevention: a node that starts on a copy of its data directory has no links until every other member has confirmed
//! that the copy is current, or one has shown that it is not ([`crate::control::recovery`]).
//!
//! Detection: a block-level snapshot does not look like a copy. So nodes compare their [`History`] in every handshake and
//! refuse the link if they disagree. No Raft frame crosses between the sides, and both keep their data.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use jindou_core::model::id::NodeId;

use super::{
    disk_rollback::{DiskPositions, generation_of},
    history::{self, History, Run, Span},
};
use crate::control::admission::AdmissionError;

/// Shared by all shards, as a part of [`DiskPositions`].
#[derive(Default)]
pub(in crate::control) struct ForkGuard {
    /// This run has applied an entry that was replicated since it started. Until then a rollback has done no harm.
    has_committed: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    own: Option<(u16, Run)>,
    history: History,
    /// Members that have yet to confirm this node's copied data directory.
    unconfirmed: BTreeSet<NodeId>,
    /// Nodes on the other side of a fork.
    diverged: BTreeSet<NodeId>,
}

impl State {
    fn extend(&mut self, node: u16, run: Run, end: u64) {
        // The run and the position are read separately, and a new disk generation may start in
        // between.
        if run != Run::default() && generation_of(run.start) == generation_of(end) {
            self.history.insert(Span { node, run, end });
        }
    }
}

impl DiskPositions {
    /// Locks the state and brings this node's own span up to date.
    fn fork_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.guard.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((node, run)) = state.own.filter(|_| self.has_committed()) {
            state.extend(node, run, self.own());
        }
        state
    }

    fn has_committed(&self) -> bool {
        self.guard.has_committed.load(Ordering::Acquire)
    }

    /// A replica has applied an entry that was not in its log when it was opened.
    pub(crate) fn note_commit(&self) {
        if !self.has_committed() && self.lost_position() == 0 {
            self.guard.has_committed.store(true, Ordering::Release);
        }
    }

    pub(in crate::control) fn start_run(&self, node: NodeId, run: Run) {
        let mut state = self.fork_state();
        self.guard.has_committed.store(false, Ordering::Release);
        state.own = u16::try_from(node.0).ok().map(|node| (node, run));
    }

    /// This node's run, for a ping; zeros until it has taken part in a commit.
    pub fn run(&self) -> [u64; 2] {
        let state = self.fork_state();
        state.own.filter(|_| self.has_committed()).map_or([0; 2], |(_, run)| run.to_words())
    }

    /// Records the run and the position in a member's ping.
    pub fn observe_run(&self, node: NodeId, run: [u64; 2], position: u64) {
        if let Ok(node) = u16::try_from(node.0) {
            self.fork_state().extend(node, Run::from_words(run), position);
        }
    }

    pub(in crate::control) fn spans(&self) -> Vec<Span> {
        self.fork_state().history.spans()
    }

    pub(in crate::control) fn restore_spans(&self, spans: &[Span]) {
        let mut state = self.fork_state();
        spans.iter().for_each(|span| state.history.insert(*span));
    }

    /// This node's history and formats, for a handshake.
    pub fn history(&self) -> Vec<u8> {
        [history::encode(&self.spans()), self.formats.encode().into()].concat()
    }

    /// Merges the history of an authenticated member. Call it before [`crate::control::admission::admit`]: a node that has
    /// served since its rollback must not give up its votes, or its side of the fork would lose its quorum.
    ///
    /// # Errors
    /// The histories have forked, or the peer's shows that this node's disk was rolled back. Or either node is not ready
    /// for the other's format.
    pub fn merge_history(&self, peer: NodeId, encoded: &[u8]) -> Result<(), AdmissionError> {
        let spans = history::decode(encoded);
        let mut state = self.fork_state();
        if let Some(Span { node, .. }) = spans.iter().find(|span| state.history.contradicts(span)) {
            drop(state);
            let cause = format!("node {node} has served from a restored disk");
            self.report_fork(peer, &cause);
            return Err(AdmissionError::Forked(format!(
                "history fork: {cause}. Choose the side to keep with `jindou cluster resolve-fork`"
            )));
        }
        if let Some((node, run)) = state.own {
            let earlier =
                spans.iter().filter(|span| span.node == node && span.run.is_sibling_of(run));
            if let Some(end) = earlier.map(|span| span.end).max().filter(|end| *end > run.start) {
                self.note_rollback(peer, end);
                return Err(AdmissionError::Retry(format!(
                    "the disk of node {node} was rolled back; its replicas give up their votes first"
                )));
            }
        }
        spans.into_iter().for_each(|span| state.history.insert(span));
        state.diverged.remove(&peer);
        self.formats.admit(peer, history::trailer(encoded).last_chunk().copied())
    }

    /// Records that a peer is on the other side of a fork, and logs it once.
    pub(crate) fn report_fork(&self, peer: NodeId, cause: &str) {
        if self.fork_state().diverged.insert(peer) {
            tracing::error!(
                peer = peer.0,
                cause,
                "history fork detected; not replicating with this peer. Choose the side to keep with \
                 `jindou cluster resolve-fork`"
            );
        }
    }

    pub(in crate::control) fn diverged(&self) -> BTreeSet<NodeId> {
        self.fork_state().diverged.clone()
    }

    /// Rejects all links until each of these members has confirmed the disk.
    pub(in crate::control) fn set_unconfirmed(&self, members: BTreeSet<NodeId>) {
        self.fork_state().unconfirmed = members;
    }

    pub(in crate::control) fn unconfirmed(&self) -> BTreeSet<NodeId> {
        self.fork_state().unconfirmed.clone()
    }

    /// A member has seen nothing that this disk lacks. Returns whether all have confirmed that.
    pub(in crate::control) fn confirm_by(&self, member: NodeId) -> bool {
        let mut state = self.fork_state();
        state.unconfirmed.remove(&member);
        state.unconfirmed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{super::disk_rollback::tests::write, *};

    /// Node 1 starts at position 11 and writes.
    fn run_on_copy(id: u32, writes: u64) -> DiskPositions {
        let log = Arc::new(jindou_storage::MemoryLog::new());
        write(&log, 10);
        let positions = DiskPositions::new(log.clone());
        positions.start_run(NodeId(1), Run { lineage: 7, id, start: positions.own() });
        write(&log, writes);
        positions
    }

    fn witness_of(node: &DiskPositions) -> DiskPositions {
        let witness = DiskPositions::new(Arc::new(jindou_storage::MemoryLog::new()));
        witness.observe_run(NodeId(1), node.run(), node.own());
        witness
    }

    #[test]
    fn rollback_without_a_commit_is_no_fork_and_is_reported_by_third_parties() {
        let (original, restored) = (run_on_copy(1, 5), run_on_copy(2, 50));
        original.note_commit();
        let (two, three) = (witness_of(&restored), witness_of(&original));
        assert_eq!(two.merge_history(NodeId(3), &three.history()), Ok(()));
        let merged = restored.merge_history(NodeId(2), &two.history());
        assert!(matches!(merged, Err(AdmissionError::Retry(_))), "{merged:?}");
        restored.note_commit();
        assert_eq!((restored.lost_position(), restored.run()), (16, [0; 2]));
    }

    #[test]
    fn commits_on_both_sides_are_a_fork_whichever_is_ahead() {
        for writes in [1, 50] {
            let (original, restored) = (run_on_copy(1, 5), run_on_copy(2, writes));
            original.note_commit();
            restored.note_commit();
            let (two, three) = (witness_of(&restored), witness_of(&original));
            for (node, peer) in [(&two, &three), (&three, &two), (&restored, &three)] {
                let merged = node.merge_history(NodeId(9), &peer.history());
                assert!(matches!(merged, Err(AdmissionError::Forked(_))), "{merged:?}");
                assert_eq!((node.diverged().len(), node.lost_position()), (1, 0));
                let wiped = DiskPositions::new(Arc::new(jindou_storage::MemoryLog::new()));
                assert_eq!(node.merge_history(NodeId(9), &wiped.history()), Ok(()));
                assert!(node.diverged().is_empty());
            }
        }
    }
}
