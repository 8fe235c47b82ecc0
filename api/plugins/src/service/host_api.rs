//! The server API for plugins (docs/develop/plugins.md#host-api). Requests run on a shard, like backend
//! requests.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use jindou_api::{Api, PluginHttpError, PluginHttpRequest};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::{
    model::{
        id::{ChannelId, NodeId},
        message::SharedMessage,
    },
    request::{Reply, Request, Target},
};
use prost::Message;
use serde_json::{Value, json};

use super::{scheduler::Scheduler, topology::Topology};
use crate::{
    host::{Caller, HostRequest, RpcError},
    protocol::messages::{
        Channel, ChannelMessages, ConversationsReq, ConversationsResp, ForwardReq, Header,
        HttpResponse, MessageBatch, MessagesReq, MessagesResp, SendReq, SendResp, StoredMessage,
        StreamClose, StreamOpened, StreamWrite, StreamWritten,
    },
};

/// Maximum messages per channel in a response.
const MESSAGES_MAX: u32 = 1_000;
const MESSAGES_DEFAULT: u32 = 100;
/// Once a response reaches this size, each remaining channel gets one message.
const MESSAGES_SIZE_MAX: usize = 1 << 20;
const CHANNEL_CONCURRENCY: usize = 16;
/// Maximum open streams per plugin.
const STREAMS_MAX: usize = 10_000;
const NOT_OPEN: &str = "no such stream is open";
/// Attempts to abort a disconnected plugin's stream; its Raft group may be briefly leaderless.
const ABORT_ATTEMPTS: u32 = 10;
const ABORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Path and timeout for forwarding an HTTP request to another plugin.
pub(super) const FORWARD: &str = "/plugin/httpForward";
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Open streams by plugin ID and stream number; a close request carries only the number.
#[derive(Clone, Default)]
pub(super) struct Streams(Arc<Mutex<BTreeMap<String, BTreeMap<String, Stream>>>>);

#[derive(Clone)]
struct Stream {
    target: StreamTarget,
    /// The plugin that writes the stream.
    caller: Caller,
}

/// The channel and sender of a stream.
#[derive(Clone)]
struct StreamTarget {
    channel_id: String,
    channel_type: u32,
    from_uid: String,
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeMap<String, Stream>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_of(&self, no: &str) -> usize {
        self.lock().get(no).map_or(0, BTreeMap::len)
    }

    fn get(&self, no: &str, stream_no: &str) -> Option<Stream> {
        self.lock().get(no)?.get(stream_no).cloned()
    }

    fn take(&self, no: &str, stream_no: &str) -> Option<Stream> {
        self.lock().get_mut(no)?.remove(stream_no)
    }

    /// Aborts the streams of disconnected plugins, whose readers would otherwise wait forever.
    pub(super) fn abort_orphaned(&self, scheduler: &Scheduler) {
        let mut orphaned = Vec::new();
        self.lock().retain(|_, open| {
            orphaned.extend(open.extract_if(.., |_, stream| stream.caller.is_disconnected()));
            !open.is_empty()
        });
        for (stream_no, stream) in orphaned {
            scheduler.spawn(move |api| {
                Box::pin(async move { abort_stream(&api, &stream_no, &stream).await })
            });
        }
    }
}

/// Finishes a stream with an error event.
async fn abort_stream(api: &Api, stream_no: &str, stream: &Stream) {
    let error = ("stream.error", json!({"error": "the plugin disconnected"}));
    for (kind, payload) in [error, ("stream.finish", json!({}))] {
        let mut attempts = 1;
        while let Err(error) = append(api, stream_no, &stream.target, (kind, payload.clone())).await
        {
            if attempts == ABORT_ATTEMPTS {
                tracing::warn!(plugin = stream.caller.no, %error, "failed to abort plugin stream; it remains open");
                return;
            }
            attempts += 1;
            Runtime::sleep(ABORT_RETRY_INTERVAL).await;
        }
    }
}

