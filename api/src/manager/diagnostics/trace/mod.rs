//! GET /manager/message: finds a message, and says what became of it for a recipient
//! (docs/reference/manager-api.md#message-trace).

mod connections;
mod evidence;
mod membership;
mod recipient;
mod rejections;
mod search;
mod send_time;
mod sentences;
mod statement;
#[cfg(test)]
mod tests;

use futures::future::join_all;
use jindou_core::{
    model::{
        channel_info::kind,
        id::{Name, NodeId, ShardAddr, ShardId, person_peer},
        message::Message,
        rejection::RejectedSend,
    },
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    evidence::{Evidence, chat_of},
    recipient::removal,
    search::{Results, Search},
    statement::{AnswerJson, Outcome, format_second},
};
use crate::{
    json::{Base64, Quoted},
    manager::search::users::online,
    protocol::response::{ApiError, ApiResult, NO_LEADER, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// The maximum number of recipients reported per message.
const READERS_MAX: usize = 100;
/// The payload bytes by which an operator recognizes a message.
const PREVIEW_SIZE_MAX: usize = 4 << 10;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageTrace")]
struct FoundJson<'a> {
    message_idstr: Quoted,
    client_msg_no: Name,
    channel_id: Name,
    channel_type: u8,
    message_seq: u64,
    from_uid: Name,
    /// In ms, with one-second resolution.
    timestamp: i64,
    /// The same in RFC 3339, in the node's zone.
    time: String,
    /// The first 4 KiB. Empty unless the caller may read contents.
    payload: Base64<'a>,
    /// `recalled`, `deleted` or `expired`.
    removal: Option<Outcome>,
    slot: u16,
    leader_id: Option<String>,
    #[serde(flatten)]
    delivery: Option<DeliveryJson>,
    /// For `uid`, which in a direct chat defaults to the sender's partner.
    answer: Option<AnswerJson>,
}

/// Only in a search by `message_id` or `client_msg_no`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageTraceDelivery")]
struct DeliveryJson {
    /// The chat's current members, without the sender.
    recipients: usize,
    readers: Vec<ReaderJson>,
    /// `none` without a receiver, `told` once delivered or dropped, and `null` if unknown.
    webhook: Option<WebhookState>,
}

/// The delivery state of a message's webhook event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "MessageWebhookState")]
enum WebhookState {
    /// No receiver subscribes to message events.
    None,
    /// Not delivered yet.
    Waiting,
    /// Delivered or dropped.
    Told,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageTraceReader")]
struct ReaderJson {
    uid: Name,
    /// `None` if unknown, and always for command messages.
    read: Option<bool>,
    /// `None` if the user's Raft group does not respond.
    online: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RejectedSend")]
struct RejectedJson {
    message_idstr: Quoted,
    client_msg_no: Name,
    /// Empty, with type 0, if the frame was too large to be decoded.
    channel_id: Name,
    channel_type: u8,
    from_uid: Name,
    /// Unix ms.
    timestamp: i64,
    /// Its second in RFC 3339, in the node's zone.
    time: String,
    /// The SENDACK reason code.
    reason: u8,
    answer: AnswerJson,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageTraces")]
pub(crate) struct MessagesJson<'a> {
    /// What the search has found, and what it can have missed.
    summary: AnswerJson,
    found: Vec<FoundJson<'a>>,
    rejected: Vec<RejectedJson>,
    errors: Vec<String>,
}

/// The state of one HTTP request.
struct Trace<'a> {
    api: &'a ApiState,
    evidence: Evidence<'a>,
    leaders: Vec<Option<ShardAddr>>,
    uid: Option<Name>,
    is_exact: bool,
    shows_contents: bool,
}

impl Trace<'_> {
    /// Searches the pending webhook events for a message.
    async fn webhook(&self, message: &Message) -> Option<WebhookState> {
        if !self.api.settings.message_webhook_on {
            return Some(WebhookState::None);
        }
        let channel = &message.channel;
        let mut first = 0;
        loop {
            let request = Request::PendingWebhooks { channel: channel.clone(), first };
            let reply = self.evidence.request(&channel.id, request).await;
            let Reply::PendingWebhooks { messages, next } = reply else { return None };
            if messages.iter().any(|(of, seq)| of == channel && *seq == message.seq) {
                return Some(WebhookState::Waiting);
            }
            let Some(next) = next else { return Some(WebhookState::Told) };
            first = next;
        }
    }

    async fn delivery(&self, message: &Message) -> Result<DeliveryJson, ApiError> {
        let channel = chat_of(message);
        let target = Target::Id(channel.id.clone());
        let reply = self.api.node.request(target, Request::ReadRecipients { channel }).await;
        let Reply::List(members) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        let others = || members.iter().map(|(uid, _)| uid).filter(|uid| **uid != message.from);
        let shown = Vec::from_iter(others().take(READERS_MAX).cloned());
        let online = online(self.api, shown.iter()).await;
        let read = self.evidence.have_read(message, &shown).await;
        let readers = shown.into_iter().zip(read).map(|(uid, read)| {
            let online = online.get(&uid).map(|flags| !flags.is_empty());
            ReaderJson { uid, read, online }
        });
        Ok(DeliveryJson {
            recipients: others().count(),
            readers: readers.collect(),
            webhook: self.webhook(message).await,
        })
    }

    async fn answer(&self, message: &Message) -> Option<AnswerJson> {
        let chat = chat_of(message);
        let partner =
            (chat.kind == kind::PERSON).then(|| person_peer(&chat.id, &message.from).into());
        let uid: Name = self.uid.clone().or(partner)?;
        Some(self.evidence.explain(message, &uid).await.into_json(self.api.settings.zone))
    }

    async fn describe<'m>(&self, message: &'m Message) -> Result<FoundJson<'m>, ApiError> {
        let node = &self.api.node;
        let leader = self.leaders.get(usize::from(node.raft_group_of(&message.channel.id).0));
        let preview =
            message.payload.chunks(PREVIEW_SIZE_MAX).next().filter(|_| self.shows_contents);
        Ok(FoundJson {
            message_idstr: Quoted(message.id),
            client_msg_no: message.client_msg_no.clone(),
            channel_id: message.channel.id.clone(),
            channel_type: message.channel.kind,
            message_seq: message.seq,
            from_uid: message.from.clone(),
            timestamp: message.timestamp.saturating_mul(1000),
            time: format_second(message.timestamp.saturating_mul(1000), self.api.settings.zone),
            payload: Base64(preview.unwrap_or_default()),
            removal: removal(message, node.now().unix_ms).map(|answer| answer.outcome),
            slot: node.layout().slot_of(&message.channel.id),
            leader_id: leader.copied().flatten().map(|shard| shard.node.0.to_string()),
            answer: self.answer(message).await,
            delivery: if self.is_exact { Some(self.delivery(message).await?) } else { None },
        })
    }

    fn describe_rejected(&self, node: NodeId, send: RejectedSend) -> RejectedJson {
        let answer = rejections::explain(node, &send).into_json(self.api.settings.zone);
        let (channel_id, channel_type) =
            send.channel.map(|it| (it.id, it.kind)).unwrap_or_default();
        RejectedJson {
            message_idstr: Quoted(send.message_id),
            client_msg_no: send.client_msg_no,
            channel_id,
            channel_type,
            from_uid: send.from,
            timestamp: send.time_ms,
            time: format_second(send.time_ms, self.api.settings.zone),
            reason: send.reason,
            answer,
        }
    }
}

