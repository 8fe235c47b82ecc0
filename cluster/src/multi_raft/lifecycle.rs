//! Opening and closing groups: at startup, at bootstrap, or on a frame from a peer.

use std::{cell::RefCell, collections::BTreeMap, io, rc::Rc, time::Duration};

use bytes::Bytes;
use futures::future::{LocalBoxFuture, TryFutureExt as _, try_join_all};
use jindou_core::{
    effect::Event,
    model::id::{NodeId, RaftGroupId},
};
use jindou_storage::Outcome;
use openraft::{
    AsyncRuntime,
    errors::{InitializeError, RaftError},
};

use crate::{
    Runtime,
    adapter::{
        log_store::{LogCore, LogLimits, LogStore},
        network::NetworkFactory,
        runtime::spawn,
        state_machine::{StateMachine, membership_of},
        storage_client::unexpected,
    },
    group::{
        Group, GroupParts,
        ballot::Ballot,
        election::{promise::Promise, timer::ElectionTimer},
        inbound,
        lease::Acks,
        run_now,
        shared::GroupShared,
        voting::VotingState,
    },
    multi_raft::{Groups, GroupsError, Options},
    types::{GroupId, Node, Raft},
};

/// Each replica waits this long for its predecessor in placement order to initialize a new group.
const BOOTSTRAP_STAGGER: Duration = Duration::from_millis(1_500);

/// The trigger for opening a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Opener {
    /// The local owner, which knows the node's role.
    Owner,
    /// A peer's frame.
    Peer,
    /// A forced recovery, which commits the log without a quorum.
    Recovery,
}

struct Loaded {
    store: LogStore,
    state_machine: StateMachine,
    shared: Rc<GroupShared>,
    /// There was nothing on disk.
    fresh: bool,
}

impl Groups {
    /// Opens groups concurrently: loads their stored state, emits [`Event::RaftGroupOpened`] and replays
    /// committed entries that are not applied. A sole voter then elects itself, and
    /// [`Event::Leading`] follows.
    pub async fn open(&self, raft_groups: &[RaftGroupId]) -> Result<(), GroupsError> {
        let open =
            |raft_group: &RaftGroupId| self.open_one(GroupId::of(*raft_group), Opener::Owner);
        try_join_all(raft_groups.iter().map(open)).await?;
        Ok(())
    }

    /// Opens and returns those of the given groups that exist on disk: none on a new node or disk.
    pub async fn open_stored(
        &self,
        raft_groups: &[RaftGroupId],
    ) -> Result<Vec<RaftGroupId>, GroupsError> {
        let stored = raft_groups.iter().map(|raft_group| async {
            let id = GroupId::of(*raft_group);
            let log = self.0.storage.request(|storage, done| storage.log.load(id.0, 0, done)).await;
            match log {
                Ok(Outcome::Log(log)) => {
                    Ok((log.vote.is_some() || log.last.is_some()).then_some(*raft_group))
                }
                Ok(other) => Err(GroupsError::Storage { group: id, error: unexpected(&other) }),
                Err(error) => {
                    Err(GroupsError::Storage { group: id, error: io::Error::other(error) })
                }
            }
        });
        let stored: Vec<_> = try_join_all(stored).await?.into_iter().flatten().collect();
        self.open(&stored).await?;
        Ok(stored)
    }

    /// Opens a group once. Concurrent callers wait for the first.
    pub(super) async fn open_one(&self, id: GroupId, opener: Opener) -> Result<(), GroupsError> {
        self.wait_while_busy(id).await;
        if opener == Opener::Peer && self.0.registry.is_suspended(id) {
            return Ok(());
        }
        let Some(_busy) = self.0.registry.begin_open(id) else { return Ok(()) };
        self.open_now(id, opener).await
    }

