//! Cluster members (/cluster/nodes, /cluster/simpleNodes, /cluster/node) and the full topology
//! (/cluster/info).

use schemars::JsonSchema;
use serde::Serialize;

use super::{
    ClusterView, NodeStatus, NodeView, RaftGroupView, raw_node_id, raw_node_ids,
    resilience::{NodeResilience, Tolerance},
    slots, view,
};
use crate::{
    json::is_zero,
    pause::Pause,
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time::duration,
    },
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterNode")]
pub(super) struct NodeJson<'a> {
    id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    is_leader: u8,
    role: u8,
    cluster_addr: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_server_addr: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    online: u8,
    allow_vote: u8,
    #[serde(skip_serializing_if = "is_zero")]
    slot_count: u32,
    #[serde(skip_serializing_if = "is_zero")]
    term: u64,
    #[serde(skip_serializing_if = "is_zero")]
    slot_leader_count: u32,
    #[serde(skip_serializing_if = "is_zero")]
    import_count: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    imports: Vec<ImportJson>,
    #[serde(skip_serializing_if = "String::is_empty")]
    uptime: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    app_version: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    config_version: u64,
    status: u8,
    status_format: &'static str,
    /// Extension.
    #[serde(skip_serializing_if = "str::is_empty")]
    zone: &'a str,
}

/// A slot that is moving to a node. `from` sends the data.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SlotImport")]
struct ImportJson {
    slot_id: u16,
    from: u64,
    to: u64,
    status: u8,
}

impl<'a> NodeJson<'a> {
    /// Only the fields known from cluster metadata.
    fn simple(view: &'a ClusterView, node: &'a NodeView) -> Self {
        let (status, status_format) = status(node.status);
        Self {
            id: node.id.0,
            is_leader: (view.leader == Some(node.id)).into(),
            role: role(node),
            cluster_addr: &node.addr,
            api_server_addr: &node.api_url,
            online: node.online.into(),
            allow_vote: node.can_vote.into(),
            slot_count: node.slot_count,
            term: 0,
            slot_leader_count: node.leader_count,
            import_count: 0,
            imports: Vec::new(),
            uptime: String::new(),
            app_version: "",
            config_version: 0,
            status,
            status_format,
            zone: view.resilience.zone(node.id),
        }
    }

    /// Adds the fields that the node itself reports.
    fn full(view: &'a ClusterView, node: &'a NodeView) -> Self {
        let is_learner = |(_, slot): &(u16, &RaftGroupView)| slot.learners.contains(&node.id);
        let imports: Vec<_> = view
            .by_slot()
            .filter(is_learner)
            .map(|(slot_id, slot)| ImportJson {
                slot_id,
                from: raw_node_id(slot.leader),
                to: node.id.0,
                status: 0,
            })
            .collect();
        let uptime_ms = node
            .uptime_s
            .map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1000));
        Self {
            term: view.term,
            import_count: imports.len(),
            imports,
            uptime: uptime_ms.map_or_else(String::new, duration),
            app_version: version(view, node),
            config_version: view.version,
            ..Self::simple(view, node)
        }
    }
}

/// The node's version. Empty in a single-node cluster, where versions cannot differ: v2.2.5 leaves
/// its own empty.
fn version<'a>(view: &ClusterView, node: &'a NodeView) -> &'a str {
    node.app_version.as_deref().filter(|_| view.nodes.len() > 1).unwrap_or_default()
}

/// 0: holds slots, 1: connections only.
fn role(node: &NodeView) -> u8 {
    u8::from(!node.can_vote)
}

