//! Read and deletion positions of conversations (docs/concepts/conversations.md#read-positions).

use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
        row::SummaryQuery,
        seq_gaps::SeqGaps,
    },
    request::{Reply, Request, Target},
};

use super::{
    summaries::summaries,
    unread_clear::{self, Action},
};
use crate::{
    backend::ids::read_channel,
    json::body,
    protocol::response::{ApiError, ApiResult, ok, write_result},
    request::ApiRequest,
    state::Messaging,
};

body! {
    /// POST /conversations/clearUnread, setUnread and delete.
    ReadBody {
        uid: String,
        channel_id: String,
        channel_type: u8,
        message_seq: u32,
        unread: i64,
    }
}

/// The validated body of the three routes.
struct PositionRequest {
    uid: Name,
    channel: ChannelId,
    /// The last seq that the user has seen, or 0 if not given.
    seen: u64,
    unread: i64,
}

impl PositionRequest {
    fn read(api: &Messaging, req: &ApiRequest, no_uid: &'static str) -> Result<Self, ApiError> {
        let body: ReadBody = req.parse_body()?;
        let uid = api.acting_uid(&body.uid);
        if uid.is_empty() {
            return Err(ApiError::Static(no_uid));
        }
        if body.channel_id.is_empty() || body.channel_type == 0 {
            return Err(ApiError::Static("channel_id or channel_type cannot be empty"));
        }
        api.settings.check_uid("uid", uid)?;
        api.settings.check_channel(&body.channel_id, body.channel_type)?;
        let channel = read_channel(uid, &body.channel_id, body.channel_type);
        let (seen, unread) = (body.message_seq.into(), body.unread);
        Ok(Self { uid: uid.into(), channel, seen, unread })
    }

    /// The last seq that the request covers. A delayed request must not affect newer messages that
    /// the user has not seen.
    fn effective_seq(&self, last: u64) -> u64 {
        if self.seen == 0 { last } else { last.min(self.seen) }
    }
}

/// POST /conversations/clearUnread: marks all messages as read, or those up to `message_seq`.
pub(crate) async fn clear_unread(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let conversation = PositionRequest::read(api, req, "uid cannot be empty")?;
    let deadline_ms = api.deadline_ms();
    let Some((last, _)) = last_seq_and_gaps(api, &conversation, deadline_ms).await? else {
        return Ok(ok());
    };
    let seq = conversation.effective_seq(last);
    read_to(api, conversation, seq, deadline_ms).await
}

/// POST /conversations/setUnread: of the messages up to `message_seq`, marks all but the last
/// `unread` as read.
pub(crate) async fn set_unread(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let conversation = PositionRequest::read(api, req, "UID cannot be empty")?;
    let deadline_ms = api.deadline_ms();
    let Some((last, gaps)) = last_seq_and_gaps(api, &conversation, deadline_ms).await? else {
        return Ok(ok());
    };
    let seen = gaps.ordinal(conversation.effective_seq(last));
    let seq = gaps.seq_at(read_position(seen, conversation.unread));
    read_to(api, conversation, seq, deadline_ms).await
}

/// `None` for an outsider, whose request changes nothing. A client is denied instead.
async fn last_seq_and_gaps(
    api: &Messaging,
    PositionRequest { uid, channel, .. }: &PositionRequest,
    deadline_ms: u64,
) -> Result<Option<(u64, SeqGaps)>, ApiError> {
    let query = SummaryQuery::without_messages(channel.clone());
    let mut found = summaries(api, uid, vec![query], deadline_ms).await?;
    let summary = found.pop().filter(|summary| !summary.is_outsider);
    if summary.is_none() && api.is_client() {
        return Err(ApiError::forbidden());
    }
    Ok(summary.map(|summary| (summary.last_seq, summary.gaps)))
}

/// The read position that leaves `unread` messages unread, in ordinals. A negative or excessive
/// count leaves one.
fn read_position(last: u64, unread: i64) -> u64 {
    match u64::try_from(unread) {
        Ok(unread) if unread <= last => last - unread,
        Ok(_) | Err(_) => last.saturating_sub(1),
    }
}

/// Advances the read position. Seq 0 is a no-op and creates no row.
async fn read_to(
    api: &Messaging,
    conversation: PositionRequest,
    seq: u64,
    deadline_ms: u64,
) -> ApiResult {
    if seq == 0 {
        return Ok(ok());
    }
    let PositionRequest { uid, channel, .. } = conversation;
    let notifies =
        api.is_client() && unread_clear::position(api, &uid, &channel, deadline_ms).await? < seq;
    let request = Request::ReadTo { uid: uid.clone(), channel: channel.clone(), seq };
    let reply = api.node.request_until(deadline_ms, Target::Id(uid.clone()), request).await;
    if notifies && reply == Reply::Done {
        Box::pin(unread_clear::send(api, &uid, channel, seq, Action::Read)).await;
    }
    write_result(&reply, "")
}

/// POST /conversations/delete: hides all current messages, or those up to `message_seq`.
pub(crate) async fn delete(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let conversation = PositionRequest::read(api, req, "Uid cannot be empty")?;
    let deadline_ms = api.deadline_ms();
    let Some((last, _)) = last_seq_and_gaps(api, &conversation, deadline_ms).await? else {
        return Ok(ok());
    };
    let seq = conversation.effective_seq(last);
    // A sync lists a group before its first message, until its row changes.
    if seq == 0 && conversation.channel.kind != kind::GROUP {
        return Ok(ok());
    }
    let PositionRequest { uid, channel, .. } = conversation;
    let request = Request::DeleteConversation { uid: uid.clone(), channel: channel.clone(), seq };
    let reply = api.node.request_until(deadline_ms, Target::Id(uid.clone()), request).await;
    if api.is_client() && reply == Reply::Done {
        let position = unread_clear::position(api, &uid, &channel, deadline_ms).await.unwrap_or(0);
        let action = if seq < last { Action::DeletedInPart } else { Action::Deleted };
        Box::pin(unread_clear::send(api, &uid, channel, seq.max(position), action)).await;
    }
    write_result(&reply, "")
}

#[cfg(test)]
mod tests;
