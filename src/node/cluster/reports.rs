//! Forwards report queries to the APIs of other nodes.

use std::time::Duration;

use futures::future::join_all;
use jindou_cluster::control::message::{ControlRequest, ControlResponse};
use jindou_core::{
    effect::Place,
    id::{NodeId, ShardId},
};

use super::Operator;

/// Timeout when querying all nodes.
const REPORT_MAX: Duration = Duration::from_millis(1_000);
/// Timeout when querying one node, which may have to wait for a plugin.
const ALONE_MAX: Duration = Duration::from_secs(5);

impl Operator {
    /// Queries all other nodes, or `only` one.
    pub(in crate::node) async fn reports(
        &self,
        only: Option<NodeId>,
        asked: String,
    ) -> Vec<(NodeId, Result<String, String>)> {
        let own = self.control.settings().node;
        let nodes: Vec<NodeId> =
            self.control.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
        let wanted = |node: &NodeId| *node != own && only.is_none_or(|only| only == *node);
        let time_max = if only.is_some() { ALONE_MAX } else { REPORT_MAX };
        let asked = nodes.into_iter().filter(wanted).map(|node| {
            let request = ControlRequest::Report { asked: asked.clone() };
            async move {
                let place = Place::Shard(ShardId(0));
                (node, read(self.control.ask(node, place, request, time_max).await))
            }
        });
        join_all(asked).await
    }
}

fn read(response: ControlResponse) -> Result<String, String> {
    match response {
        ControlResponse::Report { told } => Ok(told),
        ControlResponse::Failed { reason, .. } if reason.contains("unknown variant") => {
            Err("the node runs an older release that does not support this report".to_owned())
        }
        ControlResponse::Failed { reason, .. } => Err(reason),
        _ => Err("unexpected response from node".to_owned()),
    }
}
