//! Cluster inspection and administration for the HTTP API.

use std::{rc::Rc, time::Duration};

use jindou_api::{
    ClusterChange, ClusterView, NodeStatus, NodeView, RaftGroupView, Recovery, RecoveryOptions,
    ReplicaRole, ReplicaView, next_leader,
};
use jindou_cluster::control::{
    Control,
    message::{ControlRequest, ControlResponse, GroupReport, NodeChange, RecoveryRequest},
    metadata::{MemberStatus, Metadata},
};
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId},
    shard::METADATA_GROUP,
};

use super::{NodeHost, error::AdminError};

/// Response timeout for an admin action; the action itself continues afterwards.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(50);
/// Timeout and poll interval while waiting for a new cluster's metadata.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(3);
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Retries and interval for finding the leaders of all Raft groups.
const LEADER_POLLS_MAX: usize = 5;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The replica count that v2 reports by default.
const DEFAULT_REPLICA_COUNT: usize = 3;

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Serves the API's cluster requests on the shard that received them.
#[derive(Clone)]
pub(in crate::node) struct ClusterAdmin {
    pub(super) control: Control,
    pub(super) host: Rc<NodeHost>,
}

impl ClusterAdmin {
    /// Wraps a shard's control plane.
    pub(in crate::node) fn new(control: Control, host: Rc<NodeHost>) -> Self {
        Self { control, host }
    }

    /// Waits for the metadata: a new cluster serves messages shortly before its first leader has
    /// written it.
    async fn wait_for_metadata(&self) -> Result<Metadata, AdminError> {
        let attempts = BOOTSTRAP_TIMEOUT.as_millis() / BOOTSTRAP_POLL_INTERVAL.as_millis();
        for _ in 0..attempts {
            let metadata = self.control.metadata().read(Clone::clone);
            if metadata.cluster_id != 0 {
                return Ok(metadata);
            }
            self.control.sleep(BOOTSTRAP_POLL_INTERVAL).await;
        }
        Err(AdminError::NoCluster)
    }

    /// The current cluster state as observed from this node.
    pub(in crate::node) async fn view(&self) -> Result<ClusterView, AdminError> {
        let metadata = self.wait_for_metadata().await?;
        let mut observed = self.control.observe_cluster().await;
        // Retry, so that an election or lease renewal is not reported as a missing leader.
        for _ in 0..LEADER_POLLS_MAX {
            if observed.leader_reports.len() > usize::from(self.control.settings().group_count) {
                break;
            }
            self.control.sleep(LEADER_POLL_INTERVAL).await;
            observed = self.control.observe_cluster().await;
        }
        self.control.check_membership(&observed)?;
        let metadata_group = observed.leader_reports.get(&METADATA_GROUP);
        let raft_group_view = |raft_group: u16| {
            let id = RaftGroupId(raft_group);
            // Without a leader, the surviving replicas still know the members.
            let known = observed.report(id).cloned().unwrap_or_default();
            let led = observed.leader_reports.get(&id);
            let is_empty = |voter: &NodeId| observed.is_non_voting(id, *voter);
            RaftGroupView {
                id,
                leader: led.and_then(|led| led.leader).map(NodeId),
                term: known.term,
                voters: ids(&known.voters),
                learners: ids(&known.learners),
                empty: ids(&known.voters).into_iter().filter(is_empty).collect(),
                last: known.last,
                changing: led.is_some_and(|led| led.changing),
                lagging: led.map(|led| ids(&led.lagging)).unwrap_or_default(),
                is_stalled: led.is_some_and(|led| led.stalled),
            }
        };
        let raft_groups: Vec<RaftGroupView> =
            (0..self.control.settings().group_count).map(raft_group_view).collect();
        let counted = |which: &dyn Fn(&RaftGroupView) -> bool| {
            count(raft_groups.iter().filter(|raft_group| which(raft_group)).count())
                * u32::from(self.host.layout.slots_per_group())
        };
        // The metadata leader places the replicas, so its setting applies.
        let mut settings = self.control.settings().clone();
        let leader = metadata_group.and_then(|group| observed.nodes.get(&NodeId(group.leader?)));
        if let Some(leader) = leader {
            settings.replica_count = leader.vitals.replica_count;
        }
        let nodes = metadata
            .nodes
            .iter()
            .map(|(id, member)| {
                let seen = observed.nodes.get(id);
                NodeView {
                    id: *id,
                    addr: member.addr.clone(),
                    api_url: member.api_url.clone(),
                    online: seen.is_some(),
                    status: match member.status {
                        MemberStatus::Joining | MemberStatus::Joined
                            if metadata.drained.contains(id) =>
                        {
                            NodeStatus::Drained
                        }
                        MemberStatus::Joining => NodeStatus::Joining,
                        MemberStatus::Joined => NodeStatus::Joined,
                        MemberStatus::Leaving => NodeStatus::Leaving,
                    },
                    created_at: member.created_at,
                    slot_count: counted(&|raft_group| raft_group.voters.contains(id)),
                    leader_count: counted(&|raft_group| raft_group.leader == Some(*id)),
                    uptime_s: seen.map(|seen| seen.uptime_s),
                    app_version: seen.map(|seen| seen.version.clone()),
                    can_vote: true,
                    replicas_after_removal: settings.target_replicas_without(&metadata, *id),
                }
            })
            .collect();
        let replica_count = settings
            .wanted_replicas(&metadata)
            .min(metadata.nodes.len().max(DEFAULT_REPLICA_COUNT));
        Ok(ClusterView {
            node: self.control.settings().node,
            version: metadata_group.map_or(0, |group| group.applied),
            slot_count: self.host.layout.slot_count,
            replica_count: u16::try_from(replica_count).unwrap_or(u16::MAX),
            leader: metadata_group.and_then(|group| group.leader).map(NodeId),
            term: metadata_group.map_or(0, |group| group.term),
            nodes,
            raft_groups,
            metadata: raft_group_view(METADATA_GROUP.0),
            resilience: self.assess(&observed),
            disk_low: self.host.health.disk_space.low_nodes(),
            missing: self.control.quorum_loss(&observed),
        })
    }

