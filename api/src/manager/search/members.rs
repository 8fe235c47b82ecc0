//! /cluster/channels/:id/:type/subscribers, /denylist and /allowlist (docs/reference/manager-api.md#channel-members): the only
//! way to read members and the deny list.

use bytes::Bytes;
use http::StatusCode;
use jindou_core::model::{
    channel_info::List,
    id::{ChannelId, Name},
    scan::{Scan, ScanPage, ScanQuery, ScanRows},
};

use super::{channel_from_path, scan};
use crate::{
    json::to_json,
    protocol::{
        response::{ApiError, ApiResult, RESPONSE_SIZE_MAX},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

/// Uids per scan page.
const PAGE_COUNT: usize = 10_000;

/// Returns the uids on a channel's list. The channel ID is used as given.
pub(crate) async fn list(api: &ApiState, req: &ApiRequest, list: List) -> ApiResult {
    let channel = channel_from_path(api, req)?;
    let mut body = b"[".to_vec();
    let mut after = None;
    loop {
        let (uids, next) = page(api, &channel, list, after).await?;
        for (uid, _) in &uids {
            if body.len() > 1 {
                body.push(b',');
            }
            body.extend_from_slice(&to_json(uid));
        }
        if body.len() > RESPONSE_SIZE_MAX {
            return Err(ApiError::TooLong { what: "the list", max: RESPONSE_SIZE_MAX });
        }
        after = match next {
            Some(next) => Some(next),
            None => break,
        };
    }
    body.push(b']');
    Ok(HttpResponse::json(StatusCode::OK, body.into()))
}

/// One page of a list, and the cursor of the next.
async fn page(
    api: &ApiState,
    channel: &ChannelId,
    list: List,
    after: Option<Bytes>,
) -> Result<(Vec<(Name, i64)>, Option<Bytes>), ApiError> {
    let raft_group = api.node.raft_group_of(&channel.id);
    let query = ScanQuery::List { channel: channel.clone(), list };
    let found = scan(api, Scan { raft_group, query, after, count_max: PAGE_COUNT }).await?;
    let ScanPage { rows: ScanRows::List(uids), next } = found else {
        return Err(ApiError::Internal);
    };
    Ok((uids, next))
}
