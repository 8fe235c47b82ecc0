//! Reads users and channels as they are stored, for comparison with an import's source.

use futures::future::{join, join_all, try_join4};
use jindou_core::{
    model::{
        change::{Page, Query},
        channel_info::List,
        id::{ChannelId, Name},
        row::SummaryQuery,
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CONCURRENCY, FlagsBody, channel_of, uid_of};
use crate::{
    backend::{change::query, message::history::may_have_gaps},
    json::body,
    protocol::response::{ApiError, ApiResult, RESPONSE_SIZE_MAX, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// The number of channels read concurrently. Each may have long lists.
const CHANNEL_CONCURRENCY: usize = 16;

body! {
    /// POST /migrate/conversations/read and /migrate/devices/read.
    ReadUsersBody { uids: Vec<String>, }
}

body! {
    /// A channel, with its stored ID.
    StoredChannelBody { channel_id: String, channel_type: u8, }
}

body! {
    /// POST /migrate/channels/read.
    ReadChannelsBody { channels: Vec<StoredChannelBody>, }
}

/// Sends a request for each uid in the body, and returns the replies in order.
async fn request_users(
    api: &ApiState,
    req: &ApiRequest,
    request: fn(Name) -> Request,
) -> Result<Vec<(Name, Reply)>, ApiError> {
    let body: ReadUsersBody = req.parse_body()?;
    api.settings.check_count("uids", body.uids.len())?;
    let uids = body.uids.iter().map(|uid| uid_of(api, uid)).collect::<Result<Vec<_>, _>>()?;
    let mut replies = Vec::new();
    for batch in uids.chunks(CONCURRENCY) {
        let send = |uid: &Name| api.node.request(Target::Id(uid.clone()), request(uid.clone()));
        for (uid, reply) in batch.iter().zip(join_all(batch.iter().map(send)).await) {
            if let Reply::Failed(_) = reply {
                return Err(ApiError::from_reply(&reply, "").for_read());
            }
            replies.push((uid.clone(), reply));
        }
    }
    Ok(replies)
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredConversation")]
pub(crate) struct StoredConversationJson {
    uid: Name,
    channel_id: Name,
    channel_type: u8,
    readed_to_msg_seq: u64,
    deleted_to_msg_seq: u64,
    created_at: i64,
    updated_at: i64,
}

/// POST /migrate/conversations/read: the rows by user and channel.
pub(super) async fn conversations(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let mut rows = Vec::new();
    for (uid, reply) in request_users(api, req, |uid| Request::Conversations { uid }).await? {
        let Reply::Conversations(mut found) = reply else { return Err(ApiError::Internal) };
        found.sort_by(|(a, _), (b, _)| a.cmp(b));
        rows.extend(found.into_iter().map(|(channel, row)| StoredConversationJson {
            uid: uid.clone(),
            channel_id: channel.id,
            channel_type: channel.kind,
            readed_to_msg_seq: row.read_to,
            deleted_to_msg_seq: row.deleted_to,
            created_at: row.created_ms.div_euclid(1000),
            updated_at: row.updated_ms.div_euclid(1000),
        }));
    }
    Ok(json_response(&rows))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredDevice")]
pub(crate) struct StoredDeviceJson {
    uid: Name,
    device_flag: u8,
    device_level: u8,
    #[schemars(with = "serde_json::Number", description = "An unsigned 64-bit hash.")]
    token_digest: u64,
}

/// POST /migrate/devices/read.
pub(super) async fn devices(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let mut rows = Vec::new();
    for (uid, reply) in request_users(api, req, |uid| Request::DeviceDigests { uid }).await? {
        let Reply::DeviceDigests(found) = reply else { return Err(ApiError::Internal) };
        rows.extend(found.into_iter().map(|device| StoredDeviceJson {
            uid: uid.clone(),
            device_flag: device.device_flag,
            device_level: device.device_level,
            token_digest: device.token_digest,
        }));
    }
    Ok(json_response(&rows))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredChannel")]
pub(crate) struct StoredChannelJson {
    flags: Option<FlagsBody>,
    subscribers: Vec<Name>,
    denylist: Vec<Name>,
    allowlist: Vec<Name>,
    last_message_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<StoredChangesJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    seq_gaps: Vec<(u64, u64)>,
    /// Only if it makes channels skip seqs.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_epoch: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredChanges")]
struct StoredChangesJson {
    counter: u64,
    floor: u64,
    has_user_views: bool,
}

/// POST /migrate/channels/read: the channels in request order.
pub(super) async fn channels(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ReadChannelsBody = req.parse_body()?;
    api.settings.check_count("channels", body.channels.len())?;
    let channels = body.channels.iter().map(|c| channel_of(api, &c.channel_id, c.channel_type));
    let channels = channels.collect::<Result<Vec<_>, _>>()?;
    let (mut rows, mut size) = (Vec::new(), 0);
    for batch in channels.chunks(CHANNEL_CONCURRENCY) {
        for row in join_all(batch.iter().map(|channel| read_channel(api, channel))).await {
            let row = row?;
            let uids = row.subscribers.iter().chain(&row.denylist).chain(&row.allowlist);
            size += uids.map(|uid| uid.len() + 3).sum::<usize>();
            if size > RESPONSE_SIZE_MAX {
                return Err(ApiError::Static("the response is too large; request fewer channels"));
            }
            rows.push(row);
        }
    }
    Ok(json_response(&rows))
}

async fn read_channel(api: &ApiState, channel: &ChannelId) -> Result<StoredChannelJson, ApiError> {
    let request = |request| api.node.request(Target::Id(channel.id.clone()), request);
    let read_list = async |list| {
        let reply = request(Request::ReadList { channel: channel.clone(), list }).await;
        let Reply::List(items) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        Ok(items.into_iter().map(|(uid, _)| uid).collect::<Vec<Name>>())
    };
    // Before the last seq, which is then never below the floor.
    let info = request(Request::ReadInfo { channel: channel.clone() });
    let (reply, page) = join(info, query(api, channel, Query::State(channel.clone()))).await;
    let Page::State(state) = page? else { return Err(ApiError::Internal) };
    let changes = (state.counter > 0).then_some(StoredChangesJson {
        counter: state.counter,
        floor: state.floor,
        has_user_views: state.has_user_views,
    });
    let Reply::Info(info) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    let flags = info.map(|info| FlagsBody {
        ban: info.ban.into(),
        disband: info.disband.into(),
        send_ban: info.send_ban.into(),
        allow_stranger: info.allow_stranger.into(),
        large: info.large.into(),
    });
    let read_seqs = async {
        let items = vec![SummaryQuery::without_messages(channel.clone())];
        let (reply, _) = request(Request::Summaries { uid: "".into(), items }).await.unpack();
        let Reply::Summaries(found) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        let summary = found.first().ok_or(ApiError::Internal)?;
        Ok((summary.last_seq, summary.gaps.ranges().to_vec()))
    };
    let (subscribers, denylist, allowlist, (last_message_seq, seq_gaps)) = try_join4(
        read_list(List::Members),
        read_list(List::Deny),
        read_list(List::Allow),
        read_seqs,
    )
    .await?;
    let content_epoch = may_have_gaps(api).then(|| api.node.content_epoch());
    Ok(StoredChannelJson {
        flags,
        subscribers,
        denylist,
        allowlist,
        last_message_seq,
        changes,
        seq_gaps,
        content_epoch,
    })
}
