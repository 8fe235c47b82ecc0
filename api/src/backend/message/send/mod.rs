//! Sending: /message/send (docs/reference/http-api.md#send) and /message/sendbatch.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use http::header::RETRY_AFTER;
use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name, ONLINE_COMMAND_CHANNEL, SYSTEM_UID},
        message::{flag, setting},
        stream::CLIENT_NO_SIZE_MAX,
    },
    protocol::{
        frame::{RecvHead, STRING_SIZE_MAX},
        reason_code::Code,
    },
    request::{ApiSend, Failure, Reply, Request, Target},
    util::rejection_log::cause,
};
use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::{
    backend::{
        ids::{
            check_chars, check_size, is_blank, list_channel, require_type, send_channel,
            without_blanks,
        },
        stream,
    },
    json::{Quoted, body},
    protocol::response::{
        ApiError, ApiResult, RETRY_SECONDS, Rejection, json_response, ok, ok_data,
    },
    request::ApiRequest,
    state::Messaging,
};

/// The number of a batch's messages in flight at once.
const BATCH_WINDOW: usize = 64;

const NO_PAYLOAD: ApiError = ApiError::Static("payload不能为空！");
const BAD_CHANNEL: &str = "频道ID不合法！";
const CLIENT_MSG_NO_IN_USE: &str =
    "client_msg_no is already used by a stream with a different payload";

body! {
    /// `header` of a send. 1 is true, everything else is not.
    HeaderBody { no_persist: i64, red_dot: i64, sync_once: i64, }
}

impl HeaderBody {
    fn is_command(&self) -> bool {
        self.sync_once == 1
    }

    pub(crate) fn flags(&self) -> u8 {
        [
            (self.no_persist, flag::NO_PERSIST),
            (self.red_dot, flag::RED_DOT),
            (self.sync_once, flag::SYNC_ONCE),
        ]
        .into_iter()
        .filter(|(value, _)| *value == 1)
        .fold(0, |flags, (_, flag)| flags | flag)
    }
}

