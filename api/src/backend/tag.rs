//! Tags (docs/reference/http-api.md#tags), v2's cache of channel recipients. Here recipients always reflect
//! the current members: /tag returns them, and there is nothing to list or invalidate.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name, NodeId, RaftGroupId},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::plugin::check_node,
    json::body,
    protocol::{
        response::{ApiError, ApiResult, json_response, ok},
        time::rfc3339,
    },
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /tag/remove.
    RemoveBody { tag_key: String, channel_id: String, channel_type: u8, node_id: u64, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Tag")]
pub(crate) struct TagJson<'a> {
    key: String,
    channel_id: &'a str,
    channel_type: u8,
    nodes: Vec<TagNodeJson>,
    created_at: &'a str,
    last_get_time: &'a str,
    node_version: u64,
    get_count: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TagNode")]
struct TagNodeJson {
    leader_id: u64,
    uids: Vec<Name>,
    slot_ids: BTreeSet<u16>,
}

const NOT_FOUND: ApiError = ApiError::Static("tag not found");

/// A channel's tag key: its type and ID.
fn key_of(channel: &ChannelId) -> String {
    format!("{}-{}", channel.kind, channel.id)
}

fn channel_of(key: &str) -> Option<ChannelId> {
    let (channel_kind, id) = key.split_once('-')?;
    Some(ChannelId::new(id, channel_kind.parse().ok()?))
}

/// GET /tag: a channel's recipients, selected by key or channel and grouped by the leader of their
/// slot.
pub(crate) async fn tag(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let key = req.query.text("tag_key");
    let channel = if key.is_empty() {
        ChannelId::new(req.query.text("channel_id"), req.query.kind("channel_type"))
    } else {
        channel_of(key).ok_or(NOT_FOUND)?
    };
    api.settings.check_channel(&channel.id, kind::GROUP)?;
    let base = channel.command_base().unwrap_or_else(|| channel.clone());
    let target = Target::Id(base.id.clone());
    let reply = api.node.request(target, Request::ReadRecipients { channel: base }).await;
    let Reply::List(recipients) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    if channel.id.is_empty() || recipients.is_empty() {
        return Err(NOT_FOUND);
    }
    let view = api.node.cluster().await.map_err(ApiError::Other)?;
    let leaders: BTreeMap<RaftGroupId, NodeId> = view
        .raft_groups
        .iter()
        .filter_map(|raft_group| Some((raft_group.id, raft_group.leader?)))
        .collect();
    let mut nodes: BTreeMap<u64, TagNodeJson> = BTreeMap::new();
    for (uid, _) in recipients {
        let raft_group = api.node.raft_group_of(&uid);
        let leader_id = leaders.get(&raft_group).map_or(0, |leader| leader.0);
        let node = nodes.entry(leader_id).or_insert_with(|| TagNodeJson {
            leader_id,
            uids: Vec::new(),
            slot_ids: BTreeSet::new(),
        });
        node.slot_ids.insert(api.node.layout().slot_of(&uid));
        node.uids.push(uid);
    }
    let now = rfc3339(api.node.now().unix_ms, api.settings.zone);
    Ok(json_response(&TagJson {
        key: key_of(&channel),
        channel_id: &channel.id,
        channel_type: channel.kind,
        nodes: nodes.into_values().collect(),
        created_at: &now,
        last_get_time: &now,
        node_version: view.version,
        get_count: 0,
    }))
}

/// GET /tags.
pub(crate) fn tags() -> ApiResult {
    Ok(json_response::<[TagJson<'_>]>(&[]))
}

/// POST /tag/remove: a no-op that fails only for an unknown node.
pub(crate) async fn remove(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: RemoveBody = req.parse_body()?;
    check_node(api, body.node_id).await?;
    Ok(ok())
}
