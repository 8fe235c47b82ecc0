//! /cluster/channels and /cluster/nodes/:id/channels (docs/reference/manager-api.md#data-search).

use std::collections::BTreeSet;

use futures::future::try_join_all;
use jindou_core::{
    model::{
        channel_info::kind,
        id::{NodeId, RaftGroupId},
        row::{Conversation, Timestamps},
        scan::{Bounds, ChannelFilter, ChannelSummary, Scan, ScanQuery, ScanRows},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    channel_names::direct_chat_id,
    format::{TimesJson, channel_row_id, kind_name, time},
    pagination::{self, Page, PageJson, TimePageQuery, Timestamped},
    scan,
};
use crate::{
    cluster::{ClusterView, RaftGroupView},
    json::{RowId, is_zero},
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

impl Timestamped for ChannelSummary {
    fn from_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Channels(channels) = rows { Some(channels) } else { None }
    }

    fn created_ns(&self) -> i64 {
        self.times.created_ns
    }
}

/// A channel with its flags and list sizes.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterChannel")]
pub(super) struct ChannelJson {
    #[serde(flatten)]
    id: RowId,
    slot: u16,
    channel_id: String,
    channel_type: u8,
    ban: u8,
    disband: u8,
    #[serde(skip_serializing_if = "is_zero")]
    send_ban: u8,
    subscriber_count: u64,
    allowlist_count: u64,
    denylist_count: u64,
    last_msg_seq: u64,
    last_msg_time: i64,
    last_msg_time_format: String,
    status_format: &'static str,
    #[serde(flatten)]
    times: TimesJson,
}

impl ChannelJson {
    fn new(api: &ApiState, found: &ChannelSummary) -> Self {
        let zone = api.settings.zone;
        Self {
            id: channel_row_id(&found.channel),
            slot: api.node.layout().slot_of(&found.channel.id),
            channel_id: found.channel.id.to_string(),
            channel_type: found.channel.kind,
            ban: found.info.ban.into(),
            disband: found.info.disband.into(),
            send_ban: found.info.send_ban.into(),
            subscriber_count: found.members,
            allowlist_count: found.allow,
            denylist_count: found.deny,
            last_msg_seq: found.last_seq,
            last_msg_time: found.last_timestamp,
            last_msg_time_format: time(found.last_timestamp.saturating_mul(1000), zone),
            status_format: match (found.info.ban, found.info.disband) {
                (_, true) => "解散",
                (true, false) => "封禁",
                (false, false) => "正常",
            },
            times: TimesJson::new(found.times, zone),
        }
    }
}

/// Parses the filter: 0 or 1 for flags, and bounds for counts. v2 crashes on both.
fn filter(req: &ApiRequest) -> ChannelFilter {
    let is_given = |name: &str| !req.query.text(name).is_empty();
    let flag = |name: &str| is_given(name).then(|| req.query.signed(name) == 1);
    let bounds = |name: &str| {
        let (min, max) = (format!("{name}_gte"), format!("{name}_lte"));
        Bounds {
            min: req.query.unsigned(&min),
            max: if is_given(&max) { req.query.unsigned(&max) } else { u64::MAX },
        }
    };
    ChannelFilter {
        kind: (req.query.unsigned("channel_type") > 0).then(|| req.query.kind("channel_type")),
        ban: flag("ban"),
        disband: flag("disband"),
        members: bounds("subscriber_count"),
        deny: bounds("denylist_count"),
        allow: bounds("allowlist_count"),
    }
}

/// Finds the matching channels in the given Raft groups.
async fn find_channels(
    api: &ApiState,
    req: &ApiRequest,
    raft_groups: &[RaftGroupId],
) -> Result<Page<ChannelSummary>, ApiError> {
    let id = req.query.text("channel_id").trim();
    let filter = filter(req);
    let uid = req.query.text("uid").trim();
    if id.is_empty() && !uid.is_empty() {
        let mut page = direct_chats(api, uid, filter, TimePageQuery::read(req)).await?;
        page.rows.retain(|row| raft_groups.contains(&api.node.raft_group_of(&row.channel.id)));
        return Ok(page);
    }
    if id.is_empty() {
        let kind = |created| ScanQuery::Channels { created, filter };
        return pagination::by_time(api, raft_groups, TimePageQuery::read(req), kind).await;
    }
    // A person channel's stored ID contains two uids.
    api.settings.check_channel(id, 0)?;
    let mut rows = Vec::new();
    let direct = direct_chat_id(id).filter(|_| filter.kind.is_none_or(|it| it == kind::PERSON));
    for stored in BTreeSet::from_iter([id].into_iter().chain(direct.as_deref())) {
        if raft_groups.contains(&api.node.raft_group_of(stored)) {
            let kind = if stored == id { filter.kind } else { Some(kind::PERSON) };
            rows.extend(with_id(api, stored, ChannelFilter { kind, ..filter }).await?);
        }
    }
    Ok(Page { rows, more: false, errors: Vec::new() })
}

/// The matching channels that have this stored ID.
pub(super) async fn with_id(
    api: &ApiState,
    id: &str,
    filter: ChannelFilter,
) -> Result<Vec<ChannelSummary>, ApiError> {
    let query = ScanQuery::ChannelsOf { id: id.into(), filter };
    let request =
        Scan { raft_group: api.node.raft_group_of(id), query, after: None, count_max: 256 };
    ChannelSummary::from_rows(scan(api, request).await?.rows).ok_or(ApiError::Internal)
}

/// A user's direct chats, by the time of their conversations. No index lists those of all users.
async fn direct_chats(
    api: &ApiState,
    uid: &str,
    filter: ChannelFilter,
    requested: TimePageQuery,
) -> Result<Page<ChannelSummary>, ApiError> {
    api.settings.check_uid("uid", uid)?;
    let request = Request::Conversations { uid: uid.into() };
    let reply = api.node.request(Target::Id(uid.into()), request).await;
    let Reply::Conversations(mut chats) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    chats.retain(|(channel, _)| {
        channel.kind == kind::PERSON
            && channel.command_base().is_none()
            && filter.kind.is_none_or(|wanted| wanted == channel.kind)
    });
    let created_ns = |row: &Conversation| row.created_ms.saturating_mul(1_000_000);
    let Page { rows: chats, more, errors } = requested.select(chats, |(_, row)| created_ns(row));
    let filter = ChannelFilter { kind: Some(kind::PERSON), ..filter };
    let mut rows = Vec::new();
    for batch in chats.chunks(pagination::SCAN_CONCURRENCY) {
        let scans = batch.iter().map(|(channel, _)| with_id(api, &channel.id, filter));
        for ((_, row), found) in batch.iter().zip(try_join_all(scans).await?) {
            let times = Timestamps { created_ns: created_ns(row), updated_ms: row.updated_ms };
            rows.extend(found.into_iter().map(|summary| ChannelSummary { times, ..summary }));
        }
    }
    Ok(Page { rows, more, errors })
}

/// GET /cluster/channels.
pub(crate) async fn search(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let Page { rows, more, errors } =
        find_channels(api, req, &pagination::raft_groups(api)).await?;
    let data = rows.iter().map(|channel| ChannelJson::new(api, channel)).collect();
    Ok(json_response(&PageJson::new(data, more, errors)))
}

/// A channel with its leader and replicas.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeChannel")]
struct NodeChannelJson {
    channel_id: String,
    channel_type: u8,
    channel_type_format: &'static str,
    replica_count: usize,
    replicas: Vec<u64>,
    leader_id: u64,
    term: u64,
    slot_id: u16,
    slot_leader_id: u64,
    last_message_seq: u64,
    last_append_time: String,
    /// Unix seconds, or 0.
    last_msg_time: i64,
    active: u8,
    active_format: &'static str,
    status: u8,
    status_format: &'static str,
    migrate_from: u64,
    migrate_to: u64,
    #[serde(flatten)]
    times: TimesJson,
}

impl NodeChannelJson {
    fn new(api: &ApiState, raft_group: &RaftGroupView, found: &ChannelSummary) -> Self {
        let zone = api.settings.zone;
        let leader = raft_group.leader.map_or(0, |node| node.0);
        Self {
            channel_id: found.channel.id.to_string(),
            channel_type: found.channel.kind,
            channel_type_format: kind_name(found.channel.kind),
            replica_count: raft_group.voters.len(),
            replicas: raft_group.voters.iter().map(|node| node.0).collect(),
            leader_id: leader,
            term: raft_group.term,
            slot_id: api.node.layout().slot_of(&found.channel.id),
            slot_leader_id: leader,
            last_message_seq: found.last_seq,
            last_append_time: time(found.last_timestamp.saturating_mul(1000), zone),
            last_msg_time: found.last_timestamp,
            // A channel is active whenever its Raft group is.
            active: 1,
            active_format: "运行中",
            status: 0,
            status_format: "正常",
            migrate_from: 0,
            migrate_to: 0,
            times: TimesJson::new(found.times, zone),
        }
    }
}

/// A page of the channels that a node leads.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeChannelPage")]
pub(super) struct NodeChannelsJson {
    /// Channels that the node has in memory.
    running: u64,
    #[serde(flatten)]
    page: PageJson<NodeChannelJson>,
}

/// GET /cluster/nodes/:id/channels: channels in the Raft groups that the node leads.
pub(crate) async fn led_by_node(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let view = super::view(api).await?;
    let node = req.params.text("id").parse().ok().map(NodeId);
    let member =
        node.and_then(|node| view.member(node)).ok_or(ApiError::Static("node not found"))?;
    if !member.online {
        return Err(ApiError::Static("node offline"));
    }
    let led = |raft_group: &&RaftGroupView| raft_group.leader == Some(member.id);
    let mut raft_groups: Vec<RaftGroupId> =
        view.raft_groups.iter().filter(led).map(|raft_group| raft_group.id).collect();
    raft_groups.sort_unstable();
    let running = cached_channel_count(api, member.id).await?;
    let Page { rows, more, errors } = find_channels(api, req, &raft_groups).await?;
    let data = rows.iter().filter_map(|channel| {
        let raft_group = raft_group_of(api, &view, channel)?;
        Some(NodeChannelJson::new(api, raft_group, channel))
    });
    let page = PageJson::new(data.collect(), more, errors);
    Ok(json_response(&NodeChannelsJson { running, page }))
}

fn raft_group_of<'a>(
    api: &ApiState,
    view: &'a ClusterView,
    found: &ChannelSummary,
) -> Option<&'a RaftGroupView> {
    view.raft_group(api.node.raft_group_of(&found.channel.id))
}

/// The number of channels cached on a node.
async fn cached_channel_count(api: &ApiState, node: NodeId) -> Result<u64, ApiError> {
    let replies = api.request_shards(node, || Request::Metrics).await?;
    let mut running = 0;
    for reply in replies.ok_or(ApiError::Static("node not found"))? {
        let Reply::Metrics(vars) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        running += vars.channels_cached;
    }
    Ok(running)
}
