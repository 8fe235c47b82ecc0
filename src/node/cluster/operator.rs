//! Cluster inspection and administration for the HTTP API.

use std::{rc::Rc, time::Duration};

use jindou_api::{
    ClusterChange, ClusterView, NodeStatus, NodeView, Recovery, ReplicaRole, ReplicaView, SlotView,
    next_leader,
};
use jindou_cluster::control::{
    Control,
    message::{ControlRequest, ControlResponse, GroupReport, NodeChange},
    metadata::{Metadata, Status},
};
use jindou_core::{
    effect::Place,
    id::{NodeId, ShardId, SlotId},
    shard::CLUSTER_SLOT,
};

use super::NodeHost;

/// Response timeout for an admin action; the action itself continues afterwards.
const CHANGE_MAX: Duration = Duration::from_secs(50);
/// Timeout and poll interval while waiting for a new cluster's metadata.
const FOUNDING_MAX: Duration = Duration::from_secs(3);
const FOUNDING_PAUSE: Duration = Duration::from_millis(20);
/// Retries and interval for finding the leaders of all Raft groups.
const LOOK_AGAIN_MAX: usize = 5;
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// The replica count that v2 reports by default.
const USUAL_REPLICA_COUNT: usize = 3;

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Serves the API's cluster requests on the shard that received them.
#[derive(Clone)]
pub(in crate::node) struct Operator {
    pub(super) control: Control,
    pub(super) host: Rc<NodeHost>,
}

impl Operator {
    /// Wraps a shard's control plane.
    pub(in crate::node) fn new(control: Control, host: Rc<NodeHost>) -> Self {
        Self { control, host }
    }

    /// Waits for the metadata: a new cluster serves messages shortly before its first leader has
    /// written it.
    async fn founded(&self) -> Result<Metadata, String> {
        let tries = FOUNDING_MAX.as_millis() / FOUNDING_PAUSE.as_millis();
        for _ in 0..tries {
            let metadata = self.control.metadata().read(Clone::clone);
            if metadata.cluster_id != 0 {
                return Ok(metadata);
            }
            self.control.pause(FOUNDING_PAUSE).await;
        }
        Err("this node belongs to no cluster yet".to_owned())
    }

