//! GET /cluster/logs: one replica's Raft log, newest first (docs/reference/manager-api.md#cluster). Entry
//! contents are omitted because they include messages and tokens.

use schemars::JsonSchema;
use serde::Serialize;

use super::{LogQuery, find_node, find_slot, view};
use crate::{
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time::seconds,
    },
    request::ApiRequest,
    state::ApiState,
};

/// The default and maximum page size.
const LIMIT_DEFAULT: u64 = 20;
const LIMIT_MAX: u64 = 200;
/// The `log_type` values for the metadata group and for slots.
const LOG_TYPE_METADATA: u64 = 1;
const LOG_TYPE_SLOT: u64 = 2;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RaftLogPage")]
pub(super) struct LogsJson {
    next: u64,
    pre: u64,
    applied: u64,
    last: u64,
    more: u8,
    logs: Vec<LogJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RaftLogEntry")]
struct LogJson {
    id: String,
    index: u64,
    term: u64,
    cmd: String,
    data: String,
    time_format: String,
    /// With `unix_time=1`: the proposal time in Unix ms, or 0 if the entry has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<i64>,
}

/// GET /cluster/logs. `next` selects entries older than an index, `pre` newer ones.
pub(crate) async fn logs(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let query = &req.query;
    let view = view(api).await?;
    let node = find_node(&view, query.text("node_id"))?;
    if !node.online {
        return Err(ApiError::Static("node offline"));
    }
    let raft_group = match query.unsigned("log_type") {
        0 | LOG_TYPE_METADATA => None,
        LOG_TYPE_SLOT => Some(find_slot(&view, query.text("slot"))?.1.id),
        _ => return Err(ApiError::Static("log_type: expected 1 or 2")),
    };
    let index = |name| Some(query.unsigned(name)).filter(|index| *index > 0);
    let limit = match query.unsigned("limit") {
        0 => LIMIT_DEFAULT,
        limit => limit.min(LIMIT_MAX),
    };
    let log_query =
        LogQuery { node: node.id, raft_group, after: index("pre"), before: index("next"), limit };
    let mut page = api.node.logs(log_query).await.map_err(ApiError::Other)?;
    page.entries.sort_by_key(|entry| std::cmp::Reverse(entry.index));
    // Blank and membership entries have no timestamp, so they use that of the following entry. If
    // no entry has one, use the node's start time.
    let now_ms = api.node.now().unix_ms;
    let up_ms = i64::try_from(node.uptime_s.unwrap_or(0)).unwrap_or(0).saturating_mul(1000);
    let known = page.entries.iter().map(|entry| entry.time_ms).find(|time_ms| *time_ms > 0);
    let mut near_ms = known.unwrap_or(now_ms.saturating_sub(up_ms));
    let wants_unix_time = query.unsigned("unix_time") == 1;
    let logs = page.entries.iter().map(|entry| {
        near_ms = if entry.time_ms > 0 { entry.time_ms } else { near_ms };
        LogJson {
            id: entry.index.to_string(),
            index: entry.index,
            term: entry.term,
            cmd: entry.kind.clone(),
            data: format!("{} commands, {} bytes", entry.commands, entry.size),
            time_format: seconds(near_ms, api.settings.zone),
            time_ms: wants_unix_time.then_some(entry.time_ms),
        }
    });
    let (newest, oldest) = (page.entries.first(), page.entries.last());
    Ok(json_response(&LogsJson {
        next: oldest.map_or(0, |entry| entry.index),
        pre: newest.map_or(0, |entry| entry.index),
        applied: page.applied,
        last: page.last,
        // Whether more entries lie in the requested direction. Purged entries cannot be read.
        more: u8::from(match log_query.after {
            Some(_) => newest.is_some_and(|entry| entry.index < page.last),
            None => oldest.is_some_and(|entry| entry.index > 1),
        }),
        logs: logs.collect(),
    }))
}