pub(super) fn failed(reason: impl Display) -> RpcError {
    RpcError::Failed(reason.to_string())
}

fn decode<T: Message + Default>(body: Bytes) -> Result<T, RpcError> {
    T::decode(body).map_err(failed)
}

/// Dispatches a plugin request.
pub(super) async fn serve(
    api: &Api,
    streams: &Streams,
    topology: &Topology,
    call: &HostRequest,
) -> Result<Bytes, RpcError> {
    if let Some(reason) = api.suspension()
        && !call.path.starts_with("/cluster/")
    {
        return Err(RpcError::Failed(reason.to_owned()));
    }
    let body = call.body.clone();
    let encoded = match call.path.as_str() {
        "/message/send" => {
            let (message_id, _) = send(api, decode(body)?, false).await?;
            SendResp { message_id }.encode_to_vec()
        }
        "/channel/messages" => messages(api, decode(body)?).await?.encode_to_vec(),
        "/conversation/channels" => conversations(api, decode(body)?).await?.encode_to_vec(),
        "/cluster/config" => topology.config(api).await?.encode_to_vec(),
        "/cluster/channels/belongNode" => {
            topology.channels_by_leader(api, decode(body)?).await?.encode_to_vec()
        }
        FORWARD => forward(api, &call.caller.no, decode(body)?).await?.encode_to_vec(),
        "/stream/open" => {
            open_stream(api, streams, (&call.caller, decode(body)?)).await?.encode_to_vec()
        }
        "/stream/write" => {
            write_stream(api, streams, (&call.caller, decode(body)?)).await?.encode_to_vec()
        }
        "/stream/close" => {
            close_stream(api, streams, (&call.caller, decode(body)?)).await?;
            Vec::new()
        }
        _ => return Err(RpcError::NotFound),
    };
    Ok(encoded.into())
}

/// Invokes an API route in-process and returns its JSON response.
async fn call_api(api: &Api, path: &str, body: &Value) -> Result<Value, RpcError> {
    let response = api.handle_internal(path, body.to_string().into()).await;
    let said: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    if response.status == StatusCode::OK {
        return Ok(said);
    }
    let reason = said.get("msg").and_then(Value::as_str);
    Err(reason.map_or_else(|| failed(response.status), failed))
}

/// Sends a message and returns its ID and `client_msg_no`.
async fn send(api: &Api, sent: SendReq, is_stream: bool) -> Result<(i64, String), RpcError> {
    let Header { no_persist, red_dot, sync_once } = sent.header.unwrap_or_default();
    let body = json!({
        "header": {
            "no_persist": u8::from(no_persist), "red_dot": u8::from(red_dot),
            "sync_once": u8::from(sync_once),
        },
        "client_msg_no": sent.client_msg_no, "from_uid": sent.from_uid,
        "channel_id": sent.channel_id, "channel_type": sent.channel_type,
        "payload": BASE64_STANDARD.encode(&sent.payload), "is_stream": u8::from(is_stream),
    });
    let response = call_api(api, "/message/send", &body).await?;
    let data = response.get("data").unwrap_or(&Value::Null);
    let number = data["client_msg_no"].as_str().unwrap_or_default();
    Ok((data["message_id"].as_i64().unwrap_or(0), number.to_owned()))
}

/// Reads messages from several channels. Duplicates are merged, because v2's search plugin lists a
/// channel once per notification. Plugins treat fewer than `limit` messages as the end, so the
/// response carries the effective limit.
async fn messages(api: &Api, params: MessagesReq) -> Result<MessagesResp, RpcError> {
    let mut seen = BTreeSet::new();
    let mut channels = params.channels;
    channels
        .retain(|it| seen.insert((it.channel_id.clone(), it.channel_type, it.start_message_seq)));
    let size = Cell::new(0);
    let responses = stream::iter(channels).map(|channel| messages_of(api, channel, &size));
    let channels = responses.buffered(CHANNEL_CONCURRENCY).try_collect().await?;
    Ok(MessagesResp { channels })
}

