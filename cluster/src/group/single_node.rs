//! The single-node write path: a group whose only member is this node writes its log without
//! openraft.
//!
//! No consensus is needed, so the leader assigns each entry the next index in its term and applies
//! it once durable. The log is identical to openraft's, at a fraction of the CPU cost. Meanwhile
//! openraft is idle and unaware of these entries. Code that needs it
//! [acquires](Groups::acquire_openraft) it, which restarts it on the current log.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io,
    rc::Rc,
};

use bytes::Bytes;
use futures::channel::oneshot;
use jindou_core::{
    effect::{Committed, Event},
    model::id::LogId,
};
use jindou_storage::StorageError;
use openraft::{
    EntryPayload, ServerState, async_runtime::watch::WatchReceiver, storage::RaftLogStorage as _,
};

use crate::{
    adapter::{
        runtime::spawn,
        state_machine::StateMachine,
        storage_client::{OnDurable, Waiter},
    },
    group::{Group, run_now},
    multi_raft::{Groups, GroupsError},
    types::{EntryBytes, LeaderId, Raft, RaftEntry, RaftLogId, StoredMembership, to_core},
};

/// The maximum number of entries per append.
const BATCH_COUNT_MAX: usize = 64;

/// The component that writes a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriteMode {
    #[default]
    Openraft,
    /// Writes wait until openraft has finished its pending work, then become direct.
    SwitchingToDirect,
    Direct,
    /// Writes wait until openraft has restarted and is leader.
    SwitchingToOpenraft,
}

/// An entry that was appended and is not applied yet.
struct Appended {
    proposal: u64,
    log_id: LogId,
    entry: Bytes,
}

/// The state of the single-node write path.
#[derive(Default)]
pub(crate) struct SingleNodeWriter {
    mode: Cell<WriteMode>,
    /// The number of live [`OpenraftGuard`]s.
    guard_count: Cell<usize>,
    /// The openraft instance that is starting.
    starting_raft: RefCell<Option<Raft>>,
    /// Tasks waiting for openraft to start or for appends to finish.
    waiting: RefCell<Vec<oneshot::Sender<()>>>,
    /// Proposals that are not appended yet.
    proposed: RefCell<VecDeque<(u64, Bytes)>>,
    is_appending: Cell<bool>,
    appended: RefCell<VecDeque<Appended>>,
    /// The last durable index.
    durable: Cell<Option<u64>>,
    is_dispatching: Cell<bool>,
}

impl SingleNodeWriter {
    /// The only transition of `mode`. The log changes writers only through a switching mode.
    fn switch_to(&self, next: WriteMode) {
        use WriteMode::{Direct, Openraft, SwitchingToDirect, SwitchingToOpenraft};
        let previous = self.mode.replace(next);
        let is_valid = match next {
            SwitchingToDirect => previous == Openraft,
            Direct => previous == SwitchingToDirect && self.guard_count.get() == 0,
            SwitchingToOpenraft => previous == Direct,
            Openraft => matches!(previous, SwitchingToDirect | SwitchingToOpenraft),
        };
        assert!(is_valid, "invalid write mode transition from {previous:?} to {next:?}");
    }

    /// Whether openraft lacks the end of the log.
    pub(crate) fn is_openraft_behind(&self) -> bool {
        matches!(self.mode.get(), WriteMode::Direct | WriteMode::SwitchingToOpenraft)
    }

    /// Whether openraft is restarting.
    pub(crate) fn is_openraft_restarting(&self) -> bool {
        self.mode.get() == WriteMode::SwitchingToOpenraft
    }

    async fn wait_for_progress(&self) {
        let (sender, step) = oneshot::channel();
        self.waiting.borrow_mut().push(sender);
        let _ = step.await;
    }

    fn notify_progress(&self) {
        for waiting in self.waiting.take() {
            let _ = waiting.send(());
        }
    }

    /// Whether the group has something to append.
    fn has_next(&self) -> bool {
        self.mode.get() == WriteMode::Direct && !self.proposed.borrow().is_empty()
    }

    fn has_durable(&self) -> bool {
        let durable = self.durable.get();
        self.appended.borrow().front().is_some_and(|next| Some(next.log_id.index) <= durable)
    }
}

/// Keeps openraft in charge of a group's log, once returned by [`Groups::acquire_openraft`].
pub(crate) struct OpenraftGuard(Rc<Group>);

impl OpenraftGuard {
    pub(crate) fn new(group: &Rc<Group>) -> Self {
        let guard = &group.single_node.guard_count;
        guard.set(guard.get() + 1);
        Self(group.clone())
    }
}

impl Drop for OpenraftGuard {
    fn drop(&mut self) {
        let guard = &self.0.single_node.guard_count;
        guard.set(guard.get() - 1);
    }
}

