//! /cluster/channels/:id/:type/subscribers, /denylist and /allowlist (docs/http-api.md#members-of-a-channel): the only
//! way to read members and the deny list.

use bytes::Bytes;
use http::StatusCode;
use jindou_core::{
    channel_info::List,
    id::{ChannelId, Name},
    scan::{Scan, ScanOf, ScanPage, ScanRows},
};

use super::{named_channel, scan};
use crate::{
    api::{Api, Call},
    http::HttpResponse,
    json::to_json,
    response::{ApiResult, RESPONSE_SIZE_MAX, Refusal},
};

/// Uids per scan page.
const PAGE_COUNT: usize = 10_000;

/// Returns the uids on a channel's list. The channel ID is used as given.
pub(crate) async fn list(api: &Api, call: &Call, list: List) -> ApiResult {
    let channel = named_channel(api, call)?;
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
            return Err(Refusal::TooLong { what: "the list", max: RESPONSE_SIZE_MAX });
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
    api: &Api,
    channel: &ChannelId,
    list: List,
    after: Option<Bytes>,
) -> Result<(Vec<(Name, i64)>, Option<Bytes>), Refusal> {
    let slot = api.node.slot_of(&channel.id);
    let what = ScanOf::List { channel: channel.clone(), list };
    let found = scan(api, Scan { slot, what, after, count_max: PAGE_COUNT }).await?;
    let ScanPage { rows: ScanRows::List(uids), next } = found else {
        return Err(Refusal::Confused);
    };
    Ok((uids, next))
}
