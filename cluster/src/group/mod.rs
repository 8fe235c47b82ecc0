//! The local replica of one Raft group. Each submodule owns one part of its state.
//!
//! docs/internals/replication-safety.md explains where this departs from openraft, and why that is safe.

mod apply_barrier;
pub(crate) mod ballot;
mod compaction;
mod divergence;
pub(crate) mod election;
pub(crate) mod inbound;
mod leadership;
pub(crate) mod lease;
mod lifecycle;
pub(crate) mod membership;
mod progress;
mod propose;
pub(crate) mod rejoin;
mod replication_pause;
pub(crate) mod shared;
mod single_node;
pub(crate) mod status;
mod transfer;
pub(crate) mod voting;

use std::{
    cell::{Cell, RefCell},
    future::Future,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Waker},
};

use jindou_core::model::id::LogId;

use crate::{
    adapter::{
        log_store::{LogCore, LogStore},
        runtime::spawn,
        storage_client::StorageClient,
    },
    control::DiskPositions,
    group::{
        ballot::Ballot, election::Election, lease::Acks, progress::Progress, shared::GroupShared,
        single_node::SingleNodeWriter,
    },
    multi_raft::liveness::Liveness,
    router::Router,
    types::{LeaderId, Raft, RaftLogId, Vote, to_raft},
};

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

    /// Whether this replica may vote and campaign: its vote state is intact and no rollback is
    /// pending.
    pub(crate) fn may_vote(&self) -> bool {
        self.log.borrow().voting().may_vote() && self.positions.lost_position() == 0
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
