//! Sends control requests to shards and nodes, collects their status, and writes to the metadata group.

use std::{
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId, ShardId},
    request::{ClusterWrite, Reply, Request, Target},
    util::timer_alignment::aligned_delay_ms,
};
use openraft::AsyncRuntime;

use crate::{
    GroupStatus, METADATA_GROUP, Runtime,
    control::{
        ClusterView, ControlError, ControlShared, Host, HostError, NodeReport, STATUS_TIMEOUT,
        Settings,
        handlers::Handler,
        message::{ControlRequest, ControlResponse, GroupReport, read_response, to_bytes},
        metadata::SharedMetadata,
    },
    multi_raft::Groups,
};

/// What every control-plane component needs: the shard, the node's settings and metadata, and
/// requests to other shards and nodes. It has no state of its own.
#[derive(Clone)]
pub(super) struct Client {
    host: Rc<dyn Host>,
    shared: Arc<ControlShared>,
    /// Receives the requests to this shard. Weak, because it sends requests itself.
    handler: Weak<Handler>,
}

impl Client {
    pub(super) fn new(
        host: Rc<dyn Host>,
        shared: Arc<ControlShared>,
        handler: Weak<Handler>,
    ) -> Self {
        Self { host, shared, handler }
    }

    /// The hosting shard.
    pub(super) fn host(&self) -> &dyn Host {
        &*self.host
    }

    pub(super) fn shared(&self) -> &ControlShared {
        &self.shared
    }

    /// The configuration.
    pub(super) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// The cluster metadata.
    pub(super) fn metadata(&self) -> &SharedMetadata {
        &self.shared.metadata
    }

    pub(super) fn groups(&self) -> &Groups {
        self.host.groups()
    }

    pub(super) fn random_u32(&self) -> Result<u32, ControlError> {
        let [a, b, c, d, ..] = self.host.random_bytes()?;
        Ok(u32::from_le_bytes([a, b, c, d]))
    }

    /// Sleeps for at most `period`, aligned to the wall clock. The polls of all nodes then reach a
    /// shard together, instead of each waking it.
    pub(super) async fn sleep_aligned(&self, period: Duration) {
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        let delay_ms = aligned_delay_ms(period_ms, self.host().now().unix_ms);
        Runtime::sleep(Duration::from_millis(delay_ms)).await;
    }

    /// Whether this shard leads the metadata group.
    pub(super) fn is_metadata_leader(&self) -> bool {
        self.groups().is_leading(METADATA_GROUP) && !self.groups().is_shutting_down()
    }

    /// Status reports for this shard's replicas.
    pub(super) fn reports(&self) -> Vec<GroupReport> {
        let (groups, now_ms) = (self.groups(), self.host().now().mono_ms);
        let report = |raft_group: RaftGroupId| {
            let size = self.host().group_size(raft_group.0);
            groups.status(raft_group).map(|status| report(raft_group, &status, size, now_ms))
        };
        groups.raft_groups().into_iter().filter_map(report).collect()
    }

    /// Sends a request to this shard.
    pub(super) async fn request_own_shard(&self, request: ControlRequest) -> ControlResponse {
        match self.handler.upgrade() {
            Some(handler) => handler.handle(request).await,
            None => ControlResponse::retryable(HostError::ApiUnavailable),
        }
    }

    /// Sends a request to a shard of any node, including this one.
    pub(super) async fn request_node(
        &self,
        to: NodeId,
        place: RemoteTarget,
        request: ControlRequest,
        timeout: Duration,
    ) -> ControlResponse {
        if to == self.settings().node {
            let shard = match place {
                RemoteTarget::Shard(shard) => shard,
                RemoteTarget::RaftGroup(raft_group) => self.shard_of(raft_group),
            };
            if shard == self.host().shard() {
                return self.request_own_shard(request).await;
            }
            return self.host().request_shard(shard, request).await;
        }
        let pending = self.host().request_member(to, place, to_bytes(&request));
        match Runtime::timeout(timeout, pending).await {
            Ok(Ok(response)) => read_response(&response),
            Ok(Err(reason)) => ControlResponse::retryable(reason),
            Err(_) => ControlResponse::retryable(format!("request to node {} timed out", to.0)),
        }
    }

    /// Sends a request to every local shard.
    pub(super) async fn request_all_shards(&self, request: ControlRequest) -> Vec<ControlResponse> {
        let own = self.settings().node;
        let shards =
            (0..self.settings().shard_count).map(|shard| RemoteTarget::Shard(ShardId(shard)));
        join_all(shards.map(|shard| self.request_node(own, shard, request.clone(), STATUS_TIMEOUT)))
            .await
    }