impl Group {
    /// Queues a proposal for a direct write, or returns it if it must go through openraft.
    pub(crate) fn propose_single_node(
        self: &Rc<Self>,
        proposal: u64,
        entry: Bytes,
    ) -> Option<Bytes> {
        let single_node = &self.single_node;
        if single_node.mode.get() == WriteMode::Openraft {
            if !self.can_write_directly() {
                return Some(entry);
            }
            single_node.switch_to(WriteMode::SwitchingToDirect);
        }
        single_node.proposed.borrow_mut().push_back((proposal, entry));
        self.drive_single_node();
        None
    }

    /// Whether the group can bypass openraft.
    fn can_write_directly(&self) -> bool {
        self.is_only_member()
            && self.is_leading()
            && self.single_node.guard_count.get() == 0
            && !self.compaction.is_running()
            && !self.shared.has_deferred()
    }

    /// Advances the mode switch and, in direct mode, appends queued proposals.
    pub(crate) fn drive_single_node(self: &Rc<Self>) {
        let single_node = &self.single_node;
        if single_node.mode.get() == WriteMode::SwitchingToDirect {
            let last = self.log.borrow().last();
            if !self.can_write_directly() {
                self.return_proposals();
            } else if self.shared.proposal_count() == 0
                && last.as_ref().map(to_core) == self.shared.applied()
            {
                single_node.switch_to(WriteMode::Direct);
            }
        }
        if single_node.has_next() && !single_node.is_appending.replace(true) {
            let group = self.clone();
            run_now(async move {
                let appended = group.append_proposed().await;
                group.single_node.is_appending.set(false);
                group.single_node.notify_progress();
                if let Err(error) = appended {
                    group.fail_single_node(&error);
                }
            });
        }
    }

    /// Switches to openraft and submits the queued proposals.
    fn return_proposals(self: &Rc<Self>) {
        self.single_node.switch_to(WriteMode::Openraft);
        for (proposal, entry) in self.single_node.proposed.take() {
            self.propose_raft(proposal, entry);
        }
    }

    async fn append_proposed(self: &Rc<Self>) -> io::Result<()> {
        while self.single_node.has_next() {
            let (leader_id, mut index) = self.leader_and_last_index()?;
            let proposed: Vec<_> = {
                let mut proposed = self.single_node.proposed.borrow_mut();
                let count = proposed.len().min(BATCH_COUNT_MAX);
                proposed.drain(..count).collect()
            };
            let entries: Vec<RaftEntry> = proposed
                .into_iter()
                .map(|(proposal, entry)| {
                    index += 1;
                    let log_id = RaftLogId { leader_id, index };
                    let payload = EntryPayload::Normal(EntryBytes::new(entry.clone()));
                    let appended = Appended { proposal, log_id: to_core(&log_id), entry };
                    self.single_node.appended.borrow_mut().push_back(appended);
                    RaftEntry { log_id, payload }
                })
                .collect();
            self.store.write(entries, Waiter::SingleNode(self.clone(), index)).await?;
        }
        Ok(())
    }

    /// The leader, and the last index.
    fn leader_and_last_index(&self) -> io::Result<(LeaderId, u64)> {
        let log = self.log.borrow();
        let leader = log.vote().filter(|vote| vote.committed).map(|vote| vote.leader_id);
        leader
            .filter(|leader| leader.node_id == self.shared.node)
            .zip(log.last().map(|last| last.index))
            .ok_or_else(|| io::Error::other("single-node group unexpectedly lost leadership"))
    }

    /// Dispatches durable entries to the shard.
    fn dispatch_durable(self: &Rc<Self>) {
        if self.single_node.is_dispatching.replace(true) {
            return;
        }
        let group = self.clone();
        run_now(async move {
            while group.single_node.has_durable() {
                group.storage.wait_for_state(&group.shared).await;
                // Nothing is left if the group was closed meanwhile.
                let next = group.single_node.appended.borrow_mut().pop_front();
                if let Some(Appended { log_id, entry, .. }) = next {
                    let (raft_group, body) = (group.shared.raft_group, Committed::Entry(entry));
                    group.shared.emit(Event::Committed { raft_group, log_id, body });
                }
            }
            group.single_node.is_dispatching.set(false);
        });
    }

    /// Stops the group after a failed log write or openraft restart.
    fn fail_single_node(self: &Rc<Self>, error: &dyn std::fmt::Display) {
        tracing::error!(group = %self.shared.group, %error, "Raft group stopped");
        self.shared.close();
        self.fail();
        // openraft's view of the log is stale.
        let raft = self.raft();
        spawn(async move {
            let _ = raft.shutdown().await;
        });
    }

    /// Fails all pending proposals, which may or may not be in the log.
    pub(crate) fn fail_single_node_proposals(&self) {
        let appended =
            self.single_node.appended.take().into_iter().map(|appended| appended.proposal);
        let proposed = self.single_node.proposed.take().into_iter().map(|(proposal, _)| proposal);
        for proposal in appended.chain(proposed) {
            self.shared.propose_failed(proposal);
        }
    }