    pub(super) async fn wait_while_busy(&self, id: GroupId) {
        while self.0.registry.is_busy(id) {
            Runtime::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn open_now(&self, id: GroupId, opener: Opener) -> Result<(), GroupsError> {
        let storage = |error: io::Error| GroupsError::Storage { group: id, error };
        let inner = &self.0;
        let node = inner.setup.node.0;
        let options = &inner.setup.options;
        let Loaded { store, state_machine, shared, fresh } =
            self.load(id, opener).await.map_err(storage)?;
        let (ballot, acks) = (Rc::<Ballot>::default(), Rc::<Acks>::default());
        inner.registry.track_applied(shared.clone());
        let started =
            self.start_raft(store.clone(), ballot.clone(), acks.clone(), state_machine).await;
        inner.registry.untrack_applied(id);
        let raft = started?;
        // Any promise made before the restart has expired by then.
        let startup_hold_until = (!fresh).then(|| inner.liveness.started + inner.liveness.promise);
        let vote = store.core().borrow().vote();
        let seed = options.seed ^ (node << 20) ^ u64::from(id.0);
        let group = Group::start(GroupParts {
            shared,
            storage: inner.storage.clone(),
            raft,
            store,
            ballot,
            acks,
            router: inner.setup.router.clone(),
            liveness: inner.liveness.clone(),
            positions: inner.setup.positions.clone(),
            eligibility: inner.eligibility.clone(),
            election: ElectionTimer::new(seed, vote, inner.campaign_count.clone()),
            promise: Promise::new(startup_hold_until),
        });
        if inner.registry.is_shut_down() {
            group.shutdown().await;
            return Ok(());
        }
        inner.registry.finish_open(group.clone());
        group.elect_if_sole_voter().await;
        Ok(())
    }

    /// Starts openraft on a group's log and state. Boxed: each crate that polls an `async fn` compiles all that it calls.
    pub(crate) fn start_raft(
        &self,
        store: LogStore,
        ballot: Rc<Ballot>,
        acks: Rc<Acks>,
        state_machine: StateMachine,
    ) -> LocalBoxFuture<'static, Result<Raft, GroupsError>> {
        let (inner, group) = (&self.0, store.group());
        let node = inner.setup.node.0;
        let peers = NetworkFactory {
            node,
            group,
            transport: inner.setup.transport.clone(),
            storage: inner.storage.clone(),
            transfers: inner.transfers.clone(),
            log: store.core(),
            ballot,
            acks,
        };
        let start = Raft::new(node, inner.config.clone(), peers, store, state_machine);
        Box::pin(start.map_err(move |error| GroupsError::Raft { group, reason: error.to_string() }))
    }

    /// Loads the log and state, and opens the group in the shard.
    async fn load(&self, id: GroupId, opener: Opener) -> io::Result<Loaded> {
        let inner = &self.0;
        let (raft_group, tail_size) = (id.raft_group(), inner.setup.options.tail_size_max / 16);
        let log = inner.storage.request(|storage, done| storage.log.load(id.0, tail_size, done));
        let opened =
            inner.storage.request(|storage, done| storage.state.open_raft_group(raft_group, done));
        let (log, opened) =
            (log.await.map_err(io::Error::other)?, opened.await.map_err(io::Error::other)?);
        let (Outcome::Log(stored), Outcome::RaftGroup(opened)) = (&log, &opened) else {
            return Err(unexpected(&log));
        };
        let mut core = LogCore::restore(stored)?;
        let fresh = core.is_fresh() && opened.rows.applied.is_none();
        if fresh && opener == Opener::Peer {
            core.set_voting(VotingState::BLANK);
        }
        // Purged entries survive only in the state store.
        let (purged, applied) = (core.purged_index(), opened.rows.applied.map(|last| last.index));
        if purged > applied {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "the state ends at entry {}, but the log is purged up to {}: the entries in between are lost (docs/operate/disk-failures.md)",
                    applied.unwrap_or(0),
                    purged.unwrap_or(0)
                ),
            ));
        }
        let Options { tail_size_max, read_size_max, .. } = inner.setup.options;
        let limits = LogLimits { tail_size_max, read_size_max };
        let core = Rc::new(RefCell::new(core));
        let mut store = LogStore::new(id, inner.storage.clone(), core, limits);
        if opener == Opener::Recovery {
            store.force_commit(inner.registry.own_commit(id)).await?;
        }
        let membership = membership_of(opened.membership.as_deref())?;
        // The first entry of every log is a membership.
        if opened.rows.applied.is_some() && membership.log_id().is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "entries are applied, but the membership is missing",
            ));
        }
        let rows = opened.rows.clone();
        let sink = inner.setup.sink.clone();
        let shared = Rc::new(GroupShared::new(id, inner.setup.node.0, sink, rows.applied));
        shared.emit(Event::RaftGroupOpened { raft_group, rows: Box::new(rows) });
        let state_machine =
            StateMachine::new(shared.clone(), inner.storage.clone(), store.clone(), membership);
        Ok(Loaded { store, state_machine, shared, fresh })
    }

    /// Initializes all open, uninitialized groups with these members. Every node must pass the same
    /// members.
    pub async fn bootstrap(&self, members: &BTreeMap<NodeId, Node>) -> Result<(), GroupsError> {
        let members: BTreeMap<u64, Node> =
            members.iter().map(|(id, node)| (id.0, node.clone())).collect();
        let groups: Vec<_> = self.0.registry.all();
        try_join_all(groups.iter().map(|group| initialize(group, &members))).await?;
        Ok(())
    }

    /// Bootstraps a cluster. Each group gets its voters in `initial`, preferred leader first. Only
    /// groups with a local replica are opened; initialized groups are unchanged.
    ///
    /// All nodes must pass the same nodes and voters. The caller must ensure that none belonged
    /// to a cluster before, because a replica already opened by a peer's frame gains the right to vote.
    /// The preferred leader initializes each group, with the other replicas as fallbacks.
    /// [`Groups::tick`] must be running.
    pub async fn bootstrap_placed(
        &self,
        raft_groups: &[RaftGroupId],
        nodes: &BTreeMap<NodeId, Node>,
        mut initial: BTreeMap<RaftGroupId, Vec<NodeId>>,
    ) -> Result<(), GroupsError> {
        if self.0.is_rolled_back.get() {
            return Ok(());
        }
        let place = |raft_group: &RaftGroupId| {
            let voters = initial.remove(raft_group)?;
            let rank = voters.iter().position(|voter| *voter == self.0.setup.node)?;
            Some((GroupId::of(*raft_group), voters, rank))
        };
        let placed: Vec<_> = raft_groups.iter().filter_map(place).collect();
        try_join_all(placed.iter().map(|(id, ..)| self.open_one(*id, Opener::Owner))).await?;
        let created = placed.into_iter().map(|(id, voters, rank)| async move {
            let Some(group) = self.0.registry.get(id) else {
                return Ok(());
            };
            let may_vote = group.log.borrow().voting().may_vote();
            if self.0.is_rolled_back.get() {
                // The disk is a copy made during bootstrap, and the replica has voted since.
                if may_vote {
                    group.set_voting(VotingState::BLANK);
                }
                return Ok(());
            }
            if !may_vote {
                group.set_voting(VotingState::Eligible);
            }
            let members: BTreeMap<u64, Node> = nodes
                .iter()
                .filter(|(id, _)| voters.contains(id))
                .map(|(id, node)| (id.0, node.clone()))
                .collect();
            match u32::try_from(rank) {
                Ok(0) | Err(_) => initialize(&group, &members).await,
                Ok(rank) => {
                    spawn(async move {
                        Runtime::sleep(BOOTSTRAP_STAGGER * rank).await;
                        if let Err(error) = initialize(&group, &members).await {
                            tracing::warn!(%error, "failed to initialize Raft group");
                        }
                    });
                    Ok(())
                }
            }
        });
        try_join_all(created).await?;
        Ok(())
    }

    /// Handles a peer's frame ([`Transport::call`]) and passes the response to `respond`. Frames
    /// for one group from one peer are handled in call order.
    ///
    /// A closed group is opened from disk. If nothing is stored, the replica may not vote or
    /// campaign until its log shows that it was subsequently made a voter.
    pub fn receive(&self, group: GroupId, frame: Bytes, respond: impl FnOnce(Bytes) + 'static) {
        let inner = &self.0;
        let waits = inner.queued_frames.has_frames(group);
        let open = inner.registry.get(group).filter(|_| !waits);
        if let Some(group) = open {
            let groups = self.clone();
            run_now(async move { respond(groups.handle_frame(group, frame).await) });
            return;
        }
        let known = usize::from(group.0) < inner.setup.router.count();
        if !known || inner.registry.is_shut_down() {
            respond(inbound::no_such_group(group));
            return;
        }
        if let Err((_, respond)) = inner.queued_frames.push(group, (frame, Box::new(respond))) {
            respond(inbound::no_such_group(group));
        } else if !waits {
            let groups = self.clone();
            spawn(async move { groups.open_for_peer(group).await });
        }
    }

    async fn open_for_peer(&self, id: GroupId) {
        if let Err(error) = self.open_one(id, Opener::Peer).await {
            tracing::error!(%error, "failed to open replica for a peer");
        }
        let waiting = self.0.queued_frames.take(id);
        let open = self.0.registry.get(id);
        for (frame, respond) in waiting {
            match open.clone() {
                Some(group) => {
                    let groups = self.clone();
                    run_now(async move { respond(groups.handle_frame(group, frame).await) });
                }
                None => respond(inbound::no_such_group(id)),
            }
        }
    }

    /// Closes a group from which this node was removed. Its data stays on disk and remains valid if
    /// the node is re-added before [`Groups::delete_removed_replicas`] deletes it.
    pub async fn close(&self, raft_group: RaftGroupId) {
        let id = GroupId::of(raft_group);
        if let Some((group, _busy)) = self.0.registry.begin_close(id) {
            self.0.registry.track_applied(group.shared.clone());
            group.shutdown().await;
            // Reopening reads the rows, so they must include every dispatched entry.
            group.shared.wait_all_applied().await;
            group.shared.emit(Event::RaftGroupClosed { raft_group });
            self.0.registry.record_own_commit(&group);
            group.compact_closed(&self.0.setup.options).await;
            self.0.registry.untrack_applied(id);
            self.0.registry.note_closed(id);
        }
    }
}

async fn initialize(group: &Group, members: &BTreeMap<u64, Node>) -> Result<(), GroupsError> {
    let is_new = {
        let log = group.log.borrow();
        log.is_fresh() && log.voting().may_vote()
    };
    if !is_new || group.shared.applied().is_some() {
        return Ok(());
    }
    match group.raft().initialize(members.clone()).await {
        // A peer initialized the group first, and its vote has already arrived.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => {
            Err(GroupsError::Raft { group: group.shared.group, reason: error.to_string() })
        }
    }
}
