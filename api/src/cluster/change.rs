//! Cluster changes, for callers with the required permission. Requests are validated against the
//! current view so that the caller gets a precise error. The executing node rechecks whatever may
//! have changed since.

use std::net::Ipv6Addr;

use jindou_core::model::id::NodeId;
use serde_json::{Value, json};

use super::{
    ClusterChange, ClusterView, NodeStatus, NodeView, RaftGroupView, find_node, find_slot, view,
};
use crate::{
    json::body,
    manager::dry_run::dry_run_steps,
    protocol::response::{ApiError, ApiResult, ok},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /cluster/slots/:id/migrate.
    MigrateBody { migrate_from: u64, migrate_to: u64, }
}

body! {
    /// POST /cluster/nodes/:id/replace.
    ReplaceBody { addr: String, }
}

body! {
    /// POST /cluster/nodes/:id/add.
    AddBody { addr: String, }
}

/// The longest address, in bytes: a DNS name has up to 253.
const ADDR_SIZE_MAX: usize = 300;

/// A validated change and its dry-run steps.
type ValidatedChange = Result<(ClusterChange, Vec<Value>), ApiError>;

/// Executes a change, or only describes it in a dry run.
async fn execute(api: &ApiState, req: &ApiRequest, validated: ValidatedChange) -> ApiResult {
    let (change, steps) = validated?;
    if let Some(response) = dry_run_steps(req, &steps) {
        return response;
    }
    api.node.change_cluster(change).await.map_err(ApiError::Other)?;
    Ok(ok())
}

/// The voter that a requested election makes leader: the next after the current one.
pub fn next_leader(voters: &[NodeId], leader: NodeId) -> Option<NodeId> {
    let others = || voters.iter().copied().filter(|voter| *voter != leader);
    others().find(|voter| *voter > leader).or_else(|| others().next())
}

/// Repeats a dry-run step for each slot of a Raft group.
fn steps(view: &ClusterView, raft_group: &RaftGroupView, step: &Value) -> Vec<Value> {
    let numbers = view.layout().slots_in(raft_group.id);
    let of_number = |number| {
        let mut step = step.clone();
        if let Some(fields) = step.as_object_mut() {
            fields.insert("slot".to_owned(), json!(number));
        }
        step
    };
    numbers.map(of_number).collect()
}

/// A node ID as a string.
fn id(node: NodeId) -> String {
    node.0.to_string()
}

/// POST /cluster/slots/:id/migrate: moves a replica or transfers leadership.
pub(crate) async fn migrate(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_migrate(api, req).await).await
}

async fn validate_migrate(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let body: MigrateBody = req.parse_body()?;
    if body.migrate_from == 0 || body.migrate_to == 0 {
        return Err(ApiError::Static("migrateFrom or migrateTo is 0"));
    }
    if body.migrate_from == body.migrate_to {
        return Err(ApiError::Static("migrateFrom is equal to migrateTo"));
    }
    let (from, to) = (NodeId(body.migrate_from), NodeId(body.migrate_to));
    let view = view(api).await?;
    let (_, raft_group) = find_slot(&view, req.params.text("id"))?;
    let leader = raft_group.leader.ok_or(ApiError::Static("leader not found"))?;
    if !raft_group.voters.contains(&from) {
        return Err(ApiError::Static("MigrateFrom not in replicas"));
    }
    if raft_group.voters.contains(&to) && from != leader {
        return Err(ApiError::Static("transition between followers is not supported"));
    }
    let target = view.member(to).ok_or(ApiError::Static("node not found"))?;
    if !target.online {
        return Err(ApiError::Static("node offline"));
    }
    if !target.can_vote {
        return Err(ApiError::Static("migrateTo is a node that cannot hold replicas"));
    }
    if target.status == NodeStatus::Leaving {
        return Err(ApiError::Static("migrateTo is a node that is being removed"));
    }
    if target.status == NodeStatus::Drained {
        return Err(ApiError::Static("migrateTo is a node that is drained"));
    }
    let what = if raft_group.voters.contains(&to) { "leader_moves" } else { "replica_moves" };
    let step = json!({"what": what, "from": id(from), "to": id(to)});
    Ok((
        ClusterChange::Migrate { raft_group: raft_group.id, from, to },
        steps(&view, raft_group, &step),
    ))
}

/// POST /cluster/slots/:id/election. Rejected if it cannot succeed; v2 leaves the slot permanently
/// leaderless in that case.
pub(crate) async fn elect(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_elect(api, req).await).await
}