    /// Sends a request to an address, before links exist. Also returns the responder's ID.
    pub(super) async fn request_address(
        &self,
        addr: String,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<(NodeId, ControlResponse), ControlError> {
        let pending = self.host().request_address(addr, to_bytes(request));
        let result = Runtime::timeout(timeout, pending).await;
        let (node, response) = result.map_err(|_| ControlError::TimedOut)??;
        Ok((node, read_response(&response)))
    }

    /// Sends a request without links, and returns the responses of the intended nodes.
    pub(super) async fn request_addresses(
        &self,
        nodes: &[u64],
        request: &ControlRequest,
    ) -> Vec<(u64, ControlResponse)> {
        let requests = nodes.iter().map(|node| async move {
            Some((*node, self.request_unlinked(NodeId(*node), request).await?.ok()?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Sends a request to a member's address. `None`: it has none, or another node responded.
    pub(super) async fn request_unlinked(
        &self,
        node: NodeId,
        request: &ControlRequest,
    ) -> Option<Result<ControlResponse, ControlError>> {
        let addr = self.metadata().read(|all| {
            all.announced.get(&node).or(all.nodes.get(&node).map(|member| &member.addr)).cloned()
        })?;
        let response = self.request_address(addr, request, STATUS_TIMEOUT).await;
        response.map(|(from, response)| (from == node).then_some(response)).transpose()
    }

    pub(super) fn shard_of(&self, raft_group: RaftGroupId) -> ShardId {
        if raft_group == METADATA_GROUP {
            return ShardId(0);
        }
        ShardId::of(raft_group, self.settings().shard_count)
    }

    /// Sends a request to the core.
    pub(super) async fn request(&self, to: Target, request: Request) -> Reply {
        self.host().request(to, request).await
    }

    /// Writes keys to the metadata group.
    ///
    /// # Errors
    /// The metadata group has no quorum.
    pub(super) async fn write(
        &self,
        entries: Vec<(String, Vec<u8>)>,
        if_absent: bool,
    ) -> Result<(), ControlError> {
        let write = |(key, value)| ClusterWrite { key, value, if_absent };
        let entries = entries.into_iter().map(write).collect();
        let request = Request::WriteClusterKeys { entries };
        match self.request(Target::RaftGroup(METADATA_GROUP), request).await {
            Reply::Done => Ok(()),
            Reply::Failed(failure) => Err(failure.into()),
            _ => Err(ControlError::UnexpectedReply),
        }
    }

    /// Collects group status from every node that responds.
    pub(super) async fn observe_cluster(&self) -> ClusterView {
        let nodes: Vec<NodeId> =
            self.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
        let requests = nodes.into_iter().map(|node| self.observe_node(node));
        let mut observed = ClusterView::default();
        for (node, report) in join_all(requests).await.into_iter().flatten() {
            observed.add(node, report);
        }
        observed
    }

    pub(super) async fn observe_node(&self, node: NodeId) -> Option<(NodeId, NodeReport)> {
        let request = |shard| {
            self.request_node(
                node,
                RemoteTarget::Shard(ShardId(shard)),
                ControlRequest::Groups,
                STATUS_TIMEOUT,
            )
        };
        let response = request(0).await;
        let ControlResponse::Groups {
            mut groups,
            served,
            zone,
            vitals: Some(vitals),
            shard_count,
            uptime_s,
            version,
            format,
            unix_ms,
        } = response
        else {
            return None;
        };
        let clock_ahead_ms =
            (unix_ms != 0).then(|| unix_ms.saturating_sub(self.host().now().unix_ms));
        for response in join_all((1..shard_count).map(request)).await {
            let ControlResponse::Groups { groups: more, .. } = response else { return None };
            groups.extend(more);
        }
        Some((
            node,
            NodeReport {
                groups,
                served,
                zone,
                vitals,
                shard_count,
                uptime_s,
                version,
                format,
                clock_ahead_ms,
            },
        ))
    }

    /// The total of entries applied by this node's groups: a rough measure of its data.
    pub(super) async fn entry_count(&self) -> u64 {
        let own = self.observe_node(self.settings().node).await;
        own.map_or(0, |(_, report)| report.groups.iter().map(|group| group.applied).sum())
    }
}

/// Converts a group's status to the form sent to other nodes.
fn report(
    raft_group: RaftGroupId,
    status: &GroupStatus,
    size: Option<u64>,
    now_ms: u64,
) -> GroupReport {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    GroupReport {
        slot: raft_group.0,
        leader: status.leader.map(|leader| leader.0),
        leads: status.leading && now_ms < status.lease_ms,
        term: status.term,
        voters: ids(&status.voters),
        voter_sets: status.voter_sets.iter().map(|set| ids(set)).collect(),
        learners: ids(&status.learners),
        last: status.last_log.unwrap_or(0),
        applied: status.applied.unwrap_or(0),
        committed: status.committed.unwrap_or(0),
        changing: status.changing,
        non_voting: !status.may_vote,
        retiring: status.retiring,
        stalled: status.stalled,
        lagging: ids(&status.lagging),
        size,
    }
}
