//! Channels and their flags: /channel, /channel/info, /channel/delete (docs/reference/http-api.md#channels).

mod chunked_update;
pub(crate) mod erase;
mod flags;
pub(crate) mod list;
pub(crate) mod routes;

use jindou_core::{
    model::{
        channel_info::{Flag, kind},
        id::ChannelId,
    },
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    chunked_update::{Condition, NewMembers},
    flags::Flags,
};
use crate::{
    backend::ids::{check_chars, check_resolved, is_blank, require_type, without_blanks},
    json::{body, is_zero},
    manager::audit,
    protocol::response::{ApiError, ApiResult, json_response, ok, write_result},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /channel.
    ChannelBody {
        channel_id: String,
        channel_type: u8,
        large: Option<i64>,
        ban: Option<i64>,
        disband: Option<i64>,
        send_ban: Option<i64>,
        allow_stranger: Option<i64>,
        reset: i64,
        subscribers: Vec<String>,
    }
}

body! {
    /// POST /channel/info.
    InfoBody {
        channel_id: String,
        channel_type: u8,
        large: Option<i64>,
        ban: Option<i64>,
        disband: Option<i64>,
        send_ban: Option<i64>,
        allow_stranger: Option<i64>,
    }
}

body! {
    /// POST /channel/delete.
    DisbandBody { channel_id: String, channel_type: u8, erase: i64, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DisbandResult")]
pub(crate) struct DisbandedJson {
    status: u16,
    /// 1 if the channel was erased. Servers that ignore `erase` omit it.
    #[serde(skip_serializing_if = "is_zero")]
    erased: u8,
}

body! {
    /// Names a channel.
    DeleteBody { channel_id: String, channel_type: u8, }
}

/// The flags that a [`ChannelBody`] or [`InfoBody`] names.
macro_rules! flags_of {
    ($body:expr) => {
        Flags::new([
            (Flag::Large, $body.large),
            (Flag::Ban, $body.ban),
            (Flag::Disband, $body.disband),
            (Flag::SendBan, $body.send_ban),
            (Flag::AllowStranger, $body.allow_stranger),
        ])
    };
}

const DISBANDED: ApiError = ApiError::Static(
    "the channel is disbanded: call /channel with disband 0 to restore it with its members and \
     history, or /channel/delete with erase 1 to free its ID",
);

/// POST /channel: creates or updates a channel, with members.
pub(crate) async fn create(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ChannelBody = req.parse_body().map_err(ApiError::Format)?;
    if is_blank(&body.channel_id) {
        return Err(ApiError::Static("频道ID不能为空！"));
    }
    if body.channel_type == 0 {
        return Err(ApiError::Static("频道类型错误！"));
    }
    check_chars("channel_id", &body.channel_id, "频道ID不能包含特殊字符！")?;
    if body.channel_type == kind::PERSON && !body.subscribers.is_empty() {
        return Err(ApiError::Static("不支持个人频道添加订阅者！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.check_uids("subscriber", &body.subscribers)?;
    api.settings.pauses.admit_write()?;
    let flags = flags_of!(body);
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    if flags.closes() {
        check_resolved(&channel)?;
    }
    let members = NewMembers { uids: without_blanks(&body.subscribers), reset: body.reset == 1 };
    write(api, channel, flags, members, "创建或更新频道失败").await
}

/// Creates or updates a channel, and adds `members` or resets to them. They never inherit a disbanded channel
/// unless the flags say so.
async fn write(
    api: &ApiState,
    channel: ChannelId,
    mut flags: Flags,
    members: NewMembers,
    error: &'static str,
) -> ApiResult {
    let failed = |failure| ApiError::from_failure(failure, error);
    let current = flags::read(api, &channel).await.map_err(failed)?;
    let is_disbanded = current.is_some_and(|info| info.disband) && channel.kind != kind::PERSON;
    if is_disbanded && !flags.reuse_id(api, &channel).await.map_err(failed)? {
        return Err(DISBANDED);
    }
    let write_members = async |members, condition| {
        let reply = chunked_update::write_channel(api, &channel, members, condition).await;
        if reply == Reply::Failed(Failure::Conflict) {
            Err(DISBANDED)
        } else {
            write_result(&reply, error)
        }
    };
    // Members must not outlast a concurrent erasure.
    let condition = if flags.disbands() { Condition::Any } else { Condition::Open };
    // In this order, no member can send who could neither before nor afterwards.
    flags.write(api, &channel, current, true).await.map_err(failed)?;
    let repeated = is_disbanded.then(|| members.clone());
    let first_condition = if is_disbanded { Condition::Any } else { condition };
    let response = write_members(members, first_condition).await?;
    flags.write(api, &channel, current, false).await.map_err(failed)?;
    let Some(members) = repeated else { return Ok(response) };
    // Until the channel reopened, an erasure could still remove them.
    write_members(members, condition).await
}

/// POST /channel/info: creates or updates only the flags. Accepts any ID, even an empty one.
pub(crate) async fn info(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: InfoBody = req.parse_body().map_err(ApiError::bad_body)?;
    require_type(body.channel_type)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.pauses.admit_write()?;
    let (flags, error) = (flags_of!(body), "添加或更新频道信息失败！");
    let failed = |failure| ApiError::from_failure(failure, error);
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    if flags.closes() {
        check_resolved(&channel)?;
    }
    let current = flags::read(api, &channel).await.map_err(failed)?;
    for value in [true, false] {
        flags.write(api, &channel, current, value).await.map_err(failed)?;
    }
    if current.is_some() {
        return Ok(ok());
    }
    let reply =
        chunked_update::write_channel(api, &channel, NewMembers::default(), Condition::Any).await;
    write_result(&reply, error)
}

/// POST /channel/delete: sets the disband flag of an existing channel; only `erase` deletes data.
pub(crate) async fn delete(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: DisbandBody = req.parse_body().map_err(ApiError::Format)?;
    if body.channel_type == kind::PERSON {
        return Err(ApiError::Static("个人频道不支持添加订阅者！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = ChannelId::new(body.channel_id, body.channel_type);
    check_resolved(&channel)?;
    if body.erase == 1 {
        if is_blank(&channel.id) || channel.kind == 0 {
            return Err(ApiError::Static("channel_id or channel_type cannot be empty"));
        }
        Box::pin(erase::erase(api, channel)).await?;
        return Ok(json_response(&DisbandedJson { status: 200, erased: 1 }));
    }
    let request = Request::Disband { channel: channel.clone() };
    let reply = api.node.request(Target::Id(channel.id), request).await;
    write_result(&reply, "更新频道信息失败！")
}

/// Describes a deletion for the audit log.
fn describe_delete(req: &ApiRequest) -> (String, String) {
    let erases = req.parse_body::<DisbandBody>().is_ok_and(|body| body.erase == 1);
    (audit::whole_channel(req).0, if erases { "erase" } else { "" }.to_owned())
}

#[cfg(test)]
mod tests;
