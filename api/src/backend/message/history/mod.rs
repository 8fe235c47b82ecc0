//! The history of a channel: /channel/messagesync (docs/reference/http-api.md#history), /channel/max_message_seq
//! and /channel/last_message.

use http::StatusCode;
use jindou_core::{
    model::{
        change::Details, channel_info::kind, content_epoch::seq_offset, id::ChannelId,
        message::SharedMessage,
    },
    request::{Reply, Request, Selection, Target, Visibility},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        ids::{is_blank, read_channel},
        message::{lookup, object, read::read_as},
        read_access::check_reader,
        stream::{Detail, renderer::MessageRenderer},
        sync::details,
    },
    client::PAGE_COUNT_MAX,
    json::{ListWriter, body, is_zero},
    protocol::{
        response::{ApiError, ApiResult, json_response},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::Messaging,
};

/// The maximum page size. It also applies to a forward page without a limit, which then reports `more`.
const LIMIT_MAX: usize = 10_000;
/// The size of a page without a `limit`, unless it is a forward page with a bound.
const LIMIT_DEFAULT: i64 = 100;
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
        limit: Option<i64>,
        pull_mode: i64,
        event_summary_mode: String,
        details: u8,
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
    /// is inclusive and `end` exclusive. With gaps, `limit` seqs may not hold `limit` messages.
    fn new(start: u64, end: u64, limit: usize, is_up: bool, has_gaps: bool) -> Option<Self> {
        let window = match (start, end, is_up) {
            (0, 0, _) => Self { first: 1, last: u64::MAX, count_max: limit, from_start: false },
            (_, _, true) => Self {
                first: start.max(1),
                last: if end == 0 { u64::MAX } else { end - 1 },
                count_max: if limit == 0 { LIMIT_MAX } else { limit },
                from_start: true,
            },
            (_, _, false) => {
                let size = if has_gaps { u64::MAX } else { limit as u64 };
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

struct Page {
    messages: Vec<SharedMessage>,
    floor: u64,
    /// Whether the reply's size limit cut the page short.
    is_truncated: bool,
}

impl Page {
    /// The details of each message. Like [`Self::shorten`], it drops the messages that do not fit.
    async fn details(
        &mut self,
        api: &Messaging,
        reader: &str,
        channel: &ChannelId,
        from_start: bool,
    ) -> Result<Vec<Details>, ApiError> {
        if !from_start {
            self.messages.reverse();
        }
        let seqs = Vec::from_iter(self.messages.iter().map(|message| message.seq));
        let mut details = details::fetch(api, reader, channel, &seqs).await?;
        self.is_truncated |= details.len() < seqs.len();
        self.messages.truncate(details.len());
        if !from_start {
            self.messages.reverse();
            details.reverse();
        }
        Ok(details)
    }

    /// Keeps at least one message, and those that fit from the end at which the read started.
    fn shorten(&mut self, size_max: usize, from_start: bool) {
        let mut size: usize = self.messages.iter().map(|message| object::size(message)).sum();
        while size > size_max && self.messages.len() > 1 {
            let index = if from_start { self.messages.len() - 1 } else { 0 };
            size -= object::size(&self.messages.remove(index));
            self.is_truncated = true;
        }
    }
}

/// A page of a channel's messages, ascending.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HistoryPage")]
pub(super) struct PageJson {
    start_message_seq: u64,
    end_message_seq: u64,
    more: u8,
    #[serde(skip_serializing_if = "is_zero")]
    min_available_seq: u64,
    // `ListWriter` appends them.
    #[schemars(with = "Vec<object::MessageJson<'static>>")]
    messages: [(); 0],
}

/// Message bytes serialized between yields.
const BYTES_PER_TURN: usize = 128 << 10;

/// POST /channel/messagesync.
pub(crate) async fn sync(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: SyncBody = req.parse_body()?;
    if is_blank(&body.channel_id) {
        return Err(ApiError::Static("channel_id不能为空！"));
    }
    let uid = api.acting_uid(&body.login_uid);
    if body.channel_type == kind::PERSON && is_blank(uid) {
        return Err(ApiError::Static("login_uid不能为空！"));
    }
    let (start, end) = (body.start_message_seq, body.end_message_seq);
    let is_forward = body.pull_mode == 1 && (start, end) != (0, 0);
    let limit = body.limit.unwrap_or(if is_forward { 0 } else { LIMIT_DEFAULT });
    // v2 returns one unrequested message for a negative limit.
    let Ok(limit) = usize::try_from(limit) else {
        return Err(ApiError::Static("limit不能为负数！"));
    };
    let limit = api.client_cap(limit.min(LIMIT_MAX), PAGE_COUNT_MAX);
    api.settings.check_uid("login_uid", uid)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = read_channel(uid, &body.channel_id, body.channel_type);
    check_reader(api, uid, &channel).await?;
    let window = Window::new(start, end, limit, body.pull_mode == 1, may_have_gaps(api));
    // An empty page still reports the floor.
    let window = window.unwrap_or(Window { first: 1, last: 1, count_max: 0, from_start: true });
    let window = Window { count_max: api.client_cap(window.count_max, PAGE_COUNT_MAX), ..window };
    let mut page = page(api, uid, &channel, window).await?;
    if api.is_client() {
        page.shorten(api.response_size_max(), window.from_start);
    }
    let details = match body.details {
        0 => Vec::new(),
        _ => Box::pin(page.details(api, uid, &channel, window.from_start)).await?,
    };
    let Page { messages, floor, is_truncated } = page;
    let streams = MessageRenderer::load(api, &messages).await?.for_reader(api, uid);
    let is_full = matches!(body.event_summary_mode.trim().to_lowercase().as_str(), "" | "full");
    let detail = if is_full { Detail::Full } else { Detail::Basic };
    let page = PageJson {
        start_message_seq: start,
        end_message_seq: end,
        more: (is_truncated || messages.len() >= limit).into(),
        min_available_seq: if floor == 0 { 0 } else { floor.saturating_add(1) },
        messages: [],
    };
    let size: usize = messages.iter().map(|message| object::size(message)).sum();
    let mut list = ListWriter::of(&page, 128 + size);
    let mut written = 0;
    for (index, message) in messages.iter().enumerate() {
        if written > BYTES_PER_TURN {
            written = 0;
            api.node.yield_now().await;
        }
        written += object::size(message);
        match details.get(index) {
            Some(details) => list.push(&streams.render(message, detail).with_details(details)),
            None => list.push(&streams.render_one(message, detail)),
        }
    }
    Ok(HttpResponse::json(StatusCode::OK, list.finish()))
}

/// Reads a window of a channel for a reader.
async fn page(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    window: Window,
) -> Result<Page, ApiError> {
    let (found, Visibility { floor, needs_reader }) =
        messages(api, reader, channel, window).await?;
    let may_be_truncated = || {
        // The limit counted the stored payloads of hidden and expired messages.
        let has_shrunk = |message: &SharedMessage| {
            message.is_deleted() && (needs_reader || message.expires_at().is_some())
        };
        let size: usize = found.iter().map(|message| message.payload.len()).sum();
        size >= TRUNCATION_THRESHOLD || found.iter().any(has_shrunk)
    };
    let is_truncated = match (found.first(), found.last()) {
        _ if found.len() >= window.count_max => false,
        (Some(first), _) if !window.from_start => {
            let is_short = first.seq > window.first.max(floor.saturating_add(1));
            if is_short && may_have_gaps(api) {
                let rest = Window { last: first.seq - 1, count_max: 1, ..window };
                may_be_truncated() && !messages(api, reader, channel, rest).await?.0.is_empty()
            } else {
                is_short
            }
        }
        (_, Some(last)) if last.seq < window.last && may_be_truncated() => {
            let rest = Window { first: last.seq + 1, count_max: 1, ..window };
            !messages(api, reader, channel, rest).await?.0.is_empty()
        }
        _ => false,
    };
    Ok(Page { messages: found, floor, is_truncated })
}

async fn messages(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    window: Window,
) -> Result<(Vec<SharedMessage>, Visibility), ApiError> {
    let Window { first, last, count_max, from_start } = window;
    match read_as(
        api,
        reader,
        channel,
        Selection::Range { first, last, count_max, from_start },
        None,
    )
    .await
    {
        (Reply::Messages(messages), visibility) => Ok((messages, visibility)),
        (reply, _) => Err(ApiError::from_reply(&reply, "")),
    }
}

/// Whether the cluster has lost history, so that channels skip seqs (G2).
pub(crate) fn may_have_gaps(api: &Messaging) -> bool {
    seq_offset(api.node.content_epoch()) > 0
}

/// A channel's last seq, or 0 if it is empty. Completes by `deadline_ms`, like
/// [`Node::request_until`].
pub(crate) async fn last_seq(
    api: &Messaging,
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
    api: &Messaging,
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

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MaxMessageSeq")]
pub(super) struct SeqJson {
    message_seq: u64,
}

/// GET /channel/max_message_seq: 0 for a channel that never had a message.
pub(crate) async fn max_message_seq(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let channel = channel_from_query(api, req, true)?;
    check_reader(api, req.query.text("login_uid"), &channel).await?;
    let message_seq = last_seq(api, channel, api.deadline_ms()).await?;
    Ok(json_response(&SeqJson { message_seq }))
}

/// GET /channel/last_message.
pub(crate) async fn last_message(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let channel = channel_from_query(api, req, false)?;
    let newest = Window { first: 1, last: u64::MAX, count_max: 1, from_start: false };
    let reader = req.query.text("login_uid");
    check_reader(api, reader, &channel).await?;
    let (found, _) = messages(api, reader, &channel, newest).await?;
    Ok(lookup::single(api, reader, found.last()))
}

#[cfg(test)]
mod tests;
