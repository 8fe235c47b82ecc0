//! Reads and sets the retention policies of the cluster and of channels.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use jindou_core::{
    model::{
        change::{Change, Operation, Page, Policy, Query},
        cluster_time::AGE_LIMIT_KEY,
        id::{COMMAND_SUFFIX, ChannelId},
    },
    request::{ClusterWrite, Reply, Request, Target},
    shard::METADATA_GROUP,
    util::units::is_subsecond_time,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::change::{
        error::{from_reply, invalid, unavailable, unexpected},
        input, query, submit,
    },
    json::{body, to_json},
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The metadata key of the cluster's policy: `[max_age, max_count]` in JSON.
pub(super) const KEY: &str = "retention/policy";
/// The largest limit. JavaScript represents it exactly, and it fits an `i64` as milliseconds.
const LIMIT_MAX: u64 = (1 << 53) - 1;
const DAY_MS: u64 = 86_400_000;

body! {
    /// POST /cluster/retention.
    PolicyBody { max_age: u64, max_count: u64, }
}

body! {
    /// POST /channel/retention.
    ChannelPolicyBody {
        channel_id: String, channel_type: u8, login_uid: String,
        max_age: u64, max_count: u64, inherit: u8,
    }
}

/// `max_age` is in seconds. 0 means unlimited.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RetentionPolicy")]
pub(super) struct PolicyJson {
    max_age: u64,
    max_count: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChannelRetentionPolicy")]
pub(super) struct ChannelPolicyJson {
    /// 1 if the limits are those of the cluster.
    inherit: u8,
    #[serde(flatten)]
    policy: PolicyJson,
}

pub(super) fn validate(max_age: u64, max_count: u64) -> Result<Policy, ApiError> {
    if max_age.max(max_count) > LIMIT_MAX {
        return Err(invalid("max_age and max_count must be below 2^53"));
    }
    // Whole days in milliseconds, from 25 on, exceed 68 years as seconds. Other large values are
    // how some backends write "unlimited".
    let is_days_in_ms = max_age >= 1 << 31 && max_age.is_multiple_of(DAY_MS);
    if is_days_in_ms || is_subsecond_time(max_age) {
        return Err(invalid("max_age must be in seconds, not milliseconds; 0 is unlimited"));
    }
    Ok(Policy { max_age, max_count })
}

/// Reads the cluster's policy from the metadata leader.
pub(super) async fn cluster_policy(api: &ApiState) -> Result<Policy, ApiError> {
    let request = Request::ReadClusterKeys { prefix: KEY.to_owned() };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(keys) = reply else { return Err(from_reply(&reply)) };
    keys.first().map_or(Ok(Policy::default()), |(_, value)| decode(value))
}

/// Parses the value of [`KEY`].
pub(super) fn decode(value: &[u8]) -> Result<Policy, ApiError> {
    let (max_age, max_count) = serde_json::from_slice(value).map_err(unavailable)?;
    Ok(Policy { max_age, max_count })
}

/// Whether the keys of a metadata group set a cluster policy with a limit.
pub fn has_cluster_policy(keys: &BTreeMap<String, Bytes>) -> bool {
    keys.get(KEY).is_some_and(|value| decode(value).ok() != Some(Policy::default()))
}

/// A channel and the channel that stores its command messages.
pub(super) fn with_commands(channel: ChannelId) -> impl Iterator<Item = ChannelId> {
    let commands = || ChannelId::new([&channel.id, COMMAND_SUFFIX].concat(), channel.kind);
    let commands = channel.command_base().is_none().then(commands);
    std::iter::once(channel).chain(commands)
}

/// GET /cluster/retention.
pub(super) async fn get_cluster(api: &ApiState, req: &ApiRequest) -> ApiResult {
    input::check_query(req, &[])?;
    let Policy { max_age, max_count } = cluster_policy(api).await?;
    Ok(json_response(&PolicyJson { max_age, max_count }))
}

/// POST /cluster/retention.
pub(super) async fn set_cluster(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let PolicyBody { max_age, max_count } = input::parse_strict(req)?;
    validate(max_age, max_count)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    announce_age_limit(api, max_age).await?;
    write_key(api, KEY, to_json(&(max_age, max_count)).to_vec()).await?;
    Ok(ok())
}

/// Tells all nodes that timestamps now decide when messages are removed.
async fn announce_age_limit(api: &ApiState, max_age: u64) -> Result<(), ApiError> {
    if max_age > 0 && !api.has_age_limit.get() {
        write_key(api, AGE_LIMIT_KEY, vec![1]).await?;
        api.has_age_limit.set(true);
    }
    Ok(())
}

async fn write_key(api: &ApiState, key: &str, value: Vec<u8>) -> Result<(), ApiError> {
    let entries = vec![ClusterWrite { key: key.to_owned(), value, if_absent: false }];
    let request = Request::WriteClusterKeys { entries };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) }
}

