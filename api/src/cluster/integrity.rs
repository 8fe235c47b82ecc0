//! Replica verification, and confirmation of a copied data directory.

use jindou_core::{model::id::NodeId, shard::METADATA_GROUP};
use schemars::JsonSchema;
use serde::Serialize;

use super::{ClusterChange, view::Verification};
use crate::{
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// `index` and `replicas` are present once the verification is done.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "SlotVerification")]
pub(super) struct VerificationJson {
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<Vec<HashJson>>,
    slots: Vec<u16>,
}

/// A replica's hash, or why there is none.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReplicaHash")]
struct HashJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    node: u64,
}

/// POST /cluster/slots/:id/verify.
pub(crate) async fn verify(api: &ApiState, req: &ApiRequest) -> ApiResult {
    const NOT_FOUND: ApiError = ApiError::Static("slot not found");
    let number: u16 = req.params.text("id").parse().map_err(|_| NOT_FOUND)?;
    let (raft_group, slots) = if number == METADATA_GROUP.0 {
        (METADATA_GROUP, vec![number])
    } else {
        let raft_group = api.node.layout().group_of_slot(number).ok_or(NOT_FOUND)?;
        (raft_group, api.node.layout().slots_in(raft_group).collect())
    };
    let verification = api.node.verify(raft_group).await.map_err(ApiError::Other)?;
    let Some(Verification { index, hashes }) = verification else {
        return Ok(json_response(&VerificationJson { slots, ..VerificationJson::default() }));
    };
    let replica = |(node, hash): (NodeId, Result<String, String>)| match hash {
        Ok(hash) => HashJson { error: None, hash: Some(hash), node: node.0 },
        Err(error) => HashJson { error: Some(error), hash: None, node: node.0 },
    };
    let replicas = Some(hashes.into_iter().map(replica).collect());
    Ok(json_response(&VerificationJson { done: true, index: Some(index), replicas, slots }))
}

/// POST /cluster/nodes/:id/confirm. The node has no links yet, so the request cannot be forwarded to it.
pub(crate) async fn confirm(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let own = api.settings.node.0;
    if req.params.text("id").parse() != Ok(own) {
        return Err(ApiError::Other(format!(
            "this is node {own}: send the request to the node with the copied data directory"
        )));
    }
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    api.node.change_cluster(ClusterChange::ConfirmDirectory).await.map_err(ApiError::Other)?;
    Ok(ok())
}