/// `size` accumulates the payload bytes of the whole response.
async fn messages_of(
    api: &Api,
    channel: ChannelMessages,
    size: &Cell<usize>,
) -> Result<ChannelMessages, RpcError> {
    let kind = u8::try_from(channel.channel_type).map_err(failed)?;
    let requested = if channel.limit == 0 { MESSAGES_DEFAULT } else { channel.limit };
    let is_full = size.get() >= MESSAGES_SIZE_MAX;
    let limit = if is_full { 1 } else { requested.min(MESSAGES_MAX) };
    let request = Request::Messages {
        channel: ChannelId::new(channel.channel_id.as_str(), kind),
        first: channel.start_message_seq.max(1),
        last: u64::MAX,
        count_max: usize::try_from(limit).unwrap_or(1),
        from_start: true,
    };
    let to = Target::Id(channel.channel_id.as_str().into());
    let (reply, _) = api.node().request(to, request).await.unpack();
    if let Reply::Failed(failure) = reply {
        return Err(failed(failure));
    }
    let Reply::Messages(found) = reply else {
        return Err(failed("unexpected response from the channel's node"));
    };
    let mut messages = Vec::new();
    for message in found.iter() {
        if !messages.is_empty() && size.get() >= MESSAGES_SIZE_MAX {
            break;
        }
        size.update(|size| size + message.payload.len());
        messages.push(StoredMessage::from(&**message));
    }
    let is_truncated = messages.len() < found.len();
    let limit = if is_truncated { u32::try_from(messages.len()).unwrap_or(limit) } else { limit };
    Ok(ChannelMessages { messages, limit, ..channel })
}

async fn conversations(api: &Api, params: ConversationsReq) -> Result<ConversationsResp, RpcError> {
    let response = call_api(api, "/conversation/channels", &json!({"uid": params.uid})).await?;
    let channel = |channel: &Value| Channel {
        channel_id: channel["channel_id"].as_str().unwrap_or_default().to_owned(),
        channel_type: channel["channel_type"]
            .as_u64()
            .and_then(|kind| u32::try_from(kind).ok())
            .unwrap_or(0),
    };
    Ok(ConversationsResp {
        channels: response.as_array().into_iter().flatten().map(channel).collect(),
    })
}

/// Forwards an HTTP request to a plugin on any node; the default target is the calling plugin.
async fn forward(api: &Api, own: &str, params: ForwardReq) -> Result<HttpResponse, RpcError> {
    let request = params.request.ok_or_else(|| failed("missing request"))?;
    let mut headers = HeaderMap::new();
    for (name, value) in &request.headers {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
        {
            headers.insert(name, value);
        }
    }
    let call = PluginHttpRequest {
        method: Method::try_from(request.method.as_str()).map_err(failed)?,
        path: request.path,
        headers,
        query: request.query.into_iter().collect(),
        body: request.body,
        timeout: FORWARD_TIMEOUT,
    };
    let no = if params.plugin_no.is_empty() { own } else { &params.plugin_no };
    // -1 means all nodes, which v2 treats as the local node.
    let node = NodeId(u64::try_from(params.to_node_id).unwrap_or(0));
    match api.call_plugin_on(node, no.to_owned(), call).await {
        Ok((status, headers, body)) => {
            let status = status.as_u16().into();
            Ok(HttpResponse { status, headers: headers.into_iter().collect(), body })
        }
        Err(PluginHttpError::Unknown) => Err(failed("plugin not found")),
        Err(PluginHttpError::Offline) => Err(failed("plugin offline")),
        Err(PluginHttpError::Failed(reason)) => Err(RpcError::Failed(reason)),
    }
}

