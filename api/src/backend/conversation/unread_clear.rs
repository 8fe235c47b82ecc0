//! The commands that notify a user's connections when a client reads or deletes a conversation
//! (docs/reference/client-api.md#routes).

use jindou_core::{
    model::{
        id::{ChannelId, Name},
        row::Conversation,
    },
    request::{Reply, Request, Target},
};
use serde_json::json;

use super::{ConversationView, fetch_summaries, unread::last_and_read};
use crate::{
    backend::ids::display_id, json::to_json, protocol::response::ApiError, state::Messaging,
};

/// How long the response waits for the command.
const TIMEOUT_MS: u64 = 1_000;

/// What the user has done to a conversation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Read,
    /// It stays listed, because it has later messages.
    DeletedInPart,
    Deleted,
}

/// The stored read position.
pub(super) async fn position(
    api: &Messaging,
    uid: &Name,
    channel: &ChannelId,
    deadline_ms: u64,
) -> Result<u64, ApiError> {
    let request = Request::ReadPosition { uid: uid.clone(), channel: channel.clone() };
    let reply = api.node.request_until(deadline_ms, Target::Id(uid.clone()), request).await;
    let Reply::LastSeq(position) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    Ok(position)
}

/// Sends the command. The position is stored, so a failure is not reported: devices get the count
/// with their next sync.
pub(super) async fn send(
    api: &Messaging,
    uid: &Name,
    channel: ChannelId,
    read_to: u64,
    action: Action,
) {
    let deadline_ms = api.node.now().mono_ms + TIMEOUT_MS;
    let row = Conversation { read_to, ..Conversation::default() };
    let views = [ConversationView::new(channel.clone(), row, 0)];
    let found = fetch_summaries(api, uid, &views, |view| view.query(1), deadline_ms).await;
    let Ok([summary]) = found.as_deref() else { return };
    let (last, read) = last_and_read(uid, row, summary);
    let mut param = json!({
        "channel_id": display_id(uid, &channel),
        "channel_type": channel.kind,
        "unread": summary.gaps.count(read, last),
    });
    // Nothing else has changed, so a device needs no sync.
    if let (Action::Read, Some(fields)) = (action, param.as_object_mut()) {
        fields.insert("readed_to_msg_seq".to_owned(), read.into());
    }
    let command = if action == Action::Deleted { "conversationDeleted" } else { "unreadClear" };
    let payload = to_json(&json!({"type": 99, "cmd": command, "param": param}));
    let request = Request::PushCommand { uid: uid.clone(), payload };
    api.node.request_until(deadline_ms, Target::Id(uid.clone()), request).await;
}
