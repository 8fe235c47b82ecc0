//! Streams (docs/reference/http-api.md#streams): /message/event, /message/eventsync, and the streams of
//! message results.

pub(crate) mod json;
pub(crate) mod renderer;
mod split_delta;

use bytes::Bytes;
use jindou_core::{
    entry::StreamClaim,
    model::{
        channel_info::kind,
        id::{ChannelId, Name, SYSTEM_UID},
        row::MessageSelector,
        stream::{
            CLIENT_NO_SIZE_MAX, EventAction, FINISH_SUBSTREAM, MAIN_SUBSTREAM, StreamError,
            StreamEvent, StreamHead, StreamKey, SubstreamStatus, SubstreamView, is_private,
        },
    },
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::json::StoredSubstreamJson;
use crate::{
    backend::{
        ids::{check_size, is_blank, read_channel, require_type, send_channel},
        message::lookup::{NO_CHANNEL, find},
        read_access::check_reader,
    },
    json::{MessageId, Raw, Value, body},
    protocol::{
        query::unsigned,
        response::{ApiError, ApiResult, ok_data},
    },
    request::ApiRequest,
    state::Messaging,
};

pub(crate) use self::json::Detail;

const NO_CLIENT_NO: ApiError = ApiError::Static("client_msg_no不能为空！");

/// Size limits in bytes: for the event ID and key, and for the type and visibility.
const NAME_SIZE_MAX: usize = 1 << 10;
const LABEL_SIZE_MAX: usize = 256;
/// The largest payload, in bytes: with its escapes it must fit a frame.
const PAYLOAD_SIZE_MAX: usize = 256 << 10;
/// The default and maximum number of substreams per eventsync.
const LIMIT_DEFAULT: usize = 200;
const LIMIT_MAX: usize = 2_000;

body! {
    /// POST /message/event. `headers` is accepted but ignored.
    EventBody {
        channel_id: String,
        channel_type: u8,
        from_uid: String,
        message_id: MessageId,
        client_msg_no: String,
        event_id: String,
        event_type: String,
        event_key: String,
        visibility: String,
        occurred_at: i64,
        payload: Raw,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AppendedEvent")]
pub(crate) struct AppendedJson<'a> {
    client_msg_no: &'a str,
    event_key: &'a str,
    event_id: &'a str,
    msg_event_seq: u64,
    stream_status: &'a str,
    channel_id: &'a str,
    channel_type: u8,
    from_uid: &'a str,
}

/// POST /message/event. Responds once the event is committed and applied.
pub(crate) async fn event(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: EventBody = req.parse_body()?;
    check_event(api, &body)?;
    let from = sender(api, &body).await?;
    let channel = send_channel(
        from.as_deref().unwrap_or(SYSTEM_UID),
        &body.channel_id,
        body.channel_type,
        false,
    );
    let _permit = api.admit(req, &channel, req.body.len()).await?;
    let from = from.unwrap_or_else(|| "".into());
    let reply = append(api, || event_of(&body, channel.clone(), from.clone())).await?;
    if let Reply::StreamRejected(error) = reply {
        return Err(ApiError::Other(error.to_string()));
    }
    if let Reply::Rejected(code) = reply {
        return Err(ApiError::SendRejected(code));
    }
    let Reply::Event(position) = reply else {
        return Err(ApiError::from_send_reply(&reply));
    };
    Ok(ok_data(AppendedJson {
        client_msg_no: &body.client_msg_no,
        event_key: substream_of(&body),
        event_id: body.event_id.trim(),
        msg_event_seq: position.seq,
        stream_status: &position.status,
        channel_id: &body.channel_id,
        channel_type: body.channel_type,
        from_uid: &position.from,
    }))
}

/// Runs v2's validation in its documented order, then checks size limits.
fn check_event(api: &Messaging, body: &EventBody) -> Result<(), ApiError> {
    if is_blank(&body.channel_id) {
        return Err(NO_CHANNEL);
    }
    if is_blank(&body.client_msg_no) {
        return Err(NO_CLIENT_NO);
    }
    if is_blank(&body.event_id) {
        return Err(ApiError::Static("event_id不能为空！"));
    }
    if is_blank(&body.event_type) {
        return Err(ApiError::Static("event_type不能为空！"));
    }
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.check_uid("from_uid", &body.from_uid)?;
    check_size("client_msg_no", &body.client_msg_no, CLIENT_NO_SIZE_MAX)?;
    check_size("event_id", &body.event_id, NAME_SIZE_MAX)?;
    check_size("event_key", &body.event_key, NAME_SIZE_MAX)?;
    check_size("event_type", &body.event_type, LABEL_SIZE_MAX)?;
    check_size("visibility", &body.visibility, LABEL_SIZE_MAX)?;
    if body.payload.0.len() > PAYLOAD_SIZE_MAX {
        return Err(ApiError::TooLong { what: "payload", max: PAYLOAD_SIZE_MAX });
    }
    require_type(body.channel_type)
}

/// The event's sender; `None` if the body omits it and the channel ID does not depend on it. For
/// two-party channels, it comes from the claim on the client message number.
async fn sender(api: &Messaging, body: &EventBody) -> Result<Option<Name>, ApiError> {
    if !is_blank(&body.from_uid) {
        return Ok(Some(body.from_uid.as_str().into()));
    }
    if !matches!(body.channel_type, kind::PERSON | kind::AGENT) {
        return Ok(None);
    }
    let client_msg_no: Name = body.client_msg_no.as_str().into();
    let request = Request::ReadClaim { client_msg_no: client_msg_no.clone() };
    let reply = api.node.request(Target::Id(client_msg_no), request).await;
    let Reply::StreamClaim(head) = reply else {
        return Err(ApiError::from_send_reply(&reply));
    };
    Ok(Some(if head.from.is_empty() { SYSTEM_UID.into() } else { head.from }))
}

/// Builds the event, deriving its action from the type and payload.
fn event_of(body: &EventBody, channel: ChannelId, from: Name) -> StreamEvent {
    let kind = body.event_type.trim().to_lowercase();
    let payload = &body.payload.0;
    let action = match kind.as_str() {
        "stream.delta" => match Payload::read(payload) {
            Payload { kind, delta, .. } if kind == "text" && !delta.is_empty() => {
                EventAction::Append(delta.into())
            }
            _ if payload.is_empty() => EventAction::Append("".into()),
            _ => EventAction::Replace,
        },
        "stream.snapshot" if !payload.is_empty() => EventAction::Snapshot,
        "stream.close" => end(SubstreamStatus::Closed, payload),
        "stream.error" => end(SubstreamStatus::Error, payload),
        "stream.cancel" => end(SubstreamStatus::Cancelled, payload),
        "stream.finish" => EventAction::End {
            status: SubstreamStatus::Closed,
            snapshot: None,
            end_reason: 0,
            error: "".into(),
        },
        _ => EventAction::Note,
    };
    StreamEvent {
        stream: StreamKey::new(channel, body.client_msg_no.as_str()),
        display_channel_id: body.channel_id.as_str().into(),
        from,
        message_id: body.message_id.0,
        event_id: body.event_id.trim().into(),
        kind: body.event_type.as_str().into(),
        substream: substream_of(body).into(),
        visibility: visibility_of(&body.visibility),
        occurred_ms: body.occurred_at,
        payload: payload.clone(),
        action,
        claimed: false,
    }
}

fn substream_of(body: &EventBody) -> &str {
    let kind = body.event_type.trim().chars().flat_map(char::to_lowercase);
    match body.event_key.trim() {
        _ if kind.eq("stream.finish".chars()) => FINISH_SUBSTREAM,
        "" => MAIN_SUBSTREAM,
        key => key,
    }
}

/// Any label, in which only the private ones ignore case.
fn visibility_of(label: &str) -> Name {
    let lowercase = label.trim().to_lowercase();
    if is_private(&lowercase) { lowercase.into() } else { label.trim().into() }
}

fn end(status: SubstreamStatus, payload: &[u8]) -> EventAction {
    let Payload { snapshot, end_reason, error, .. } = Payload::read(payload);
    let (end_reason, error) = match status {
        SubstreamStatus::Closed => (end_reason, String::new()),
        SubstreamStatus::Error => (0, error),
        SubstreamStatus::Open | SubstreamStatus::Cancelled => (0, String::new()),
    };
    EventAction::End { status, snapshot, end_reason, error: error.into() }
}

/// The payload fields of a `stream.*` event. Unlike body fields, they are case-sensitive.
#[derive(Debug, Default)]
struct Payload {
    kind: String,
    delta: String,
    snapshot: Option<Bytes>,
    end_reason: u8,
    error: String,
}

impl Payload {
    fn read(json: &[u8]) -> Self {
        let mut payload = Self::default();
        let Value::Object(members) = Value::of(json) else {
            return payload;
        };
        for (key, value) in members {
            match (&*key.unescape(), value) {
                ("kind", Value::Text(text)) => payload.kind = text.decode(),
                ("delta", Value::Text(text)) => payload.delta = text.decode(),
                ("error", Value::Text(text)) => payload.error = text.decode(),
                ("end_reason", Value::Text(text)) => payload.end_reason = parse_u8(&text.decode()),
                ("end_reason", Value::Number(digits)) => payload.end_reason = parse_u8(digits),
                ("snapshot", Value::Null) => {}
                ("snapshot", value) => {
                    let mut json = Vec::new();
                    value.write(&mut json);
                    payload.snapshot = Some(json.into());
                }
                _ => {}
            }
        }
        payload
    }
}

/// Parses a `u8`, or returns 0 if invalid.
fn parse_u8(digits: &str) -> u8 {
    u8::try_from(unsigned(digits.trim())).unwrap_or(0)
}

/// Appends through the channel's Raft group. A stream's first event also claims its client message
/// number, and is then built again.
async fn append(api: &Messaging, build: impl Fn() -> StreamEvent) -> Result<Reply, ApiError> {
    let send = async |event: StreamEvent| {
        let target = Target::Id(event.stream.channel.id.clone());
        if let Some(delta) = split_delta::split(&event) {
            let request = Request::SplitDelta(Box::new(delta));
            let reply = api.node.request(target.clone(), request).await;
            // Until an upgrade from 0.5.0 has finished, the halves cannot be joined.
            if reply != Reply::Failed(Failure::Unsupported) {
                return reply;
            }
        }
        api.node.request(target, Request::StreamEvent(Box::new(event))).await
    };
    let reply = send(build()).await;
    if reply != Reply::StreamRejected(StreamError::Unclaimed) {
        return Ok(reply);
    }
    let event = build();
    let StreamKey { channel, client_msg_no } = &event.stream;
    let head = claim(api, client_msg_no, channel, &event.from, false).await?;
    if head.owner != *channel {
        return Ok(Reply::StreamRejected(StreamError::Mismatch));
    }
    Ok(send(StreamEvent { claimed: true, ..event }).await)
}

/// Claims a client message number for a channel and returns the resulting claim.
pub(crate) async fn claim(
    api: &Messaging,
    client_msg_no: &Name,
    channel: &ChannelId,
    from: &Name,
    replaces: bool,
) -> Result<StreamHead, ApiError> {
    let request = Request::ClaimStream(Box::new(StreamClaim {
        client_msg_no: client_msg_no.clone(),
        channel: channel.clone(),
        from: from.clone(),
        replaces,
    }));
    let reply = api.node.request(Target::Id(client_msg_no.clone()), request).await;
    if let Reply::StreamClaim(head) = reply {
        Ok(*head)
    } else {
        Err(ApiError::from_send_reply(&reply))
    }
}

body! {
    /// POST /message/eventsync.
    EventSyncBody {
        login_uid: String,
        channel_id: String,
        channel_type: u8,
        from_uid: String,
        client_msg_no: String,
        event_key: String,
        from_msg_event_seq: u64,
        limit: i64,
        include_private: i64,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StreamEvents")]
pub(crate) struct SubstreamsJson<'a> {
    client_msg_no: &'a str,
    events: Vec<StoredSubstreamJson<'a>>,
    filtered_by_event_key: &'a str,
    from_msg_event_seq: u64,
    more: u8,
    next_msg_event_seq: u64,
}

/// POST /message/eventsync: the last stored event of each substream, by seq. Unlike in v2, hidden
/// ones do not count against the limit.
pub(crate) async fn event_sync(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: EventSyncBody = req.parse_body()?;
    if is_blank(&body.channel_id) {
        return Err(NO_CHANNEL);
    }
    if is_blank(&body.client_msg_no) {
        return Err(NO_CLIENT_NO);
    }
    let limit = match usize::try_from(body.limit) {
        Ok(0) => LIMIT_DEFAULT,
        Ok(limit) => limit.min(LIMIT_MAX),
        Err(_) => return Err(ApiError::Static("limit不能为负数！")),
    };
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    api.settings.check_uid("from_uid", &body.from_uid)?;
    api.settings.check_uid("login_uid", &body.login_uid)?;
    check_size("client_msg_no", &body.client_msg_no, CLIENT_NO_SIZE_MAX)?;
    let key = StreamKey::new(synced_channel(&body), body.client_msg_no.as_str());
    check_reader(api, &body.login_uid, &key.channel).await?;
    let target = Target::RaftGroup(api.node.raft_group_of(&key.channel.id));
    let reply = api.node.request(target, Request::Streams { streams: vec![key.clone()] }).await;
    let (reply, _) = reply.unpack();
    let Reply::Streams(mut views) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    if let Some(view) = views.first().filter(|_| !is_blank(&body.login_uid))
        && is_hidden(api, &body.login_uid, &key, &view.head).await?
    {
        views.clear();
    }
    let wanted = body.event_key.trim();
    let includes_private = body.include_private == 1 && !api.is_client();
    let is_shown = |substream: &&SubstreamView| {
        substream.state.seq > body.from_msg_event_seq
            && (wanted.is_empty() || substream.key == wanted)
            && (includes_private || !is_private(&substream.state.visibility))
    };
    let mut substreams: Vec<&SubstreamView> =
        views.iter().flat_map(|view| &view.substreams).filter(is_shown).collect();
    substreams.sort_by_key(|substream| substream.state.seq);
    let more = u8::from(substreams.len() > limit);
    substreams.truncate(limit);
    let last = substreams.last().map_or(body.from_msg_event_seq, |substream| substream.state.seq);
    Ok(ok_data(SubstreamsJson {
        client_msg_no: &body.client_msg_no,
        events: substreams.into_iter().map(StoredSubstreamJson::new).collect(),
        filtered_by_event_key: &body.event_key,
        from_msg_event_seq: body.from_msg_event_seq,
        more,
        next_msg_event_seq: last,
    }))
}

/// A person or agent channel is named by its stored ID, or by the peer of the sender or the reader.
fn synced_channel(body: &EventSyncBody) -> ChannelId {
    let EventSyncBody { login_uid, from_uid, channel_id, channel_type, .. } = body;
    let has_reader = !is_blank(login_uid) && !channel_id.contains('@');
    if has_reader && *channel_type == kind::AGENT && from_uid == channel_id {
        read_channel(from_uid, login_uid, *channel_type)
    } else if has_reader && (is_blank(from_uid) || from_uid == channel_id) {
        read_channel(login_uid, channel_id, *channel_type)
    } else if is_blank(from_uid) {
        ChannelId::new(channel_id.as_str(), *channel_type)
    } else {
        read_channel(from_uid, channel_id, *channel_type)
    }
}

/// Whether the stream extends a message that is below the reader's floor, or deleted for them.
async fn is_hidden(
    api: &Messaging,
    reader: &str,
    key: &StreamKey,
    head: &StreamHead,
) -> Result<bool, ApiError> {
    let selector = match head.message_id {
        0 => MessageSelector::Newest(key.client_msg_no.clone()),
        id => MessageSelector::Id(id),
    };
    let find_as = |reader| find(api, reader, &key.channel, vec![selector.clone()]);
    Ok(match find_as(reader).await?.first() {
        Some(message) => message.is_tombstone() && head.extends(message),
        None => !find_as("").await?.is_empty(),
    })
}

/// Fuzzes the payload parser.
pub(crate) fn fuzz_payload(bytes: &[u8]) {
    let _ = Payload::read(bytes);
}

#[cfg(test)]
mod tests;
