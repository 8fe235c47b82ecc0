//! The /migrate routes through which `jindou import` writes another server's data (docs/migrate/import.md),
//! and v2's GET /migrate/result (docs/reference/manager-api.md#import). Writes require the `import` permission.

mod changes;
mod checkpoint;
mod keys;
mod read;
pub(crate) mod routes;
mod streams;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use jindou_core::{
    model::{
        channel_info::{ChannelInfo, List},
        content_epoch,
        id::{ChannelId, Name, SYSTEM_UID},
        import::{Import, ImportUpdate, ImportedConversation, ImportedMessage, MessagesAfterGap},
        message::flag,
    },
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        ids::{check_text, is_blank, without_blanks},
        message::send::HeaderBody,
    },
    json::{MessageId, body},
    pause,
    protocol::response::{ApiError, ApiResult, json_response, ok, write_result},
    request::ApiRequest,
    state::ApiState,
};

/// The number of a request's items in flight at once.
const CONCURRENCY: usize = 64;

/// The highest seq that a conversation may name.
const SEQ_MAX: u64 = u64::MAX >> 1;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ImportResult")]
pub(crate) struct ImportResultJson {
    status: &'static str,
    step: &'static str,
    last_err: Option<&'static str>,
    try_count: u64,
}

body! {
    /// A message with its ID and seq already assigned, in the history format.
    PlacedBody {
        header: HeaderBody,
        setting: u8,
        message_id: MessageId,
        client_msg_no: String,
        message_seq: u64,
        from_uid: String,
        topic: String,
        expire: u32,
        timestamp: i64,
        payload: Bytes,
    }
}

body! {
    /// POST /migrate/messages. Takes the stored channel ID. The source has skipped `gap_size` seqs
    /// before the first message.
    ImportMessagesBody {
        channel_id: String,
        channel_type: u8,
        messages: Vec<PlacedBody>,
        gap_size: u64,
    }
}

body! {
    /// A conversation, with the stored channel ID. Times are Unix seconds.
    ConversationRowBody {
        uid: String,
        channel_id: String,
        channel_type: u8,
        readed_to_msg_seq: u64,
        deleted_to_msg_seq: u64,
        created_at: i64,
        updated_at: i64,
    }
}

body! {
    /// POST /migrate/conversations.
    ImportConversationsBody { conversations: Vec<ConversationRowBody>, remove: Vec<ConversationRowBody>, }
}

body! {
    /// A device of a user.
    DeviceBody { uid: String, device_flag: u8, device_level: u8, token: String, }
}

body! {
    /// POST /migrate/devices.
    ImportDevicesBody { devices: Vec<DeviceBody>, }
}

body! {
    /// POST /migrate/list. `list`: subscribers, denylist or allowlist.
    ImportListBody {
        channel_id: String,
        channel_type: u8,
        list: String,
        uids: Vec<String>,
        remove: Vec<String>,
    }
}

body! {
    /// The flags of a channel, each 0 or 1.
    #[derive(Serialize, JsonSchema)]
    #[schemars(rename = "StoredChannelFlags")]
    FlagsBody { ban: u8, disband: u8, send_ban: u8, allow_stranger: u8, large: u8, }
}

body! {
    /// A channel, with its stored ID.
    ChannelFlagsBody { channel_id: String, channel_type: u8, flags: FlagsBody, }
}

body! {
    /// POST /migrate/channels.
    ImportChannelsBody { channels: Vec<ChannelFlagsBody>, }
}

body! {
    /// POST /migrate/system_accounts.
    ImportSystemAccountsBody { uids: Vec<String>, remove: Vec<String>, }
}

body! {
    /// POST /migrate/pause. `writes`: 1 rejects other writes, and 0 accepts them again.
    /// `logins`: 1 also pauses logins.
    ImportPauseBody { writes: u8, logins: u8, }
}

/// GET /migrate/result: importing from v1 is not supported. v2 also reports `running` when it
/// imports nothing.
pub(crate) fn result() -> ApiResult {
    Ok(json_response(&ImportResultJson {
        status: "running",
        step: "message",
        last_err: None,
        try_count: 0,
    }))
}

fn uid_of(api: &ApiState, uid: &str) -> Result<Name, ApiError> {
    if is_blank(uid) {
        return Err(ApiError::Static("uid不能为空！"));
    }
    api.settings.check_uid("uid", uid)?;
    Ok(uid.into())
}

