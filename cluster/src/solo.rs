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
    id::LogId,
};
use jindou_storage::StorageError;
use openraft::{
    EntryPayload, ServerState, async_runtime::watch::WatchReceiver, storage::RaftLogStorage as _,
};

use crate::{
    group::{Group, run_now},
    groups::{Groups, GroupsError},
    lanes::{OnDurable, Waiting},
    runtime::spawn,
    state_machine::StateMachine,
    types::{EntryBytes, LeaderId, Raft, RaftEntry, RaftLogId, StoredMembership, to_core},
};

/// The maximum number of entries per append.
const BATCH_COUNT_MAX: usize = 64;

/// The component that writes a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Writer {
    #[default]
    Openraft,
    /// Writes wait until openraft has finished its pending work, then become direct.
    GroupNext,
    Group,
    /// Writes wait until openraft has restarted and is leader.
    OpenraftNext,
}

/// An entry that was appended and is not applied yet.
struct Appended {
    proposal: u64,
    log_id: LogId,
    entry: Bytes,
}

/// The state of the single-node write path.
#[derive(Default)]
pub(crate) struct Solo {
    writer: Cell<Writer>,
    /// The number of live [`OpenraftGuard`]s.
    engaged: Cell<usize>,
    /// The openraft instance that is starting.
    next: RefCell<Option<Raft>>,
    /// Tasks waiting for openraft to start or for appends to finish.
    waiting: RefCell<Vec<oneshot::Sender<()>>>,
    /// Proposals that are not appended yet.
    proposed: RefCell<VecDeque<(u64, Bytes)>>,
    is_appending: Cell<bool>,
    appended: RefCell<VecDeque<Appended>>,
    /// The last durable index.
    durable: Cell<Option<u64>>,
    is_giving: Cell<bool>,
}

impl Solo {
    /// Whether openraft lacks the end of the log.
    pub(crate) fn is_openraft_behind(&self) -> bool {
        matches!(self.writer.get(), Writer::Group | Writer::OpenraftNext)
    }

    /// Whether openraft is restarting.
    pub(crate) fn is_returning(&self) -> bool {
        self.writer.get() == Writer::OpenraftNext
    }

    async fn next_step(&self) {
        let (sender, step) = oneshot::channel();
        self.waiting.borrow_mut().push(sender);
        let _ = step.await;
    }

    fn tell_step(&self) {
        for waiting in self.waiting.take() {
            let _ = waiting.send(());
        }
    }

    /// Whether the group has something to append.
    fn has_next(&self) -> bool {
        self.writer.get() == Writer::Group && !self.proposed.borrow().is_empty()
    }

    fn has_durable(&self) -> bool {
        let durable = self.durable.get();
        self.appended.borrow().front().is_some_and(|next| Some(next.log_id.index) <= durable)
    }
}

/// Keeps openraft in charge of a group's log, once returned by [`Groups::acquire_openraft`].
pub(crate) struct Engaged(Rc<Group>);

impl Engaged {
    pub(crate) fn new(group: &Rc<Group>) -> Self {
        let engaged = &group.solo.engaged;
        engaged.set(engaged.get() + 1);
        Self(group.clone())
    }
}

impl Drop for Engaged {
    fn drop(&mut self) {
        let engaged = &self.0.solo.engaged;
        engaged.set(engaged.get() - 1);
    }
}

impl Group {
    /// Queues a proposal for a direct write, or returns it if it must go through openraft.
    pub(crate) fn propose_solo(self: &Rc<Self>, proposal: u64, entry: Bytes) -> Option<Bytes> {
        let solo = &self.solo;
        if solo.writer.get() == Writer::Openraft {
            if !self.may_write() {
                return Some(entry);
            }
            solo.writer.set(Writer::GroupNext);
        }
        solo.proposed.borrow_mut().push_back((proposal, entry));
        self.go_on_solo();
        None
    }

