//! GET /manager/overview: the cluster summary (docs/reference/manager-api.md#overview). The serving node
//! aggregates every node's status report.

mod status;
mod unreported;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use futures::future::join3;
use jindou_core::model::id::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

use self::status::{Disk, HotChannel, Overloaded, Throttled};
use crate::{
    cluster::{
        peer_query::{NodeError, PeerQuery},
        resilience::{NodeResilience, Resilience, Tolerance},
    },
    json::is_zero,
    manager::{
        alarms::{self, AlarmJson},
        audit::EntryJson,
        config::{Advice, AdviceKind},
    },
    metrics::samples::{BEHIND_ENTRIES, query::Number},
    node::health::Warning,
    protocol::response::{ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

pub(crate) use self::status::StatusReport;

/// Maximum list lengths.
const FAILURES_MAX: usize = 20;
const HOT_MAX: usize = 10;
const THROTTLED_MAX: usize = 10;
const CHANGES_MAX: usize = 5;
/// The overview matters most when there is no quorum, so it waits only briefly for the audit log.
const CHANGES_TIMEOUT_MS: u64 = 500;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Overview")]
pub(crate) struct OverviewJson<'a> {
    time: i64,
    version: String,
    slots: SlotsJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    tolerates: Option<Tolerance>,
    #[serde(skip_serializing_if = "is_zero")]
    relabelling: bool,
    #[serde(skip_serializing_if = "is_zero")]
    removed: bool,
    nodes: Vec<NodeJson>,
    alarms: Vec<AlarmJson>,
    advice: Vec<AdviceJson>,
    failures: Vec<WarningJson>,
    hot: Vec<HotChannel>,
    throttled: Vec<&'a Throttled>,
    overloaded: Vec<Overloaded>,
    /// Recent admin actions; `None` for a guest, or if the metadata group did not respond.
    changes: Option<Vec<EntryJson>>,
    errors: Vec<NodeError>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OverviewSlots")]
struct SlotsJson {
    count: u64,
    led: u64,
    replicated: u64,
    moving: u64,
}

/// A node. Without its own report, only its peers' observations are included.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "OverviewNode")]
struct NodeJson {
    id: String,
    addr: String,
    /// Whether it reported or a peer can reach it.
    online: bool,
    /// When it started or went offline, in Unix ms.
    since: Option<i64>,
    lag_entries: u64,
    lag_since: Option<i64>,
    #[serde(flatten)]
    own: Option<SelfReportJson>,
    stop: StopJson,
    #[serde(flatten)]
    resilience: NodeResilience,
}

#[derive(Serialize, JsonSchema)]
struct SelfReportJson {
    version: String,
    leads: u64,
    replicas: u64,
    connections: Option<Number>,
    users: Option<Number>,
    sends_per_s: Option<Number>,
    ack_p50_us: Option<Number>,
    ack_p99_us: Option<Number>,
    disk: Disk,
    memory: u64,
    cpu_percent: f64,
}

/// Whether the node may be stopped, and why not.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "NodeStopCheck")]
struct StopJson {
    safe: bool,
    reasons: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeWarning")]
struct WarningJson {
    node_id: String,
    time: i64,
    level: String,
    text: String,
    count: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ConfigAdvice")]
struct AdviceJson {
    #[serde(flatten)]
    advice: Advice,
    /// Empty for the whole cluster.
    node_ids: BTreeSet<String>,
}

/// Status reports by node ID.
type Statuses = BTreeMap<u64, StatusReport>;

/// GET /manager/overview.
pub(crate) async fn overview(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let statuses = api.query_nodes(PeerQuery::Status, api.local_status(), None);
    let changes = api.recent_actions(CHANGES_MAX, api.node.now().mono_ms + CHANGES_TIMEOUT_MS);
    let ((responses, errors), changes, resilience) =
        join3(statuses, changes, api.node.resilience()).await;
    let resilience = resilience.unwrap_or_default();
    let all: Statuses = responses.into_iter().map(|(node, status)| (node.0, status)).collect();
    let unreported = unreported::status(api, &all).await;
    let leaders: Vec<&StatusReport> = all.values().chain(&unreported).collect();
    let sum =
        |count: fn(&StatusReport) -> u64| leaders.iter().map(|leader| count(leader)).sum::<u64>();
    let (count, led) = (u64::from(api.node.layout().slot_count), sum(|status| status.led));
    let slots = SlotsJson {
        count,
        led: led.min(count),
        replicated: led.min(count).saturating_sub(sum(|status| status.short)),
        moving: sum(|status| status.moving),
    };
    let nodes = nodes(&all, &leaders, &slots, &resilience);
    let mut overview = OverviewJson {
        time: api.node.now().unix_ms,
        version: api.settings.version.to_string(),
        slots,
        tolerates: resilience.tolerates,
        relabelling: resilience.is_relabelling,
        removed: resilience.is_removed,
        nodes,
        alarms: merged_alarms(api, &all),
        advice: Vec::new(),
        failures: Vec::new(),
        hot: Vec::new(),
        throttled: Vec::new(),
        overloaded: all.values().filter_map(|status| status.overload.clone()).collect(),
        changes: None,
        errors,
    };
    // These name users, channels, client addresses and insecure settings.
    if req.caller.is_guest() {
        overview.overloaded.iter_mut().for_each(|node| node.users.clear());
    } else {
        overview.advice = advice(&all, api.node.layout().group_count);
        overview.failures = failures(&all);
        overview.hot = hot(&all);
        overview.throttled = throttled(&all);
        overview.changes = changes;
    }
    Ok(json_response(&overview))
}

/// Every node that appears in any report.
fn nodes(
    all: &Statuses,
    leaders: &[&StatusReport],
    slots: &SlotsJson,
    cluster: &Resilience,
) -> Vec<NodeJson> {
    let mut nodes: BTreeMap<u64, NodeJson> = BTreeMap::new();
    for peer in all.values().flat_map(|status| &status.peers) {
        let node = nodes.entry(peer.id).or_default();
        node.addr.clone_from(&peer.addr);
        node.online |= peer.is_up;
        node.lag_entries = node.lag_entries.max(peer.lag);
        node.lag_since = node.lag_since.into_iter().chain(peer.lag_since).min();
    }
    for (id, status) in all {
        let node = nodes.entry(*id).or_default();
        (node.online, node.since) = (true, Some(status.since));
        if !status.addr.is_empty() {
            node.addr.clone_from(&status.addr);
        }
        node.own = Some(SelfReportJson::new(status));
    }
    let behind: Vec<u64> =
        nodes.iter().filter(|(_, n)| n.lag_entries > BEHIND_ENTRIES).map(|(id, _)| *id).collect();
    for (id, node) in &mut nodes {
        node.id = id.to_string();
        node.resilience = cluster.node(NodeId(*id));
        if !node.online {
            let recorded_s = node.resilience.healing.as_ref().map(|healing| healing.since);
            node.since = offline_since(all, *id, recorded_s);
        }
        node.stop = stop(*id, leaders, slots, behind.iter().any(|other| other != id));
    }
    nodes.into_values().collect()
}

/// When a node went offline, in Unix ms: the latest link loss. Peers that never reached it are only
/// a fallback, as is the outage record, which may date from an earlier outage.
fn offline_since(all: &Statuses, id: u64, recorded_s: Option<i64>) -> Option<i64> {
    let seen = || all.values().flat_map(|status| &status.peers).filter(|peer| peer.id == id);
    let lost = seen().filter(|peer| peer.was_up).filter_map(|peer| peer.away_since).max();
    let recorded = recorded_s.map(|seconds| seconds.saturating_mul(1000));
    lost.or_else(|| seen().filter_map(|peer| peer.away_since).chain(recorded).min())
}

impl SelfReportJson {
    fn new(status: &StatusReport) -> Self {
        Self {
            version: status.version.clone(),
            leads: status.led,
            replicas: status.held,
            connections: status.connections,
            users: status.users,
            sends_per_s: status.sends_per_s,
            ack_p50_us: status.ack_p50_us,
            ack_p99_us: status.ack_p99_us,
            disk: status.disk.clone(),
            memory: status.memory,
            cpu_percent: status.cpu_percent,
        }
    }
}

/// Whether a node can be stopped safely. `others_lag` means that one of the remaining nodes is
/// lagging.
fn stop(id: u64, leaders: &[&StatusReport], slots: &SlotsJson, others_lag: bool) -> StopJson {
    let is_in =
        |list: fn(&StatusReport) -> &Vec<u64>| leaders.iter().any(|s| list(s).contains(&id));
    let checks = [
        ("last_replica", is_in(|status| &status.alone)),
        ("would_lose_majority", is_in(|status| &status.needed) || slots.led < slots.count),
        ("moving", slots.moving > 0),
        ("behind", others_lag),
    ];
    let reasons: Vec<_> =
        checks.into_iter().filter(|(_, holds)| *holds).map(|(reason, _)| reason).collect();
    StopJson { safe: reasons.is_empty(), reasons }
}

fn merged_alarms(api: &ApiState, all: &Statuses) -> Vec<AlarmJson> {
    // This node has no report while one of its shards is stuck.
    let own = api.settings.node.0;
    let unreported = if all.contains_key(&own) { Vec::new() } else { api.settings.alarms.list() };
    let lists = all.iter().map(|(id, status)| (*id, &status.alarms)).chain([(own, &unreported)]);
    alarms::merge(lists.flat_map(|(id, list)| list.iter().map(move |alarm| (id, alarm))))
}

/// Each piece of advice once, with the nodes that it applies to.
fn advice(all: &Statuses, group_count: u16) -> Vec<AdviceJson> {
    let mut nodes: BTreeMap<Advice, BTreeSet<String>> = BTreeMap::new();
    for (id, status) in all {
        for advice in &status.advice {
            nodes.entry(advice.clone()).or_default().insert(id.to_string());
        }
    }
    let holders = all.values().filter(|status| status.held > 0);
    if holders.map(|status| u64::from(status.shards)).sum::<u64>() > u64::from(group_count) {
        let subject = "cluster.groupCount".to_owned();
        nodes.insert(Advice { kind: AdviceKind::FewGroups, subject }, BTreeSet::new());
    }
    nodes.into_iter().map(|(advice, node_ids)| AdviceJson { advice, node_ids }).collect()
}

/// Recent distinct warnings and errors.
fn failures(all: &Statuses) -> Vec<WarningJson> {
    let of_node = |(id, status): (&u64, &StatusReport)| {
        let node_id = id.to_string();
        let json = move |failure: Warning| {
            let Warning { time_ms, level, text, count } = failure;
            WarningJson { node_id: node_id.clone(), time: time_ms, level, text, count }
        };
        status.failures.clone().into_iter().map(json)
    };
    let mut failures: Vec<_> = all.iter().flat_map(of_node).collect();
    failures.sort_by_key(|failure| Reverse(failure.time));
    failures.truncate(FAILURES_MAX);
    failures
}

/// The busiest channels of the cluster.
fn hot(all: &Statuses) -> Vec<HotChannel> {
    let of_node = |(id, status): (&u64, &StatusReport)| {
        let node_id = id.to_string();
        status
            .hot
            .clone()
            .into_iter()
            .map(move |hot| HotChannel { node_id: node_id.clone(), ..hot })
    };
    let mut hot: Vec<_> = all.iter().flat_map(of_node).collect();
    hot.sort_by(|a, b| b.messages_per_s.total_cmp(&a.messages_per_s));
    hot.truncate(HOT_MAX);
    hot
}

/// The throttled channels of the cluster, oldest backlog first.
fn throttled(all: &Statuses) -> Vec<&Throttled> {
    let mut throttled: Vec<_> = all.values().flat_map(|status| &status.throttled).collect();
    throttled.sort_by_key(|channel| Reverse(channel.backlog_age_ms));
    throttled.truncate(THROTTLED_MAX);
    throttled
}

#[cfg(test)]
mod tests;
