//! The response, in the shape of the public search plugin's.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_core::{
    model::message::{Message, SharedMessage},
    protocol::search::Matcher,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    input::Input,
    ranking::{Ranking, SIZE_MAX},
    scope::Chat,
};
use crate::{
    backend::{
        ids::display_id,
        stream::{Detail, renderer::MessageRenderer},
    },
    json::to_json,
    protocol::response::ApiError,
    state::Messaging,
};

/// The bytes that are rendered between yields.
const SIZE_PER_TURN: usize = 64 << 10;

#[derive(Serialize, JsonSchema)]
pub(crate) struct SearchResponse {
    /// The matches that this request found: a lower bound.
    pub(super) total: u64,
    pub(super) page: usize,
    pub(super) limit: usize,
    /// The number of messages examined.
    pub(super) cost: u64,
    /// A budget ended the scan. Only `next_cursor` reaches the remaining matches.
    pub(super) partial: bool,
    /// Empty when nothing remains.
    pub(super) next_cursor: String,
    /// Newest first.
    pub(super) messages: Vec<SearchMatch>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SearchMatch {
    message_id: i64,
    message_idstr: String,
    message_seq: u64,
    client_msg_no: String,
    from_uid: String,
    /// In a person channel, the peer.
    channel_id: String,
    channel_type: u8,
    /// Unix seconds.
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// Base64 of the payload, in which the fields named in `highlights` are HTML.
    payload: String,
    /// The stored payload, which is not escaped.
    payload_json: String,
    /// Base64 of a stream's text, which is neither escaped nor highlighted.
    #[serde(skip_serializing_if = "String::is_empty")]
    stream_data: String,
}

impl SearchMatch {
    fn new(input: &Input, matcher: &Matcher, message: &Message) -> Self {
        let payload_json = String::from_utf8_lossy(&message.payload).into_owned();
        Self {
            message_id: message.id,
            message_idstr: message.id.to_string(),
            message_seq: message.seq,
            client_msg_no: String::from(&*message.client_msg_no),
            from_uid: String::from(&*message.from),
            channel_id: display_id(&input.uid, &message.channel).to_owned(),
            channel_type: message.channel.kind,
            timestamp: message.timestamp,
            topic: Some(String::from(&*message.topic)).filter(|topic| !topic.is_empty()),
            payload: BASE64_STANDARD.encode(matcher.highlight(&payload_json, &input.highlights)),
            payload_json,
            stream_data: String::new(),
        }
    }
}

/// The requested page. Matches beyond the size limit are postponed.
pub(super) async fn render(
    api: &Messaging,
    input: &Input,
    chats: &mut [Chat],
    ranking: &mut Ranking,
) -> Result<Vec<SearchMatch>, ApiError> {
    for _ in 0..(input.page - 1) * input.limit {
        ranking.pop();
    }
    let matcher = Matcher::new(&input.filter);
    let (mut page, mut streams, mut size) = (Vec::new(), Vec::new(), 0);
    while let Some((rank, message)) = ranking.pop() {
        if size >= SIZE_MAX {
            ranking.is_shortened = true;
            ranking.postpone(chats, rank);
            continue;
        }
        let (item, before) = (SearchMatch::new(input, &matcher, &message), size);
        size += to_json(&item).len();
        streams.push(message.is_stream().then(|| SharedMessage::new(message)));
        page.push(item);
        if size / SIZE_PER_TURN > before / SIZE_PER_TURN {
            api.node.yield_now().await;
        }
    }
    let renderer = MessageRenderer::load(api, streams.iter().flatten()).await?;
    for (item, message) in page.iter_mut().zip(&streams) {
        if let Some(message) = message {
            item.stream_data = renderer.render(message, Detail::Basic).stream_data;
        }
    }
    Ok(page)
}
