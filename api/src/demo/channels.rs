//! Opens, describes and closes the demo's person chats, groups and rooms.

use jindou_core::{
    model::{
        change::{Change, Changed, Operation, Policy},
        channel_info::{Flag, List, ListChange, kind},
        id::{ChannelId, Name},
        room::{BACKLOG_MAX, RoomChange, RoomCommand, RoomRequest, RoomUpdate},
    },
    request::{Denial, Principal, Reply, Request, Target},
};
use serde_json::json;

use super::{
    ids::{self, Account},
    limits::MESSAGES_MAX,
    registry::{self, Record, Subject},
};
use crate::{
    backend::{
        change::{error::from_reply, input::parse, submit},
        channel::erase::erase,
        conversation::ChannelBody,
    },
    json::body,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /demo/lookup.
    LookupBody { name: String, }
}

body! {
    /// POST /demo/open.
    OpenBody { name: String, channel_type: u8, member: String, }
}

/// Sends a write to the leader of a channel or user.
pub(super) async fn write(api: &ApiState, id: &Name, request: Request) -> Result<(), ApiError> {
    let reply = api.node.request(Target::Id(id.clone()), request).await;
    if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) }
}

async fn change(
    api: &ApiState,
    channel: &ChannelId,
    operation: Operation,
) -> Result<Changed, ApiError> {
    let change = Change { channel: channel.clone(), actor: "".into(), notify: false, operation };
    submit(api, change).await
}

async fn change_members(
    api: &ApiState,
    channel: &ChannelId,
    change: ListChange,
    uids: Vec<Name>,
) -> Result<(), ApiError> {
    let request =
        Request::ChangeList { channel: channel.clone(), list: List::Members, change, uids };
    write(api, &channel.id, request).await
}

async fn clear_flag(api: &ApiState, channel: &ChannelId, flag: Flag) -> Result<(), ApiError> {
    write(api, &channel.id, Request::SetFlag { channel: channel.clone(), flag, value: false }).await
}

/// POST /demo/lookup: the user who has claimed a name, and the group and the room with that name.
pub(super) async fn look_up(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let name = registry::name(parse::<LookupBody>(req)?.name)?;
    let subjects =
        [Subject::Account(name.clone()), Subject::Group(name.clone()), Subject::Room(name)];
    let [account, group, room] =
        registry::update(api, |slots| subjects.each_ref().map(|it| slots.find(it).cloned()))
            .await?;
    let uid = account.filter(|it| it.verifier.is_some()).map(|it| Account(it.number).uid());
    let [group_id, room_id] = [group, room].map(|record| Some(record?.channel().id));
    Ok(json_response(&json!({"uid": uid, "group_id": group_id, "room_id": room_id})))
}

/// Rejects a person chat that has no slot, because no eviction would delete its settings.
pub(super) async fn require_slot(api: &ApiState, channel: &ChannelId) -> Result<(), ApiError> {
    let Some((first, second)) = channel.id.split_once('@') else { return Ok(()) };
    let (first, second) = (Account::parse(first)?, Account::parse(second)?);
    let chat = Subject::Chat(first.min(second), first.max(second));
    let has_slot = registry::update(api, |slots| slots.find(&chat).is_some()).await?;
    if has_slot { Ok(()) } else { Err(Denial::Forbidden.into()) }
}

