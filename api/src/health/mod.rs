//! Health checks: /health, /healthz and /readyz (docs/operate/health.md).

use http::StatusCode;
use jindou_core::{
    model::id::{RaftGroupId, SlotLayout},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    cluster::stats::{ClusterStats, GroupStats, PeerStats},
    json::to_json,
    node::health::Check,
    protocol::{
        response::{ApiResult, json_response},
        types::HttpResponse,
    },
    state::ApiState,
};

/// The number of Raft groups that a check lists; the rest are only counted.
const LISTED_GROUPS_MAX: usize = 8;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Health")]
pub(crate) struct HealthJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable_groups: Vec<u16>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Readiness")]
pub(crate) struct ReadyJson {
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable_groups: Vec<u16>,
    checks: Vec<CheckJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReadinessCheck")]
struct CheckJson {
    name: &'static str,
    ok: bool,
    detail: String,
}

/// GET /health: 200, or 500 with this node's own error.
pub(crate) fn health(api: &ApiState) -> ApiResult {
    let health = api.node.health();
    let unavailable_groups = numbers(&health.unavailable);
    let Some(error) = health.error else {
        return Ok(json_response(&HealthJson { message: None, status: "ok", unavailable_groups }));
    };
    let message = Some(match health.waiting {
        Some(waiting) => format!("{error}: {waiting}"),
        None => error.to_string(),
    });
    let body = to_json(&HealthJson { message, status: "error", unavailable_groups });
    Ok(HttpResponse::json(StatusCode::INTERNAL_SERVER_ERROR, body))
}

fn numbers(groups: &[RaftGroupId]) -> Vec<u16> {
    groups.iter().map(|raft_group| raft_group.0).collect()
}

/// GET /healthz: the liveness check.
pub(crate) fn alive() -> ApiResult {
    Ok(json_response(&HealthJson { message: None, status: "ok", unavailable_groups: Vec::new() }))
}

/// GET /readyz: 200 when this node should receive traffic, else 503. The checks are details, also about other nodes.
pub(crate) async fn ready(api: &ApiState) -> ApiResult {
    let mut health = api.node.health();
    let stats = api.node.cluster_stats().await;
    let is_ready =
        health.error.is_none() && stats.as_ref().is_ok_and(|stats| stats.groups.failed == 0);
    health.checks.extend(match stats {
        Ok(stats) => vec![peers(&stats.peers), replicas(&stats, api.node.layout())],
        Err(text) => vec![Check { name: "peers", ok: false, detail: text }],
    });
    let body = ReadyJson {
        status: if is_ready { "ok" } else { "error" },
        message: health.error.map(|error| error.to_string()),
        unavailable_groups: numbers(&health.unavailable),
        checks: health
            .checks
            .into_iter()
            .map(|check| CheckJson { name: check.name, ok: check.ok, detail: check.detail })
            .collect(),
    };
    let status = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(HttpResponse::json(status, to_json(&body)))
}

/// Checks that every shard reaches every peer that is not healed, and lists unreachable peers with the reason.
fn peers(peers: &[PeerStats]) -> Check {
    let unreachable: Vec<String> =
        peers.iter().filter(|peer| !peer.is_up).map(describe_unreachable).collect();
    let (reached, all) = (peers.len() - unreachable.len(), peers.len());
    let detail = match (all, unreachable.as_slice()) {
        (0, _) => "no peers".to_owned(),
        (_, []) => format!("{reached} of {all} peers are reachable"),
        (_, unreachable) => {
            format!("{reached} of {all} peers are reachable; {}", unreachable.join("; "))
        }
    };
    Check { name: "peers", ok: peers.iter().all(|peer| peer.is_up || peer.is_healed), detail }
}

fn describe_unreachable(peer: &PeerStats) -> String {
    let PeerStats { node, address, .. } = peer;
    if let Some(error) = &peer.rejection {
        return format!("node {} at {address} refuses this node: {error}", node.0);
    }
    let since = peer.down_ms.map(|ms| format!(" for {} s", ms / 1_000)).unwrap_or_default();
    let reason = peer.error.as_ref().map(|text| format!(" ({text})")).unwrap_or_default();
    format!("node {} at {address} is unreachable{since}{reason}", node.0)
}

/// Checks that each locally led group has its target number of live voters, and that local replicas
/// are running and may vote.
fn replicas(stats: &ClusterStats, layout: SlotLayout) -> Check {
    let GroupStats {
        leading, target_voters, under_replicated, non_voting, failed, lag_max, ..
    } = &stats.groups;
    let mut texts = vec![if under_replicated.is_empty() {
        format!("all {leading} locally led groups have {target_voters} live voters")
    } else {
        format!(
            "{} of {leading} locally led groups have fewer than {target_voters} \
             live voters: {}",
            under_replicated.len(),
            format_groups(under_replicated, layout)
        )
    }];
    if *non_voting > 0 {
        texts.push(format!("{non_voting} local replicas started empty and may not vote yet"));
    }
    if *failed > 0 {
        texts.push(format!("{failed} local replicas have stopped; see the log"));
    }
    if *lag_max > 0 {
        let behind = stats.peers.iter().filter(|peer| peer.lag == Some(*lag_max));
        let behind: Vec<String> = behind.map(|peer| format!("node {}", peer.node.0)).collect();
        let location =
            if behind.is_empty() { String::new() } else { format!(" on {}", behind.join(", ")) };
        texts.push(format!("the slowest follower{location} lags by {lag_max} entries"));
    }
    let ok = under_replicated.is_empty() && *non_voting == 0 && *failed == 0;
    Check { name: "replicas", ok, detail: texts.join("; ") }
}

/// Lists the first groups by slot number, followed by a count of the rest.
fn format_groups(groups: &[RaftGroupId], layout: SlotLayout) -> String {
    let name = |raft_group: &RaftGroupId| match *raft_group {
        METADATA_GROUP => "metadata group".to_owned(),
        raft_group => layout.describe(raft_group),
    };
    let names: Vec<String> = groups.iter().take(LISTED_GROUPS_MAX).map(name).collect();
    let text = names.join(", ");
    match groups.len().saturating_sub(LISTED_GROUPS_MAX) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
