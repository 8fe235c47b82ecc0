//! Writes and reads the accumulated state of a message's substreams.

use jindou_core::{
    model::{
        import::{ImportUpdate, ImportedSubstream},
        stream::{
            CLIENT_NO_SIZE_MAX, Snapshot, StreamKey, Substream, SubstreamStatus, SubstreamView,
        },
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use super::{SEQ_MAX, channel_of, update, write_all};
use crate::{
    backend::ids::{check_size, check_text, is_blank},
    json::body,
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// A substream and its last stored event. `snapshot` is JSON text, or empty.
    #[derive(Serialize, JsonSchema)]
    #[schemars(rename = "StoredSubstream")]
    SubstreamBody {
        event_key: String,
        status: String,
        msg_event_seq: u64,
        event_id: String,
        event_type: String,
        visibility: String,
        occurred_at: i64,
        end_reason: u8,
        error: String,
        snapshot: String,
    }
}

body! {
    /// POST /migrate/stream. Takes the stored channel ID.
    ImportStreamBody {
        channel_id: String,
        channel_type: u8,
        client_msg_no: String,
        substreams: Vec<SubstreamBody>,
    }
}

body! {
    /// POST /migrate/stream/read. Takes the stored channel ID.
    ReadStreamBody { channel_id: String, channel_type: u8, client_msg_no: String, }
}

fn stream_of(api: &ApiState, id: &str, kind: u8, number: &str) -> Result<StreamKey, ApiError> {
    if number.is_empty() {
        return Err(ApiError::Static("client_msg_no is required"));
    }
    check_size("client_msg_no", number, CLIENT_NO_SIZE_MAX)?;
    Ok(StreamKey::new(channel_of(api, id, kind)?, number))
}

/// POST /migrate/stream.
pub(super) async fn write(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ImportStreamBody = req.parse_body()?;
    let stream = stream_of(api, &body.channel_id, body.channel_type, &body.client_msg_no)?;
    let item = |substream| {
        let substream = Box::new(validate(substream)?);
        Ok(update(ImportUpdate::Substream { stream: stream.clone(), substream }))
    };
    write_all(api, body.substreams.into_iter().map(item).collect::<Result<_, ApiError>>()?).await
}

fn validate(body: SubstreamBody) -> Result<ImportedSubstream, ApiError> {
    use SubstreamStatus::{Cancelled, Closed, Error, Open};

    if is_blank(&body.event_key) {
        return Err(ApiError::Static("event_key is required"));
    }
    if body.msg_event_seq > SEQ_MAX {
        return Err(ApiError::Static("a seq is too large"));
    }
    check_size("event_key", &body.event_key, CLIENT_NO_SIZE_MAX)?;
    check_text("event_id", &body.event_id)?;
    check_text("event_type", &body.event_type)?;
    check_text("visibility", &body.visibility)?;
    check_text("error", &body.error)?;
    let status = [Open, Closed, Error, Cancelled].into_iter().find(|s| s.name() == body.status);
    let state = Substream {
        status: status
            .ok_or(ApiError::Static("status must be open, closed, error or cancelled"))?,
        seq: body.msg_event_seq,
        event_id: body.event_id.into(),
        event_type: body.event_type.into(),
        visibility: body.visibility.into(),
        occurred_ms: body.occurred_at,
        end_reason: body.end_reason,
        error: body.error.into(),
        ..Substream::default()
    };
    Ok(ImportedSubstream::new(body.event_key.into(), state, body.snapshot.into()))
}

/// POST /migrate/stream/read: the substreams by key.
pub(super) async fn read(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: ReadStreamBody = req.parse_body()?;
    let stream = stream_of(api, &body.channel_id, body.channel_type, &body.client_msg_no)?;
    let target = Target::Id(stream.channel.id.clone());
    let reply = api.node.request(target, Request::Streams { streams: vec![stream] }).await;
    let (reply, _) = reply.unpack();
    let Reply::Streams(views) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    let substreams = views.iter().flat_map(|view| &view.substreams).map(render);
    Ok(json_response(&Vec::from_iter(substreams)))
}

fn render(view: &SubstreamView) -> SubstreamBody {
    let state = &view.state;
    SubstreamBody {
        event_key: view.key.clone(),
        status: state.status.name().to_owned(),
        msg_event_seq: state.seq,
        event_id: state.event_id.to_string(),
        event_type: state.event_type.to_string(),
        visibility: state.visibility.to_string(),
        occurred_at: state.occurred_ms,
        end_reason: state.end_reason,
        error: state.error.to_string(),
        snapshot: match view.stored_snapshot().or_else(|| view.snapshot()) {
            Some(Snapshot::Json(json)) => String::from_utf8_lossy(json).into_owned(),
            Some(Snapshot::Text(text)) => json!({"kind": "text", "text": text}).to_string(),
            None => String::new(),
        },
    }
}
