//! The history of a channel: /channel/messagesync (docs/reference/http-api.md#history), /channel/max_message_seq
//! and /channel/last_message.

use http::StatusCode;
use jindou_core::{
    model::{channel_info::kind, id::ChannelId, message::SharedMessage},
    request::{Reply, Request, Target},
};
use serde::Serialize;

use crate::{
    backend::{
        ids::{is_blank, read_channel},
        message::object::{self, MessageJson},
        stream::{Detail, renderer::MessageRenderer},
    },
    json::{ListWriter, body},
    protocol::{
        response::{ApiError, ApiResult, json_response, status},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

/// The maximum page size. It also applies to requests without a limit, which then report `more`.
const LIMIT_MAX: usize = 10_000;
/// A reply with this many payload bytes may have been truncated by storage (see
/// [`jindou_core::model::row::Read::Messages`]) or by a peer, which stops before the message that would
/// exceed 8 MiB.
const TRUNCATION_THRESHOLD: usize = 4 << 20;

body! {
    /// POST /channel/messagesync.
    SyncBody {
        login_uid: String,
        channel_id: String,
        channel_type: u8,
        start_message_seq: u64,
        end_message_seq: u64,
        limit: i64,
        pull_mode: i64,
        event_summary_mode: String,
    }
}

/// Seqs to read: `first..=last`, at most `count_max`, the lowest if `from_start`, else the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window {
    first: u64,
    last: u64,
    count_max: usize,
    from_start: bool,
}

impl Window {
    /// The range of a page (see the table in docs/reference/http-api.md#history), or `None` if empty. `start`
    /// is inclusive and `end` exclusive.
    fn new(start: u64, end: u64, limit: usize, is_up: bool) -> Option<Self> {
        let window = match (start, end, is_up) {
            (0, 0, _) => Self { first: 1, last: u64::MAX, count_max: limit, from_start: false },
            (_, _, true) => Self {
                first: start.max(1),
                last: if end == 0 { u64::MAX } else { end - 1 },
                count_max: if limit == 0 { LIMIT_MAX } else { limit },
                from_start: true,
            },
            (_, _, false) => {
                let size = u64::try_from(limit).unwrap_or(u64::MAX);
                // An exclusive lower bound, which avoids underflow.
                let after_first = start.saturating_sub(size).max(end);
                Self {
                    first: after_first.saturating_add(1),
                    last: start,
                    count_max: limit,
                    from_start: false,
                }
            }
        };
        (window.first <= window.last && window.count_max > 0).then_some(window)
    }
}

/// A page before its messages are written.
#[derive(Serialize)]
struct PageJson {
    start_message_seq: u64,
    end_message_seq: u64,
    more: u8,
    messages: [(); 0],
}

/// Message bytes serialized between yields.
const BYTES_PER_TURN: usize = 128 << 10;

/// POST /channel/messagesync.
pub(crate) async fn sync(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: SyncBody = req.parse_body()?;
    if is_blank(&body.channel_id) {
        return Err(ApiError::Static("channel_id不能为空！"));
    }
    if is_blank(&body.login_uid) {
        return Err(ApiError::Static("login_uid不能为空！"));
    }
    // v2 returns one unrequested message for a negative limit.
    let Ok(limit) = usize::try_from(body.limit) else {
        return Err(ApiError::Static("limit不能为负数！"));
    };
    let limit = limit.min(LIMIT_MAX);
    api.settings.check_uid("login_uid", &body.login_uid)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = read_channel(&body.login_uid, &body.channel_id, body.channel_type);
    let (start, end) = (body.start_message_seq, body.end_message_seq);
    let (messages, is_truncated) = match Window::new(start, end, limit, body.pull_mode == 1) {
        Some(window) => page(api, channel, window).await?,
        None => (Vec::new(), false),
    };
    let streams = MessageRenderer::load(api, &messages).await?;
    let is_full = matches!(body.event_summary_mode.trim().to_lowercase().as_str(), "" | "full");
    let detail = if is_full { Detail::Full } else { Detail::Basic };
    let page = PageJson {
        start_message_seq: start,
        end_message_seq: end,
        more: (is_truncated || messages.len() >= limit).into(),
        messages: [],
    };
    let size: usize = messages.iter().map(|message| object::size(message)).sum();
    let mut list = ListWriter::of(&page, 128 + size);
    let mut written = 0;
    for message in &messages {
        if written > BYTES_PER_TURN {
            written = 0;
            api.node.yield_now().await;
        }
        written += object::size(message);
        list.push(&streams.render_one(message, detail));
    }
    Ok(HttpResponse::json(StatusCode::OK, list.finish()))
}

/// Reads a window, and reports whether the reply's size limit truncated it.
async fn page(
    api: &ApiState,
    channel: ChannelId,
    window: Window,
) -> Result<(Vec<SharedMessage>, bool), ApiError> {
    let found = messages(api, channel.clone(), window).await?;
    let (Some(first), Some(last)) = (found.first(), found.last()) else {
        return Ok((found, false));
    };
    if found.len() >= window.count_max {
        return Ok((found, false));
    }
    if !window.from_start {
        let is_truncated = first.seq > window.first;
        return Ok((found, is_truncated));
    }
    let size: usize = found.iter().map(|message| message.payload.len()).sum();
    if size < TRUNCATION_THRESHOLD || last.seq >= window.last {
        return Ok((found, false));
    }
    let rest = Window { first: last.seq.saturating_add(1), count_max: 1, ..window };
    let is_truncated = !messages(api, channel, rest).await?.is_empty();
    Ok((found, is_truncated))
}

async fn messages(
    api: &ApiState,
    channel: ChannelId,
    window: Window,
) -> Result<Vec<SharedMessage>, ApiError> {
    let Window { first, last, count_max, from_start } = window;
    let target = Target::Id(channel.id.clone());
    let request = Request::Messages { channel, first, last, count_max, from_start };
    let reply = api.node.request(target, request).await;
    if let Reply::Messages(messages) = reply {
        Ok(messages)
    } else {
        Err(ApiError::from_reply(&reply, ""))
    }
}

/// A channel's last seq, or 0 if it is empty. Completes by `deadline_ms`, like
/// [`Node::request_until`].
pub(crate) async fn last_seq(
    api: &ApiState,
    channel: ChannelId,
    deadline_ms: u64,
) -> Result<u64, ApiError> {
    let target = Target::Id(channel.id.clone());
    let reply = api.node.request_until(deadline_ms, target, Request::LastSeq { channel }).await;
    if let Reply::LastSeq(seq) = reply { Ok(seq) } else { Err(ApiError::from_reply(&reply, "")) }
}

/// The channel in the query. With `takes_stored`, a person channel may also be named by its stored
/// ID.
fn channel_from_query(
    api: &ApiState,
    req: &ApiRequest,
    takes_stored: bool,
) -> Result<ChannelId, ApiError> {
    let id = req.query.text("channel_id");
    if id.is_empty() {
        return Err(ApiError::Static("channel_id不能为空"));
    }
    let channel_kind = req.query.kind("channel_type");
    let uid = req.query.text("login_uid");
    if channel_kind == kind::PERSON && takes_stored && id.contains('@') {
        api.settings.check_channel(id, kind::GROUP)?;
        return Ok(ChannelId::new(id, channel_kind));
    }
    if channel_kind == kind::PERSON && uid.is_empty() {
        return Err(ApiError::Static("login_uid不能为空"));
    }
    api.settings.check_uid("login_uid", uid)?;
    api.settings.check_channel(id, channel_kind)?;
    Ok(read_channel(uid, id, channel_kind))
}

#[derive(Serialize)]
struct SeqJson {
    message_seq: u64,
}

/// GET /channel/max_message_seq: 0 for a channel without messages.
pub(crate) async fn max_message_seq(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let channel = channel_from_query(api, req, true)?;
    let message_seq = last_seq(api, channel, api.deadline_ms()).await?;
    Ok(json_response(&SeqJson { message_seq }))
}

/// GET /channel/last_message.
pub(crate) async fn last_message(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let channel = channel_from_query(api, req, false)?;
    let newest = Window { first: 1, last: u64::MAX, count_max: 1, from_start: false };
    Ok(match messages(api, channel, newest).await?.last() {
        Some(message) => json_response(&MessageJson::new(message)),
        None => status(404),
    })
}

#[cfg(test)]
mod tests;
