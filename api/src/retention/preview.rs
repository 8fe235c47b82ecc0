//! GET /manager/retention/preview: what a policy would trim now.

use std::{cmp::Reverse, collections::VecDeque};

use jindou_core::model::{
    change::{ChannelScan, Due, Page, Policy, Query},
    id::{Name, RaftGroupId},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    policy::{validate, with_commands},
    sweeper::due_page,
};
use crate::{
    backend::change::{
        error::{invalid, unexpected},
        input, query,
    },
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// A preview of the cluster's policy stops after this time or this many pages.
const SCAN_MS: u64 = 3_000;
pub(super) const PAGES_MAX: usize = 8_192;
/// The channels that are listed.
const LISTED_MAX: usize = 10;

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "RetentionPreview")]
pub(super) struct Preview {
    channel_count: u64,
    message_count: u64,
    complete: bool,
    channels: Vec<ChannelJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RetentionPreviewChannel")]
struct ChannelJson {
    channel_id: Name,
    channel_type: u8,
    message_count: u64,
}

impl Preview {
    fn add(&mut self, Due { channel, floor, through }: Due) {
        let message_count = through.saturating_sub(floor);
        if message_count == 0 {
            return;
        }
        self.channel_count += 1;
        self.message_count = self.message_count.saturating_add(message_count);
        let (channel_id, channel_type) = (channel.id, channel.kind);
        self.channels.push(ChannelJson { channel_id, channel_type, message_count });
        self.channels.sort_by_key(|channel| Reverse(channel.message_count));
        self.channels.truncate(LISTED_MAX);
    }
}

pub(super) async fn preview(api: &ApiState, req: &ApiRequest) -> ApiResult {
    input::check_query(req, &["max_age", "max_count", "channel_id", "channel_type", "login_uid"])?;
    let number = |name| match req.query.text(name) {
        "" => Ok(0),
        text => text.parse().map_err(|_| invalid(format!("{name} must be a whole number"))),
    };
    let policy = validate(number("max_age")?, number("max_count")?)?;
    if req.query.text("channel_id").is_empty() {
        return Ok(json_response(&of_cluster(api, policy).await?));
    }
    let mut preview = Preview { complete: true, ..Preview::default() };
    for channel in with_commands(input::query_channel(api, req)?) {
        let page =
            query(api, &channel, Query::Preview { channel: channel.clone(), policy }).await?;
        let Page::Preview(due) = page else { return Err(unexpected()) };
        preview.add(due);
    }
    Ok(json_response(&preview))
}

async fn of_cluster(api: &ApiState, policy: Policy) -> Result<Preview, ApiError> {
    let deadline_ms = api.node.now().mono_ms + SCAN_MS;
    let start = |group| ChannelScan { raft_group: RaftGroupId(group), after: None };
    let mut scans: VecDeque<ChannelScan> = (0..api.node.layout().group_count).map(start).collect();
    let mut preview = Preview::default();
    for _ in (0..PAGES_MAX).take_while(|_| api.node.now().mono_ms < deadline_ms) {
        let Some(scan) = scans.pop_front() else { break };
        let (channels, next) = due_page(api, scan, policy).await?;
        channels.into_iter().for_each(|due| preview.add(due));
        scans.extend(next);
    }
    Ok(Preview { complete: scans.is_empty(), ..preview })
}
