//! Channel replication status: …/config, …/replicas and …/localReplica for one channel, and
//! /cluster/channel/status for many (docs/reference/manager-api.md#channel-replicas).
//!
//! v2 runs a Raft group per channel. These routes report the replicas, leader and term of the Raft
//! group that contains the channel.

use std::collections::BTreeMap;

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        row::{Summary, SummaryQuery},
        scan::{ChannelFilter, ChannelSummary, Scan, ScanQuery},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    channel_from_path,
    format::{channel_row_id, time},
    pagination::{SCAN_CONCURRENCY, Timestamped as _},
    scan,
};
use crate::{
    cluster::{ClusterView, RaftGroupView, ReplicaView},
    json::{RowId, body, is_zero},
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChannelReplication")]
pub(super) struct ConfigJson {
    #[serde(flatten)]
    id: RowId,
    channel_id: Name,
    channel_type: u8,
    replica_max_count: u16,
    replicas: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    /// As v2 spells it.
    learder_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    term: u64,
    #[serde(skip_serializing_if = "is_zero")]
    conf_version: u64,
    #[serde(skip_serializing_if = "is_zero")]
    created_at: i64,
    #[serde(skip_serializing_if = "is_zero")]
    updated_at: i64,
}

/// The channel in the path, the cluster view, and the channel's Raft group.
async fn locate_channel(
    api: &ApiState,
    req: &ApiRequest,
) -> Result<(ChannelId, ClusterView, RaftGroupView), ApiError> {
    let channel = channel_from_path(api, req)?;
    let view = super::view(api).await?;
    let raft_group = view.raft_group(api.node.raft_group_of(&channel.id)).cloned();
    let raft_group = raft_group.ok_or(ApiError::Static("slot not found"))?;
    Ok((channel, view, raft_group))
}

/// Fails for an unknown channel. A channel can have messages without ever having been created; then it has no row.
async fn existing_channel(
    api: &ApiState,
    channel: &ChannelId,
    raft_group: RaftGroupId,
) -> Result<Option<ChannelSummary>, ApiError> {
    let filter = ChannelFilter { kind: Some(channel.kind), ..ChannelFilter::default() };
    let query = ScanQuery::ChannelsOf { id: channel.id.clone(), filter };
    let found = scan(api, Scan { raft_group, query, after: None, count_max: 1 }).await?;
    let found = ChannelSummary::from_rows(found.rows).ok_or(ApiError::Internal)?.pop();
    if found.is_none() {
        let summary = summaries(api, raft_group, vec![channel.clone()]).await?.pop();
        if summary.is_none_or(|summary| summary.last_seq == 0) {
            return Err(ApiError::Static("not found"));
        }
    }
    Ok(found)
}

/// GET /cluster/channels/:id/:type/config. Works on any node.
pub(crate) async fn config(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (channel, view, raft_group) = locate_channel(api, req).await?;
    let numbers =
        |nodes: &[jindou_core::model::id::NodeId]| nodes.iter().map(|node| node.0).collect();
    let times = existing_channel(api, &channel, raft_group.id).await?.map(|found| found.times);
    let times = times.unwrap_or_default();
    Ok(json_response(&ConfigJson {
        id: channel_row_id(&channel),
        channel_id: channel.id,
        channel_type: channel.kind,
        replica_max_count: view.replica_count,
        replicas: numbers(&raft_group.voters),
        learners: numbers(&raft_group.learners),
        learder_id: raft_group.leader.map_or(0, |node| node.0),
        term: raft_group.term,
        conf_version: view.version,
        created_at: times.created_ns,
        updated_at: times.updated_ms.saturating_mul(1_000_000),
    }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LocalChannelReplica")]
pub(super) struct LocalReplicaJson {
    replica_id: u64,
    leader_id: u64,
    running: u8,
    last_msg_seq: u64,
    /// In ns.
    last_msg_time: i64,
    term: u64,
    conf_version: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChannelReplica")]
pub(super) struct ReplicaJson {
    #[serde(flatten)]
    local: LocalReplicaJson,
    role: u8,
    role_format: &'static str,
    last_msg_time_format: String,
}

/// A channel's last message and the progress of its replicas.
struct ReplicaProgress {
    view: ClusterView,
    replicas: Vec<ReplicaView>,
    summary: Summary,
    /// The leader's applied index.
    applied: u64,
}

impl ReplicaProgress {
    async fn read(api: &ApiState, req: &ApiRequest) -> Result<Self, ApiError> {
        let (channel, view, raft_group) = locate_channel(api, req).await?;
        let mut replicas = api.node.replicas(raft_group.id).await.map_err(ApiError::Other)?;
        replicas.sort_by_key(|replica| replica.node);
        let applied = replicas.iter().map(|replica| replica.applied).max().unwrap_or(0);
        let summary = summaries(api, raft_group.id, vec![channel]).await?.pop().unwrap_or_default();
        Ok(Self { view, replicas, summary, applied })
    }

    /// Describes a replica. A lagging replica reports no last message, because it is unknown which
    /// ones it lacks.
    fn local(&self, replica: &ReplicaView) -> LocalReplicaJson {
        let is_caught_up = replica.applied >= self.applied;
        let (seq, ms) = if is_caught_up { last_seq_and_time(&self.summary) } else { (0, 0) };
        LocalReplicaJson {
            replica_id: replica.node.0,
            leader_id: replica.leader.map_or(0, |node| node.0),
            running: replica.running.into(),
            last_msg_seq: seq,
            last_msg_time: ms.saturating_mul(1_000_000),
            term: replica.term,
            conf_version: self.view.version,
        }
    }
}

/// Seq and time in Unix ms of a channel's last message.
fn last_seq_and_time(summary: &Summary) -> (u64, i64) {
    let timestamp = summary.recents.first().map_or(0, |message| message.timestamp);
    (summary.last_seq, timestamp.saturating_mul(1000))
}

/// GET /cluster/channels/:id/:type/replicas: the replicas that responded.
pub(crate) async fn replicas(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let channel = channel_from_path(api, req)?;
    existing_channel(api, &channel, api.node.raft_group_of(&channel.id)).await?;
    let progress = ReplicaProgress::read(api, req).await?;
    let list: Vec<ReplicaJson> = progress
        .replicas
        .iter()
        .map(|replica| {
            let local = progress.local(replica);
            let (role, role_format) = replica.role.code_and_name();
            let last_ms = local.last_msg_time / 1_000_000;
            let last_msg_time_format = time(last_ms, api.settings.zone);
            ReplicaJson { local, role, role_format, last_msg_time_format }
        })
        .collect();
    Ok(json_response(&list))
}

/// GET /cluster/channels/:id/:type/localReplica: this node's replica.
pub(crate) async fn local_replica(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let progress = ReplicaProgress::read(api, req).await?;
    let own = progress.replicas.iter().find(|replica| replica.node == progress.view.node);
    let own = own.ok_or(ApiError::Static("this node has no replica of the channel"))?;
    Ok(json_response(&progress.local(own)))
}

body! {
    /// One channel of POST /cluster/channel/status.
    ChannelBody { channel_id: String, channel_type: u8, }
}

body! {
    /// POST /cluster/channel/status.
    StatusBody { channels: Vec<ChannelBody>, }
}

/// The maximum number of channels per request.
const STATUS_COUNT_MAX: usize = 10_000;

#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "ChannelReplicationStatus")]
pub(super) struct StatusJson {
    channel_id: String,
    channel_type: u8,
    running: u8,
    last_msg_seq: u64,
    /// In ns.
    last_msg_time: i64,
}

/// POST /cluster/channel/status, in request order. A channel is running if its Raft group is.
pub(crate) async fn status(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: StatusBody = req.parse_body()?;
    if body.channels.len() > STATUS_COUNT_MAX {
        return Err(ApiError::TooMany { what: "channels", max: STATUS_COUNT_MAX });
    }
    let mut by_raft_group: BTreeMap<RaftGroupId, Vec<usize>> = BTreeMap::new();
    let mut list: Vec<StatusJson> = Vec::with_capacity(body.channels.len());
    for (index, ChannelBody { channel_id, channel_type }) in body.channels.into_iter().enumerate() {
        api.settings.check_channel(&channel_id, 0)?;
        by_raft_group.entry(api.node.raft_group_of(&channel_id)).or_default().push(index);
        list.push(StatusJson {
            channel_id,
            channel_type,
            running: 0,
            last_msg_seq: 0,
            last_msg_time: 0,
        });
    }
    let by_raft_group: Vec<_> = by_raft_group.into_iter().collect();
    for batch in by_raft_group.chunks(SCAN_CONCURRENCY) {
        let requests = batch.iter().map(|(raft_group, indexes)| {
            let channel = |index: &usize| {
                let item = list.get(*index)?;
                Some(ChannelId::new(item.channel_id.as_str(), item.channel_type))
            };
            summaries(api, *raft_group, indexes.iter().filter_map(channel).collect())
        });
        for ((_, indexes), summaries) in batch.iter().zip(join_all(requests).await) {
            let summaries = match summaries.map_err(ApiError::for_read) {
                Ok(summaries) => summaries,
                Err(error @ ApiError::Rejected(_)) => return Err(error),
                // Channels of a leaderless Raft group are not running.
                Err(_) => continue,
            };
            for (index, summary) in indexes.iter().zip(summaries) {
                if let Some(item) = list.get_mut(*index) {
                    let (seq, ms) = last_seq_and_time(&summary);
                    item.running = 1;
                    item.last_msg_seq = seq;
                    item.last_msg_time = ms.saturating_mul(1_000_000);
                }
            }
        }
    }
    Ok(json_response(&list))
}

/// Fetches summaries with the newest message for channels of one Raft group, in order.
async fn summaries(
    api: &ApiState,
    raft_group: RaftGroupId,
    channels: Vec<ChannelId>,
) -> Result<Vec<Summary>, ApiError> {
    let query = |channel| SummaryQuery { channel, after: 0, count_max: 1, read_to: u64::MAX };
    let items = channels.into_iter().map(query).collect();
    let request = Request::Summaries { uid: Name::from(""), items };
    let (reply, _) = api.node.request(Target::RaftGroup(raft_group), request).await.unpack();
    if let Reply::Summaries(summaries) = reply {
        Ok(summaries)
    } else {
        Err(ApiError::from_reply(&reply, ""))
    }
}
