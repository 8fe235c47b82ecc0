//! A channel's lists (docs/reference/http-api.md#channels): members, deny list (blacklist) and allow list
//! (whitelist). Blank uids are dropped before the shard sees them.

use jindou_core::{
    model::{
        channel_info::{List, ListChange, kind},
        id::{ChannelId, Name},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Flags,
    chunked_update::{NewMembers, change_list},
};
use crate::{
    backend::ids::{check_chars, is_blank, without_blanks},
    json::{RowId, body},
    manager::dry_run::dry_run_action,
    protocol::{
        response::{ApiError, ApiResult, json_response, write_result},
        time::rfc3339,
    },
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /channel/subscriber_add, _remove and _remove_all.
    SubscriberBody {
        channel_id: String,
        channel_type: u8,
        subscribers: Vec<String>,
        reset: i64,
        temp_subscriber: i64,
    }
}

body! {
    /// POST /channel/blacklist_* and /channel/whitelist_*.
    ListBody { channel_id: String, channel_type: u8, uids: Vec<String>, }
}

body! {
    /// The routes that empty a list.
    ClearBody { channel_id: String, channel_type: u8, }
}

body! {
    /// POST /tmpchannel/subscriber_set.
    RecipientsBody { channel_id: String, uids: Vec<String>, }
}

/// POST /tmpchannel/subscriber_set: sets the recipients of a temporary channel. They are not
/// members, so they cannot send to it.
pub(crate) async fn set_recipients(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: RecipientsBody = req.parse_body().map_err(ApiError::Format)?;
    if is_blank(&body.channel_id) {
        return Err(ApiError::Static("channel_id不能为空！"));
    }
    check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
    let uids = without_blanks(&body.uids);
    if uids.is_empty() {
        return Err(ApiError::Static("uids不能为空！"));
    }
    api.settings.check_channel(&body.channel_id, kind::TEMP)?;
    api.settings.check_uids("uid", &body.uids)?;
    let channel = ChannelId::new(body.channel_id, kind::TEMP);
    change((api, req), channel, List::Recipients, ListChange::Set, uids, "").await
}

/// Parses the body of subscriber_add and subscriber_remove, and returns it with its non-blank uids.
fn subscribers(api: &ApiState, req: &ApiRequest) -> Result<(SubscriberBody, Vec<Name>), ApiError> {
    let mut body: SubscriberBody = req.parse_body().map_err(ApiError::Format)?;
    if body.channel_type == 0 {
        body.channel_type = kind::GROUP;
    }
    if is_blank(&body.channel_id) {
        return Err(ApiError::Static("频道ID不能为空！"));
    }
    check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
    let mut members = without_blanks(&body.subscribers);
    // The shard needs them sorted, and sorting a long list there would stall its clients.
    members.sort_unstable();
    if members.is_empty() {
        return Err(ApiError::Static("订阅者不能为空！"));
    }
    if body.channel_type == kind::PERSON {
        return Err(ApiError::Static("个人频道不支持添加订阅者！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.check_uids("subscriber", &body.subscribers)?;
    Ok((body, members))
}

/// POST /channel/subscriber_add: adds members, creating the channel if needed.
pub(crate) async fn subscriber_add(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (body, members) = subscribers(api, req)?;
    if body.temp_subscriber == 1 {
        return Err(ApiError::Static("新版本临时订阅者已不支持！"));
    }
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let members = NewMembers { uids: members, reset: body.reset == 1 };
    super::write(api, channel, Flags::default(), members, "添加频道失败！").await
}

/// POST /channel/subscriber_remove.
pub(crate) async fn subscriber_remove(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (body, uids) = subscribers(api, req)?;
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    change((api, req), channel, List::Members, ListChange::Remove, uids, "").await
}

/// POST /channel/subscriber_remove_all.
pub(crate) async fn subscriber_remove_all(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ClearBody = req.parse_body().map_err(ApiError::Format)?;
    require_id_and_type(&body.channel_id, body.channel_type)?;
    if body.channel_type == kind::PERSON {
        return Err(ApiError::Static("个人频道不支持此操作！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    let storage_error = "移除所有订阅者失败！";
    change((api, req), channel, List::Members, ListChange::Clear, Vec::new(), storage_error).await
}

/// POST /channel/blacklist_add, _set, _remove and _remove_all.
pub(crate) async fn blacklist(
    api: &ApiState,
    req: &ApiRequest,
    change_kind: ListChange,
) -> ApiResult {
    let (channel, uids) = list_body(api, req, change_kind, false)?;
    let storage_error =
        if change_kind == ListChange::Clear { "移除所有黑名单失败！" } else { "" };
    change((api, req), channel, List::Deny, change_kind, uids, storage_error).await
}

/// POST /channel/whitelist_add, _set, _remove and _remove_all.
pub(crate) async fn whitelist(
    api: &ApiState,
    req: &ApiRequest,
    change_kind: ListChange,
) -> ApiResult {
    let (channel, uids) = list_body(api, req, change_kind, true)?;
    let storage_error =
        if change_kind == ListChange::Clear { "移除所有白名单失败！" } else { "" };
    change((api, req), channel, List::Allow, change_kind, uids, storage_error).await
}

/// Parses and validates the body of a blacklist or whitelist route. Only whitelist add and remove
/// reject special characters.
fn list_body(
    api: &ApiState,
    req: &ApiRequest,
    change_kind: ListChange,
    is_whitelist: bool,
) -> Result<(ChannelId, Vec<Name>), ApiError> {
    let (channel_id, channel_type, uids) = match change_kind {
        ListChange::Clear => {
            let body: ClearBody = req.parse_body()?;
            require_id_and_type(&body.channel_id, body.channel_type)?;
            (body.channel_id, body.channel_type, Vec::new())
        }
        ListChange::Set => {
            let body: ListBody = req.parse_body()?;
            if is_blank(&body.channel_id) {
                return Err(ApiError::Static("频道ID不能为空！"));
            }
            (body.channel_id, body.channel_type, body.uids)
        }
        ListChange::Add | ListChange::Remove => {
            let body: ListBody = req.parse_body()?;
            if body.channel_id.is_empty() {
                return Err(ApiError::Static("channel_id不能为空！"));
            }
            if is_whitelist {
                check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
            }
            require_id_and_type(&body.channel_id, body.channel_type)?;
            if body.uids.iter().all(|uid| is_blank(uid)) {
                return Err(ApiError::Static("uids不能为空！"));
            }
            (body.channel_id, body.channel_type, body.uids)
        }
    };
    api.settings.check_channel(&channel_id, channel_type)?;
    api.settings.check_uids("uid", &uids)?;
    Ok((ChannelId::new(channel_id, channel_type), without_blanks(&uids)))
}

/// Validation shared by most list routes.
fn require_id_and_type(channel_id: &str, channel_type: u8) -> Result<(), ApiError> {
    if channel_id.is_empty() {
        return Err(ApiError::Static("channel_id不能为空！"));
    }
    if channel_type == 0 {
        return Err(ApiError::Static("频道类型不能为0！"));
    }
    Ok(())
}

async fn change(
    (api, req): (&ApiState, &ApiRequest),
    channel: ChannelId,
    list: List,
    change: ListChange,
    uids: Vec<Name>,
    storage_error: &'static str,
) -> ApiResult {
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    write_result(&change_list(api, &channel, list, change, uids).await, storage_error)
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AllowedUser")]
pub(crate) struct AllowedUserJson {
    #[serde(flatten)]
    id: RowId,
    uid: Name,
    created_at: String,
    updated_at: String,
}

/// GET /channel/whitelist: the allow list, as objects.
pub(crate) async fn read_whitelist(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let id = req.query.text("channel_id");
    let channel = ChannelId::new(id, req.query.kind("channel_type"));
    api.settings.check_channel(id, channel.kind)?;
    let request = Request::ReadList { channel: channel.clone(), list: List::Allow };
    let reply = api.node.request(Target::Id(channel.id), request).await;
    let Reply::List(items) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    let list: Vec<AllowedUserJson> = items
        .into_iter()
        .map(|(uid, added_ms)| {
            let added = rfc3339(added_ms, api.settings.zone);
            AllowedUserJson {
                id: RowId::of(&[uid.as_bytes()]),
                uid,
                created_at: added.clone(),
                updated_at: added,
            }
        })
        .collect();
    Ok(json_response(&list))
}

#[cfg(test)]
mod tests;
