//! The /migrate routes through which `jindou import` writes another server's data (docs/migrate/import.md),
//! and v2's GET /migrate/result (docs/reference/manager-api.md#import). Writes require the `import` permission.

pub(crate) mod routes;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use jindou_core::{
    model::{
        channel_info::List,
        id::{ChannelId, Name, SYSTEM_UID},
        import::{Import, ImportedConversation, ImportedMessage},
        message::flag,
    },
    request::{Reply, Request, Target},
};
use serde::Serialize;

use crate::{
    backend::{
        ids::{check_text, is_blank, without_blanks},
        message::send::HeaderBody,
    },
    json::body,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The number of a request's items in flight at once.
const CONCURRENCY: usize = 64;

/// The highest seq that a conversation may name.
const SEQ_MAX: u64 = u64::MAX >> 1;

#[derive(Serialize)]
struct ResultJson {
    status: &'static str,
    step: &'static str,
    last_err: Option<()>,
    try_count: u64,
}

body! {
    /// A message with its ID and seq already assigned, in the history format.
    PlacedBody {
        header: HeaderBody,
        setting: u8,
        message_id: i64,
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
    /// POST /migrate/messages. Takes the stored channel ID.
    ImportMessagesBody { channel_id: String, channel_type: u8, messages: Vec<PlacedBody>, }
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
    ImportConversationsBody { conversations: Vec<ConversationRowBody>, }
}

body! {
    /// POST /migrate/conversations/read.
    ReadConversationsBody { uids: Vec<String>, }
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
    ImportListBody { channel_id: String, channel_type: u8, list: String, uids: Vec<String>, }
}

/// GET /migrate/result: importing from v1 is not supported. v2 also reports `running` when it
/// imports nothing.
pub(crate) fn result() -> ApiResult {
    Ok(json_response(&ResultJson {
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

async fn write(api: &ApiState, item: Import) -> Result<Reply, ApiError> {
    let target = Target::Id(item.id().clone());
    let reply = api.node.request(target, Request::Import(Box::new(item))).await;
    if matches!(reply, Reply::Done | Reply::LastSeq(_)) {
        Ok(reply)
    } else {
        Err(ApiError::from_reply(&reply, ""))
    }
}

/// Writes items concurrently and returns the first error. Writes are idempotent.
async fn write_all(api: &ApiState, items: Vec<Import>) -> ApiResult {
    let mut items = items.into_iter();
    loop {
        let batch: Vec<Import> = items.by_ref().take(CONCURRENCY).collect();
        if batch.is_empty() {
            return Ok(ok());
        }
        for written in join_all(batch.into_iter().map(|item| write(api, item))).await {
            written?;
        }
    }
}

/// POST /migrate/messages: returns the channel's resulting last seq.
pub(crate) async fn messages(api: &ApiState, req: &ApiRequest) -> ApiResult {
    #[derive(Serialize)]
    struct LastJson {
        last_message_seq: u64,
    }

    let body: ImportMessagesBody = req.parse_body()?;
    let channel = channel_of(api, &body.channel_id, body.channel_type)?;
    let messages = body.messages.into_iter().map(|message| validate_message(api, message));
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    let reply = write(api, Import::Messages { channel, messages }).await?;
    let Reply::LastSeq(last_message_seq) = reply else { return Err(ApiError::Internal) };
    Ok(json_response(&LastJson { last_message_seq }))
}

fn validate_message(api: &ApiState, body: PlacedBody) -> Result<ImportedMessage, ApiError> {
    if body.message_seq == 0 || body.message_id <= 0 {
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
        id: body.message_id,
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
    api.settings.check_count("conversations", body.conversations.len())?;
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
    let items = by_user.into_iter().map(|(uid, rows)| Import::Conversations { uid, rows });
    write_all(api, items.collect()).await
}

/// POST /migrate/conversations/read: the rows of users as they are stored, by user and channel.
pub(crate) async fn read_conversations(api: &ApiState, req: &ApiRequest) -> ApiResult {
    #[derive(Serialize)]
    struct RowJson {
        uid: Name,
        channel_id: Name,
        channel_type: u8,
        readed_to_msg_seq: u64,
        deleted_to_msg_seq: u64,
        created_at: i64,
        updated_at: i64,
    }

    let body: ReadConversationsBody = req.parse_body()?;
    api.settings.check_count("uids", body.uids.len())?;
    let uids = body.uids.iter().map(|uid| uid_of(api, uid)).collect::<Result<Vec<_>, _>>()?;
    let mut rows = Vec::new();
    for batch in uids.chunks(CONCURRENCY) {
        let requests = batch.iter().map(|uid| {
            api.node.request(Target::Id(uid.clone()), Request::Conversations { uid: uid.clone() })
        });
        for (uid, reply) in batch.iter().zip(join_all(requests).await) {
            let Reply::Conversations(mut found) = reply else {
                return Err(ApiError::from_reply(&reply, ""));
            };
            found.sort_by(|(a, _), (b, _)| a.cmp(b));
            rows.extend(found.into_iter().map(|(channel, row)| RowJson {
                uid: uid.clone(),
                channel_id: channel.id,
                channel_type: channel.kind,
                readed_to_msg_seq: row.read_to,
                deleted_to_msg_seq: row.deleted_to,
                created_at: row.created_ms.div_euclid(1000),
                updated_at: row.updated_ms.div_euclid(1000),
            }));
        }
    }
    Ok(json_response(&rows))
}

/// POST /migrate/devices.
pub(crate) async fn devices(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportDevicesBody = req.parse_body()?;
    api.settings.check_count("devices", body.devices.len())?;
    let item = |device: DeviceBody| {
        check_text("token", &device.token)?;
        Ok(Import::Device {
            uid: uid_of(api, &device.uid)?,
            device_flag: device.device_flag,
            device_level: device.device_level,
            token: device.token,
        })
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
    let uids = without_blanks(&body.uids);
    write(api, Import::List { channel, list, uids }).await?;
    Ok(ok())
}

#[cfg(test)]
mod tests;