fn channel_of(api: &ApiState, id: &str, kind: u8) -> Result<ChannelId, ApiError> {
    if is_blank(id) {
        return Err(ApiError::Static("channel_id不能为空！"));
    }
    // A person channel's stored ID contains two uids.
    api.settings.check_channel(id, if id.contains('@') { 0 } else { kind })?;
    Ok(ChannelId::new(id, kind))
}

fn import(item: Import) -> (Name, Request) {
    (item.id().clone(), Request::Import(Box::new(item)))
}

fn update(item: ImportUpdate) -> (Name, Request) {
    (item.id().clone(), Request::ImportUpdate(Box::new(item)))
}

async fn write(api: &ApiState, (id, request): (Name, Request)) -> Result<Reply, ApiError> {
    let reply = api.node.request(Target::Id(id), request).await;
    if let Reply::StreamRejected(error) = reply {
        return Err(ApiError::Other(error.to_string()));
    }
    if matches!(reply, Reply::Done | Reply::LastSeq(_)) {
        Ok(reply)
    } else {
        Err(ApiError::from_reply(&reply, ""))
    }
}

/// Writes items concurrently and returns the first error. Writes are idempotent.
async fn write_all(api: &ApiState, items: Vec<(Name, Request)>) -> ApiResult {
    let mut items = items.into_iter().peekable();
    while items.peek().is_some() {
        let batch = items.by_ref().take(CONCURRENCY).map(|item| write(api, item));
        for written in join_all(batch).await {
            written?;
        }
    }
    Ok(ok())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ImportedSeq")]
pub(crate) struct ImportedSeqJson {
    last_message_seq: u64,
}

/// POST /migrate/messages: returns the channel's resulting last seq.
pub(crate) async fn messages(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportMessagesBody = req.parse_body()?;
    let channel = channel_of(api, &body.channel_id, body.channel_type)?;
    let messages = body.messages.into_iter().map(|message| validate_message(api, message));
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    let after_gap = messages.first().map(|first| first.seq).filter(|_| body.gap_size > 0);
    let batch = match after_gap {
        None => Import::Messages { channel, messages },
        Some(first) if body.gap_size < first && first <= content_epoch::SEQ_MAX => {
            let after = first - 1 - body.gap_size;
            Import::MessagesAfterGap(Box::new(MessagesAfterGap { channel, after, messages }))
        }
        Some(_) => return Err(ApiError::Static("gap_size or message_seq is out of range")),
    };
    let reply = write(api, import(batch)).await?;
    let Reply::LastSeq(last_message_seq) = reply else { return Err(ApiError::Internal) };
    if after_gap.is_some_and(|first| last_message_seq + 1 + body.gap_size == first) {
        return Err(ApiError::Static("the gap exceeds the seq offset of the cluster"));
    }
    Ok(json_response(&ImportedSeqJson { last_message_seq }))
}

fn validate_message(api: &ApiState, body: PlacedBody) -> Result<ImportedMessage, ApiError> {
    if body.message_seq == 0 || body.message_id.0 <= 0 {
        return Err(ApiError::Static("message_id and message_seq is required"));
    }
    check_time(body.timestamp)?;
    api.settings.check_uid("from_uid", &body.from_uid)?;
    check_text("client_msg_no", &body.client_msg_no)?;
    check_text("topic", &body.topic)?;
    // History omits the sender of system messages.
    let from = if body.from_uid.is_empty() { SYSTEM_UID } else { &body.from_uid };
    Ok(ImportedMessage {
        seq: body.message_seq,
        id: body.message_id.0,
        timestamp: body.timestamp,
        from: from.into(),
        client_msg_no: body.client_msg_no.into(),
        // Imported messages are always persistent.
        flags: body.header.flags() & !flag::NO_PERSIST,
        setting: body.setting,
        expire: body.expire,
        topic: body.topic.into(),
        payload: body.payload,
    })
}

/// Timestamps must fit in 32 bits, as in v2.
fn check_time(seconds: i64) -> Result<(), ApiError> {
    let fits = u32::try_from(seconds).is_ok();
    if fits { Ok(()) } else { Err(ApiError::Static("timestamps must be 32-bit Unix seconds")) }
}

/// POST /migrate/conversations.
pub(crate) async fn conversations(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportConversationsBody = req.parse_body()?;
    api.settings.check_count("conversations", body.conversations.len() + body.remove.len())?;
    let mut by_user: BTreeMap<Name, Vec<ImportedConversation>> = BTreeMap::new();
    for row in body.conversations {
        let uid = uid_of(api, &row.uid)?;
        check_time(row.created_at)?;
        check_time(row.updated_at)?;
        if row.readed_to_msg_seq.max(row.deleted_to_msg_seq) > SEQ_MAX {
            return Err(ApiError::Static("a seq is too large"));
        }
        by_user.entry(uid).or_default().push(ImportedConversation {
            channel: channel_of(api, &row.channel_id, row.channel_type)?,
            read_to: row.readed_to_msg_seq,
            deleted_to: row.deleted_to_msg_seq,
            created_ms: row.created_at.saturating_mul(1000),
            updated_ms: row.updated_at.saturating_mul(1000),
        });
    }
    let mut removed: BTreeMap<Name, Vec<ChannelId>> = BTreeMap::new();
    for row in body.remove {
        let channel = channel_of(api, &row.channel_id, row.channel_type)?;
        removed.entry(uid_of(api, &row.uid)?).or_default().push(channel);
    }
    let removal = |(uid, channels)| update(ImportUpdate::RemoveConversations { uid, channels });
    write_all(api, removed.into_iter().map(removal).collect()).await?;
    let items = by_user.into_iter().map(|(uid, rows)| import(Import::Conversations { uid, rows }));
    write_all(api, items.collect()).await
}

/// POST /migrate/devices.
pub(crate) async fn devices(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportDevicesBody = req.parse_body()?;
    api.settings.check_count("devices", body.devices.len())?;
    let item = |device: DeviceBody| {
        check_text("token", &device.token)?;
        Ok(import(Import::Device {
            uid: uid_of(api, &device.uid)?,
            device_flag: device.device_flag,
            device_level: device.device_level,
            token: device.token,
        }))
    };
    let items = body.devices.into_iter().map(item).collect::<Result<Vec<_>, ApiError>>()?;
    write_all(api, items).await
}

/// POST /migrate/list.
pub(crate) async fn list(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportListBody = req.parse_body()?;
    let channel = channel_of(api, &body.channel_id, body.channel_type)?;
    let list = match body.list.as_str() {
        "subscribers" => List::Members,
        "denylist" => List::Deny,
        "allowlist" => List::Allow,
        _ => return Err(ApiError::Static("list must be subscribers, denylist or allowlist")),
    };
    api.settings.check_uids("uid", &body.uids)?;
    api.settings.check_uids("uid", &body.remove)?;
    if !body.remove.is_empty() {
        let (channel, uids) = (channel.clone(), without_blanks(&body.remove));
        write(api, update(ImportUpdate::RemoveFromList { channel, list, uids })).await?;
    }
    let uids = without_blanks(&body.uids);
    write(api, import(Import::List { channel, list, uids })).await?;
    Ok(ok())
}

/// POST /migrate/channels.
pub(crate) async fn channels(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportChannelsBody = req.parse_body()?;
    api.settings.check_count("channels", body.channels.len())?;
    let item = |ChannelFlagsBody { channel_id, channel_type, flags }| {
        let channel = channel_of(api, &channel_id, channel_type)?;
        let info = Some(ChannelInfo {
            ban: flags.ban == 1,
            disband: flags.disband == 1,
            send_ban: flags.send_ban == 1,
            allow_stranger: flags.allow_stranger == 1,
            large: flags.large == 1,
        });
        let id = channel.id.clone();
        Ok((id, Request::WriteChannel { channel, info, reset: false, members: Vec::new() }))
    };
    write_all(api, body.channels.into_iter().map(item).collect::<Result<_, ApiError>>()?).await
}

/// POST /migrate/system_accounts.
pub(crate) async fn system_accounts(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ImportSystemAccountsBody { uids, remove } = req.parse_body()?;
    api.settings.check_uids("uid", &uids)?;
    api.settings.check_uids("uid", &remove)?;
    for (add, uids) in [(false, remove), (true, uids)] {
        let request = Request::ChangeSystemAccounts { add, uids: without_blanks(&uids) };
        write_result(&api.node.request(Target::RaftGroup(METADATA_GROUP), request).await, "")?;
    }
    Ok(ok())
}

/// POST /migrate/pause.
pub(crate) async fn pause(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ImportPauseBody { writes, logins } = req.parse_body()?;
    if logins == 1 {
        pause::set(api, pause::Pause::Logins, true).await?;
    }
    pause::set(api, pause::Pause::Writes, writes == 1).await.map(|()| ok())
}

#[cfg(test)]
mod tests;