async fn validate_elect(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let view = view(api).await?;
    let (_, raft_group) = find_slot(&view, req.params.text("id"))?;
    if raft_group.voters.len() < 2 {
        return Err(ApiError::Static("cannot elect another leader: the slot has only one replica"));
    }
    let online = raft_group.voters.iter().filter(|voter| view.is_online(**voter)).count();
    if online <= raft_group.voters.len() / 2 {
        return Err(ApiError::Static("cannot elect a leader: the slot has no quorum"));
    }
    let voters = raft_group.voters.iter().copied();
    let voters: Vec<NodeId> = voters.filter(|voter| !is_drained(&view, *voter)).collect();
    let to = raft_group.leader.and_then(|leader| next_leader(&voters, leader));
    if raft_group.leader.is_some() && to.is_none() {
        return Err(ApiError::Static("all other replicas of the slot are on drained nodes"));
    }
    let (from, to) = (raft_group.leader.map(id), to.map(id));
    let step = json!({"what": "leader_moves", "from": from, "to": to});
    Ok((ClusterChange::Elect { raft_group: raft_group.id }, steps(&view, raft_group, &step)))
}

fn is_drained(view: &ClusterView, node: NodeId) -> bool {
    view.member(node).is_some_and(|node| node.status == NodeStatus::Drained)
}

/// POST /cluster/nodes/:id/add. Has no effect on a member at that address, so it can be repeated.
pub(crate) async fn add(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_add(api, req).await).await
}

async fn validate_add(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let AddBody { addr } = req.parse_body()?;
    let node = req.params.text("id").parse().ok().filter(|id| (1..=1023).contains(id));
    let node = NodeId(node.ok_or(ApiError::Static("the node ID must be from 1 to 1023"))?);
    let view = view(api).await?;
    let addr = validate_address(&view, node, &addr)?;
    if let Some(member) = view.member(node).filter(|member| member.addr != addr) {
        return Err(ApiError::Other(format!(
            "node {} is a member at {}: choose another ID, or use `jindou cluster replace`",
            node.0, member.addr
        )));
    }
    let step = json!({"what": "node_may_join", "node": id(node), "addr": addr});
    Ok((ClusterChange::Add { node, addr }, vec![step]))
}

/// POST /cluster/nodes/:id/remove.
pub(crate) async fn remove(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_remove(api, req).await).await
}

async fn validate_remove(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let view = view(api).await?;
    let removed = find_node(&view, req.params.text("id"))?;
    let node = removed.id;
    let stays = |id, status| id != node && status == NodeStatus::Joined;
    if !view.nodes.iter().any(|other| other.can_vote && stays(other.id, other.status)) {
        return Err(ApiError::Static("no other node would be left to take its slots"));
    }
    let mut plan = Vec::new();
    for raft_group in view.raft_groups.iter().filter(|group| group.voters.contains(&node)) {
        let is_leader = raft_group.leader == Some(node);
        let is_dropped = raft_group.voters.len() > removed.replicas_after_removal;
        if is_leader || !is_dropped {
            // Targets are chosen when the replicas move.
            let what = if is_leader { "leader_moves" } else { "replica_moves" };
            let step = json!({"what": what, "from": id(node), "to": null});
            plan.extend(steps(&view, raft_group, &step));
        }
        if is_dropped {
            let step = json!({"what": "replica_dropped", "from": id(node)});
            plan.extend(steps(&view, raft_group, &step));
        }
    }
    plan.extend(lost_redundancy(&view, removed));
    plan.extend(awaited_nodes(&view, removed));
    plan.push(json!({"what": "node_leaves", "node": id(node)}));
    Ok((ClusterChange::Remove { node }, plan))
}

/// The nodes that hold the replicas after a removal.
fn remaining<'a>(
    view: &'a ClusterView,
    removed: &'a NodeView,
) -> impl Iterator<Item = &'a NodeView> {
    let stays = |node: &&NodeView| node.can_vote && node.status != NodeStatus::Leaving;
    view.nodes.iter().filter(move |node| node.id != removed.id).filter(stays)
}

/// The dry-run steps for the offline nodes without which the replicas have too few places.
fn awaited_nodes(view: &ClusterView, removed: &NodeView) -> Vec<Value> {
    let (online, offline): (Vec<_>, Vec<_>) =
        remaining(view, removed).partition(|node| node.online);
    if online.len() >= removed.replicas_after_removal {
        return Vec::new();
    }
    offline.iter().map(|node| json!({"what": "node_awaited", "node": id(node.id)})).collect()
}

/// The dry-run step for a removal that leaves each slot with fewer replicas.
fn lost_redundancy(view: &ClusterView, removed: &NodeView) -> Option<Value> {
    let others = || remaining(view, removed);
    let from = usize::from(view.replica_count).min(others().count() + 1);
    let to = removed.replicas_after_removal;
    let offline = others().filter(|node| !node.online && node.slot_count > 0).count();
    let tolerates = (to.saturating_sub(1) / 2).saturating_sub(offline);
    (to < from).then(
        || json!({"what": "replica_count_falls", "from": from, "to": to, "tolerates": tolerates}),
    )
}

