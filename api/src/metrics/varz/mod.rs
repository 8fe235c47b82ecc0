//! Counters and addresses of a node: /varz (docs/reference/http-api.md#system), /varz/setting.

use std::cmp::Reverse;

use bytes::Bytes;
use futures::future::join_all;
use http::StatusCode;
use jindou_core::{
    model::id::{NodeId, ShardId},
    request::{Reply, Request, ShardMetrics, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::connection::{self, ConnectionJson},
    cluster::peer_query::PeerQuery,
    json::to_json,
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time::duration,
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeStats")]
pub(crate) struct VarzJson<'a> {
    server_id: String,
    server_name: &'static str,
    version: &'a str,
    connections: u64,
    user_handler_count: u64,
    user_handler_conn_count: u64,
    uptime: String,
    goroutine: u64,
    mem: u64,
    cpu: f64,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    slow_clients: u64,
    retry_queue: u64,
    tcp_addr: &'a str,
    ws_addr: &'a str,
    wss_addr: &'a str,
    manager_addr: &'a str,
    manager_on: u8,
    commit: &'a str,
    commit_date: &'a str,
    tree_state: &'a str,
    api_url: &'a str,
    manager_uid: &'a str,
    manager_token_on: u8,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conns: Vec<ConnectionJson>,
    conversation_cache_count: u64,
}

/// The counters of every shard, in order.
pub(crate) async fn shard_stats(api: &ApiState) -> Result<Vec<ShardMetrics>, ApiError> {
    let requests = (0..api.node.shards())
        .map(|shard| api.node.request(Target::Shard(ShardId(shard)), Request::Metrics));
    let mut shards = Vec::new();
    for reply in join_all(requests).await {
        let Reply::Metrics(stats) = reply else {
            return Err(ApiError::from_reply(&reply, ""));
        };
        shards.push(*stats);
    }
    Ok(shards)
}

/// GET /varz for any node. `show=conn` adds connections past CONNECT, those that sent the most
/// messages first.
pub(crate) async fn varz(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let node_id = req.query.unsigned("node_id");
    let limit = connection::limit(req.query.signed("conn_limit"));
    let conn_limit = if req.query.text("show") == "conn" { limit } else { 0 };
    if connection::is_local_node(api, node_id) {
        return Ok(HttpResponse::json(StatusCode::OK, local_varz(api, conn_limit).await?));
    }
    let json = api.query_peer(NodeId(node_id), &PeerQuery::Varz { conn_limit }).await?;
    Ok(HttpResponse::json(StatusCode::OK, json.into()))
}

/// This node's /varz body, with up to `conn_limit` connections.
pub(crate) async fn local_varz(api: &ApiState, conn_limit: usize) -> Result<Bytes, ApiError> {
    let shards = shard_stats(api).await?;
    let sum = |value: fn(&ShardMetrics) -> u64| shards.iter().map(value).sum::<u64>();
    let now_ms = api.node.now().unix_ms;
    let conns = if conn_limit > 0 {
        let mut live = connection::all(api, api.settings.node).await?;
        live.retain(|info| info.live);
        live.sort_by_key(|info| (Reverse(info.traffic.messages_in), info.opened_ms, info.conn));
        let render = |info| ConnectionJson::new(api, api.settings.node, info, now_ms);
        live.iter().take(conn_limit).map(render).collect()
    } else {
        Vec::new()
    };
    let process = api.node.process();
    let settings = &api.settings;
    Ok(to_json(&VarzJson {
        server_id: settings.node.0.to_string(),
        // v2's server name, which backends and the manager UI may check.
        server_name: "WuKongIM",
        version: &settings.version.version,
        connections: sum(|stats| stats.connections),
        user_handler_count: sum(|stats| stats.online_users),
        user_handler_conn_count: sum(|stats| stats.sessions),
        uptime: duration(now_ms.saturating_sub(process.started_ms)),
        // Threads are the closest equivalent of goroutines.
        goroutine: process.threads,
        mem: process.resident_size,
        cpu: process.cpu_percent,
        in_msgs: sum(|stats| stats.traffic.messages_in),
        out_msgs: sum(|stats| stats.traffic.messages_out),
        in_bytes: sum(|stats| stats.traffic.bytes_in),
        out_bytes: sum(|stats| stats.traffic.bytes_out),
        slow_clients: 0,
        retry_queue: sum(|stats| stats.unacked),
        tcp_addr: &settings.addresses.tcp,
        ws_addr: &settings.addresses.ws,
        wss_addr: &settings.addresses.wss,
        manager_addr: &settings.addresses.manager,
        manager_on: settings.manager_on.into(),
        commit: &settings.version.commit,
        commit_date: &settings.version.commit_date,
        tree_state: &settings.version.tree_state,
        api_url: &settings.addresses.api_url,
        manager_uid: &settings.manager_uid,
        manager_token_on: api.requires_manager_token().into(),
        conns,
        conversation_cache_count: 0,
    }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeFeatures")]
pub(crate) struct SettingJson {
    logger: LoggerJson,
    prometheus_on: u8,
    stress_on: u8,
    /// Absent if the client API is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_api: Option<ClientApiJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClientApiFeatures")]
struct ClientApiJson {
    /// The port that it listens on, which a proxy may change.
    port: u16,
    /// 1 if it listens for HTTPS.
    tls_on: u8,
    /// The lowest device flag that it accepts.
    device_flag: u8,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoggerFeatures")]
struct LoggerJson {
    trace_on: u8,
    loki_on: u8,
}

/// GET /varz/setting: which pages of the manager have data, and where the client API listens.
pub(crate) fn setting(api: &ApiState) -> ApiResult {
    let settings = &api.settings;
    Ok(json_response(&SettingJson {
        logger: LoggerJson { trace_on: settings.trace_on.into(), loki_on: settings.loki_on.into() },
        prometheus_on: settings.prometheus_on.into(),
        stress_on: settings.stress_on.into(),
        client_api: settings.client.as_ref().map(|client| ClientApiJson {
            port: client.port,
            tls_on: client.is_tls.into(),
            device_flag: client.device_flags.iter().flatten().copied().min().unwrap_or(0),
        }),
    }))
}

#[cfg(test)]
mod tests;
