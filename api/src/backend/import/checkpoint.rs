//! The checkpoint with which `jindou import` recognizes its source and its own writes. The server
//! stores it as opaque JSON.

use bytes::Bytes;
use http::StatusCode;
use jindou_core::{
    model::content_epoch::{CONTENT_EPOCH_KEY, is_exhausted, merge},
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
/// Clients read epochs as JavaScript numbers.
const EPOCH_END: u64 = 1 << 53;
/// A checkpoint has about 60 bytes per source slot.
const SIZE_MAX: usize = 1 << 20;

body! {
    /// POST /migrate/checkpoint. The cluster adopts the source's content epoch, so that it never
    /// issues the seqs that the source has skipped.
    CheckpointBody { checkpoint: Raw, content_epoch: u64, }
}

/// POST /migrate/checkpoint.
pub(super) async fn write(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let CheckpointBody { checkpoint: Raw(json), content_epoch } = req.parse_body()?;
    if json.is_empty() {
        return Err(ApiError::Static("checkpoint is required"));
    }
    if json.len() > SIZE_MAX {
        return Err(ApiError::TooLong { what: "checkpoint", max: SIZE_MAX });
    }
    if is_exhausted(content_epoch) || content_epoch >= EPOCH_END {
        return Err(ApiError::Static("content_epoch is out of range"));
    }
    let entry = |key: &str, value| ClusterWrite { key: key.to_owned(), value, if_absent: false };
    let mut entries = vec![entry(KEY, json.to_vec())];
    let own = api.node.content_epoch();
    let epoch = Some(merge(own, content_epoch)).filter(|merged| *merged != own);
    entries.extend(epoch.map(|epoch| entry(CONTENT_EPOCH_KEY, epoch.to_le_bytes().to_vec())));
    let request = Request::WriteClusterKeys { entries };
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