    /// Whether the group can bypass openraft.
    fn may_write(&self) -> bool {
        self.is_only_member()
            && self.is_leading()
            && self.solo.engaged.get() == 0
            && !self.is_compacting()
            && !self.shared.is_asleep()
    }

    /// Advances the mode switch and, in direct mode, appends queued proposals.
    pub(crate) fn go_on_solo(self: &Rc<Self>) {
        let solo = &self.solo;
        if solo.writer.get() == Writer::GroupNext {
            let last = self.log.borrow().last();
            if !self.may_write() {
                self.return_proposals();
            } else if self.shared.proposal_count() == 0
                && last.as_ref().map(to_core) == self.shared.applied()
            {
                solo.writer.set(Writer::Group);
            }
        }
        if solo.has_next() && !solo.is_appending.replace(true) {
            let group = self.clone();
            run_now(async move {
                let appended = group.append_proposed().await;
                group.solo.is_appending.set(false);
                group.solo.tell_step();
                if let Err(error) = appended {
                    group.fail_solo(&error);
                }
            });
        }
    }

    /// Switches to openraft and submits the queued proposals.
    fn return_proposals(self: &Rc<Self>) {
        self.solo.writer.set(Writer::Openraft);
        for (proposal, entry) in self.solo.proposed.take() {
            self.propose_raft(proposal, entry);
        }
    }

    async fn append_proposed(self: &Rc<Self>) -> io::Result<()> {
        while self.solo.has_next() {
            let (leader_id, mut index) = self.next_place()?;
            let proposed: Vec<_> = {
                let mut proposed = self.solo.proposed.borrow_mut();
                let count = proposed.len().min(BATCH_COUNT_MAX);
                proposed.drain(..count).collect()
            };
            let entries: Vec<RaftEntry> = proposed
                .into_iter()
                .map(|(proposal, entry)| {
                    index += 1;
                    let log_id = RaftLogId { leader_id, index };
                    let payload = EntryPayload::Normal(EntryBytes(entry.clone()));
                    let appended = Appended { proposal, log_id: to_core(&log_id), entry };
                    self.solo.appended.borrow_mut().push_back(appended);
                    RaftEntry { log_id, payload }
                })
                .collect();
            self.store.write(entries, Waiting::Solo(self.clone(), index)).await?;
        }
        Ok(())
    }

    /// The leader, and the last index.
    fn next_place(&self) -> io::Result<(LeaderId, u64)> {
        let log = self.log.borrow();
        let leader = log.vote().filter(|vote| vote.committed).map(|vote| vote.leader_id);
        leader
            .filter(|leader| leader.node_id == self.shared.node)
            .zip(log.last().map(|last| last.index))
            .ok_or_else(|| {
                io::Error::other("single-node group unexpectedly lost leadership")
            })
    }

    /// Dispatches durable entries to the shard.
    fn give_durable(self: &Rc<Self>) {
        if self.solo.is_giving.replace(true) {
            return;
        }
        let group = self.clone();
        run_now(async move {
            while group.solo.has_durable() {
                group.lanes.wait_for_state(&group.shared).await;
                // Nothing is left if the group was closed meanwhile.
                let next = group.solo.appended.borrow_mut().pop_front();
                if let Some(Appended { log_id, entry, .. }) = next {
                    let (slot, body) = (group.shared.slot, Committed::Entry(entry));
                    group.shared.emit(Event::Committed { slot, log_id, body });
                }
            }
            group.solo.is_giving.set(false);
        });
    }