body! {
    /// POST /message/send.
    SendBody {
        header: HeaderBody,
        client_msg_no: String,
        is_stream: i64,
        from_uid: String,
        channel_id: String,
        channel_type: u8,
        expire: u32,
        setting: u8,
        subscribers: Vec<String>,
        payload: Bytes,
        tag_key: String,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SentMessage")]
pub(super) struct SentJson {
    client_msg_no: Name,
    message_id: i64,
    message_idstr: Quoted,
}

/// v2's generic error for an invalid send.
fn invalid_send(cause: &str) -> ApiError {
    ApiError::WithCause { text: "无法处理发送消息请求！", cause: cause.to_owned() }
}

/// Logged for a person message without a sender.
const NO_SENDER: &str = "offline users will miss person messages without from_uid; set it or enable conversation.systemOn";

// Backends of v2 pass these values, so they cannot be rejected.
const LIST_IGNORES_STREAM: &str = "a send to subscribers ignores is_stream";
const SETTING_IGNORED: &str = "an HTTP send ignores all bits of setting except receipt (0x80)";

/// The only bit of `setting` that a backend can set.
fn receipt_bit(api: &Messaging, bits: u8) -> u8 {
    // TangSengDaoDao sets 0x40, which the protocol does not define, in every command.
    if bits & (setting::SIGNAL | setting::TOPIC | setting::STREAM) != 0 {
        api.warn_rate_limited(SETTING_IGNORED);
    }
    bits & setting::RECEIPT
}

/// POST /message/send: sends to a channel, or a command to a list of uids. Responds once the
/// message is committed and applied.
pub(crate) async fn send(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: SendBody = req.parse_body()?;
    if body.payload.is_empty() {
        return Err(NO_PAYLOAD);
    }
    let has_channel = !is_blank(&body.channel_id);
    let has_list = !body.subscribers.is_empty();
    if has_channel && has_list {
        return Err(invalid_send("channel_id and subscribers are mutually exclusive"));
    }
    if !has_channel && !has_list {
        return Err(invalid_send("either channel_id or subscribers is required"));
    }
    if has_list && !body.header.is_command() {
        return Err(invalid_send("sending to subscribers requires header.sync_once to be 1"));
    }
    let from = if is_blank(&body.from_uid) { SYSTEM_UID } else { &body.from_uid };
    api.settings.check_uid("from_uid", from)?;
    if has_list {
        return send_to_list(api, req, &body, from).await;
    }
    check_chars("channel_id", &body.channel_id, BAD_CHANNEL)?;
    require_type(body.channel_type)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let has_number = !is_blank(&body.client_msg_no);
    let client_msg_no =
        if has_number { body.client_msg_no.as_str().into() } else { generate_client_msg_no(api) };
    let is_command = body.header.is_command();
    let channel = send_channel(from, &body.channel_id, body.channel_type, is_command);
    // Recipients of a command see the channel ID that the backend used.
    let display_channel_id = channel.command_base().map(|_| Name::from(body.channel_id.as_str()));
    let from = Name::from(from);
    let is_unseen = body.channel_type == kind::PERSON && &*from == SYSTEM_UID && !is_command;
    if is_unseen && !api.settings.system_conversations_on {
        api.warn_rate_limited(NO_SENDER);
    }
    let is_stream = body.is_stream == 1;
    let send = ApiSend {
        channel,
        display_channel_id,
        from,
        client_msg_no: client_msg_no.clone(),
        flags: body.header.flags(),
        setting: receipt_bit(api, body.setting) | if is_stream { setting::STREAM } else { 0 },
        expire: body.expire,
        recipients: None,
        payload: body.payload,
    };
    check_sizes(api, &send)?;
    let _permit = api.admit(req, &send.channel, queued_size(&send)).await?;
    if is_stream {
        check_size("client_msg_no", &client_msg_no, CLIENT_NO_SIZE_MAX)?;
        // The claim lets later events omit the sender.
        stream::claim(api, &client_msg_no, &send.channel, &send.from, true).await?;
    }
    let sent = is_stream.then(|| (send.channel.clone(), send.payload.clone()));
    let (message_id, seq) = submit(api, send).await?;
    if let Some(sent) = sent.filter(|_| has_number && seq > 0) {
        check_stream_payload(api, sent, seq).await?;
    }
    Ok(ok_data(SentJson { client_msg_no, message_id, message_idstr: Quoted(message_id) }))
}

/// Stream messages are deduplicated by client message number alone (G4). Reports an error if the
/// number was reused with a different payload, which is not stored.
async fn check_stream_payload(
    api: &Messaging,
    (channel, payload): (ChannelId, Bytes),
    seq: u64,
) -> Result<(), ApiError> {
    let target = Target::Id(channel.id.clone());
    let request =
        Request::Messages { channel, first: seq, last: seq, count_max: 1, from_start: true };
    if let Reply::Messages(stored) = api.node.request(target, request).await.unpack().0
        && stored.iter().any(|stored| !stored.is_tombstone() && stored.payload != payload)
    {
        return Err(ApiError::Static(CLIENT_MSG_NO_IN_USE));
    }
    // It is stored, whether or not it can be read now.
    Ok(())
}

/// A command to a list of uids: stored in a channel named after the list, or pushed only.
async fn send_to_list(api: &Messaging, req: &ApiRequest, body: &SendBody, from: &str) -> ApiResult {
    api.settings.check_uids("subscriber", &body.subscribers)?;
    let mut seen = BTreeSet::new();
    let mut recipients = without_blanks(&body.subscribers);
    recipients.retain(|uid| seen.insert(uid.clone()));
    if recipients.is_empty() {
        return Err(invalid_send("all subscribers are blank"));
    }
    if body.is_stream == 1 {
        api.warn_rate_limited(LIST_IGNORES_STREAM);
    }
    // A retry may list them in another order (G4).
    let sorted = Vec::from_iter(seen);
    let channel = if body.header.no_persist == 1 {
        ChannelId::new(ONLINE_COMMAND_CHANNEL, kind::TEMP)
    } else if is_blank(&body.client_msg_no) {
        list_channel(&body.subscribers)
    } else {
        list_channel(&sorted)
    };
    let send = ApiSend {
        channel,
        display_channel_id: None,
        from: from.into(),
        client_msg_no: derive_client_msg_no(api, &body.client_msg_no, &sorted),
        flags: body.header.flags(),
        setting: receipt_bit(api, body.setting),
        expire: body.expire,
        recipients: Some(recipients),
        payload: body.payload.clone(),
    };
    check_sizes(api, &send)?;
    let _permit = api.admit(req, &send.channel, queued_size(&send)).await?;
    submit(api, send).await?;
    Ok(ok())
}

/// The default client message number: 32 random hex digits and a 0.
fn generate_client_msg_no(api: &Messaging) -> Name {
    format!("{:032x}0", api.node.random()).into()
}

/// The client message number for some of a request's recipients, in the default form. It is the same
/// in a retry (G4), but differs between recipients, because SDKs key a sender's messages by it.
fn derive_client_msg_no(api: &Messaging, given: &str, recipients: &[Name]) -> Name {
    if is_blank(given) {
        return generate_client_msg_no(api);
    }
    // 0xff occurs in no string, so it separates them.
    let digest = recipients.iter().fold(Sha256::new().chain_update(given), |digest, uid| {
        digest.chain_update([0xff]).chain_update(uid.as_bytes())
    });
    let number = digest.finalize().first_chunk().copied().map_or(0, u128::from_be_bytes);
    format!("{number:032x}0").into()
}

/// Rejects a message that would not fit in a RECV frame.
fn check_sizes(api: &Messaging, send: &ApiSend) -> Result<(), ApiError> {
    check_size("client_msg_no", &send.client_msg_no, STRING_SIZE_MAX)?;
    let head = RecvHead {
        from_uid: &send.from,
        // No recipient sees a longer channel ID.
        channel_id: &send.channel.id,
        client_msg_no: &send.client_msg_no,
        ..RecvHead::default()
    };
    let max = head.payload_size_max(!api.settings.encryption_off);
    if send.payload.len() > max { Err(ApiError::TooLong { what: "payload", max }) } else { Ok(()) }
}

/// About how many bytes a send takes in the shard's queue.
fn queued_size(send: &ApiSend) -> usize {
    let names = [&send.channel.id, &send.from, &send.client_msg_no]
        .into_iter()
        .chain(send.recipients.iter().flatten());
    send.payload.len() + names.map(|name| 32 + name.len()).sum::<usize>()
}

/// Submits a send, and returns its ID, and its seq if it is stored.
async fn submit(api: &Messaging, send: ApiSend) -> Result<(i64, u64), ApiError> {
    let target = Target::Id(send.channel.id.clone());
    let sender = send.from.clone();
    let reply = api.node.request(target, Request::Send(Box::new(send))).await;
    let Reply::Sent { message_id, seq, code } = reply else {
        return Err(ApiError::from_send_reply(&reply));
    };
    if code == Code::RateLimit {
        return Err(ApiError::Rejected(Rejection::Channel));
    }
    if code == Code::SystemError {
        // The message may still be stored, and `Busy` would promise that it is not (G5).
        return Err(ApiError::Failed(Failure::Timeout));
    }
    if code != Code::Success {
        api.log_rejection("send", &sender, cause(code));
        return Err(ApiError::SendRejected(code));
    }
    Ok((message_id, seq))
}

body! {
    /// POST /message/sendbatch.
    SendBatchBody {
        header: HeaderBody,
        client_msg_no: String,
        from_uid: String,
        subscribers: Vec<String>,
        payload: Bytes,
        expire: u32,
        setting: u8,
    }
}

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "SendBatchResult")]
pub(super) struct BatchJson<'a> {
    fail_uids: Vec<&'a str>,
    reason: Vec<String>,
}

