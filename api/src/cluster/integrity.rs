//! Replica verification, and confirmation of a copied data directory.

use jindou_core::{id::NodeId, shard::CLUSTER_SLOT};
use serde_json::{Value, json};

use super::ClusterChange;
use crate::{
    api::{Api, Call},
    response::{ApiResult, Refusal, ok, value},
};

/// The state of a Raft group's replicas at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    pub index: u64,
    /// The hash of each replica, or why there is none.
    pub hashes: Vec<(NodeId, Result<String, String>)>,
}

/// POST /cluster/slots/:id/verify.
pub(crate) async fn verify(api: &Api, call: &Call) -> ApiResult {
    const NOT_FOUND: Refusal = Refusal::Rule("slot not found");
    let number: u16 = call.params.text("id").parse().map_err(|_| NOT_FOUND)?;
    let (slot, slots) = if number == CLUSTER_SLOT.0 {
        (CLUSTER_SLOT, vec![number])
    } else {
        let slot = api.node.slots().numbered(number).ok_or(NOT_FOUND)?;
        (slot, api.node.slots().numbers(slot).collect())
    };
    let verification = api.node.verify(slot).await.map_err(Refusal::Told)?;
    let Some(Verification { index, hashes }) = verification else {
        return Ok(value(&json!({"slots": slots, "done": false})));
    };
    let replica = |(node, hash): (NodeId, Result<String, String>)| match hash {
        Ok(hash) => json!({"node": node.0, "hash": hash}),
        Err(error) => json!({"node": node.0, "error": error}),
    };
    let replicas: Vec<Value> = hashes.into_iter().map(replica).collect();
    Ok(value(&json!({"slots": slots, "done": true, "index": index, "replicas": replicas})))
}

/// POST /cluster/nodes/:id/confirm. The node has no links yet, so the request cannot be forwarded to it.
pub(crate) async fn confirm(api: &Api, call: &Call) -> ApiResult {
    let own = api.settings.node.0;
    if call.params.text("id").parse() != Ok(own) {
        return Err(Refusal::Told(format!(
            "this is node {own}: send the request to the node with the copied data directory"
        )));
    }
    api.node.change_cluster(ClusterChange::ConfirmDirectory).await.map_err(Refusal::Told)?;
    Ok(ok())
}