/// POST /cluster/nodes/:id/keep: cancels a removal. Has no effect on a node that is not leaving.
pub(crate) async fn keep(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_keep(api, req).await).await
}

async fn validate_keep(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let view = view(api).await?;
    let node = find_node(&view, req.params.text("id"))?.id;
    Ok((ClusterChange::Keep { node }, vec![json!({"what": "node_stays", "node": id(node)})]))
}

/// POST /cluster/nodes/:id/drain: transfers all leadership away, so that the node can be stopped at
/// any time.
pub(crate) async fn drain(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_drain(api, req).await).await
}

async fn validate_drain(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let view = view(api).await?;
    let NodeView { id: node, status, .. } = *find_node(&view, req.params.text("id"))?;
    if status == NodeStatus::Leaving {
        return Err(ApiError::Static("the node is being removed"));
    }
    let led = || view.raft_groups.iter().filter(|raft_group| raft_group.leader == Some(node));
    let can_lead =
        |other: &NodeId| *other != node && view.is_online(*other) && !is_drained(&view, *other);
    if !led().all(|raft_group| raft_group.voters.iter().any(can_lead)) {
        return Err(ApiError::Static("no other node can lead all of its slots"));
    }
    let step = json!({"what": "leader_moves", "from": id(node), "to": null});
    let moves = led().flat_map(|raft_group| steps(&view, raft_group, &step));
    let drained_step = json!({
        "what": "node_leads_nothing", "node": id(node), "may_stop": has_quorum_without(&view, node),
    });
    Ok((ClusterChange::Drain { node }, moves.chain([drained_step]).collect()))
}

/// Whether every Raft group, including the metadata group, keeps its quorum if `node` stops.
fn has_quorum_without(view: &ClusterView, node: NodeId) -> bool {
    view.raft_groups.iter().chain([&view.metadata]).all(|raft_group| {
        let is_live = |voter: &&NodeId| {
            **voter != node && view.is_online(**voter) && !raft_group.empty.contains(*voter)
        };
        raft_group.voters.iter().filter(is_live).count() > raft_group.voters.len() / 2
    })
}

/// POST /cluster/nodes/:id/resume: lets a drained node lead again.
pub(crate) async fn resume(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_resume(api, req).await).await
}

async fn validate_resume(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let view = view(api).await?;
    let node = find_node(&view, req.params.text("id"))?.id;
    Ok((
        ClusterChange::Resume { node },
        vec![json!({"what": "node_leads_again", "node": id(node)})],
    ))
}

/// POST /cluster/nodes/:id/replace.
pub(crate) async fn replace(api: &ApiState, req: &ApiRequest) -> ApiResult {
    execute(api, req, validate_replace(api, req).await).await
}

async fn validate_replace(api: &ApiState, req: &ApiRequest) -> ValidatedChange {
    let ReplaceBody { addr } = req.parse_body()?;
    let view = view(api).await?;
    let known = find_node(&view, req.params.text("id"))?;
    let node = known.id;
    let addr = validate_address(&view, node, &addr)?;
    let step = json!({"what": "node_moves", "node": id(node), "from": known.addr, "to": addr});
    Ok((ClusterChange::Replace { node, addr }, vec![step]))
}

/// The trimmed address, if it is well-formed and belongs to no other member.
fn validate_address(view: &ClusterView, node: NodeId, addr: &str) -> Result<String, ApiError> {
    let addr = addr.trim();
    if !is_address(addr) {
        return Err(ApiError::Static("addr: expected HOST:PORT"));
    }
    if let Some(other) = view.nodes.iter().find(|other| other.addr == addr && other.id != node) {
        return Err(ApiError::Other(format!("addr is in use by node {}", other.id.0)));
    }
    Ok(addr.to_owned())
}

/// Whether a string is `host:port`, with a host name, IPv4 address or bracketed IPv6 address, and a
/// nonzero port.
fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => {
            let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            !host.is_empty() && host.bytes().all(is_name_byte)
        }
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port != 0);
    text.len() <= ADDR_SIZE_MAX && is_host && is_port
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        for good in ["a:1", "10.0.0.1:11110", "node-1.x_y.svc:65535", "[::1]:5001"] {
            assert!(is_address(good), "{good}");
        }
        let long = format!("{}:1", "a".repeat(ADDR_SIZE_MAX));
        for bad in [
            "",
            ":",
            "a",
            "a:",
            ":1",
            "a:0",
            "a:65536",
            "a:+1",
            "a: 1",
            "a b:1",
            "::1:5",
            "[::1]",
            "[x]:1",
            "tcp://a:1",
            "a/b:1",
            "1@a:1",
            "a\n:1",
            "ä:1",
            &long,
        ] {
            assert!(!is_address(bad), "{bad:?}");
        }
    }
}
