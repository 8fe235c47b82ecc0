//! Streams a user's text in pieces, as a backend does with a model's response. The server chooses
//! the message number and the events, so a stream is as small and as short-lived as its request.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_core::{
    model::message::setting,
    protocol::reason_code::Code,
    request::{Denial, Principal, Reply, Request, Target},
};
use serde_json::{Value, json};

use super::{
    api_request, ids,
    limits::{STREAM_DELTAS_MAX, STREAM_SIZE_MAX},
};
use crate::{
    backend::{
        change::{
            error::{from_reply, invalid},
            input::parse,
        },
        conversation::ChannelBody,
        message::send::send,
        stream::event,
    },
    json::{body, to_json},
    protocol::response::{ApiResult, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The delay before each delta.
const DELTA_MS: u64 = 60;
/// The characters of a delta, unless the text needs larger ones.
const DELTA_CHARS_MIN: usize = 4;

body! {
    /// POST /demo/stream, besides the channel.
    StreamBody { text: String, }
}

/// POST /demo/stream. Responds when the stream has finished.
pub(super) async fn write(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let (body, StreamBody { text }): (ChannelBody, _) = (parse(req)?, parse(req)?);
    let channel = ids::channel(&user.uid, &body)?;
    if text.is_empty() || text.len() > STREAM_SIZE_MAX {
        return Err(invalid(format_args!("a streamed text has 1 to {STREAM_SIZE_MAX} bytes")));
    }
    // A backend's send is trusted, so the user's permission and the channel's rate come first.
    let target = Target::Id(channel.id.clone());
    let reply =
        api.node.request(target, Request::TrySend { channel, from: user.uid.clone() }).await;
    let Reply::Sent { code, .. } = reply else { return Err(from_reply(&reply)) };
    let code = if user.send_ban { Code::SendBan } else { code };
    if code != Code::Success {
        return Err(Denial::SendRejected(code).into());
    }
    let stream = json!({
        "from_uid": user.uid, "channel_id": body.channel_id, "channel_type": body.channel_type,
        "client_msg_no": format!("{:032x}", api.node.random()),
    });
    let request = |fields: Value| {
        let all = [&stream, &fields].into_iter().filter_map(Value::as_object).flatten();
        api_request(req.client, to_json(&BTreeMap::from_iter(all)))
    };
    let payload = BASE64_STANDARD.encode(r#"{"type":1,"content":""}"#);
    let message = json!({
        "header": {"red_dot": 1}, "is_stream": 1, "setting": setting::RECEIPT, "payload": payload,
    });
    send(api, &request(message)).await?;
    let deltas = split(&text).into_iter();
    let deltas = deltas.map(|delta| ("stream.delta", json!({"kind": "text", "delta": delta})));
    let ends = ["stream.close", "stream.finish"].map(|kind| (kind, json!({})));
    for (id, (kind, payload)) in deltas.chain(ends).enumerate() {
        api.node.sleep(DELTA_MS).await;
        let fields = json!({"event_id": id.to_string(), "event_type": kind, "payload": payload});
        event(api, &request(fields)).await?;
    }
    Ok(ok())
}

fn split(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let size = chars.len().div_ceil(STREAM_DELTAS_MAX).max(DELTA_CHARS_MIN);
    chars.chunks(size).map(String::from_iter).collect()
}