/// v2's status code and label. `Leaving` and `Drained` are extensions.
fn status(status: NodeStatus) -> (u8, &'static str) {
    match status {
        NodeStatus::Joining => (2, "加入中"),
        NodeStatus::Joined => (3, "已加入"),
        NodeStatus::Leaving => (4, "离开中"),
        NodeStatus::Drained => (5, "已排空"),
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub(super) struct Total<T> {
    total: usize,
    data: Vec<T>,
}

/// GET /cluster/nodes: all members by ID, including unreachable ones.
pub(crate) async fn nodes(api: &ApiState) -> ApiResult {
    let view = view(api).await?;
    let data: Vec<_> = view.nodes.iter().map(|node| NodeJson::full(&view, node)).collect();
    Ok(json_response(&Total { total: data.len(), data }))
}

/// GET /cluster/simpleNodes: all members, without their self-reported fields.
pub(crate) async fn simple_nodes(api: &ApiState) -> ApiResult {
    let view = view(api).await?;
    let data: Vec<_> = view.nodes.iter().map(|node| NodeJson::simple(&view, node)).collect();
    Ok(json_response(&Total { total: data.len(), data }))
}

/// GET /cluster/node: this node.
pub(crate) async fn node(api: &ApiState) -> ApiResult {
    let view = view(api).await?;
    let node = view.member(view.node).ok_or(ApiError::Static("node not found"))?;
    Ok(json_response(&NodeJson::full(&view, node)))
}

/// The cluster topology in protobuf's JSON style: zero values are omitted.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ClusterInfo")]
pub(super) struct InfoJson<'a> {
    #[serde(skip_serializing_if = "is_zero")]
    version: u64,
    #[serde(skip_serializing_if = "is_zero")]
    slot_count: u16,
    #[serde(skip_serializing_if = "is_zero")]
    slot_replica_count: u16,
    #[serde(skip_serializing_if = "is_zero")]
    channel_replica_count: u16,
    #[serde(skip_serializing_if = "is_zero")]
    term: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<InfoNodeJson<'a>>,
    /// Extension. The Helm chart's probe takes every object after `slots` for a Raft group.
    #[serde(skip_serializing_if = "Option::is_none")]
    tolerates: Option<Tolerance>,
    /// Extension: rebalancing is paused because a zone has just changed.
    #[serde(skip_serializing_if = "is_zero")]
    relabelling: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    slots: Vec<InfoSlotJson>,
    /// Extension: the metadata group of a multi-node cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<InfoSlotJson>,
    /// Extension: describes what must recover before writes resume.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<&'a str>,
    /// Extension: the members on the other side of a history fork.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    diverged: Vec<u64>,
    /// Extension: what a restore has paused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    paused: Vec<&'static str>,
}

/// A member of the cluster.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ClusterInfoNode")]
struct InfoNodeJson<'a> {
    #[serde(skip_serializing_if = "is_zero")]
    id: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    cluster_addr: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_server_addr: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    online: bool,
    #[serde(skip_serializing_if = "is_zero")]
    allow_vote: bool,
    #[serde(skip_serializing_if = "is_zero")]
    role: u8,
    status: u8,
    #[serde(skip_serializing_if = "is_zero")]
    created_at: i64,
    /// Extension: the node has reached its disk reserve.
    #[serde(skip_serializing_if = "is_zero")]
    disk_low: bool,
    /// Extension: the node's version. Omitted in a single-node cluster.
    #[serde(skip_serializing_if = "str::is_empty")]
    app_version: &'a str,
    /// Extensions.
    #[serde(flatten)]
    resilience: NodeResilience,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ClusterInfoSlot")]
struct InfoSlotJson {
    #[serde(skip_serializing_if = "is_zero")]
    id: u16,
    #[serde(skip_serializing_if = "is_zero")]
    leader: u64,
    #[serde(skip_serializing_if = "is_zero")]
    term: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    /// Extension: replicas that have lost their data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    empty: Vec<u64>,
    #[serde(skip_serializing_if = "is_zero")]
    status: u8,
    /// Extension: a membership or leader change is in progress.
    #[serde(skip_serializing_if = "is_zero")]
    changing: bool,
    /// Extension: replicas that are seconds behind.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lagging: Vec<u64>,
    /// Extension: the leader makes no progress.
    #[serde(skip_serializing_if = "is_zero")]
    stalled: bool,
}

/// GET /cluster/info: the full topology.
pub(crate) async fn info(api: &ApiState) -> ApiResult {
    let view = view(api).await?;
    let nodes = view
        .nodes
        .iter()
        .map(|node| InfoNodeJson {
            id: node.id.0,
            cluster_addr: &node.addr,
            api_server_addr: &node.api_url,
            online: node.online,
            allow_vote: node.can_vote,
            role: role(node),
            status: status(node.status).0,
            created_at: node.created_at,
            disk_low: view.disk_low.contains(&node.id),
            app_version: version(&view, node),
            resilience: view.resilience.node(node.id),
        })
        .collect();
    let slot_json = |(id, slot): (u16, &RaftGroupView)| InfoSlotJson {
        id,
        leader: raw_node_id(slot.leader),
        term: slot.term,
        replicas: raw_node_ids(&slot.voters),
        learners: raw_node_ids(&slot.learners),
        empty: raw_node_ids(&slot.empty),
        status: slots::status(slot).0,
        changing: slot.changing,
        lagging: raw_node_ids(&slot.lagging),
        stalled: slot.is_stalled,
    };
    Ok(json_response(&InfoJson {
        version: view.version,
        slot_count: view.slot_count,
        slot_replica_count: view.replica_count,
        // A channel shares the replicas of its slot.
        channel_replica_count: view.replica_count,
        term: view.term,
        nodes,
        tolerates: view.resilience.tolerates,
        relabelling: view.resilience.is_relabelling,
        slots: view.by_slot().map(slot_json).collect(),
        metadata: (view.nodes.len() > 1).then(|| slot_json((view.metadata.id.0, &view.metadata))),
        missing: view.missing.as_deref(),
        diverged: raw_node_ids(&api.node.diverged_members()),
        paused: api.settings.pauses.list().into_iter().map(Pause::name).collect(),
    }))
}
