//! One Raft group on a shard: its openraft handle, leadership tracking and log compaction.

mod apply_barrier;
pub(crate) mod ballot;
mod divergence;
pub(crate) mod election;
pub(crate) mod inbound;
pub(crate) mod lease;
pub(crate) mod membership;
mod progress;
mod rejoin;
mod replication_pause;
pub(crate) mod shared;
mod single_node;
pub(crate) mod voting;

use std::{
    cell::{Cell, RefCell},
    future::Future,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use bytes::Bytes;
use jindou_core::{
    effect::Event,
    model::id::{LogId, NodeId},
};
use openraft::{AsyncRuntime, Instant as _, ServerState, async_runtime::watch::WatchReceiver};

use crate::{
    Runtime,
    adapter::{
        log_store::{LogCore, LogStore},
        proposal::responder,
        runtime::{Instant, spawn},
        storage_client::StorageClient,
    },
    control::DiskPositions,
    group::{
        ballot::Ballot, election::Election, lease::Acks, progress::Progress,
        rejoin::is_fencing_vote, shared::GroupShared, single_node::SingleNodeWriter,
    },
    multi_raft::liveness::Liveness,
    router::Router,
    types::{EntryBytes, LeaderId, Raft, RaftLogId, TypeConfig, Vote, to_raft},
};

/// How long proposals wait for an idle group to reach a quorum.
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the responses to one heartbeat.
const WAKE_INTERVAL: Duration = Duration::from_millis(2);

/// The local replica of a Raft group.
pub(crate) struct Group {
    pub(crate) shared: Rc<GroupShared>,
    pub(crate) storage: Rc<StorageClient>,
    raft: RefCell<Raft>,
    /// Incremented each time openraft is restarted.
    raft_instance: Cell<u64>,
    pub(crate) single_node: SingleNodeWriter,
    pub(crate) store: LogStore,
    /// The log store's in-memory state.
    pub(crate) log: Rc<RefCell<LogCore>>,
    pub(crate) ballot: Rc<Ballot>,
    pub(crate) acks: Rc<Acks>,
    pub(crate) router: Router,
    pub(crate) liveness: Rc<Liveness>,
    pub(crate) positions: Arc<DiskPositions>,
    pub(crate) election: Election,
    pub(crate) progress: RefCell<Progress>,
    /// The highest vote of an established leader submitted to openraft.
    pub(crate) leader_vote: Cell<Option<Vote>>,
    /// A leader whose node has since restarted, and so no longer leads.
    pub(crate) restarted_leader: Cell<Option<LeaderId>>,
    /// The lease last reported to the shard.
    pub(crate) lease_ms: Cell<u64>,
    /// A leadership transfer is in progress, so this replica is not serving.
    pub(crate) is_transferring: Cell<bool>,
    /// The membership entry that removed this replica, according to a leader.
    pub(crate) removed: Cell<Option<RaftLogId>>,
    /// A membership change is in progress.
    pub(crate) is_changing_membership: Cell<bool>,
    /// The term for which leadership was reported to the shard.
    leading: Cell<Option<u64>>,
    /// The leader and term last reported to the shard.
    reported_leader: Cell<(Option<u64>, u64)>,
    /// The term of this node's last applied blank entry, as of the last leadership update.
    checked_term: Cell<Option<u64>>,
    /// A task is already waking the group.
    waking: Cell<bool>,
    /// The group has stopped permanently after a fatal error.
    failed: Cell<bool>,
    /// This node is the only voter, and may vote.
    sole_voter: Cell<bool>,
    /// The log is being purged.
    compacting: Cell<bool>,
    /// The end of the log when the group was opened.
    last_at_open: Option<RaftLogId>,
}

/// The arguments of [`Group::start`].
pub(crate) struct GroupParts {
    pub(crate) shared: Rc<GroupShared>,
    pub(crate) storage: Rc<StorageClient>,
    pub(crate) raft: Raft,
    pub(crate) store: LogStore,
    pub(crate) ballot: Rc<Ballot>,
    pub(crate) acks: Rc<Acks>,
    pub(crate) router: Router,
    pub(crate) liveness: Rc<Liveness>,
    pub(crate) positions: Arc<DiskPositions>,
    pub(crate) election: Election,
}

impl Group {
    pub(crate) fn start(parts: GroupParts) -> Rc<Self> {
        let GroupParts {
            shared,
            storage,
            raft,
            store,
            ballot,
            acks,
            router,
            liveness,
            positions,
            election,
        } = parts;
        let last_at_open = store.core().borrow().last();
        let group = Rc::new(Self {
            shared,
            storage,
            raft: RefCell::new(raft),
            raft_instance: Cell::new(0),
            single_node: SingleNodeWriter::default(),
            log: store.core(),
            store,
            ballot,
            acks,
            router,
            liveness,
            positions,
            election,
            progress: RefCell::default(),
            leader_vote: Cell::new(None),
            restarted_leader: Cell::new(None),
            lease_ms: Cell::new(0),
            is_transferring: Cell::new(false),
            removed: Cell::new(None),
            is_changing_membership: Cell::new(false),
            leading: Cell::new(None),
            reported_leader: Cell::new((None, 0)),
            checked_term: Cell::new(None),
            waking: Cell::new(false),
            failed: Cell::new(false),
            sole_voter: Cell::new(false),
            compacting: Cell::new(false),
            last_at_open,
        });
        let weak = Rc::downgrade(&group);
        group.shared.set_wake_callback(Box::new(move || {
            if let Some(group) = weak.upgrade() {
                spawn(async move { group.wake().await });
            }
        }));
        let watched = group.clone();
        spawn(async move { watched.watch().await });
        group
    }

    /// The current openraft handle.
    pub(crate) fn raft(&self) -> Raft {
        self.raft.borrow().clone()
    }

    /// Detaches the openraft instance, so that shutting it down does not fail the group.
    pub(crate) fn detach_raft(&self) {
        self.raft_instance.set(self.raft_instance.get() + 1);
    }

    /// Attaches a new openraft instance.
    pub(crate) fn attach_raft(self: &Rc<Self>, raft: Raft) {
        self.raft.replace(raft);
        let watched = self.clone();
        spawn(async move { watched.watch().await });
    }

    /// Proposes an entry. Call order is preserved.
    pub(crate) fn propose(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        if self.failed.get() {
            self.shared.propose_failed(proposal);
        } else if let Some(entry) = self.propose_single_node(proposal, entry) {
            self.propose_raft(proposal, entry);
        }
    }

    /// Proposes an entry through openraft.
    pub(crate) fn propose_raft(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        if self.failed.get() {
            self.shared.propose_failed(proposal);
        } else if !self.shared.queue_behind_deferred(proposal, &entry) {
            self.submit(proposal, entry);
        }
    }

    fn submit(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        self.shared.begin_proposal();
        let write_responder = responder::<TypeConfig>(self.shared.clone(), proposal, entry.clone());
        let group = self.clone();
        // openraft's queue has capacity, so this completes on the first poll.
        run_now(async move {
            let written =
                group.raft().client_write_ff(EntryBytes(entry), Some(write_responder)).await;
            if let Err(error) = written {
                tracing::debug!(group = %group.shared.group, %error, "proposal failed: Raft group has stopped");
            }
        });
    }

    /// The shard has applied an entry.
    pub(crate) fn applied(self: &Rc<Self>, log_id: LogId) {
        self.shared.set_applied(log_id);
        if self.sole_voter.get() {
            // No follower will need the entry.
            self.log.borrow_mut().evict_to(log_id.index);
        } else if Some(to_raft(log_id)) > self.last_at_open {
            self.positions.note_commit();
        }
        if self.checked_term.get() != self.shared.led_term() {
            self.update_leadership();
        }
        self.drive_single_node();
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.leading.get().is_some()
    }

    /// Whether this replica may vote and campaign: its vote state is intact and no rollback is
    /// pending.
    pub(crate) fn may_vote(&self) -> bool {
        self.log.borrow().voting().may_vote() && self.positions.lost_position() == 0
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.sole_voter.get()
    }

    /// Whether this node is the leader and the only member.
    pub(crate) fn is_only_member(&self) -> bool {
        // The cached flag may lag behind openraft.
        self.sole_voter.get() && {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            let mut members = metrics.membership_config.nodes().map(|(id, _)| *id);
            metrics.state == ServerState::Leader
                && members.next() == Some(self.shared.node)
                && members.next().is_none()
        }
    }

    /// Whether a log purge is in progress.
    pub(crate) fn is_compacting(&self) -> bool {
        self.compacting.get()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.failed.get() && !self.shared.is_closed()
    }

    /// Whether this replica has been removed. If it has been re-added since the notification, it
    /// knows a newer membership.
    pub(crate) fn is_removed(&self) -> bool {
        let Some(since) = self.removed.get() else { return false };
        let is_out = !self.knows_membership_of(since);
        if !is_out {
            self.removed.set(None);
        }
        is_out
    }

    pub(crate) fn knows_membership_of(&self, log_id: RaftLogId) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        *metrics.membership_config.log_id() >= Some(log_id)
    }

    /// Whether this node is the serving leader or knows a remote leader.
    pub(crate) fn is_ready(&self) -> bool {
        let leader = self.raft().server_metrics().borrow_watched().current_leader;
        self.is_running()
            && (self.is_leading() || leader.is_some_and(|leader| leader != self.shared.node))
    }

    /// Reports leadership changes to the shard. A replica serves once openraft is leader and the
    /// shard has applied the term's first entry; before that, reads could miss entries committed by
    /// an earlier leader. It stops serving when a transfer starts.
    pub(crate) fn update_leadership(&self) {
        // Leadership is retained while openraft restarts.
        if self.single_node.is_openraft_restarting() && self.is_running() {
            return;
        }
        let (leader, term, leads) = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            let leads = metrics.state == ServerState::Leader;
            (metrics.current_leader, metrics.current_term, leads)
        };
        let runs = self.is_running();
        let raft_group = self.shared.raft_group;
        if !leads {
            self.is_transferring.set(false);
        }
        self.checked_term.set(self.shared.led_term());
        let serves =
            runs && leads && !self.is_transferring.get() && self.checked_term.get() == Some(term);
        let led = serves.then_some(term);
        let was = self.leading.replace(led);
        if was != led {
            self.lease_ms.set(0);
            if was.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: false });
            }
            if led.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: true });
            }
        }
        self.update_sole_voter_lease();
        let leader = leader.filter(|_| runs);
        let term = self.term_to_report(leader, term);
        if self.reported_leader.replace((leader, term)) != (leader, term) {
            let leader = leader.map(NodeId);
            self.shared.emit(Event::Leader { raft_group, leader, term });
        }
        self.router.set(self.shared.group, leader, self.is_ready());
    }

    /// Carries leadership into openraft's new term; there was no other leader in between.
    pub(crate) fn continue_leadership(&self) {
        let term = self.shared.led_term();
        if self.leading.get().is_some() && term.is_some() {
            self.leading.set(term);
        }
    }

    /// Hides the term of a fencing vote from the shard. That term has no leader, and groups that
    /// have moved off this node continue in lower terms, so their leaders would appear stale.
    fn term_to_report(&self, leader: Option<u64>, term: u64) -> u64 {
        let (reported, reported_term) = self.reported_leader.get();
        let is_fenced = self.log.borrow().vote().is_some_and(|vote| is_fencing_vote(&vote));
        let led_here = reported == Some(self.shared.node);
        // Losing local leadership is reported in the next term.
        if leader.is_none() && is_fenced { reported_term + u64::from(led_here) } else { term }
    }

    /// A sole voter has an infinite lease.
    fn update_sole_voter_lease(&self) {
        if self.sole_voter.get() && self.is_leading() && self.lease_ms.replace(u64::MAX) != u64::MAX
        {
            self.shared.emit(Event::Leases(vec![(self.shared.raft_group, u64::MAX)]));
        }
    }

    fn update_membership(&self) {
        let single_voter = {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            let members = metrics.membership_config.membership();
            self.ballot.set_voters(members.get_joint_config());
            let mut voters = members.voter_ids();
            match voters.next() {
                None => return,
                Some(voter) => voter == self.shared.node && voters.next().is_none(),
            }
        };
        // A replica that is catching up may replay a membership in which it was the only voter.
        let single_voter = single_voter && self.log.borrow().voting().may_vote();
        self.sole_voter.set(single_voter);
        // Revoke the infinite lease.
        if !single_voter && self.lease_ms.get() == u64::MAX {
            self.lease_ms.set(0);
            self.shared.emit(Event::Leases(vec![(self.shared.raft_group, 0)]));
        }
    }

    /// Follows openraft's state until the group stops.
    async fn watch(self: Rc<Self>) {
        let instance = self.raft_instance.get();
        let mut changes = self.raft().server_metrics();
        while self.raft_instance.get() == instance {
            self.update_membership();
            self.update_leadership();
            self.drive_single_node();
            // Fenced by a learner. A sole voter has no election timer, and no other replica will
            // campaign.
            if self.sole_voter.get() && self.is_fenced() {
                self.elect_if_sole_voter().await;
            }
            if changes.changed().await.is_err() {
                break;
            }
        }
        if !self.shared.is_closed() && self.raft_instance.get() == instance {
            let state = self.raft().metrics().borrow_watched().running_state.clone();
            tracing::error!(group = %self.shared.group, ?state, "Raft group stopped");
            self.shared.close();
            self.fail();
        }
    }

    pub(crate) fn fail(&self) {
        self.failed.set(true);
        self.update_leadership();
        self.shared.fail_deferred();
        self.fail_single_node_proposals();
    }

    /// Starts an election immediately if this node is the only voter.
    pub(crate) async fn elect_if_sole_voter(&self) {
        if !self.log.borrow().voting().may_vote() {
            return;
        }
        let node = self.shared.node;
        let single_voter = self
            .raft()
            .with_raft_state(move |state| {
                let mut voters = state.membership_state.effective().voter_ids();
                voters.next() == Some(node) && voters.next().is_none()
            })
            .await;
        if let Ok(true) = single_voter {
            let _ = self.raft().trigger().elect(false).await;
        }
    }

    /// Wakes a group whose openraft lease expired while it was idle, and resubmits the rejected
    /// proposals.
    async fn wake(self: Rc<Self>) {
        if self.waking.replace(true) {
            return;
        }
        self.retry_deferred().await;
        self.waking.set(false);
    }

    async fn retry_deferred(self: &Rc<Self>) {
        let deadline = Instant::now() + WAKE_TIMEOUT;
        while self.shared.has_deferred() {
            if Instant::now() >= deadline || self.raft().trigger().heartbeat().await.is_err() {
                self.shared.fail_deferred();
                return;
            }
            Runtime::sleep(WAKE_INTERVAL).await;
            for (proposal, entry) in self.shared.take_deferred() {
                self.submit(proposal, entry);
            }
            // Proposals that are rejected again are requeued during this sleep.
            Runtime::sleep(WAKE_INTERVAL).await;
        }
    }

    /// Purges the log up to `durable`, whose effects are fsynced in the state store, but retains
    /// the last `keep` entries.
    pub(crate) fn compact(self: &Rc<Self>, durable: LogId, keep: u64, batch: u64) {
        self.shared.durable.set(Some(durable));
        let upto = durable.index.saturating_sub(keep);
        let purged = self.log.borrow().purged_index();
        let next = purged.map_or(0, |index| index + 1);
        if upto < next.saturating_add(batch) {
            return;
        }
        if self.single_node.is_openraft_behind() {
            self.purge_single_node(upto);
            return;
        }
        if self.compacting.replace(true) {
            return;
        }
        let group = self.clone();
        spawn(async move {
            if let Err(error) = group.purge(durable, upto).await {
                tracing::debug!(group = %group.shared.group, %error, "log purge failed");
            }
            group.compacting.set(false);
        });
    }

    async fn purge(&self, durable: LogId, upto: u64) -> Result<(), String> {
        // openraft purges what a snapshot covers; ours is the durable position.
        self.raft().trigger().snapshot().await.map_err(|error| error.to_string())?;
        let covered = Some(to_raft(durable));
        let mut snapshots = self.raft().watch_snapshot_progress();
        let wait = snapshots.wait_until(|at| at.map(|id| id.index) >= covered.map(|id| id.index));
        Runtime::timeout(Duration::from_secs(5), wait)
            .await
            .map_err(|error| error.to_string())?
            .map_err(|_| "the group has stopped".to_owned())?;
        self.raft().trigger().purge_log(upto).await.map_err(|error| error.to_string())
    }

    /// Stops the group. Uncommitted proposals fail, but may remain in the log.
    pub(crate) async fn shutdown(&self) {
        self.shared.close();
        self.fail_single_node_proposals();
        self.shutdown_single_node().await;
        let _ = self.raft().shutdown().await;
        self.update_leadership();
    }
}

/// Polls a future immediately and spawns it if it is pending, so that the work before its first
/// suspension runs in call order.
pub(crate) fn run_now<F: Future<Output = ()> + 'static>(future: F) {
    let mut future: Pin<Box<F>> = Box::pin(future);
    let mut context = Context::from_waker(Waker::noop());
    if future.as_mut().poll(&mut context).is_pending() {
        spawn(future);
    }
}