/// POST /demo/open: lets sessions send to a channel, and returns its ID. For a group, it also adds
/// the user and `member`. Every step is idempotent, so a repetition completes one that failed.
pub(super) async fn open(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let OpenBody { name, channel_type, member } = parse(req)?;
    let (name, account) = (registry::name(name)?, Account::parse(&user.uid)?);
    let user = registry::update(api, |slots| slots.find_account(account).cloned()).await?;
    let user = user.ok_or_else(registry::evicted)?;
    let turn = api.settings.demo.await_turn(&*api.node, account.0).await?;
    let register = async |subject, users: &[&Record]| {
        registry::register(api, &subject, users, |record| Ok(record.clone())).await
    };
    // A name gets its account when it is first addressed, so that messages wait for its login.
    let (subject, other) = match channel_type {
        kind::PERSON => {
            let other = register(Subject::Account(name), &[&user]).await?;
            let peer = Account(other.number);
            (Subject::Chat(account.min(peer), account.max(peer)), other)
        }
        kind::GROUP if member.is_empty() => (Subject::Group(name), user.clone()),
        kind::GROUP => {
            let member = Subject::Account(registry::name(member)?);
            (Subject::Group(name), register(member, &[&user]).await?)
        }
        kind::LIVE => (Subject::Room(name), user.clone()),
        _ => return Err(ids::unknown_kind()),
    };
    let record = register(subject, &[&user, &other]).await?;
    drop(turn);

    let (channel, other) = (record.channel(), Account(other.number));
    let policy = Policy { max_age: 0, max_count: MESSAGES_MAX };
    change(api, &channel, Operation::SetPolicy(Some(policy))).await?;
    if channel.kind == kind::LIVE {
        let update = RoomUpdate { backlog: Some(BACKLOG_MAX), ..RoomUpdate::default() };
        let command = RoomCommand { channel: channel.clone(), change: RoomChange::Update(update) };
        write(api, &channel.id, Request::Room(Box::new(RoomRequest::Change(command)))).await?;
    }
    // Creates the channel or reopens an evicted one, and keeps an operator's ban.
    clear_flag(api, &channel, Flag::Disband).await?;
    if channel.kind == kind::GROUP {
        let mut uids = vec![account.uid(), other.uid()];
        uids.dedup();
        change_members(api, &channel, ListChange::Add, uids).await?;
    }
    // No eviction would empty a person chat that has no slot.
    if channel.kind == kind::PERSON && !registry::is_current(api, &record).await? {
        close(api, &channel).await?;
        return Err(registry::evicted());
    }
    let id = if channel.kind == kind::PERSON { other.uid() } else { channel.id };
    Ok(json_response(&json!({"channel_id": id})))
}

/// POST /demo/leave: removes the user from a group.
pub(super) async fn leave(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let group = ChannelBody { channel_type: kind::GROUP, ..parse(req)? };
    let channel = ids::channel(&user.uid, &group)?;
    change_members(api, &channel, ListChange::Remove, vec![user.uid.clone()]).await?;
    Ok(ok())
}

/// Removes an evicted account from a group or room, with its messages and reactions.
pub(super) async fn remove_user(
    api: &ApiState,
    channel: &ChannelId,
    user: Account,
) -> Result<(), ApiError> {
    if channel.kind == kind::GROUP {
        change_members(api, channel, ListChange::Remove, vec![user.uid()]).await?;
    }
    let mut position = Some(0);
    while let Some(after) = position {
        let operation = Operation::Erase { keep_messages: false, after };
        let change =
            Change { channel: channel.clone(), actor: user.uid(), notify: false, operation };
        let Changed::Step { next } = submit(api, change).await? else {
            return Err(ApiError::Internal);
        };
        position = next;
    }
    Ok(())
}

/// Closes an evicted channel and deletes its content.
pub(super) async fn close(api: &ApiState, channel: &ChannelId) -> Result<(), ApiError> {
    if channel.kind == kind::PERSON {
        // Its users may reopen it meanwhile, so it keeps its retention policy.
        write(api, &channel.id, Request::Disband { channel: channel.clone() }).await?;
        change(api, channel, Operation::Trim { through: u64::MAX, dry_run: false }).await?;
        erase_streams_and_settings(api, channel).await?;
        api.sweep_soon(channel.clone(), 0);
    } else {
        Box::pin(erase(api, channel.clone())).await?;
    }
    lift_bans(api, channel).await
}

async fn erase_streams_and_settings(api: &ApiState, channel: &ChannelId) -> Result<(), ApiError> {
    let mut resumes = false;
    while let Changed::Step { next: Some(_) } =
        change(api, channel, Operation::EraseStreams { resumes }).await?
    {
        resumes = true;
    }
    Ok(())
}

/// An operator's bans were meant for the evicted owner of the ID.
pub(super) async fn lift_bans(api: &ApiState, channel: &ChannelId) -> Result<(), ApiError> {
    let request = Request::ReadInfo { channel: channel.clone() };
    let reply = api.node.request(Target::Id(channel.id.clone()), request).await;
    let Reply::Info(info) = reply else { return Err(from_reply(&reply)) };
    if info.is_some_and(|info| info.ban || info.send_ban) {
        clear_flag(api, channel, Flag::Ban).await?;
        clear_flag(api, channel, Flag::SendBan).await?;
    }
    Ok(())
}
