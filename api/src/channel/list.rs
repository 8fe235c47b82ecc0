//! A channel's lists (docs/http-api.md#channels): members, deny list (blacklist) and allow list
//! (whitelist). Blank uids are dropped before the shard sees them.

use jindou_core::{
    channel_info::{List, ListChange, kind},
    id::{ChannelId, Name, fnv1a_64},
    request::{Reply, Request, Target},
};
use serde::Serialize;

use super::pieces::{change_list, write_channel};
use crate::{
    api::{Api, Call},
    ids::{check_chars, is_blank, without_blanks},
    json::body,
    plan::plan_act,
    response::{ApiResult, Refusal, done, value},
    time::rfc3339,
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
pub(crate) async fn set_recipients(api: &Api, call: &Call) -> ApiResult {
    let body: RecipientsBody = call.read().map_err(Refusal::Format)?;
    if is_blank(&body.channel_id) {
        return Err(Refusal::Rule("channel_id不能为空！"));
    }
    check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
    let uids = without_blanks(&body.uids);
    if uids.is_empty() {
        return Err(Refusal::Rule("uids不能为空！"));
    }
    api.settings.check_channel(&body.channel_id, kind::TEMP)?;
    api.settings.check_uids("uid", &body.uids)?;
    let channel = ChannelId::new(body.channel_id, kind::TEMP);
    change((api, call), channel, List::Recipients, ListChange::Set, uids, "").await
}

/// Parses the body of subscriber_add and subscriber_remove, and returns it with its non-blank uids.
fn subscribers(api: &Api, call: &Call) -> Result<(SubscriberBody, Vec<Name>), Refusal> {
    let body: SubscriberBody = call.read().map_err(Refusal::Format)?;
    if is_blank(&body.channel_id) {
        return Err(Refusal::Rule("频道ID不能为空！"));
    }
    check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
    let mut members = without_blanks(&body.subscribers);
    // The shard needs them sorted, and sorting a long list there would stall its clients.
    members.sort_unstable();
    if members.is_empty() {
        return Err(Refusal::Rule("订阅者不能为空！"));
    }
    if body.channel_type == kind::PERSON {
        return Err(Refusal::Rule("个人频道不支持添加订阅者！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.check_uids("subscriber", &body.subscribers)?;
    Ok((body, members))
}

/// POST /channel/subscriber_add: adds members, creating the channel if needed.
pub(crate) async fn subscriber_add(api: &Api, call: &Call) -> ApiResult {
    let (body, members) = subscribers(api, call)?;
    if body.temp_subscriber == 1 {
        return Err(Refusal::Rule("新版本临时订阅者已不支持！"));
    }
    let channel_kind = if body.channel_type == 0 { kind::GROUP } else { body.channel_type };
    let channel = ChannelId::new(body.channel_id, channel_kind);
    if let Some(answer) = plan_act(call) {
        return answer;
    }
    let members = (body.reset == 1, members);
    done(&write_channel(api, &channel, None, members).await, "添加频道失败！")
}

/// POST /channel/subscriber_remove.
pub(crate) async fn subscriber_remove(api: &Api, call: &Call) -> ApiResult {
    let (body, uids) = subscribers(api, call)?;
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    change((api, call), channel, List::Members, ListChange::Remove, uids, "").await
}

/// POST /channel/subscriber_remove_all.
pub(crate) async fn subscriber_remove_all(api: &Api, call: &Call) -> ApiResult {
    let body: ClearBody = call.read().map_err(Refusal::Format)?;
    check_typed(&body.channel_id, body.channel_type)?;
    if body.channel_type == kind::PERSON {
        return Err(Refusal::Rule("个人频道不支持此操作！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    let storage = "移除所有订阅者失败！";
    change((api, call), channel, List::Members, ListChange::Clear, Vec::new(), storage).await
}

/// POST /channel/blacklist_add, _set, _remove and _remove_all.
pub(crate) async fn blacklist(api: &Api, call: &Call, how: ListChange) -> ApiResult {
    let (channel, uids) = list_body(api, call, how, false)?;
    let storage = if how == ListChange::Clear { "移除所有黑名单失败！" } else { "" };
    change((api, call), channel, List::Deny, how, uids, storage).await
}

/// POST /channel/whitelist_add, _set, _remove and _remove_all.
pub(crate) async fn whitelist(api: &Api, call: &Call, how: ListChange) -> ApiResult {
    let (channel, uids) = list_body(api, call, how, true)?;
    let storage = if how == ListChange::Clear { "移除所有白名单失败！" } else { "" };
    change((api, call), channel, List::Allow, how, uids, storage).await
}

/// Parses and validates the body of a blacklist or whitelist route. Only whitelist add and remove
/// reject special characters.
fn list_body(
    api: &Api,
    call: &Call,
    how: ListChange,
    is_whitelist: bool,
) -> Result<(ChannelId, Vec<Name>), Refusal> {
    let (channel_id, channel_type, uids) = match how {
        ListChange::Clear => {
            let body: ClearBody = call.read()?;
            check_typed(&body.channel_id, body.channel_type)?;
            (body.channel_id, body.channel_type, Vec::new())
        }
        ListChange::Set => {
            let body: ListBody = call.read()?;
            if is_blank(&body.channel_id) {
                return Err(Refusal::Rule("频道ID不能为空！"));
            }
            (body.channel_id, body.channel_type, body.uids)
        }
        ListChange::Add | ListChange::Remove => {
            let body: ListBody = call.read()?;
            if body.channel_id.is_empty() {
                return Err(Refusal::Rule("channel_id不能为空！"));
            }
            if is_whitelist {
                check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
            }
            check_typed(&body.channel_id, body.channel_type)?;
            if body.uids.iter().all(|uid| is_blank(uid)) {
                return Err(Refusal::Rule("uids不能为空！"));
            }
            (body.channel_id, body.channel_type, body.uids)
        }
    };
    api.settings.check_channel(&channel_id, channel_type)?;
    api.settings.check_uids("uid", &uids)?;
    Ok((ChannelId::new(channel_id, channel_type), without_blanks(&uids)))
}

/// Validation shared by most list routes.
fn check_typed(channel_id: &str, channel_type: u8) -> Result<(), Refusal> {
    if channel_id.is_empty() {
        return Err(Refusal::Rule("channel_id不能为空！"));
    }
    if channel_type == 0 {
        return Err(Refusal::Rule("频道类型不能为0！"));
    }
    Ok(())
}

async fn change(
    (api, call): (&Api, &Call),
    channel: ChannelId,
    list: List,
    change: ListChange,
    uids: Vec<Name>,
    storage: &'static str,
) -> ApiResult {
    if let Some(answer) = plan_act(call) {
        return answer;
    }
    done(&change_list(api, &channel, (list, change), uids).await, storage)
}

#[derive(Serialize)]
struct ItemJson {
    id: u64,
    uid: Name,
    created_at: String,
    updated_at: String,
}

/// GET /channel/whitelist: the allow list, as objects.
pub(crate) async fn read_whitelist(api: &Api, call: &Call) -> ApiResult {
    let id = call.query.text("channel_id");
    let channel = ChannelId::new(id, call.query.kind("channel_type"));
    api.settings.check_channel(id, channel.kind)?;
    let request = Request::ReadList { channel: channel.clone(), list: List::Allow };
    let reply = api.node.ask(Target::Id(channel.id), request).await;
    let Reply::List(items) = reply else {
        return Err(Refusal::by(&reply, ""));
    };
    let list: Vec<ItemJson> = items
        .into_iter()
        .map(|(uid, added_ms)| {
            let added = rfc3339(added_ms, api.settings.zone);
            ItemJson {
                // v2 returns a row ID derived from the uid. No route accepts it as input.
                id: fnv1a_64(uid.as_bytes()).max(1),
                uid,
                created_at: added.clone(),
                updated_at: added,
            }
        })
        .collect();
    Ok(value(&list))
}

#[cfg(test)]
mod tests;
