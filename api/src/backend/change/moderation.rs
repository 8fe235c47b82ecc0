//! Edits with `moderate`: the checks of a client's payload (docs/reference/http-api.md#moderated-edits).

use bytes::Bytes;
use jindou_core::{
    model::{
        change::ChangeError,
        id::ChannelId,
        message::{Message, SharedMessage},
        row::MessageSelector,
    },
    protocol::{command::is_command, frame::Flags, reason_code::Code},
    request::{Reply, Request, Target},
};

use super::{error::from_reply, has_command, input::Scope, is_visible};
use crate::{
    protocol::{error_code::ErrorCode, response::ApiError},
    state::Messaging,
};

/// Returns the payload to store in place of the submitted one.
pub(super) async fn moderate(
    api: &Messaging,
    scope: &Scope,
    id: i64,
    expected_version: u64,
    payload: Bytes,
) -> Result<Bytes, ApiError> {
    let current = find(api, &scope.channel, id).await?;
    // The leader denies this too, but hooks must not see it as the user's message.
    if api.is_client() && current.from != scope.uid {
        return Err(ApiError::forbidden());
    }
    // Versions only rise, so this edit can store nothing. If it is a retry, it must get its first
    // result, whatever the verdict would be now.
    if current.version() > expected_version {
        return Ok(payload);
    }
    reject_command(&payload)?;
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
    Ok(payload)
}

/// Rejects a client's reaction that contains a listed word.
pub(super) fn check_reaction(api: &Messaging, emoji: &str) -> Result<(), ApiError> {
    let words = api.settings.word_list.as_ref().filter(|_| api.is_client());
    if words.is_some_and(|words| words.matches(emoji)) {
        return Err(rejected(Code::NotAllowSend));
    }
    Ok(())
}

async fn request(api: &Messaging, channel: &ChannelId, request: Request) -> Reply {
    api.node.request(Target::Id(channel.id.clone()), request).await.unpack().0
}

fn rejected(reason: impl Into<u8>) -> ApiError {
    let text = "the user could not send this message".to_owned();
    ApiError::Coded(ErrorCode::SendRejected(reason.into()), text)
}

fn reject_command(payload: &[u8]) -> Result<(), ApiError> {
    if is_command(payload) { Err(rejected(Code::NotAllowSend)) } else { Ok(()) }
}

async fn find(api: &Messaging, channel: &ChannelId, id: i64) -> Result<SharedMessage, ApiError> {
    let deadline_ms = api.deadline_ms();
    let find = Request::Find { channel: channel.clone(), selectors: vec![MessageSelector::Id(id)] };
    let reply = request(api, channel, find).await;
    let Reply::Found(mut found) = reply else { return Err(from_reply(&reply)) };
    match found.pop().flatten().filter(|message| is_visible(api, message)) {
        Some(message) => Ok(message),
        None if has_command(api, channel, vec![id], deadline_ms).await? => {
            Err(ChangeError::NotUpdatable.into())
        }
        None => Err(ChangeError::NotFound.into()),
    }
}