/// GET /manager/message.
pub(crate) async fn message(api: &ApiState, req: &ApiRequest) -> ApiResult {
    // Only v2's routes need v2's Chinese text for this error.
    let in_english = |error| {
        let has_no_leader = matches!(error, ApiError::FailedAs(NO_LEADER));
        if has_no_leader { ApiError::Failed(Failure::NoLeader) } else { error }
    };
    respond(api, req).await.map_err(in_english)
}

async fn respond(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let uid = req.query.text("uid").trim();
    api.settings.check_uid("uid", uid)?;
    let search = Search::read(api, req).await?;
    let Results { messages, rejected, errors, summary } = search.run(api).await?;
    let leaders = api.node.request(Target::Shard(ShardId(0)), Request::Leaders).await;
    let trace = Trace {
        api,
        evidence: Evidence::new(api),
        leaders: if let Reply::Leaders(leaders) = leaders { leaders } else { Vec::new() },
        uid: (!uid.is_empty()).then(|| uid.into()),
        is_exact: search.is_exact(),
        shows_contents: api.may_read_payloads(req),
    };
    let found = join_all(messages.iter().map(|message| trace.describe(message))).await;
    let rejected = rejected.into_iter().map(|(node, send)| trace.describe_rejected(node, send));
    Ok(json_response(&MessagesJson {
        summary: summary.into_json(api.settings.zone),
        found: found.into_iter().collect::<Result<_, _>>()?,
        rejected: rejected.collect(),
        errors,
    }))
}