    /// The current cluster state as observed from this node.
    pub(in crate::node) async fn view(&self) -> Result<ClusterView, String> {
        let metadata = self.founded().await?;
        let mut observed = self.control.look().await;
        // Retry, so that an election or lease renewal is not reported as a missing leader.
        for _ in 0..LOOK_AGAIN_MAX {
            if observed.led.len() > usize::from(self.control.settings().slot_count) {
                break;
            }
            self.control.pause(LOOK_PAUSE).await;
            observed = self.control.look().await;
        }
        let group_0 = observed.led.get(&CLUSTER_SLOT);
        let slot_view = |slot: u16| {
            let led = observed.led.get(&SlotId(slot)).cloned().unwrap_or_default();
            let is_empty = |voter: &NodeId| observed.is_non_voting(SlotId(slot), *voter);
            SlotView {
                slot: SlotId(slot),
                leader: led.leader.map(NodeId),
                term: led.term,
                voters: ids(&led.voters),
                learners: ids(&led.learners),
                empty: ids(&led.voters).into_iter().filter(is_empty).collect(),
                last: led.last,
                changing: led.changing,
                lagging: ids(&led.lagging),
                is_stalled: led.stalled,
            }
        };
        let slots: Vec<SlotView> = (0..self.control.settings().slot_count).map(slot_view).collect();
        let counted = |which: &dyn Fn(&SlotView) -> bool| {
            count(slots.iter().filter(|slot| which(slot)).count())
                * u32::from(self.host.slots.share())
        };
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
                        Status::Joining | Status::Joined if metadata.drained.contains(id) => {
                            NodeStatus::Drained
                        }
                        Status::Joining => NodeStatus::Joining,
                        Status::Joined => NodeStatus::Joined,
                        Status::Leaving => NodeStatus::Leaving,
                    },
                    created_at: member.created_at,
                    slot_count: counted(&|slot| slot.voters.contains(id)),
                    leader_count: counted(&|slot| slot.leader == Some(*id)),
                    uptime_s: seen.map(|seen| seen.uptime_s),
                    app_version: seen.map(|seen| seen.version.clone()),
                    votes: true,
                }
            })
            .collect();
        let replica_count =
            self.control.settings().replicas(metadata.nodes.len().max(USUAL_REPLICA_COUNT));
        Ok(ClusterView {
            node: self.control.settings().node,
            version: group_0.map_or(0, |group| group.applied),
            slot_count: self.host.slots.number_count,
            replica_count: u16::try_from(replica_count).unwrap_or(u16::MAX),
            leader: group_0.and_then(|group| group.leader).map(NodeId),
            term: group_0.map_or(0, |group| group.term),
            nodes,
            slots,
            metadata: slot_view(CLUSTER_SLOT.0),
            disk_low: self.host.health.disk_space.low_nodes(),
            missing: self.control.outlook().await,
        })
    }

    /// The state of each replica of a Raft group.
    pub(in crate::node) async fn replicas(&self, slot: SlotId) -> Result<Vec<ReplicaView>, String> {
        let observed = self.control.look().await;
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
                let group = seen.groups.iter().find(|group| group.slot == slot.0)?;
                Some(of(*node, group))
            })
            .collect())
    }

    /// Performs an admin action.
    pub(in crate::node) async fn change(&self, change: ClusterChange) -> Result<(), String> {
        let (node, change) = match change {
            ClusterChange::Migrate { slot, from, to } => return self.migrate(slot, from, to).await,
            ClusterChange::Elect { slot } => return self.elect(slot).await,
            ClusterChange::ConfirmDirectory => return self.control.confirm_directory(),
            ClusterChange::Remove { node } => (node, NodeChange::Leave),
            ClusterChange::Keep { node } => (node, NodeChange::Stay),
            ClusterChange::Drain { node } => (node, NodeChange::Drain),
            ClusterChange::Resume { node } => (node, NodeChange::Resume),
            ClusterChange::Replace { node, addr } => (node, NodeChange::Replace { addr }),
        };
        outcome(self.control.answer(ControlRequest::Node { node: node.0, change, hops: 0 }).await)
    }

    /// Turns this node into a single-node cluster. Runs on the first shard.
    pub(in crate::node) async fn recover(&self) -> Result<Recovery, String> {
        let (own, first) = (self.control.settings().node, Place::Shard(ShardId(0)));
        let slots = |slots: Vec<u16>| slots.into_iter().map(SlotId).collect();
        match self.control.ask(own, first, ControlRequest::Recover, CHANGE_MAX).await {
            ControlResponse::Recovered(told) => Ok(Recovery {
                kept: slots(told.kept),
                doubtful: slots(told.doubtful),
                lost: slots(told.lost),
            }),
            ControlResponse::Failed { reason, .. } => Err(reason),
            _ => Err("unexpected response from the first shard".to_owned()),
        }
    }

    async fn led(&self, slot: SlotId) -> Result<(NodeId, GroupReport), String> {
        let observed = self.control.look().await;
        let group = observed.led.get(&slot).ok_or("the slot has no leader")?;
        let leader = group.leader.ok_or("the slot has no leader")?;
        Ok((NodeId(leader), group.clone()))
    }

    async fn migrate(&self, slot: SlotId, from: NodeId, to: NodeId) -> Result<(), String> {
        let (leader, group) = self.led(slot).await?;
        let request = if group.voters.contains(&to.0) {
            ControlRequest::Transfer { slot: slot.0, to: to.0 }
        } else {
            let others = group.voters.iter().copied().filter(|voter| *voter != from.0);
            ControlRequest::SetVoters { slot: slot.0, voters: others.chain([to.0]).collect() }
        };
        outcome(self.control.ask(leader, Place::Slot(slot), request, CHANGE_MAX).await)
    }

    /// Transfers leadership to the next voter.
    async fn elect(&self, slot: SlotId) -> Result<(), String> {
        let (leader, group) = self.led(slot).await?;
        let mut voters = ids(&group.voters);
        self.control.metadata().read(|all| voters.retain(|id| !all.drained.contains(id)));
        let next = next_leader(&voters, leader);
        let to = next.ok_or("no other node can lead the slot")?;
        let request = ControlRequest::Transfer { slot: slot.0, to: to.0 };
        outcome(self.control.ask(leader, Place::Slot(slot), request, CHANGE_MAX).await)
    }
}

fn outcome(response: ControlResponse) -> Result<(), String> {
    match response {
        ControlResponse::Failed { reason, .. } => Err(reason),
        _ => Ok(()),
    }
}