/// POST /message/sendbatch: one person message per non-blank uid. The whole request is rejected
/// only if flow control rejected every message.
pub(crate) async fn send_batch(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: &SendBatchBody = &req.parse_body()?;
    if is_blank(&body.from_uid) {
        return Err(ApiError::Static("from_uid不能为空！"));
    }
    if body.subscribers.is_empty() {
        return Err(ApiError::Static("subscribers不能为空！"));
    }
    if body.payload.is_empty() {
        return Err(NO_PAYLOAD);
    }
    api.settings.check_uid("from_uid", &body.from_uid)?;
    api.settings.check_count("subscribers", body.subscribers.len())?;
    // It is hashed once per recipient.
    check_size("client_msg_no", &body.client_msg_no, CLIENT_NO_SIZE_MAX)?;
    let mut failed = BatchJson::default();
    let (mut rejection, mut are_all_rejected) = (None, true);
    for window in body.subscribers.chunks(BATCH_WINDOW) {
        let sent = window
            .iter()
            .filter(|uid| !is_blank(uid))
            .map(|uid| async move { (uid, send_to_person(api, req, body, uid).await) });
        for (uid, outcome) in join_all(sent).await {
            if let Err(ApiError::Rejected(cause)) = outcome {
                rejection = Some(cause);
            } else {
                are_all_rejected = false;
            }
            if let Err(error) = outcome {
                failed.fail_uids.push(uid);
                failed.reason.push(error.to_string());
            }
        }
    }
    if let Some(rejection) = rejection.filter(|_| are_all_rejected) {
        return Err(ApiError::Rejected(rejection));
    }
    let mut response = json_response(&failed);
    if rejection.is_some() {
        response.headers.insert(RETRY_AFTER, RETRY_SECONDS);
    }
    Ok(response)
}

async fn send_to_person(
    api: &Messaging,
    req: &ApiRequest,
    body: &SendBatchBody,
    uid: &str,
) -> Result<(), ApiError> {
    check_chars("subscriber", uid, BAD_CHANNEL)?;
    api.settings.check_uid("subscriber", uid)?;
    let channel = send_channel(&body.from_uid, uid, kind::PERSON, body.header.is_command());
    let send = ApiSend {
        display_channel_id: channel.command_base().map(|_| uid.into()),
        channel,
        from: body.from_uid.as_str().into(),
        client_msg_no: derive_client_msg_no(api, &body.client_msg_no, &[uid.into()]),
        flags: body.header.flags(),
        setting: receipt_bit(api, body.setting),
        expire: body.expire,
        recipients: None,
        payload: body.payload.clone(),
    };
    check_sizes(api, &send)?;
    let _permit = api.admission.admit_batched(req.client, queued_size(&send)).await;
    submit(api, send).await.map(|_| ())
}

#[cfg(test)]
mod tests;
