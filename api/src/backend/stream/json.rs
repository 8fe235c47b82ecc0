//! JSON for streams in message results and for substreams in eventsync (docs/reference/http-api.md#streams).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jindou_core::model::{
    message::Message,
    stream::{
        FINISH_SUBSTREAM, MAIN_SUBSTREAM, Snapshot, StreamView, SubstreamStatus, SubstreamView,
        is_private,
    },
};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::{
    backend::message::object::MessageJson,
    json::{Value, Verbatim, is_zero},
};

/// The level of stream detail in a message result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Everything.
    Full,
    /// Without `snapshot`.
    Basic,
}

/// `event_meta`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct EventMeta<'a> {
    has_events: bool,
    completed: bool,
    #[serde(skip_serializing_if = "is_zero")]
    event_version: u64,
    #[serde(skip_serializing_if = "is_zero")]
    last_msg_event_seq: u64,
    #[serde(skip_serializing_if = "is_zero")]
    event_count: u64,
    #[serde(skip_serializing_if = "is_zero")]
    open_event_count: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    events: Vec<SubstreamJson<'a>>,
}

/// `event_sync_hint`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EventSyncHint")]
pub(crate) struct SyncHint<'a> {
    client_msg_no: &'a str,
    from_msg_event_seq: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Substream")]
struct SubstreamJson<'a> {
    event_key: &'a str,
    status: &'static str,
    #[serde(skip_serializing_if = "is_zero")]
    last_msg_event_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Verbatim<'static>")]
    snapshot: Option<SnapshotJson<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    end_reason: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
}

/// A snapshot as JSON.
pub(crate) struct SnapshotJson<'a>(pub(crate) Snapshot<'a>);

impl Serialize for SnapshotJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Text<'a> {
            kind: &'static str,
            text: &'a str,
        }

        match self.0 {
            Snapshot::Text(text) => Text { kind: "text", text }.serialize(serializer),
            Snapshot::Json(json) => match serde_json::from_slice::<&RawValue>(json) {
                Ok(json) => Verbatim(json.get()).serialize(serializer),
                Err(_) => String::from_utf8_lossy(json).serialize(serializer),
            },
        }
    }
}

/// Renders a message, adding stream fields if it has events.
pub(crate) fn render_with_stream<'a>(
    message: &'a Message,
    view: &'a StreamView,
    detail: Detail,
) -> MessageJson<'a> {
    let mut json = MessageJson::new(message);
    json.stalled = view.is_stalled(message).into();
    let visible = || view.substreams.iter().filter(|it| !is_private(&it.state.visibility));
    if visible().next().is_none() {
        return json;
    }
    let listed = || visible().filter(|substream| substream.key != FINISH_SUBSTREAM);
    let count = |substreams: usize| u64::try_from(substreams).unwrap_or(u64::MAX);
    let last = listed().map(|substream| substream.state.seq).max().unwrap_or(0);
    let is_open = |substream: &&SubstreamView| substream.state.status == SubstreamStatus::Open;
    json.event_meta = Some(EventMeta {
        has_events: true,
        completed: view.substreams.iter().any(|substream| substream.key == FINISH_SUBSTREAM),
        event_version: last,
        last_msg_event_seq: last,
        event_count: count(listed().count()),
        open_event_count: count(listed().filter(is_open).count()),
        events: listed().map(|substream| substream_json(substream, detail)).collect(),
    });
    json.event_sync_hint =
        Some(SyncHint { client_msg_no: &message.client_msg_no, from_msg_event_seq: 0 });
    if let Some(main) = visible().find(|substream| substream.key == MAIN_SUBSTREAM) {
        json.end = main.state.status.is_terminal().into();
        json.end_reason = main.state.end_reason;
        json.error = &main.state.error;
        json.stream_data = main.snapshot().map(stream_data).unwrap_or_default();
    }
    json
}

fn substream_json(substream: &SubstreamView, detail: Detail) -> SubstreamJson<'_> {
    SubstreamJson {
        event_key: &substream.key,
        status: substream.state.status.name(),
        last_msg_event_seq: substream.state.seq,
        snapshot: match detail {
            Detail::Full => substream.snapshot().map(SnapshotJson),
            Detail::Basic => None,
        },
        end_reason: substream.state.end_reason.into(),
        error: &substream.state.error,
    }
}

/// The base64 text for legacy clients without event support.
fn stream_data(snapshot: Snapshot<'_>) -> String {
    let json = match snapshot {
        Snapshot::Text(text) => return STANDARD.encode(text),
        Snapshot::Json(json) => json,
    };
    let (mut kind, mut text, mut data) = (String::new(), String::new(), None);
    if let Value::Object(members) = Value::of(json) {
        for (key, value) in members {
            if let Value::Text(value) = value {
                match key.decode().as_str() {
                    "kind" => kind = value.decode(),
                    "text" => text = value.decode(),
                    "data" => data = Some(value.decode()),
                    _ => {}
                }
            }
        }
    }
    match (kind.as_str(), data) {
        ("text", _) => STANDARD.encode(text),
        ("binary", Some(data)) => STANDARD.encode(data),
        _ => STANDARD.encode(json),
    }
}

/// A substream's last stored event, as returned by eventsync.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StreamEvent")]
pub(crate) struct StoredSubstreamJson<'a> {
    event_id: &'a str,
    event_key: &'a str,
    event_type: &'a str,
    pub(crate) msg_event_seq: u64,
    occurred_at: i64,
    #[schemars(with = "Verbatim<'static>")]
    payload: StoredPayload<'a>,
    visibility: &'a str,
}

enum StoredPayload<'a> {
    Snapshot(SnapshotJson<'a>),
    Status(&'a SubstreamView),
}

impl Serialize for StoredPayload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Status<'a> {
            end_reason: u8,
            #[serde(skip_serializing_if = "str::is_empty")]
            error: &'a str,
            status: &'static str,
        }

        match self {
            Self::Snapshot(snapshot) => snapshot.serialize(serializer),
            Self::Status(view) => {
                let end = Some(view.state.status).filter(|status| status.is_terminal());
                let status = end.map_or("", SubstreamStatus::name);
                let (end_reason, error) = (view.state.end_reason, &*view.state.error);
                Status { end_reason, error, status }.serialize(serializer)
            }
        }
    }
}

impl<'a> StoredSubstreamJson<'a> {
    pub(crate) fn new(view: &'a SubstreamView) -> Self {
        Self {
            event_id: &view.state.event_id,
            event_key: &view.key,
            event_type: &view.state.event_type,
            msg_event_seq: view.state.seq,
            occurred_at: view.state.occurred_ms,
            payload: match view.stored_snapshot() {
                Some(snapshot) => StoredPayload::Snapshot(SnapshotJson(snapshot)),
                None => StoredPayload::Status(view),
            },
            visibility: &view.state.visibility,
        }
    }
}
