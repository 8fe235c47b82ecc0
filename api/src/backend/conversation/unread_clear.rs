//! The command `unreadClear`, which notifies a user's connections when a client moves the read
//! position (docs/reference/client-api.md#routes).

use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name, ONLINE_COMMAND_CHANNEL, SYSTEM_UID},
        message::flag,
        row::Conversation,
    },
    request::{ApiSend, Request, Target},
};
use serde_json::json;

use super::{ConversationView, fetch_summaries, rows, unread::last_and_read};
use crate::{
    backend::{ids::display_id, message::send::generate_client_msg_no},
    json::to_json,
    protocol::response::ApiError,
    state::ApiState,
};

/// How long the response waits for the command.
const TIMEOUT_MS: u64 = 1_000;

/// Whether reading up to `seq` would move the stored position.
pub(super) async fn would_move(
    api: &ApiState,
    uid: &Name,
    channel: &ChannelId,
    seq: u64,
) -> Result<bool, ApiError> {
    let views = rows(api, uid).await?;
    let view = views.iter().find(|view| view.channel == *channel);
    Ok(view.is_none_or(|view| view.row.read_position() < seq))
}

/// Sends the command. The position is stored, so a failure is not reported: devices get the count
/// with their next sync.
pub(super) async fn send(api: &ApiState, uid: &Name, channel: ChannelId, read_to: u64) {
    let deadline_ms = api.node.now().mono_ms + TIMEOUT_MS;
    let row = Conversation { read_to, ..Conversation::default() };
    let views = [ConversationView::new(channel.clone(), row, 0)];
    let found = fetch_summaries(api, uid, &views, |view| view.query(1), deadline_ms).await;
    let Ok([summary]) = found.as_deref() else { return };
    let (last, read) = last_and_read(uid, row, summary);
    let param = json!({
        "channel_id": display_id(uid, &channel),
        "channel_type": channel.kind,
        "unread": summary.gaps.count(read, last),
    });
    let send = ApiSend {
        channel: ChannelId::new(ONLINE_COMMAND_CHANNEL, kind::TEMP),
        display_channel_id: None,
        from: SYSTEM_UID.into(),
        client_msg_no: generate_client_msg_no(api),
        flags: flag::NO_PERSIST | flag::SYNC_ONCE,
        setting: 0,
        expire: 0,
        recipients: Some(vec![uid.clone()]),
        payload: to_json(&json!({"type": 99, "cmd": "unreadClear", "param": param})),
    };
    let target = Target::Id(send.channel.id.clone());
    api.node.request_until(deadline_ms, target, Request::Send(Box::new(send))).await;
}