/// Opens a stream, identified by its message's `client_msg_no`.
async fn open_stream(
    api: &Api,
    streams: &Streams,
    (caller, sent): (&Caller, SendReq),
) -> Result<StreamOpened, RpcError> {
    if streams.count_of(&caller.no) >= STREAMS_MAX {
        return Err(failed("too many streams are open"));
    }
    let target = StreamTarget {
        channel_id: sent.channel_id.clone(),
        channel_type: sent.channel_type,
        from_uid: sent.from_uid.clone(),
    };
    let (_, stream_no) = send(api, sent, true).await?;
    let stream = Stream { target, caller: caller.clone() };
    streams.lock().entry(caller.no.clone()).or_default().insert(stream_no.clone(), stream);
    // The plugin may have disconnected before the stream was registered.
    if caller.is_disconnected()
        && let Some(stream) = streams.take(&caller.no, &stream_no)
    {
        abort_stream(api, &stream_no, &stream).await;
    }
    Ok(StreamOpened { stream_no })
}

async fn write_stream(
    api: &Api,
    streams: &Streams,
    (caller, written): (&Caller, StreamWrite),
) -> Result<StreamWritten, RpcError> {
    streams.get(&caller.no, &written.stream_no).ok_or_else(|| failed(NOT_OPEN))?;
    let target = StreamTarget {
        channel_id: written.channel_id,
        channel_type: written.channel_type,
        from_uid: written.from_uid,
    };
    let payload = json!({"kind": "text", "delta": delta_text(&written.payload)});
    append(api, &written.stream_no, &target, ("stream.delta", payload)).await?;
    Ok(StreamWritten { message_id: 0, client_msg_no: written.stream_no })
}

/// Extracts a delta; v2 plugins wrap each one in a text message.
fn delta_text(payload: &[u8]) -> String {
    let message = serde_json::from_slice::<Value>(payload).ok();
    let content = message.as_ref().and_then(|message| message["content"].as_str());
    content.map_or_else(|| String::from_utf8_lossy(payload).into_owned(), str::to_owned)
}

async fn close_stream(
    api: &Api,
    streams: &Streams,
    (caller, params): (&Caller, StreamClose),
) -> Result<(), RpcError> {
    let known = streams.get(&caller.no, &params.stream_no);
    let target = known.ok_or_else(|| failed(NOT_OPEN))?.target;
    for kind in ["stream.close", "stream.finish"] {
        append(api, &params.stream_no, &target, (kind, json!({}))).await?;
    }
    // Remove it last: after a failure, the plugin can retry, or the stream is aborted when it
    // disconnects.
    streams.take(&caller.no, &params.stream_no);
    Ok(())
}

async fn append(
    api: &Api,
    stream_no: &str,
    target: &StreamTarget,
    (kind, payload): (&str, Value),
) -> Result<(), RpcError> {
    let body = json!({
        "channel_id": target.channel_id, "channel_type": target.channel_type,
        "from_uid": target.from_uid, "client_msg_no": stream_no,
        "event_id": format!("{:032x}", api.node().random()), "event_type": kind, "payload": payload,
    });
    call_api(api, "/message/event", &body).await.map(drop)
}

impl From<&jindou_core::model::message::Message> for StoredMessage {
    fn from(message: &jindou_core::model::message::Message) -> Self {
        Self {
            message_id: message.id,
            message_seq: message.seq,
            client_msg_no: message.client_msg_no.to_string(),
            timestamp: u32::try_from(message.timestamp).unwrap_or(0),
            from: message.from.to_string(),
            channel_id: message.channel.id.to_string(),
            channel_type: message.channel.kind.into(),
            topic: message.topic.to_string(),
            payload: message.payload.clone(),
        }
    }
}

/// Encodes a message for plugins as a batch of one.
pub(super) fn batch_of(message: &SharedMessage) -> Vec<u8> {
    MessageBatch { messages: vec![StoredMessage::from(&**message)] }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_is_plain_text_or_message_content() {
        assert_eq!(delta_text(r#"{"type":1,"content":"hé"}"#.as_bytes()), "hé");
        assert_eq!([delta_text(b"hi"), delta_text(b"[1]"), delta_text(b"12")], ["hi", "[1]", "12"]);
    }
}
