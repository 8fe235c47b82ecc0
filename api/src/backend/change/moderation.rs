//! Edits with `moderate`: the checks of a client's send (docs/reference/http-api.md#moderated-edits).

use bytes::Bytes;
use futures::future::join;
use jindou_core::{
    model::{
        change::ChangeError,
        channel_info::kind,
        id::ChannelId,
        message::{Message, SharedMessage},
        room::VIEWER_PAYLOAD_SIZE_MAX,
        row::MessageSelector,
    },
    protocol::{command::is_command, frame::Flags, reason_code::Code},
    request::{Failure, Reply, Request, Target},
};

use super::{
    error::{from_reply, unavailable},
    has_command,
    input::Scope,
};
use crate::{
    backend::room::read_status,
    protocol::{error_code::ErrorCode, response::ApiError},
    state::ApiState,
};

/// Returns the payload to store in place of the submitted one.
pub(super) async fn moderate(
    api: &ApiState,
    scope: &Scope,
    (id, expected_version): (i64, u64),
    payload: Bytes,
) -> Result<Bytes, ApiError> {
    let current = find(api, &scope.channel, id).await?;
    // Versions only rise, so this edit can store nothing. If it is a retry, it must get its first
    // result, whatever the verdict would be now.
    if current.version() > expected_version {
        return Ok(payload);
    }
    reject_command(&payload)?;
    let size_max = authorize(api, scope).await?;
    let message = Message {
        seq: 0,
        from: scope.uid.clone(),
        flags: Flags::from_bits(current.flags).to_bits(),
        timestamp: 0,
        revision: None,
        payload,
        ..Message::clone(&current)
    };
    let reply = request(api, &scope.channel, Request::Moderate(Box::new(message))).await;
    let Reply::Moderated(verdict) = reply else { return Err(from_reply(&reply)) };
    let payload = verdict.map_err(rejected)?;
    reject_command(&payload)?;
    if payload.len() > size_max { Err(rejected(Code::NotAllowSend)) } else { Ok(payload) }
}

async fn request(api: &ApiState, channel: &ChannelId, request: Request) -> Reply {
    api.node.request(Target::Id(channel.id.clone()), request).await.unpack().0
}

fn rejected(reason: impl Into<u8>) -> ApiError {
    let text = "the user could not send this message".to_owned();
    ApiError::Coded(ErrorCode::SendRejected(reason.into()), text)
}

fn reject_command(payload: &[u8]) -> Result<(), ApiError> {
    if is_command(payload) { Err(rejected(Code::NotAllowSend)) } else { Ok(()) }
}

async fn find(api: &ApiState, channel: &ChannelId, id: i64) -> Result<SharedMessage, ApiError> {
    let deadline_ms = api.deadline_ms();
    let find = Request::Find { channel: channel.clone(), selectors: vec![MessageSelector::Id(id)] };
    let reply = request(api, channel, find).await;
    let Reply::Found(mut found) = reply else { return Err(from_reply(&reply)) };
    match found.pop().flatten() {
        Some(message) => Ok(message),
        None if has_command(api, channel, vec![id], deadline_ms).await? => {
            Err(ChangeError::NotUpdatable.into())
        }
        None => Err(ChangeError::NotFound.into()),
    }
}

/// Checks the user's send ban and the channel's rules. Returns the channel's own payload limit.
async fn authorize(api: &ApiState, Scope { channel, uid }: &Scope) -> Result<usize, ApiError> {
    let personal = ChannelId::new(uid.clone(), kind::PERSON);
    let (flags, sent) = join(
        request(api, &personal, Request::ReadInfo { channel: personal.clone() }),
        request(api, channel, Request::TrySend { channel: channel.clone(), from: uid.clone() }),
    )
    .await;
    let Reply::Info(flags) = flags else { return Err(from_reply(&flags)) };
    let Reply::Sent { code, .. } = sent else { return Err(from_reply(&sent)) };
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other code is passed on")]
    match code {
        _ if flags.is_some_and(|flags| flags.send_ban) => Err(rejected(Code::SendBan)),
        Code::Success => Ok(usize::MAX),
        Code::SystemError | Code::RateLimit => Err(unavailable(Failure::Busy)),
        // A room's viewers need no membership.
        Code::SubscriberNotExist if channel.kind == kind::LIVE => {
            match read_status(api, &channel.id).await {
                Ok(room) if room.settings.is_muted => Err(rejected(Code::NotAllowSend)),
                Ok(_) => Ok(VIEWER_PAYLOAD_SIZE_MAX),
                Err(ApiError::Coded(ErrorCode::RoomNotFound, _)) => Err(rejected(code)),
                Err(error) => Err(error),
            }
        }
        code => Err(rejected(code)),
    }
}
