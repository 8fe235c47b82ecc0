//! Sends control requests to shards and nodes, and writes to the metadata group.

use std::time::Duration;

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId, ShardId},
    request::{ClusterWrite, Reply, Request, Target},
};
use openraft::AsyncRuntime;

use crate::{
    METADATA_GROUP, Runtime,
    control::{
        Control, ControlError, STATUS_TIMEOUT,
        message::{ControlRequest, ControlResponse, read_response, to_bytes},
    },
};

impl Control {
    /// Sends a request to a shard of any node, including this one.
    pub async fn request_node(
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
                return self.handle(request).await;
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

    pub(super) fn shard_of(&self, raft_group: RaftGroupId) -> ShardId {
        if raft_group == METADATA_GROUP {
            return ShardId(0);
        }
        ShardId::of(raft_group, self.settings().shard_count)
    }

    /// Sends a request to the core.
    pub async fn request(&self, to: Target, request: Request) -> Reply {
        self.host().request(to, request).await
    }

    /// Writes keys to the metadata group.
    ///
    /// # Errors
    /// The metadata group has no quorum.
    pub async fn write(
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
}
