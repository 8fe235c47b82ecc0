//! GET /manager/message: a message's delivery status (docs/reference/manager-api.md#message-trace), derived
//! from stored state and current connections.

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{ChannelId, Name, NodeId, ShardId},
        message::Message,
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    json::Quoted,
    manager::search::{messages, users::online},
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// The maximum number of messages reported. Several may share a client message number.
const FOUND_MAX: usize = 5;
/// The maximum number of recipients reported per message.
const READERS_MAX: usize = 100;
/// The number of recipients queried concurrently.
const CONCURRENCY: usize = 16;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageTrace")]
struct FoundJson {
    message_idstr: Quoted,
    client_msg_no: Name,
    channel_id: Name,
    channel_type: u8,
    message_seq: u64,
    from_uid: Name,
    /// In ms, with one-second resolution.
    timestamp: i64,
    slot: u16,
    leader_id: Option<String>,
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
#[schemars(rename = "MessageTraces")]
pub(crate) struct MessagesJson {
    found: Vec<FoundJson>,
    errors: Vec<String>,
}

/// Whether a user has read a channel up to a seq.
async fn has_read(api: &ApiState, deadline_ms: u64, uid: &Name, message: &Message) -> Option<bool> {
    if message.channel.command_base().is_some() {
        return None;
    }
    if *uid == message.from {
        return Some(true);
    }
    let request = Request::Conversations { uid: uid.clone() };
    let reply = api.node.request_until(deadline_ms, Target::Id(uid.clone()), request).await;
    let Reply::Conversations(all) = reply else { return None };
    let own = all.iter().find(|(channel, _)| *channel == message.channel);
    Some(own.is_some_and(|(_, conversation)| conversation.read_position() >= message.seq))
}

/// Searches the pending webhook events for a message.
async fn webhook(api: &ApiState, deadline_ms: u64, message: &Message) -> Option<WebhookState> {
    if !api.settings.message_webhook_on {
        return Some(WebhookState::None);
    }
    let channel = &message.channel;
    let mut first = 0;
    loop {
        let request = Request::PendingWebhooks { channel: channel.clone(), first };
        let reply =
            api.node.request_until(deadline_ms, Target::Id(channel.id.clone()), request).await;
        let Reply::PendingWebhooks { messages, next } = reply else { return None };
        if messages.iter().any(|(of, seq)| of == channel && *seq == message.seq) {
            return Some(WebhookState::Waiting);
        }
        let Some(next) = next else { return Some(WebhookState::Told) };
        first = next;
    }
}

async fn describe(
    api: &ApiState,
    message: &Message,
    (leader, deadline_ms): (Option<NodeId>, u64),
) -> Result<FoundJson, ApiError> {
    let base = message.channel.command_base();
    let channel: ChannelId = base.unwrap_or_else(|| message.channel.clone());
    let target = Target::Id(channel.id.clone());
    let reply = api.node.request(target, Request::ReadRecipients { channel }).await;
    let Reply::List(recipients) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    let shown: Vec<&Name> = recipients.iter().map(|(uid, _)| uid).take(READERS_MAX).collect();
    let online = online(api, shown.iter().copied()).await;
    let mut readers = Vec::new();
    for chunk in shown.chunks(CONCURRENCY) {
        let read = join_all(chunk.iter().map(|uid| has_read(api, deadline_ms, uid, message))).await;
        let rows = chunk.iter().zip(read).map(|(uid, read)| ReaderJson {
            uid: (*uid).clone(),
            read,
            online: online.get(*uid).map(|flags| !flags.is_empty()),
        });
        readers.extend(rows);
    }
    Ok(FoundJson {
        message_idstr: Quoted(message.id),
        client_msg_no: message.client_msg_no.clone(),
        channel_id: message.channel.id.clone(),
        channel_type: message.channel.kind,
        message_seq: message.seq,
        from_uid: message.from.clone(),
        timestamp: message.timestamp.saturating_mul(1000),
        slot: api.node.layout().slot_of(&message.channel.id),
        leader_id: leader.map(|node| node.0.to_string()),
        recipients: recipients.len(),
        readers,
        webhook: webhook(api, deadline_ms, message).await,
    })
}

/// GET /manager/message, by `client_msg_no` or `message_id`; faster with the channel.
pub(crate) async fn message(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let has_id = req.query.signed("message_id") != 0;
    if !has_id && req.query.text("client_msg_no").trim().is_empty() {
        return Err(ApiError::Static("client_msg_no or message_id is needed"));
    }
    let (messages, errors) = messages::find(api, req).await?;
    let leaders = api.node.request(Target::Shard(ShardId(0)), Request::Leaders).await;
    let leader = |message: &Message| {
        let Reply::Leaders(leaders) = &leaders else { return None };
        let raft_group = api.node.raft_group_of(&message.channel.id);
        leaders.get(usize::from(raft_group.0)).copied().flatten().map(|home| home.node)
    };
    let deadline_ms = api.deadline_ms();
    let mut found = Vec::new();
    for message in messages.iter().take(FOUND_MAX) {
        found.push(describe(api, message, (leader(message), deadline_ms)).await?);
    }
    Ok(json_response(&MessagesJson { found, errors }))
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]

