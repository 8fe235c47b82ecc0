//! Forced recovery from permanent quorum loss (docs/operate/cluster-recovery.md#recover-from-quorum-loss).

use std::collections::BTreeMap;

use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Recovery, RecoveryOptions};
use crate::{
    json::body,
    manager::dry_run::dry_run_steps,
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /cluster/recover.
    RecoverBody { node: u64, plan: String, accept_data_loss: bool, }
}

/// Lists slot numbers; the metadata group is 65535.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterRecovery")]
pub(super) struct RecoveryJson {
    status: u8,
    plan: String,
    survivors: Vec<u64>,
    lost_nodes: Vec<u64>,
    sources: Vec<SourceJson>,
    kept: Vec<u16>,
    doubtful: Vec<u16>,
    lost: Vec<u16>,
}

/// The slots without a quorum that continue on one node.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterRecoverySource")]
struct SourceJson {
    node: u64,
    slots: Vec<u16>,
}

/// GET /cluster/recover.
pub(crate) async fn plan(api: &ApiState) -> ApiResult {
    let options = RecoveryOptions { dry_run: true, ..RecoveryOptions::default() };
    Ok(json_response(&run(api, options).await?))
}

/// POST /cluster/recover. The body names the node, which guards against addressing the wrong one.
pub(crate) async fn recover(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let RecoverBody { node, plan, accept_data_loss } = req.parse_body()?;
    let own = api.settings.node.0;
    if node != own {
        return Err(ApiError::Other(format!(
            "this is node {own}: send the request to the node to recover from"
        )));
    }
    let plan = Some(plan).filter(|plan| !plan.is_empty());
    let options = RecoveryOptions { dry_run: req.dry_run.is_some(), plan, accept_data_loss };
    let recovery = run(api, options).await?;
    dry_run_steps(req, &steps(&recovery)).unwrap_or_else(|| Ok(json_response(&recovery)))
}

async fn run(api: &ApiState, options: RecoveryOptions) -> Result<RecoveryJson, ApiError> {
    let Recovery { id, survivors, lost_nodes, sources, retained, incomplete, lost } =
        api.node.recover(options).await.map_err(ApiError::Other)?;
    let numbers = |raft_group| match raft_group {
        METADATA_GROUP => vec![METADATA_GROUP.0],
        raft_group => api.node.layout().slots_in(raft_group).collect(),
    };
    let slots = |raft_groups: Vec<RaftGroupId>| {
        let mut ids: Vec<u16> = raft_groups.into_iter().flat_map(numbers).collect();
        ids.sort_unstable();
        ids
    };
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
    let mut by_node: BTreeMap<u64, Vec<RaftGroupId>> = BTreeMap::new();
    for (raft_group, node) in sources {
        by_node.entry(node.0).or_default().push(raft_group);
    }
    let source = |(node, raft_groups)| SourceJson { node, slots: slots(raft_groups) };
    Ok(RecoveryJson {
        status: 200,
        plan: id,
        survivors: ids(survivors),
        lost_nodes: ids(lost_nodes),
        sources: by_node.into_iter().map(source).collect(),
        kept: slots(retained),
        doubtful: slots(incomplete),
        lost: slots(lost),
    })
}

/// The steps of a dry run; none if every group has a quorum.
fn steps(recovery: &RecoveryJson) -> Vec<Value> {
    if recovery.sources.is_empty() {
        return Vec::new();
    }
    let step = |what: &str, node: &u64| json!({"what": what, "node": node.to_string()});
    let what = if recovery.survivors.len() == 1 { "goes_on_alone" } else { "node_stays" };
    let survivors = recovery.survivors.iter().map(|node| step(what, node));
    survivors.chain(recovery.lost_nodes.iter().map(|node| step("node_leaves", node))).collect()
}
