//! The local replica of one Raft group. Each submodule owns one part of its state.
//!
//! docs/internals/replication-safety.md explains where this departs from openraft, and why that is safe.

mod apply_barrier;
pub(crate) mod ballot;
mod compaction;
mod divergence;
pub(crate) mod election;
mod exclusive;
mod heartbeat;
pub(crate) mod inbound;
mod leadership;
pub(crate) mod lease;
mod lifecycle;
pub(crate) mod membership;
mod progress;
mod propose;
pub(crate) mod rejoin;
mod replication_pause;
mod retention;
pub(crate) mod shared;
mod single_node;
pub(crate) mod status;
mod transfer;
pub(crate) mod voting;

use std::{cell::RefCell, rc::Rc, sync::Arc};

use jindou_core::model::id::LogId;
use openraft::Instant as _;

pub(crate) use crate::adapter::runtime::run_now;
use crate::{
    adapter::{
        log_store::{LogCore, LogStore},
        runtime::{Instant, spawn},
        storage_client::StorageClient,
    },
    control::DiskPositions,
    group::{
        ballot::Ballot,
        election::{promise::Promise, timer::ElectionTimer},
        exclusive::Exclusive,
        heartbeat::CommitAnnouncer,
        leadership::Leadership,
        lease::{Acks, Lease},
        lifecycle::Lifecycle,
        membership::MembershipState,
        progress::Progress,
        retention::Retention,
        shared::GroupShared,
        single_node::SingleNodeWriter,
    },
    multi_raft::{eligibility::Eligibility, liveness::Liveness},
    router::Router,
    types::{Raft, RaftLogId, to_raft},
};

/// The local replica of a Raft group.
pub(crate) struct Group {
    pub(crate) shared: Rc<GroupShared>,
    storage: Rc<StorageClient>,
    raft: RefCell<Raft>,

    single_node: SingleNodeWriter,
    pub(crate) store: LogStore,
    /// The log store's in-memory state.
    pub(crate) log: Rc<RefCell<LogCore>>,
    ballot: Rc<Ballot>,
    acks: Rc<Acks>,
    router: Router,
    liveness: Rc<Liveness>,
    positions: Arc<DiskPositions>,
    eligibility: Rc<Eligibility>,
    lifecycle: Lifecycle,
    leadership: Leadership,
    election: ElectionTimer,
    promise: Promise,
    lease: Lease,
    commit_announcer: CommitAnnouncer,
    membership: MembershipState,
    progress: RefCell<Progress>,
    retention: RefCell<Retention>,
    /// Runs while deferred proposals are retried.
    waking: Exclusive,
    /// Runs while openraft purges the log.
    compaction: Exclusive,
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
    pub(crate) eligibility: Rc<Eligibility>,
    pub(crate) election: ElectionTimer,
    pub(crate) promise: Promise,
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
            eligibility,
            election,
            promise,
        } = parts;
        let last_at_open = store.core().borrow().last();
        let group = Rc::new(Self {
            shared,
            storage,
            raft: RefCell::new(raft),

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
            retention: RefCell::new(Retention::new(last_at_open.is_some())),
            eligibility,
            promise,
            lifecycle: Lifecycle::default(),
            leadership: Leadership::default(),
            lease: Lease::default(),
            commit_announcer: CommitAnnouncer::new(Instant::now()),
            membership: MembershipState::default(),
            waking: Exclusive::default(),
            compaction: Exclusive::default(),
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
        if self.membership.is_sole_voter() {
            // No follower will need the entry.
            self.log.borrow_mut().evict_to(log_id.index);
        } else if Some(to_raft(log_id)) > self.last_at_open {
            self.positions.note_commit();
        }
        if self.leadership.is_outdated(self.shared.led_term()) {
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
