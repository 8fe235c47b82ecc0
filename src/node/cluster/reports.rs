//! Forwards report queries to the APIs of other nodes.

use std::time::Duration;

use futures::future::join_all;
use jindou_cluster::control::message::{ControlRequest, ControlResponse};
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, ShardId},
};

use super::{ClusterAdmin, error::AdminError};

/// Timeout when querying all nodes.
const BROADCAST_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout when querying one node, which may have to wait for a plugin.
const SINGLE_NODE_TIMEOUT: Duration = Duration::from_secs(5);

impl ClusterAdmin {
    /// Queries all other nodes, or `only` one.
    pub(in crate::node) async fn reports(
        &self,
        only: Option<NodeId>,
        query: String,
    ) -> Vec<(NodeId, Result<String, AdminError>)> {
        let own = self.control.settings().node;
        let nodes: Vec<NodeId> =
            self.control.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
        let is_selected = |node: &NodeId| *node != own && only.is_none_or(|only| only == *node);
        let timeout = if only.is_some() { SINGLE_NODE_TIMEOUT } else { BROADCAST_TIMEOUT };
        let query = nodes.into_iter().filter(is_selected).map(|node| {
            let request = ControlRequest::Report { asked: query.clone() };
            async move {
                let place = RemoteTarget::Shard(ShardId(0));
                (node, read(self.control.request_node(node, place, request, timeout).await))
            }
        });
        join_all(query).await
    }
}

fn read(response: ControlResponse) -> Result<String, AdminError> {
    match response {
        ControlResponse::Report { told: report } => Ok(report),
        ControlResponse::Failed { reason, .. } => Err(AdminError::Rejected(reason)),
        _ => Err(AdminError::UnexpectedResponse("node")),
    }
}
