//! The slots: /cluster/slots, /cluster/allslot, and one slot's replicas.

use schemars::JsonSchema;
use serde::Serialize;

use super::{ClusterView, RaftGroupView, ReplicaView, find_slot, raw_node_id, raw_node_ids, view};
use crate::{
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Slot")]
pub(super) struct SlotJson {
    id: u16,
    leader_id: u64,
    term: u64,
    replicas: Vec<u64>,
    channel_count: u64,
    log_index: u64,
    status: u8,
    status_format: &'static str,
    /// Extension; absent for a healthy slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    out_of_sync: Vec<u64>,
}

impl SlotJson {
    fn new(view: &ClusterView, (id, raft_group): (u16, &RaftGroupView)) -> Self {
        let (status, status_format) = status(raft_group);
        let out_of_sync =
            raft_group.voters.iter().filter(|voter| !view.is_in_sync(raft_group, **voter));
        Self {
            id,
            leader_id: raw_node_id(raft_group.leader),
            term: raft_group.term,
            replicas: raw_node_ids(&raft_group.voters),
            // v2 never counts them.
            channel_count: 0,
            log_index: raft_group.last,
            status,
            status_format,
            health: if raft_group.leader.is_none() || raft_group.is_stalled {
                Some("unavailable")
            } else {
                view.is_degraded(raft_group).then_some("degraded")
            },
            out_of_sync: out_of_sync.map(|voter| voter.0).collect(),
        }
    }
}

/// v2's status code and label for a slot. v2 has no status for a learner that is catching up.
pub(super) fn status(raft_group: &RaftGroupView) -> (u8, &'static str) {
    if raft_group.leader.is_none() {
        (1, "候选中")
    } else if raft_group.changing && raft_group.learners.is_empty() {
        (2, "领导者转移中")
    } else {
        (0, "正常")
    }
}

/// GET /cluster/slots: the slots listed in `ids=1,2`, in that order. Empty without `ids`.
pub(crate) async fn slots(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ids = req.query.text("ids");
    if ids.is_empty() {
        return Ok(json_response::<[SlotJson]>(&[]));
    }
    let view = view(api).await?;
    let max = usize::from(view.slot_count);
    let mut found = Vec::new();
    for id in ids.split(',') {
        if found.len() == max {
            return Err(ApiError::TooMany { what: "ids", max });
        }
        found.push(SlotJson::new(&view, find_slot(&view, id)?));
    }
    Ok(json_response(&found))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SlotList")]
pub(super) struct AllSlotsJson {
    total: usize,
    data: Vec<SlotJson>,
}

/// GET /cluster/allslot.
pub(crate) async fn all_slots(api: &ApiState) -> ApiResult {
    let view = view(api).await?;
    let data: Vec<_> = view.by_slot().map(|raft_group| SlotJson::new(&view, raft_group)).collect();
    Ok(json_response(&AllSlotsJson { total: data.len(), data }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SlotReplication")]
pub(super) struct ConfigJson {
    id: u16,
    leader_id: u64,
    term: u64,
    replicas: Vec<u64>,
    log_max_index: u64,
    leader_log_max_index: u64,
    applied_index: u64,
}

/// Loads the slot in the path, the cluster view, and the slot's replicas sorted by node.
async fn slot_and_replicas(
    api: &ApiState,
    req: &ApiRequest,
) -> Result<((u16, RaftGroupView), ClusterView, Vec<ReplicaView>), ApiError> {
    let view = view(api).await?;
    let (id, raft_group) = find_slot(&view, req.params.text("id"))?;
    let raft_group = raft_group.clone();
    let mut replicas = api.node.replicas(raft_group.id).await.map_err(ApiError::Other)?;
    replicas.sort_by_key(|replica| replica.node);
    Ok(((id, raft_group), view, replicas))
}

/// GET /cluster/slots/:id/config. Local indexes are 0 on a node without a replica.
pub(crate) async fn config(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ((id, raft_group), view, replicas) = slot_and_replicas(api, req).await?;
    let of = |node| replicas.iter().find(|replica| Some(replica.node) == node);
    let own = of(Some(view.node));
    Ok(json_response(&ConfigJson {
        id,
        leader_id: raw_node_id(raft_group.leader),
        term: raft_group.term,
        replicas: raw_node_ids(&raft_group.voters),
        log_max_index: own.map_or(0, |own| own.last),
        leader_log_max_index: of(raft_group.leader).map_or(raft_group.last, |leader| leader.last),
        applied_index: own.map_or(0, |own| own.applied),
    }))
}

/// A replica as reported by its own node.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LocalSlotReplica")]
pub(super) struct LocalReplicaJson {
    replica_id: u64,
    leader_id: u64,
    running: u8,
    last_log_seq: u64,
    /// The time of the last entry in ns. Not tracked here, so always 0.
    last_log_time: u64,
    term: u64,
    applied_index: u64,
    committed_index: u64,
    conf_version: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SlotReplica")]
pub(super) struct ReplicaJson {
    #[serde(flatten)]
    local: LocalReplicaJson,
    role: u8,
    role_format: &'static str,
    last_log_time_format: &'static str,
}

impl LocalReplicaJson {
    fn new(view: &ClusterView, replica: &ReplicaView) -> Self {
        Self {
            replica_id: replica.node.0,
            leader_id: raw_node_id(replica.leader),
            running: replica.running.into(),
            last_log_seq: replica.last,
            last_log_time: 0,
            term: replica.term,
            applied_index: replica.applied,
            committed_index: replica.committed,
            conf_version: view.version,
        }
    }
}

/// GET /cluster/slots/:id/replicas: the replicas that responded.
pub(crate) async fn replicas(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (_, view, replicas) = slot_and_replicas(api, req).await?;
    let list: Vec<_> = replicas
        .iter()
        .map(|replica| {
            let (role, role_format) = replica.role.code_and_name();
            let local = LocalReplicaJson::new(&view, replica);
            ReplicaJson { local, role, role_format, last_log_time_format: "" }
        })
        .collect();
    Ok(json_response(&list))
}

/// GET /cluster/slots/:id/localReplica: this node's replica.
pub(crate) async fn local_replica(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (_, view, replicas) = slot_and_replicas(api, req).await?;
    let own = replicas.iter().find(|replica| replica.node == view.node);
    let own = own.ok_or(ApiError::Static("this node has no replica of the slot"))?;
    Ok(json_response(&LocalReplicaJson::new(&view, own)))
}