    use jindou_core::{
        model::{
            id::ShardAddr,
            row::Conversation,
            scan::{ScanPage, ScanRows},
        },
        request::{Failure, OnlineItem},
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{Fixture, err, message as stored};

    #[test]
    fn status_includes_read_state() {
        let fixture = Fixture::configured(
            |_, request| match request {
                Request::Scan(_) => Reply::Scanned(Box::new(ScanPage {
                    rows: ScanRows::Messages(vec![stored(7, "g", 2).into()]),
                    next: None,
                })),
                Request::ReadRecipients { .. } => {
                    Reply::List(["a", "b", "c", "d"].map(|uid| (uid.into(), 0)).to_vec())
                }
                Request::Online { uids } if uids.contains(&"b".into()) => {
                    Reply::Online(vec![OnlineItem { uid: "b".into(), device_flag: 0 }])
                }
                Request::Online { uids } if uids.contains(&"d".into()) => {
                    Reply::Failed(Failure::Timeout)
                }
                Request::Online { .. } => Reply::Online(Vec::new()),
                Request::Conversations { uid } => {
                    let read_to = if &**uid == "b" { 7 } else { 6 };
                    let conversation = Conversation { read_to, ..Conversation::default() };
                    Reply::Conversations(vec![(ChannelId::new("g", 2), conversation)])
                }
                // The second page has it.
                Request::PendingWebhooks { first: 0, .. } => Reply::PendingWebhooks {
                    messages: vec![(ChannelId::new("g", 2), 6)],
                    next: Some(9),
                },
                Request::PendingWebhooks { .. } => Reply::PendingWebhooks {
                    messages: vec![(ChannelId::new("g", 2), 7)],
                    next: Some(10),
                },
                _ => Reply::Done,
            },
            |node, settings| {
                node.leaders = vec![Some(ShardAddr { node: NodeId(3), shard: ShardId(0) }); 64];
                settings.message_webhook_on = true;
            },
        );
        let target = "/manager/message?client_msg_no=n7&channel_id=g&channel_type=2";
        let (status, body) = fixture.get_manager(target);
        assert_eq!(status, 200, "{body}");
        let response: Value = serde_json::from_str(&body).unwrap();
        let found = &response["found"][0];
        assert_eq!((&found["message_seq"], &found["leader_id"]), (&json!(7), &json!("3")));
        assert_eq!(found["message_idstr"], "1000007");
        assert_eq!(
            found["readers"],
            json!([
                {"uid": "a", "read": true, "online": false},
                {"uid": "b", "read": true, "online": true},
                {"uid": "c", "read": false, "online": false},
                {"uid": "d", "read": false, "online": null},
            ])
        );
        assert_eq!(found["webhook"], "waiting");
        let nothing = fixture.get_manager("/manager/message?channel_id=g");
        assert_eq!(nothing, err("client_msg_no or message_id is needed"));
    }
}
