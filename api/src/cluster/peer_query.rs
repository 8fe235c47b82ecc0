//! Scatter-gather queries for cluster-wide responses. A node that is offline or on an older release
//! is listed in `errors`, and the other results are still returned.

use futures::future::{join, join_all};
use jindou_core::{
    model::id::{NodeId, ShardId},
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    metrics::samples::query::SampleQuery,
    node::plugin::{InstallStep, PluginRequest},
    protocol::response::ApiError,
    state::ApiState,
};

/// A query to a peer. Variants may be added: an older release returns an error for them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerQuery {
    /// Chart samples.
    Samples(SampleQuery),
    /// The status report.
    Status,
    /// /varz, with up to `conn_limit` connections.
    Varz { conn_limit: usize },
    /// A plugin host request.
    Plugins(PluginRequest),
    /// A plugin install step. The reply distinguishes a rejection from a missing response.
    Install(InstallStep),
    /// The effective settings.
    Config,
}

/// A node whose result is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct NodeError {
    node_id: String,
    msg: String,
}

impl NodeError {
    pub(crate) fn new(node: NodeId, msg: String) -> Self {
        Self { node_id: node.0.to_string(), msg }
    }
}

impl ApiState {
    /// Queries one peer and returns its JSON response.
    pub(crate) async fn query_peer(
        &self,
        node: NodeId,
        query: &PeerQuery,
    ) -> Result<String, ApiError> {
        // Serializing a query cannot fail.
        let request = serde_json::to_string(query).unwrap_or_default();
        let response = self.node.query_peers(Some(node), request).await.pop();
        let (_, result) = response.ok_or(ApiError::Static("node not found"))?;
        result.map_err(ApiError::Other)
    }

    /// Addresses a shard of any node.
    pub(crate) fn shard_of(&self, node: NodeId, shard: ShardId) -> Target {
        if node == self.settings.node { Target::Shard(shard) } else { Target::Node(node, shard) }
    }

    /// Sends a request to every shard of a node, which may have more or fewer than this one.
    /// `None` if there is no such node.
    pub(crate) async fn request_shards(
        &self,
        node: NodeId,
        request: impl Fn() -> Request,
    ) -> Result<Option<Vec<Reply>>, ApiError> {
        /// Part of the status report.
        #[derive(Deserialize)]
        struct Shards {
            shards: u16,
        }

        let own = async { Ok(Shards { shards: self.node.shards() }) };
        let (mut reports, mut errors) = self.query_nodes(PeerQuery::Status, own, Some(node)).await;
        let count = match (reports.pop(), errors.pop()) {
            (Some((_, report)), _) => report.shards,
            (None, Some(error)) => return Err(ApiError::Other(error.msg)),
            (None, None) => return Ok(None),
        };
        let send = |shard| self.node.request(self.shard_of(node, ShardId(shard)), request());
        Ok(Some(join_all((0..count).map(send)).await))
    }

    /// Queries all nodes, or `only`, and sorts the results by node. `own` computes the local
    /// result.
    pub(crate) async fn query_nodes<T: DeserializeOwned>(
        &self,
        query: PeerQuery,
        own: impl Future<Output = Result<T, String>>,
        only: Option<NodeId>,
    ) -> (Vec<(NodeId, T)>, Vec<NodeError>) {
        let local_id = self.settings.node;
        // Serializing a query cannot fail.
        let request = serde_json::to_string(&query).unwrap_or_default();
        let own = async {
            if only.is_none_or(|only| only == local_id) {
                Some((local_id, own.await))
            } else {
                None
            }
        };
        let (own, others) = join(own, self.node.query_peers(only, request)).await;
        let read = |(node, response): (NodeId, Result<String, String>)| {
            let response = response.and_then(|text| {
                serde_json::from_str(&text).map_err(|error| format!("invalid response: {error}"))
            });
            (node, response)
        };
        let (mut responses, mut errors) = (Vec::new(), Vec::new());
        for (node, response) in own.into_iter().chain(others.into_iter().map(read)) {
            match response {
                Ok(response) => responses.push((node, response)),
                Err(msg) => errors.push(NodeError::new(node, msg)),
            }
        }
        responses.sort_by_key(|(node, _)| *node);
        (responses, errors)
    }
}
