//! The checkpoint with which `jindou import` recognizes its source and its own writes. The server
//! stores it as opaque JSON.

use bytes::Bytes;
use http::StatusCode;
use jindou_core::{
    request::{ClusterWrite, Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::{
    json::{Raw, body},
    protocol::{
        response::{ApiError, ApiResult, write_result},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

const KEY: &str = "import/checkpoint";
/// A checkpoint has about 60 bytes per source slot.
const SIZE_MAX: usize = 1 << 20;

body! {
    /// POST /migrate/checkpoint.
    CheckpointBody { checkpoint: Raw, }
}

/// POST /migrate/checkpoint.
pub(super) async fn write(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let CheckpointBody { checkpoint: Raw(json) } = req.parse_body()?;
    if json.is_empty() {
        return Err(ApiError::Static("checkpoint is required"));
    }
    if json.len() > SIZE_MAX {
        return Err(ApiError::TooLong { what: "checkpoint", max: SIZE_MAX });
    }
    let entry = ClusterWrite { key: KEY.to_owned(), value: json.to_vec(), if_absent: false };
    let request = Request::WriteClusterKeys { entries: vec![entry] };
    write_result(&api.node.request(Target::RaftGroup(METADATA_GROUP), request).await, "")
}

/// POST /migrate/checkpoint/read: the stored JSON, or `null`.
pub(super) async fn read(api: &ApiState) -> ApiResult {
    let request = Request::ReadClusterKeys { prefix: KEY.to_owned() };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(mut keys) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    let json = keys.pop().map_or(Bytes::from_static(b"null"), |(_, json)| json);
    Ok(HttpResponse::json(StatusCode::OK, json))
}