/// GET /channel/retention.
pub(super) async fn get_channel(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let channel = input::query_channel(api, req)?;
    let Page::State(state) = query(api, &channel, Query::State(channel.clone())).await? else {
        return Err(unexpected());
    };
    let Policy { max_age, max_count } = match state.policy {
        Some(own) => own,
        None => cluster_policy(api).await?,
    };
    let inherit = u8::from(state.policy.is_none());
    Ok(json_response(&ChannelPolicyJson { inherit, policy: PolicyJson { max_age, max_count } }))
}

/// POST /channel/retention.
pub(super) async fn set_channel(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ChannelPolicyBody = input::parse_strict(req)?;
    let channel = input::channel(api, &body.login_uid, &body.channel_id, body.channel_type)?;
    let own = validate(body.max_age, body.max_count)?;
    let policy = (!input::flag("inherit", body.inherit)?).then_some(own);
    if policy.is_none() && own != Policy::default() {
        return Err(invalid("inherit cannot be combined with max_age or max_count"));
    }
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    announce_age_limit(api, policy.unwrap_or_default().max_age).await?;
    let set = |channel| {
        let operation = Operation::SetPolicy(policy);
        submit(api, Change { channel, actor: "".into(), notify: false, operation })
    };
    for result in join_all(with_commands(channel.clone()).map(set)).await {
        result?;
    }
    // After a failure, the next scan applies the policy.
    join_all(with_commands(channel).map(|channel| apply_soon(api, channel, policy))).await;
    Ok(ok())
}

/// Queues the messages that a channel's new policy, or the cluster's, has made due.
async fn apply_soon(
    api: &ApiState,
    channel: ChannelId,
    own: Option<Policy>,
) -> Result<(), ApiError> {
    let policy = match own {
        Some(own) => own,
        None => cluster_policy(api).await?,
    };
    let preview = Query::Preview { channel: channel.clone(), policy };
    let Page::Preview(due) = query(api, &channel, preview).await? else { return Err(unexpected()) };
    if due.through > due.floor {
        api.sweep_soon(channel, due.through);
    }
    Ok(())
}

pub(super) fn describe_cluster(req: &ApiRequest) -> (String, String) {
    ("cluster".to_owned(), describe_limits(req))
}

pub(super) fn describe_channel(req: &ApiRequest) -> (String, String) {
    let body: ChannelPolicyBody = req.parse_body().unwrap_or_default();
    let of = if body.login_uid.is_empty() { "" } else { " of " };
    let target =
        format!("channel {} ({}){of}{}", body.channel_id, body.channel_type, body.login_uid);
    (target, if body.inherit == 1 { "inherit".to_owned() } else { describe_limits(req) })
}

fn describe_limits(req: &ApiRequest) -> String {
    let PolicyBody { max_age, max_count } = req.parse_body().unwrap_or_default();
    format!("max_age {max_age}, max_count {max_count}")
}
