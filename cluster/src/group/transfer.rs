//! Leadership transfer: of one group, or of all groups before a shutdown.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use futures::future::join_all;
use jindou_core::model::id::{NodeId, RaftGroupId};
use openraft::{
    AsyncRuntime, Instant as _, ServerState, async_runtime::watch::WatchReceiver, raft::VoteRequest,
};

use crate::{
    Runtime,
    adapter::runtime::Instant,
    codec::frame::{RaftRequest, RaftResponse},
    group::{
        Group,
        membership::{LAG_MAX, MembershipError, POLL_INTERVAL},
    },
    multi_raft::Groups,
    types::{LeaderId, TypeConfig, Vote, no_vote},
};

/// Timeout for the target of a leadership transfer to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for the target to confirm that it accepts leadership.
const TRANSFER_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a graceful shutdown searches for a successor: all nodes may be stopping.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);
/// How long it then waits for one that can continue the deliveries. An idle leader reports the
/// delivered index within a second.
const REDELIVERY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Overall timeout for the leadership transfers of a graceful shutdown.
const TRANSFER_ALL_TIMEOUT: Duration = Duration::from_secs(3);

impl Group {
    /// Picks the live voter with the least lag. Ties go to nodes that are not drained, then to the
    /// lowest `load`.
    pub(super) fn successor(
        &self,
        among: impl Fn(NodeId) -> bool,
        load: impl Fn(NodeId) -> usize,
    ) -> Option<NodeId> {
        let status = self.status();
        let own = NodeId(self.shared.node);
        let live = |id: &NodeId| *id != own && among(*id) && self.liveness.is_live(id.0);
        let lag = |id: &NodeId| {
            let matched = status.matched.get(id).copied().flatten();
            status.last_log.unwrap_or(0).saturating_sub(matched.unwrap_or(0)) / LAG_MAX
        };
        let cost = |id: &NodeId| (lag(id), self.eligibility.is_drained(*id), load(*id), *id);
        status.voters.iter().copied().filter(live).min_by_key(cost)
    }

    /// Transfers leadership to a voter that has accepted the probe. This replica stops serving
    /// immediately. If the target does not take over, an election follows.
    async fn transfer(&self, to: NodeId) -> Result<(), MembershipError> {
        self.ensure_leader()?;
        if to.0 == self.shared.node {
            return Ok(());
        }
        if !self.status().voters.contains(&to) {
            return Err(MembershipError::NotAVoter(to));
        }
        if !self.leadership.begin_transfer() {
            return Err(MembershipError::Busy);
        }
        self.update_leadership();
        let failed = |error: &dyn std::fmt::Display| MembershipError::Failed(error.to_string());
        self.raft().trigger().transfer_leader(to.0).await.map_err(|e| failed(&e))?;
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let mut metrics = self.raft().server_metrics();
        loop {
            let (state, leader) = {
                let metrics = metrics.borrow_watched();
                (metrics.state, metrics.current_leader)
            };
            if state != ServerState::Leader && leader.is_some() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                break;
            }
            let wait = Runtime::timeout(
                deadline.saturating_duration_since(Instant::now()),
                metrics.changed(),
            );
            if let Ok(Err(error)) = wait.await {
                return Err(failed(&error));
            }
        }
        self.step_down(to).await;
        Err(MembershipError::TransferTimedOut(to))
    }

    /// Steps down after a failed transfer, since a leader that has started one never accepts
    /// proposals again. Voting for the intended successor lets this replica campaign again.
    async fn step_down(&self, successor: NodeId) {
        if !self.is_leader() {
            return;
        }
        let (own, last_log_id) = {
            let log = self.log.borrow();
            (log.vote().unwrap_or_else(no_vote), log.last())
        };
        // This replica may just have voted for the successor. Voting in the following term would
        // make it reject the successor's appends.
        if !own.committed || own.leader_id.node_id != self.shared.node {
            return;
        }
        let leader_id = LeaderId { term: own.leader_id.term + 1, node_id: successor.0 };
        let vote = Vote { leader_id, committed: false };
        let request =
            VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer_from: Some(own) };
        let _ = self.raft().vote(request).await;
    }
}

impl Groups {
    /// Transfers leadership to another voter, if it accepts. The shard is first notified that it no
    /// longer leads, and proposals fail from then on. If the target does not take over within a
    /// second, a normal election follows.
    pub async fn transfer(
        &self,
        raft_group: RaftGroupId,
        to: NodeId,
    ) -> Result<(), MembershipError> {
        let (group, _guard) = self.led_group(raft_group).await?;
        self.transfer_group(&group, to).await
    }

    pub(super) async fn transfer_group(
        &self,
        group: &Rc<Group>,
        to: NodeId,
    ) -> Result<(), MembershipError> {
        // The target needs the whole log.
        let _unbatched = self.0.storage.pacer.suspend();
        if to != self.0.setup.node {
            let committed = group.status().committed;
            self.probe_transfer_target(group, to).await?;
            // A target that is far behind cannot take over, so each attempt would cost an election.
            // Wait for it while still serving.
            let is_behind = || {
                !self.is_shutting_down()
                    && group.status().matched.get(&to).copied().flatten() < committed
            };
            if is_behind() {
                let deadline = Instant::now() + TRANSFER_TIMEOUT;
                let mut metrics = group.raft().metrics();
                while is_behind() {
                    group.ensure_leader()?;
                    if Instant::now() >= deadline {
                        let reason = "it is still catching up".into();
                        return Err(MembershipError::TransferRejected(to, reason));
                    }
                    if let Ok(Err(error)) = Runtime::timeout(POLL_INTERVAL, metrics.changed()).await
                    {
                        return Err(MembershipError::Failed(error.to_string()));
                    }
                }
                // It may have begun to stop in the meantime.
                self.probe_transfer_target(group, to).await?;
            }
        }
        group.transfer(to).await
    }

