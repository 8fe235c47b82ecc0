//! The slots: /cluster/slots, /cluster/allslot, and one slot's replicas.

use serde::Serialize;

use super::{ClusterView, ReplicaRole, ReplicaView, SlotView, number, numbers, slot_of, view};
use crate::{
    api::{Api, Call},
    response::{ApiResult, Refusal, value},
};

#[derive(Serialize)]
struct SlotJson {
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
    fn new(view: &ClusterView, (id, slot): (u16, &SlotView)) -> Self {
        let (status, status_format) = status(slot);
        let out_of_sync = slot.voters.iter().filter(|voter| !view.is_in_sync(slot, **voter));
        Self {
            id,
            leader_id: number(slot.leader),
            term: slot.term,
            replicas: numbers(&slot.voters),
            // v2 never counts them.
            channel_count: 0,
            log_index: slot.last,
            status,
            status_format,
            health: if slot.leader.is_none() || slot.is_stalled {
                Some("unavailable")
            } else {
                view.is_degraded(slot).then_some("degraded")
            },
            out_of_sync: out_of_sync.map(|voter| voter.0).collect(),
        }
    }
}

/// v2's status code and label for a slot. v2 has no status for a learner that is catching up.
pub(super) fn status(slot: &SlotView) -> (u8, &'static str) {
    if slot.leader.is_none() {
        (1, "候选中")
    } else if slot.changing && slot.learners.is_empty() {
        (2, "领导者转移中")
    } else {
        (0, "正常")
    }
}

/// GET /cluster/slots: the slots listed in `ids=1,2`, in that order. Empty without `ids`.
pub(crate) async fn slots(api: &Api, call: &Call) -> ApiResult {
    let ids = call.query.text("ids");
    if ids.is_empty() {
        return Ok(value::<[SlotJson]>(&[]));
    }
    let view = view(api).await?;
    let max = usize::from(view.slot_count);
    let mut found = Vec::new();
    for id in ids.split(',') {
        if found.len() == max {
            return Err(Refusal::TooMany { what: "ids", max });
        }
        found.push(SlotJson::new(&view, slot_of(&view, id)?));
    }
    Ok(value(&found))
}

#[derive(Serialize)]
struct AllSlotsJson {
    total: usize,
    data: Vec<SlotJson>,
}

/// GET /cluster/allslot.
pub(crate) async fn all_slots(api: &Api) -> ApiResult {
    let view = view(api).await?;
    let data: Vec<_> = view.numbered().map(|slot| SlotJson::new(&view, slot)).collect();
    Ok(value(&AllSlotsJson { total: data.len(), data }))
}

#[derive(Serialize)]
struct ConfigJson {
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
    api: &Api,
    call: &Call,
) -> Result<((u16, SlotView), ClusterView, Vec<ReplicaView>), Refusal> {
    let view = view(api).await?;
    let (id, slot) = slot_of(&view, call.params.text("id"))?;
    let slot = slot.clone();
    let mut replicas = api.node.replicas(slot.slot).await.map_err(Refusal::Told)?;
    replicas.sort_by_key(|replica| replica.node);
    Ok(((id, slot), view, replicas))
}

/// GET /cluster/slots/:id/config. Local indexes are 0 on a node without a replica.
pub(crate) async fn config(api: &Api, call: &Call) -> ApiResult {
    let ((id, slot), view, replicas) = slot_and_replicas(api, call).await?;
    let of = |node| replicas.iter().find(|replica| Some(replica.node) == node);
    let own = of(Some(view.node));
    Ok(value(&ConfigJson {
        id,
        leader_id: number(slot.leader),
        term: slot.term,
        replicas: numbers(&slot.voters),
        log_max_index: own.map_or(0, |own| own.last),
        leader_log_max_index: of(slot.leader).map_or(slot.last, |leader| leader.last),
        applied_index: own.map_or(0, |own| own.applied),
    }))
}

/// A replica as reported by its own node.
#[derive(Serialize)]
struct LocalReplicaJson {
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

#[derive(Serialize)]
struct ReplicaJson {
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
            leader_id: number(replica.leader),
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
pub(crate) async fn replicas(api: &Api, call: &Call) -> ApiResult {
    let (_, view, replicas) = slot_and_replicas(api, call).await?;
    let list: Vec<_> = replicas
        .iter()
        .map(|replica| {
            let (role, role_format) = match replica.role {
                ReplicaRole::Follower => (1, "follower"),
                ReplicaRole::Candidate => (2, "candidate"),
                ReplicaRole::Leader => (3, "leader"),
                ReplicaRole::Learner => (4, "learner"),
            };
            let local = LocalReplicaJson::new(&view, replica);
            ReplicaJson { local, role, role_format, last_log_time_format: "" }
        })
        .collect();
    Ok(value(&list))
}

/// GET /cluster/slots/:id/localReplica: this node's replica.
pub(crate) async fn local_replica(api: &Api, call: &Call) -> ApiResult {
    let (_, view, replicas) = slot_and_replicas(api, call).await?;
    let own = replicas.iter().find(|replica| replica.node == view.node);
    let own = own.ok_or(Refusal::Rule("this node has no replica of the slot"))?;
    Ok(value(&LocalReplicaJson::new(&view, own)))
}
