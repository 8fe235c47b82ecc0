//! Bans, mutes and disbanding: POST /manager/channel/ban and related routes
//! (docs/reference/manager-api.md#moderation). Each sets one flag, whereas the backend routes overwrite
//! all flags.

use jindou_core::{
    model::{
        channel_info::{ChannelInfo, Flag, kind},
        id::ChannelId,
    },
    request::{Reply, Request, Target},
};

use crate::{
    backend::{
        channel::DeleteBody,
        ids::{check_resolved, is_blank},
    },
    json::body,
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, write_result},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /manager/user/ban and related routes.
    UserBody { uid: String, }
}

/// A flag and its new value.
pub(crate) type FlagChange = (Flag, bool);

/// Reads a channel's flags. A user's flags are stored on their personal channel.
pub(crate) async fn read_flags(
    api: &ApiState,
    channel: ChannelId,
) -> Result<ChannelInfo, ApiError> {
    let target = Target::Id(channel.id.clone());
    let reply = api.node.request(target, Request::ReadInfo { channel }).await;
    let Reply::Info(info) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    Ok(info.unwrap_or_default())
}

pub(crate) async fn set_channel_flag(
    api: &ApiState,
    req: &ApiRequest,
    change: FlagChange,
) -> ApiResult {
    let DeleteBody { channel_id, channel_type } = req.parse_body()?;
    if is_blank(&channel_id) || channel_type == 0 {
        return Err(ApiError::Static("channel_id and channel_type are required"));
    }
    if channel_type == kind::PERSON {
        return Err(ApiError::Static("channels of this type can't be banned or disbanded"));
    }
    api.settings.check_channel(&channel_id, channel_type)?;
    let channel = ChannelId::new(channel_id, channel_type);
    check_resolved(&channel)?;
    write(api, req, channel, change).await
}

pub(crate) async fn set_user_flag(
    api: &ApiState,
    req: &ApiRequest,
    change: FlagChange,
) -> ApiResult {
    let UserBody { uid } = req.parse_body()?;
    if is_blank(&uid) {
        return Err(ApiError::Static("uid is required"));
    }
    api.settings.check_uid("uid", &uid)?;
    write(api, req, ChannelId::new(uid, kind::PERSON), change).await
}

async fn write(
    api: &ApiState,
    req: &ApiRequest,
    channel: ChannelId,
    (flag, value): FlagChange,
) -> ApiResult {
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let target = Target::Id(channel.id.clone());
    let request = Request::SetFlag { channel, flag, value };
    write_result(&api.node.request(target, request).await, "")
}

#[cfg(test)]
mod tests;