    /// Checks that a voter would accept leadership. Transferring to a stopping or unreachable node
    /// would leave the group leaderless until the next election.
    ///
    /// A voter that needs purged entries is ineligible. Its snapshot may include messages that this
    /// leader stores in the meantime, and it could not deliver them (G8).
    async fn probe_transfer_target(
        &self,
        group: &Rc<Group>,
        to: NodeId,
    ) -> Result<(), MembershipError> {
        let status = group.status();
        let node = status.members.get(&to).filter(|_| status.voters.contains(&to));
        let node = node.ok_or(MembershipError::NotAVoter(to))?;
        let declined = |reason: String| MembershipError::TransferRejected(to, reason);
        let purged = group.raft().metrics().borrow_watched().purged.map(|log_id| log_id.index);
        if status.matched.get(&to).copied().flatten() < purged {
            return Err(declined("it needs a snapshot first".into()));
        }
        // The target would not catch up in time. A node that is shutting down tries anyway.
        if !self.is_shutting_down() && self.0.setup.transport.is_backlogged(to, group.shared.group)
        {
            return Err(declined("its link has a backlog".into()));
        }
        let frame =
            RaftRequest::ProbeTransfer.encode().map_err(|error| declined(error.to_string()))?;
        let pending = self.0.setup.transport.call(to, node, group.shared.group, frame);
        let response = Runtime::timeout(TRANSFER_PROBE_TIMEOUT, pending)
            .await
            .map_err(|_| declined("request timed out".into()))?
            .map_err(|error| declined(error.to_string()))?;
        match RaftResponse::decode(&response) {
            Ok(RaftResponse::Accepted) => Ok(()),
            Ok(RaftResponse::CannotRedeliver) => Err(MembershipError::CannotRedeliver(to)),
            Ok(RaftResponse::Failed(reason)) => Err(declined(reason)),
            Ok(other) => Err(declined(format!("unexpected response: {other:?}"))),
            Err(error) => Err(declined(error.to_string())),
        }
    }

    /// Sets the drained nodes. They receive leadership only if no other voter can take it.
    pub fn set_drained(&self, nodes: BTreeSet<NodeId>) {
        self.0.eligibility.set_drained(nodes);
    }

    /// Whether this node is shutting down, and so gives up leadership and accepts none.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.eligibility.is_shutting_down()
    }

    /// For a graceful shutdown: concurrently transfers leadership of all groups, spreading it
    /// evenly over live, caught-up voters that accept it. Groups without such a voter keep their
    /// leader. This node rejects transfers from then on. Returns the number of groups transferred,
    /// within three seconds.
    pub async fn transfer_all_leadership(&self) -> usize {
        self.0.eligibility.begin_shutdown();
        let groups: Vec<_> = self.0.registry.all();
        let led = groups.into_iter().filter(|group| group.is_leader() && !group.is_sole_voter());
        self.transfer_leadership_of(&led.collect::<Vec<_>>()).await
    }

    /// Transfers leadership of the given groups. Returns how many were transferred.
    pub(crate) async fn transfer_leadership_of(&self, led: &[Rc<Group>]) -> usize {
        let load = RefCell::new(BTreeMap::new());
        let transferred = Cell::new(0);
        let all = join_all(led.iter().map(|group| {
            let (load, transferred) = (&load, &transferred);
            async move {
                self.transfer_to_any_voter(group, load).await;
                transferred.set(transferred.get() + usize::from(!group.is_leader()));
            }
        }));
        let _ = Runtime::timeout(TRANSFER_ALL_TIMEOUT, all).await;
        transferred.get()
    }

    /// Tries each eligible voter until one becomes leader.
    async fn transfer_to_any_voter(
        &self,
        group: &Rc<Group>,
        load: &RefCell<BTreeMap<NodeId, usize>>,
    ) {
        let (mut declined, begin) = (BTreeSet::new(), Instant::now());
        let mut timeout = SUCCESSOR_TIMEOUT;
        while group.is_leader() && group.is_running() {
            let cost = |id| load.borrow().get(&id).copied().unwrap_or(0);
            let successor = group.successor(|id| !declined.contains(&id), cost);
            // Wait for a transfer that is already in progress.
            let Some(successor) = successor.filter(|_| !group.leadership.is_transferring()) else {
                if !group.leadership.is_transferring() && begin.elapsed() > timeout {
                    return;
                }
                declined.clear();
                Runtime::sleep(POLL_INTERVAL).await;
                continue;
            };
            *load.borrow_mut().entry(successor).or_default() += 1;
            let mut result = self.transfer_group(group, successor).await;
            if let Err(MembershipError::CannotRedeliver(_)) = result {
                timeout = TRANSFER_ALL_TIMEOUT;
                // The election after this node has stopped would close the same sessions, but later.
                if begin.elapsed() > REDELIVERY_TIMEOUT {
                    result = group.transfer(successor).await;
                }
            }
            let Err(error) = result else {
                return;
            };
            tracing::debug!(group = %group.shared.group, %error, "leadership transfer failed");
            if let Some(count) = load.borrow_mut().get_mut(&successor) {
                *count = count.saturating_sub(1);
            }
            declined.insert(successor);
            Runtime::sleep(POLL_INTERVAL).await;
        }
    }
}