    /// The state of each replica of a Raft group.
    pub(in crate::node) async fn replicas(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<Vec<ReplicaView>, AdminError> {
        let observed = self.control.observe_cluster().await;
        let of = |node: NodeId, group: &GroupReport| ReplicaView {
            node,
            leader: group.leader.map(NodeId),
            term: group.term,
            last: group.last,
            applied: group.applied,
            committed: group.committed,
            role: match group {
                group if group.leads => ReplicaRole::Leader,
                group if !group.voters.contains(&node.0) => ReplicaRole::Learner,
                group if group.leader.is_none() => ReplicaRole::Candidate,
                _ => ReplicaRole::Follower,
            },
            running: true,
        };
        Ok(observed
            .nodes
            .iter()
            .filter_map(|(node, seen)| {
                let group = seen.groups.iter().find(|group| group.slot == raft_group.0)?;
                Some(of(*node, group))
            })
            .collect())
    }

    /// Performs an admin action.
    pub(in crate::node) async fn change(&self, change: ClusterChange) -> Result<(), AdminError> {
        let (node, change) = match change {
            ClusterChange::Migrate { raft_group, from, to } => {
                return self.migrate(raft_group, from, to).await;
            }
            ClusterChange::Elect { raft_group } => return self.elect(raft_group).await,
            ClusterChange::ConfirmDirectory => return Ok(self.control.confirm_directory()?),
            ClusterChange::Add { node, addr } => {
                return Ok(self.control.invite(node, addr).await?);
            }
            ClusterChange::Remove { node } => {
                if self.diverged_members().contains(&node) {
                    self.control.discard_fork().await?;
                }
                (node, NodeChange::Leave)
            }
            ClusterChange::Keep { node } => (node, NodeChange::Stay),
            ClusterChange::Drain { node } => (node, NodeChange::Drain),
            ClusterChange::Resume { node } => (node, NodeChange::Resume),
            ClusterChange::Replace { node, addr } => (node, NodeChange::Replace { addr }),
        };
        outcome(self.control.handle(ControlRequest::Node { node: node.0, change, hops: 0 }).await)
    }

    /// Plans or executes a forced recovery.
    pub(in crate::node) async fn recover(
        &self,
        options: RecoveryOptions,
    ) -> Result<Recovery, String> {
        let RecoveryOptions { dry_run, plan, accept_data_loss } = options;
        let plan =
            self.control.recover(RecoveryRequest { dry_run, plan, accept_data_loss }).await?;
        let raft_groups =
            |raft_groups: Vec<u16>| raft_groups.into_iter().map(RaftGroupId).collect();
        let source = |(raft_group, node)| (RaftGroupId(raft_group), NodeId(node));
        Ok(Recovery {
            id: plan.id,
            survivors: ids(&plan.survivors),
            lost_nodes: ids(&plan.lost_nodes),
            sources: plan.sources.into_iter().map(source).collect(),
            retained: raft_groups(plan.kept),
            incomplete: raft_groups(plan.doubtful),
            lost: raft_groups(plan.lost),
        })
    }

    async fn find_leader(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<(NodeId, GroupReport), AdminError> {
        let observed = self.control.observe_cluster().await;
        let group = observed.leader_reports.get(&raft_group).ok_or(AdminError::NoLeader)?;
        let leader = group.leader.ok_or(AdminError::NoLeader)?;
        Ok((NodeId(leader), group.clone()))
    }

    async fn migrate(
        &self,
        raft_group: RaftGroupId,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), AdminError> {
        let (leader, group) = self.find_leader(raft_group).await?;
        let request = if group.voters.contains(&to.0) {
            ControlRequest::Transfer { slot: raft_group.0, to: to.0 }
        } else {
            let others = group.voters.iter().copied().filter(|voter| *voter != from.0);
            ControlRequest::SetVoters { slot: raft_group.0, voters: others.chain([to.0]).collect() }
        };
        outcome(
            self.control
                .request_node(leader, RemoteTarget::RaftGroup(raft_group), request, CHANGE_TIMEOUT)
                .await,
        )
    }

    /// Transfers leadership to the next voter.
    async fn elect(&self, raft_group: RaftGroupId) -> Result<(), AdminError> {
        let (leader, group) = self.find_leader(raft_group).await?;
        let mut voters = ids(&group.voters);
        self.control.metadata().read(|all| voters.retain(|id| !all.drained.contains(id)));
        let next = next_leader(&voters, leader);
        let to = next.ok_or(AdminError::NoSuccessor)?;
        let request = ControlRequest::Transfer { slot: raft_group.0, to: to.0 };
        outcome(
            self.control
                .request_node(leader, RemoteTarget::RaftGroup(raft_group), request, CHANGE_TIMEOUT)
                .await,
        )
    }
}

fn outcome(response: ControlResponse) -> Result<(), AdminError> {
    match response {
        ControlResponse::Failed { reason, .. } => Err(AdminError::Rejected(reason)),
        _ => Ok(()),
    }
}
