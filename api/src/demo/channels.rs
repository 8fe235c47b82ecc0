//! Opens, describes and closes the demo's person chats, groups and rooms.

use futures::future::join3;
use jindou_core::{
    model::{
        change::{Change, Operation, Policy},
        channel_info::{Flag, List, ListChange, kind},
        id::{ChannelId, Name},
        room::{BACKLOG_MAX, RoomChange, RoomCommand, RoomRequest, RoomUpdate},
    },
    request::{Principal, Reply, Request, Target},
};
use serde_json::json;

use super::{
    limits::MESSAGES_MAX,
    names,
    registry::{self, Purpose, Subject},
};
use crate::{
    backend::{
        change::{error::from_reply, input::parse, submit},
        conversation::ChannelBody,
    },
    json::body,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /demo/lookup.
    LookupBody { id: String, }
}

body! {
    /// POST /demo/open, besides the channel.
    OpenBody { member: String, }
}

async fn write(api: &ApiState, channel: &ChannelId, request: Request) -> Result<(), ApiError> {
    let reply = api.node.request(Target::Id(channel.id.clone()), request).await;
    if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) }
}

async fn change(api: &ApiState, channel: &ChannelId, operation: Operation) -> Result<(), ApiError> {
    let change = Change { channel: channel.clone(), actor: "".into(), notify: false, operation };
    submit(api, change).await.map(drop)
}

async fn change_members(
    api: &ApiState,
    channel: &ChannelId,
    change: ListChange,
    uids: Vec<Name>,
) -> Result<(), ApiError> {
    let request =
        Request::ChangeList { channel: channel.clone(), list: List::Members, change, uids };
    write(api, channel, request).await
}

async fn members(api: &ApiState, group: &ChannelId) -> Result<Vec<Name>, ApiError> {
    let request = Request::ReadList { channel: group.clone(), list: List::Members };
    let reply = api.node.request(Target::Id(group.id.clone()), request).await;
    let Reply::List(members) = reply else { return Err(from_reply(&reply)) };
    Ok(members.into_iter().map(|(uid, _)| uid).collect())
}

/// POST /demo/lookup: what a name stands for.
pub(super) async fn look_up(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let id = names::name(&parse::<LookupBody>(req)?.id)?;
    let read = |request| api.node.request(Target::Id(id.clone()), request);
    let (devices, room, members) = join3(
        read(Request::DeviceDigests { uid: id.clone() }),
        read(Request::ReadInfo { channel: ChannelId::new(id.clone(), kind::LIVE) }),
        members(api, &ChannelId::new(id.clone(), kind::GROUP)),
    )
    .await;
    let Reply::DeviceDigests(devices) = devices else { return Err(from_reply(&devices)) };
    let Reply::Info(room) = room else { return Err(from_reply(&room)) };
    let (is_user, is_room) = (!devices.is_empty(), room.is_some());
    Ok(json_response(&json!({"is_user": is_user, "is_room": is_room, "members": members?})))
}

/// POST /demo/open: lets sessions send to a channel. For a group, it also adds `member` or the user.
/// Every step is idempotent, so a repetition completes one that failed midway.
pub(super) async fn open(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let (body, OpenBody { member }): (ChannelBody, _) = (parse(req)?, parse(req)?);
    let channel = names::channel(&user.uid, &body)?;
    let other = match channel.kind {
        kind::PERSON => Some(names::name(&body.channel_id)?),
        kind::GROUP if !member.is_empty() => Some(names::name(&member)?),
        _ => None,
    };
    // The user comes first, so that the other cannot evict them. The other gets conversation rows
    // even before logging in, and only an eviction deletes those.
    let register =
        async |subject, purpose| registry::register(api, &subject, purpose, |_| Ok(())).await;
    register(Subject::Account(user.uid.clone()), Purpose::Open).await?;
    if let Some(other) = &other {
        register(Subject::Account(other.clone()), Purpose::Address).await?;
    }
    register(Subject::from(channel.clone()), Purpose::Open).await?;
    let policy = Policy { max_age: 0, max_count: MESSAGES_MAX };
    change(api, &channel, Operation::SetPolicy(Some(policy))).await?;
    if channel.kind == kind::LIVE {
        let update = RoomUpdate { backlog: Some(BACKLOG_MAX), ..RoomUpdate::default() };
        let command = RoomCommand { channel: channel.clone(), change: RoomChange::Update(update) };
        write(api, &channel, Request::Room(Box::new(RoomRequest::Change(command)))).await?;
    }
    // Creates the channel or reopens an evicted one, and keeps an operator's ban.
    let request = Request::SetFlag { channel: channel.clone(), flag: Flag::Disband, value: false };
    write(api, &channel, request).await?;
    if channel.kind == kind::GROUP {
        let member = other.unwrap_or_else(|| user.uid.clone());
        change_members(api, &channel, ListChange::Add, vec![member]).await?;
    }
    Ok(ok())
}

/// POST /demo/leave: removes the user from a group.
pub(super) async fn leave(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let group = ChannelId::new(names::name(&parse::<ChannelBody>(req)?.channel_id)?, kind::GROUP);
    // A removal could create rows for a group that nobody has opened.
    if members(api, &group).await?.contains(&user.uid) {
        change_members(api, &group, ListChange::Remove, vec![user.uid.clone()]).await?;
    }
    Ok(ok())
}

/// Closes an evicted channel and deletes its messages. Unlike an erasure, this keeps the retention
/// policy, so that a concurrent [`open`] cannot leave the channel without one.
pub(super) async fn close(api: &ApiState, channel: ChannelId) -> Result<(), ApiError> {
    write(api, &channel, Request::Disband { channel: channel.clone() }).await?;
    if channel.kind == kind::GROUP {
        change_members(api, &channel, ListChange::Clear, Vec::new()).await?;
    }
    change(api, &channel, Operation::Trim { through: u64::MAX, dry_run: false }).await?;
    api.sweep_soon(channel, 0);
    Ok(())
}
