//! Connections of a node: /connz (docs/reference/http-api.md#connections), /conn/kick and /conn/remove.

use jindou_core::{
    model::id::{ConnId, Name, NodeId},
    request::{ConnectionInfo, Failure, Reply, Request},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use crate::{
    json::body,
    manager::dry_run::dry_run_steps,
    protocol::{
        response::{ApiError, ApiResult, json_response, ok, write_result},
        time::{duration, rfc3339},
    },
    request::ApiRequest,
    state::ApiState,
};

/// The default page size.
const LIMIT_DEFAULT: usize = 20;
/// The maximum page size.
const LIMIT_MAX: usize = 10_000;

/// One connection, as v2 shows it.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Connection")]
pub(crate) struct ConnectionJson {
    id: u64,
    uid: Name,
    ip: String,
    port: u16,
    last_activity: String,
    uptime: String,
    idle: String,
    pending_bytes: u64,
    in_msgs: u64,
    out_msgs: u64,
    in_msg_bytes: u64,
    out_msg_bytes: u64,
    in_packets: u64,
    out_packets: u64,
    in_packet_bytes: u64,
    out_packet_bytes: u64,
    device: String,
    device_id: Name,
    version: u8,
    proxy_type_format: &'static str,
    leader_id: u64,
    node_id: u64,
}

impl ConnectionJson {
    /// A connection of `node` as it is at `now_ms`.
    pub(crate) fn new(api: &ApiState, node: NodeId, info: &ConnectionInfo, now_ms: i64) -> Self {
        Self {
            id: info.conn.0,
            uid: info.uid.clone(),
            ip: info.peer.ip().to_canonical().to_string(),
            port: info.peer.port(),
            last_activity: rfc3339(info.last_activity_ms, api.settings.zone),
            uptime: duration(now_ms.saturating_sub(info.opened_ms)),
            idle: duration(now_ms.saturating_sub(info.last_activity_ms)),
            pending_bytes: 0,
            in_msgs: info.traffic.messages_in,
            out_msgs: info.traffic.messages_out,
            in_msg_bytes: info.traffic.message_bytes_in,
            out_msg_bytes: info.traffic.message_bytes_out,
            in_packets: info.traffic.frames_in,
            out_packets: info.traffic.frames_out,
            in_packet_bytes: info.traffic.bytes_in,
            out_packet_bytes: info.traffic.bytes_out,
            device: device(info.device_flag, info.device_level),
            device_id: info.device_id.clone(),
            version: info.version,
            proxy_type_format: "本地连接",
            leader_id: node.0,
            node_id: node.0,
        }
    }
}

/// v2's label for a device flag and level.
fn device(flag: u8, level: u8) -> String {
    let name = match flag {
        0 => "App",
        1 => "Web",
        2 => "PC",
        _ => "未知",
    };
    let level = if level == 1 { "主" } else { "从" };
    format!("{name}({level})")
}

/// All connections of a node, across its shards.
pub(crate) async fn all(api: &ApiState, node: NodeId) -> Result<Vec<ConnectionInfo>, ApiError> {
    let replies = api.request_shards(node, || Request::Connections).await?;
    let mut connections = Vec::new();
    for reply in replies.ok_or(ApiError::Static("节点不存在！"))? {
        let Reply::Connections(of_shard) = reply else {
            return Err(ApiError::from_reply(&reply, ""));
        };
        connections.extend(of_shard);
    }
    Ok(connections)
}

/// Applies the default and maximum to a requested page size.
pub(crate) fn limit(requested: i64) -> usize {
    match usize::try_from(requested) {
        Ok(0) | Err(_) => LIMIT_DEFAULT,
        Ok(requested) => requested.min(LIMIT_MAX),
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ConnectionPage")]
pub(crate) struct ConnzJson {
    connections: Vec<ConnectionJson>,
    now: String,
    total: usize,
    offset: usize,
    limit: usize,
}

/// GET /connz. `total` counts every socket, but only those past CONNECT are listed.
pub(crate) async fn connz(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let query = &req.query;
    let offset = usize::try_from(query.signed("offset")).unwrap_or(0);
    let limit = limit(query.signed("limit"));
    let node = node_of(api, query.unsigned("node_id"));
    let mut connections = all(api, node).await?;
    let total = connections.len();
    let now_ms = api.node.now().unix_ms;
    connections.retain(|info| info.live && info.uid.contains(query.text("uid")));
    sort(&mut connections, query.text("sort"), now_ms);
    let shown = connections
        .iter()
        .skip(offset)
        .take(limit)
        .map(|info| ConnectionJson::new(api, node, info, now_ms))
        .collect();
    Ok(json_response(&ConnzJson {
        connections: shown,
        now: rfc3339(now_ms, api.settings.zone),
        total,
        offset,
        limit,
    }))
}

/// Sorts by the named key, descending if it ends in `Desc`. Ties and unknown keys fall back to
/// accept order: v2's IDs grow with time, but ours need not.
fn sort(connections: &mut [ConnectionInfo], by: &str, now_ms: i64) {
    let age = |since: i64| u64::try_from(now_ms.saturating_sub(since)).unwrap_or(0);
    let (name, is_descending) = match by.strip_suffix("Desc") {
        Some(name) => (name, true),
        None => (by, false),
    };
    let key = |info: &ConnectionInfo| {
        let value = match name {
            "inMsg" => info.traffic.messages_in,
            "outMsg" => info.traffic.messages_out,
            "inMsgBytes" => info.traffic.message_bytes_in,
            "outMsgBytes" => info.traffic.message_bytes_out,
            "inPacket" => info.traffic.frames_in,
            "outPacket" => info.traffic.frames_out,
            "inPacketBytes" => info.traffic.bytes_in,
            "outPacketBytes" => info.traffic.bytes_out,
            "uptime" => age(info.opened_ms),
            "idle" => age(info.last_activity_ms),
            "protoVersion" => u64::from(info.version),
            _ => 0,
        };
        (value, info.opened_ms, info.conn)
    };
    if name == "uid" {
        connections.sort_by(|a, b| a.uid.cmp(&b.uid).then_with(|| key(a).cmp(&key(b))));
    } else {
        connections.sort_by_key(key);
    }
    if is_descending {
        connections.reverse();
    }
}

/// The node that an ID in a request refers to. 0 is this node.
pub(crate) fn node_of(api: &ApiState, node_id: u64) -> NodeId {
    if node_id == 0 { api.settings.node } else { NodeId(node_id) }
}

/// Whether a node ID in a request refers to this node, as 0 always does.
pub(crate) fn is_local_node(api: &ApiState, node_id: u64) -> bool {
    node_id == 0 || node_id == api.settings.node.0
}

body! {
    /// POST /conn/kick and /conn/remove.
    EndBody { uid: String, conn_id: i64, node_id: u64, op_node_id: u64, }
}

/// POST /conn/kick (which sends DISCONNECT first) and /conn/remove. An unknown connection is not an
/// error.
pub(crate) async fn close(api: &ApiState, req: &ApiRequest, kick: bool) -> ApiResult {
    let body: EndBody = req.parse_body()?;
    if !is_local_node(api, body.op_node_id) && !is_member(api, NodeId(body.op_node_id)).await? {
        return Err(ApiError::Static("node not found"));
    }
    if body.conn_id == 0 {
        return Err(ApiError::Static("conn_id is 0"));
    }
    let node = node_of(api, if body.node_id == 0 { body.op_node_id } else { body.node_id });
    let step = json!({
        "what": "connection_ends", "uid": body.uid, "conn_id": body.conn_id,
        "node": node.0.to_string(),
    });
    if let Some(response) = dry_run_steps(req, &[step]) {
        return response;
    }
    let Ok(conn) = u64::try_from(body.conn_id).map(ConnId) else {
        return Ok(ok());
    };
    let is_local = node == api.settings.node;
    if is_local && conn.shard().0 >= api.node.shards() {
        return Ok(ok());
    }
    let request = Request::CloseConnection { uid: body.uid.into(), conn, kick };
    let reply = api.node.request(api.shard_of(node, conn.shard()), request).await;
    if matches!(reply, Reply::Failed(Failure::NoLeader)) && !is_local {
        // An unreachable member may still have the connection.
        let is_member = is_member(api, node).await?;
        return if is_member { Err(ApiError::Static("node offline")) } else { Ok(ok()) };
    }
    write_result(&reply, "")
}

async fn is_member(api: &ApiState, node: NodeId) -> Result<bool, ApiError> {
    Ok(api.node.cluster().await.map_err(ApiError::Other)?.member(node).is_some())
}

#[cfg(test)]
mod tests;