    /// Stops the group after a failed log write or openraft restart.
    fn fail_solo(self: &Rc<Self>, error: &dyn std::fmt::Display) {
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
    pub(crate) fn forget_solo(&self) {
        let appended = self.solo.appended.take().into_iter().map(|appended| appended.proposal);
        let proposed = self.solo.proposed.take().into_iter().map(|(proposal, _)| proposal);
        for proposal in appended.chain(proposed) {
            self.shared.propose_failed(proposal);
        }
    }

    /// Purges the log up to an entry of this term. Skipped while openraft restarts.
    pub(crate) fn purge_solo(&self, index: u64) {
        let from = self.shared.led_from().filter(|blank| blank.index <= index);
        let Some(blank) = from.filter(|_| self.solo.writer.get() == Writer::Group) else {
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
    async fn openraft_has_started(&self) {
        while self.solo.writer.get() == Writer::OpenraftNext {
            self.solo.next_step().await;
        }
    }

    /// Waits until a closed group has stopped writing to its log.
    pub(crate) async fn end_solo(&self) {
        let next = self.solo.next.borrow().clone();
        if let Some(raft) = next {
            let _ = raft.shutdown().await;
        }
        self.openraft_has_started().await;
        while self.solo.is_appending.get() {
            self.solo.next_step().await;
        }
    }
}

impl OnDurable for Group {
    fn on_durable(self: Rc<Self>, index: u64, result: Result<(), StorageError>) {
        match result {
            Ok(()) => {
                self.solo.durable.set(self.solo.durable.get().max(Some(index)));
                self.give_durable();
            }
            Err(error) => self.fail_solo(&error),
        }
    }
}

impl Groups {
    /// Puts openraft in charge of a group's log until the guard is dropped. Returns immediately if
    /// it already is.
    pub(crate) async fn engage(&self, group: &Rc<Group>) -> Engaged {
        let engaged = Engaged::new(group);
        match group.solo.writer.get() {
            Writer::Openraft | Writer::OpenraftNext => {}
            // The group has stopped, and so has openraft.
            Writer::Group if !group.runs() => {}
            Writer::GroupNext => group.return_proposals(),
            Writer::Group => {
                group.solo.writer.set(Writer::OpenraftNext);
                let (groups, group) = (self.clone(), group.clone());
                // Spawned, because the caller may be cancelled.
                spawn(async move { groups.return_to_openraft(&group).await });
            }
        }
        group.openraft_has_started().await;
        engaged
    }

    async fn return_to_openraft(&self, group: &Rc<Group>) {
        let started = self.start_anew(group).await;
        if let Err(error) = started
            && !group.shared.is_closed()
        {
            group.fail_solo(&error);
        }
        group.return_proposals();
        group.review();
        group.solo.tell_step();
    }

    /// Starts openraft on the log that the group has written, and waits until it leads.
    async fn start_anew(&self, group: &Rc<Group>) -> Result<(), GroupsError> {
        let failed = |reason: String| GroupsError::Raft { group: group.shared.group, reason };
        let last = group.log.borrow().last().map_or(0, |last| last.index);
        group.shared.wait_applied(last).await.map_err(|error| failed(error.to_string()))?;
        let before = group.raft();
        let membership =
            StoredMembership::clone(&before.server_metrics().borrow_watched().membership_config);
        let state = StateMachine::new(group.shared.clone(), group.lanes.clone(), membership);
        group.unseat();
        let _ = before.shutdown().await;
        let store = group.store.clone();
        let raft = self.start_raft(store, group.ballot.clone(), group.acks.clone(), state).await?;
        if !group.runs() {
            // Closing the group only shut down the previous instance.
            let _ = raft.shutdown().await;
            return Ok(());
        }
        group.solo.next.replace(Some(raft.clone()));
        let mut metrics = raft.metrics();
        let _ = raft.trigger().elect(false).await;
        // Its blank entry follows all others. There is no timeout, because the disk may be slow.
        let leads = metrics.wait_until(|metrics| {
            let applied = metrics.last_applied.as_ref().map(|log_id| log_id.index);
            metrics.running_state.is_err()
                || metrics.state == ServerState::Leader && applied > Some(last)
        });
        let leads = leads.await.map(drop).map_err(|error| failed(error.to_string()));
        group.solo.next.take();
        group.lead_on();
        group.seat(raft);
        leads
    }
}
