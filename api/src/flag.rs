//! Bans, mutes and disbanding: POST /manager/channel/ban and related routes
//! (docs/http-api.md#acts-of-operators). Each sets one flag, whereas the backend routes overwrite
//! all flags.

use jindou_core::{
    channel_info::{ChannelInfo, Flag, kind},
    id::ChannelId,
    request::{Failure, Reply, Request, Target},
};

use crate::{
    api::{Api, Call},
    channel::DeleteBody,
    ids::is_blank,
    json::body,
    plan::plan_act,
    response::{ApiResult, Refusal, done},
};

body! {
    /// POST /manager/user/ban and related routes.
    UserBody { uid: String, }
}

/// A flag and its new value.
pub(crate) type Change = (Flag, bool);

/// Reads a channel's flags. A user's flags are stored on their personal channel.
pub(crate) async fn read(api: &Api, channel: ChannelId) -> Result<ChannelInfo, Refusal> {
    let target = Target::Id(channel.id.clone());
    let reply = api.node.ask(target, Request::ReadInfo { channel }).await;
    let Reply::Info(info) = reply else { return Err(Refusal::by(&reply, "")) };
    Ok(info.unwrap_or_default())
}

pub(crate) async fn of_channel(api: &Api, call: &Call, change: Change) -> ApiResult {
    let DeleteBody { channel_id, channel_type } = call.read()?;
    if is_blank(&channel_id) || channel_type == 0 {
        return Err(Refusal::Rule("channel_id and channel_type are required"));
    }
    if channel_type == kind::PERSON || !kind::has_flags(channel_type) {
        return Err(Refusal::Rule("channels of this type can't be banned or disbanded"));
    }
    api.settings.check_channel(&channel_id, channel_type)?;
    write(api, call, ChannelId::new(channel_id, channel_type), change).await
}

pub(crate) async fn of_user(api: &Api, call: &Call, change: Change) -> ApiResult {
    let UserBody { uid } = call.read()?;
    if is_blank(&uid) {
        return Err(Refusal::Rule("uid is required"));
    }
    api.settings.check_uid("uid", &uid)?;
    write(api, call, ChannelId::new(uid, kind::PERSON), change).await
}

async fn write(api: &Api, call: &Call, channel: ChannelId, (flag, value): Change) -> ApiResult {
    if let Some(answer) = plan_act(call) {
        return answer;
    }
    let target = Target::Id(channel.id.clone());
    let request = Request::SetFlag { channel: channel.clone(), flag, value };
    let reply = api.node.ask(target.clone(), request).await;
    if reply != Reply::Failed(Failure::Unsupported) {
        return done(&reply, "");
    }
    // During a rolling upgrade, all flags can only be written together.
    let info = read(api, channel.clone()).await?.with(flag, value);
    let (reset, members) = (false, Vec::new());
    let request = Request::WriteChannel { channel, info: Some(info), reset, members };
    done(&api.node.ask(target, request).await, "")
}

#[cfg(test)]
mod tests;