    /// Purges the log up to an entry of this term. Skipped while openraft restarts.
    pub(crate) fn purge_single_node(&self, index: u64) {
        let from = self.shared.term_start().filter(|blank| blank.index <= index);
        let Some(blank) = from.filter(|_| self.single_node.mode.get() == WriteMode::Direct) else {
            return;
        };
        let leader_id = LeaderId { term: blank.term, node_id: blank.node };
        let mut store = self.store.clone();
        run_now(async move {
            // This only queues the request.
            let _ = store.purge(RaftLogId { leader_id, index }).await;
        });
    }

    /// Waits for a pending openraft restart.
    async fn wait_for_openraft(&self) {
        while self.single_node.mode.get() == WriteMode::SwitchingToOpenraft {
            self.single_node.wait_for_progress().await;
        }
    }

    /// Waits until a closed group has stopped writing to its log.
    pub(crate) async fn shutdown_single_node(&self) {
        let next = self.single_node.starting_raft.borrow().clone();
        if let Some(raft) = next {
            let _ = raft.shutdown().await;
        }
        self.wait_for_openraft().await;
        while self.single_node.is_appending.get() {
            self.single_node.wait_for_progress().await;
        }
    }
}

impl OnDurable for Group {
    fn on_durable(self: Rc<Self>, index: u64, result: Result<(), StorageError>) {
        match result {
            Ok(()) => {
                self.single_node.durable.set(self.single_node.durable.get().max(Some(index)));
                self.dispatch_durable();
            }
            Err(error) => self.fail_single_node(&error),
        }
    }
}

impl Groups {
    /// Puts openraft in charge of a group's log until the guard is dropped. Returns immediately if
    /// it already is.
    pub(crate) async fn acquire_openraft(&self, group: &Rc<Group>) -> OpenraftGuard {
        let guard = OpenraftGuard::new(group);
        match group.single_node.mode.get() {
            WriteMode::Openraft | WriteMode::SwitchingToOpenraft => {}
            // The group has stopped, and so has openraft.
            WriteMode::Direct if !group.is_running() => {}
            WriteMode::SwitchingToDirect => group.return_proposals(),
            WriteMode::Direct => {
                group.single_node.switch_to(WriteMode::SwitchingToOpenraft);
                let (groups, group) = (self.clone(), group.clone());
                // Spawned, because the caller may be cancelled.
                spawn(async move { groups.return_to_openraft(&group).await });
            }
        }
        group.wait_for_openraft().await;
        guard
    }

    async fn return_to_openraft(&self, group: &Rc<Group>) {
        let started = self.restart_openraft(group).await;
        if let Err(error) = started
            && !group.shared.is_closed()
        {
            group.fail_single_node(&error);
        }
        group.return_proposals();
        group.update_leadership();
        group.single_node.notify_progress();
    }

    /// Starts openraft on the log that the group has written, and waits until it leads.
    async fn restart_openraft(&self, group: &Rc<Group>) -> Result<(), GroupsError> {
        let failed = |reason: String| GroupsError::Raft { group: group.shared.group, reason };
        let last = group.log.borrow().last().map_or(0, |last| last.index);
        group.shared.wait_applied(last).await.map_err(|error| failed(error.to_string()))?;
        let before = group.raft();
        let membership =
            StoredMembership::clone(&before.server_metrics().borrow_watched().membership_config);
        let store = group.store.clone();
        let state = StateMachine::new(
            group.shared.clone(),
            group.storage.clone(),
            store.clone(),
            membership,
        );
        group.lifecycle.detach();
        let _ = before.shutdown().await;
        let raft = self.start_raft(store, group.ballot.clone(), group.acks.clone(), state).await?;
        if !group.is_running() {
            // Closing the group only shut down the previous instance.
            let _ = raft.shutdown().await;
            return Ok(());
        }
        group.single_node.starting_raft.replace(Some(raft.clone()));
        let mut metrics = raft.metrics();
        let _ = raft.trigger().elect(false).await;
        // Its blank entry follows all others. There is no timeout, because the disk may be slow.
        let leads = metrics.wait_until(|metrics| {
            let applied = metrics.last_applied.as_ref().map(|log_id| log_id.index);
            metrics.running_state.is_err()
                || metrics.state == ServerState::Leader && applied > Some(last)
        });
        let leads = leads.await.map(drop).map_err(|error| failed(error.to_string()));
        group.single_node.starting_raft.take();
        group.leadership.continue_in(group.shared.led_term());
        group.attach_raft(raft);
        leads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "from Direct to Openraft")]
    fn openraft_cannot_resume_without_a_restart() {
        let writer = SingleNodeWriter::default();
        writer.switch_to(WriteMode::SwitchingToDirect);
        writer.switch_to(WriteMode::Direct);
        writer.switch_to(WriteMode::Openraft);
    }
}
