//! Message search: /cluster/messages (docs/reference/manager-api.md#message-search).
//!
//! Results are ordered by seq within a channel and by ID across channels, newest first. A search
//! without a channel scans every Raft group, and lists those it could not finish in time in
//! `errors`.

use std::{cmp::Reverse, ops::RangeInclusive};

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        message::{Message, SharedMessage, setting},
        scan::{MessageFilter, Scan, ScanPage, ScanQuery, ScanRows},
    },
    protocol::go_json::decode_base64,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    channel_names::resolve,
    format::time,
    pagination::{self, Deadline, ScanErrors},
    scan,
};
use crate::{
    backend::{ids::check_text, message::object::RevisionJson},
    json::{Base64, ParseError},
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time::Zone,
    },
    request::ApiRequest,
    state::ApiState,
};

/// Payload bytes per page. Further messages go on the next page.
const PAGE_SIZE_MAX: usize = 16 << 20;
/// The longest payload substring that can be searched for.
const PATTERN_SIZE_MAX: usize = 64 << 10;

/// A stored message. The payload is empty unless the caller may read contents.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterMessage")]
struct MessageJson<'a> {
    message_id: String,
    message_seq: u64,
    client_msg_no: &'a str,
    timestamp: i64,
    timestamp_format: String,
    channel_id: &'a str,
    channel_type: u8,
    topic: &'a str,
    from_uid: &'a str,
    payload: Base64<'a>,
    expire: u32,
    /// The Raft term, which is not stored with messages here.
    term: u64,
    is_stream: u8,
    #[serde(flatten)]
    revision: RevisionJson<'a>,
}

impl<'a> MessageJson<'a> {
    fn new(message: &'a Message, zone: Zone) -> Self {
        Self {
            message_id: message.id.to_string(),
            message_seq: message.seq,
            client_msg_no: &message.client_msg_no,
            timestamp: message.timestamp,
            timestamp_format: time(message.timestamp.saturating_mul(1000), zone),
            channel_id: &message.channel.id,
            channel_type: message.channel.kind,
            topic: &message.topic,
            from_uid: &message.from,
            payload: Base64(&message.payload),
            expire: message.expire,
            term: 1,
            is_stream: (message.setting & setting::STREAM != 0).into(),
            revision: RevisionJson::new(message),
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterMessagePage")]
pub(super) struct MessagesJson<'a> {
    /// Always 0: messages are not counted.
    total: usize,
    data: Vec<MessageJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<String>,
}

/// The messages of a search, newest first, and its partial failures.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) messages: Vec<SharedMessage>,
    pub(crate) errors: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct MessageQuery {
    pub(crate) limit: usize,
    pub(crate) newest_first: bool,
    pub(crate) filter: MessageFilter,
    /// Exclusive bounds on message IDs.
    pub(crate) above: i64,
    pub(crate) below: i64,
}

impl MessageQuery {
    /// The newest messages that match.
    pub(crate) fn newest(limit: usize, filter: MessageFilter) -> Self {
        Self { limit, newest_first: true, filter, above: i64::MIN, below: i64::MAX }
    }

    fn has_offset(&self) -> bool {
        (self.above, self.below) != (i64::MIN, i64::MAX)
    }
}

/// The channels that the request names, or `None` for all.
pub(crate) async fn named_channels(
    api: &ApiState,
    req: &ApiRequest,
    filter: &MessageFilter,
) -> Result<Option<Vec<ChannelId>>, ApiError> {
    let name = req.query.text("channel_id").trim();
    if name.is_empty() {
        return Ok(None);
    }
    resolve(api, name, req.query.kind("channel_type"), filter.from.as_deref()).await.map(Some)
}

/// The page that the request's offsets and direction select.
async fn find(api: &ApiState, req: &ApiRequest) -> Result<Found, ApiError> {
    let mut query = MessageQuery::newest(pagination::limit(req), filter(api, req)?);
    query.newest_first = !pagination::is_backward(req);
    match (req.query.signed("offset_message_id"), query.newest_first) {
        (..=0, _) => {}
        (offset, true) => query.below = offset,
        (offset, false) => query.above = offset,
    }
    let Some(channels) = named_channels(api, req, &query.filter).await? else {
        return search_all(api, query).await;
    };
    let seqs = match (req.query.unsigned("offset_message_seq"), query.newest_first) {
        (0, _) => 1..=u64::MAX,
        // A seq belongs to one channel, so several are paged by ID.
        _ if query.has_offset() && count_with_messages(api, &channels).await? > 1 => 1..=u64::MAX,
        (offset, true) => 1..=offset - 1,
        (offset, false) => offset.saturating_add(1)..=u64::MAX,
    };
    let mut best = TopMessages::new(&query);
    let mut errors = Vec::new();
    for channel in &channels {
        let found = search_channel(api, channel, seqs.clone(), &query).await?;
        best.add(found.messages);
        errors.extend(found.errors);
    }
    Ok(Found { messages: best.into_sorted(), errors })
}

async fn count_with_messages(api: &ApiState, channels: &[ChannelId]) -> Result<usize, ApiError> {
    let mut count = 0;
    for channel in channels {
        count += usize::from(first_from(api, channel, 1).await?.is_some());
    }
    Ok(count)
}

/// The oldest stored message of a channel that has at least this seq.
pub(crate) async fn first_from(
    api: &ApiState,
    channel: &ChannelId,
    seq: u64,
) -> Result<Option<SharedMessage>, ApiError> {
    let query =
        MessageQuery { newest_first: false, ..MessageQuery::newest(1, MessageFilter::default()) };
    Ok(search_channel(api, channel, seq..=u64::MAX, &query).await?.messages.pop())
}

/// GET /cluster/messages.
pub(crate) async fn search(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let Found { messages, errors } = find(api, req).await?;
    let shows_contents = api.may_read_payloads(req);
    let zone = api.settings.zone;
    let shown = |message| {
        let json = MessageJson::new(message, zone);
        if shows_contents { json } else { MessageJson { payload: Base64(&[]), ..json } }
    };
    let data = messages.iter().map(|message| shown(message)).collect();
    Ok(json_response(&MessagesJson { total: 0, data, errors }))
}

/// Parses the filter. A zero or non-numeric message ID is ignored.
pub(crate) fn filter(api: &ApiState, req: &ApiRequest) -> Result<MessageFilter, ApiError> {
    let text = |name: &str| -> Option<Name> {
        let text = req.query.text(name).trim();
        (!text.is_empty()).then(|| text.into())
    };
    let (from, client_msg_no) = (text("from_uid"), text("client_msg_no"));
    api.settings.check_uid("from_uid", from.as_deref().unwrap_or_default())?;
    check_text("client_msg_no", client_msg_no.as_deref().unwrap_or_default())?;
    let payload =
        decode_base64(req.query.text("payload").trim().as_bytes()).map_err(ParseError::Base64)?;
    if payload.len() > PATTERN_SIZE_MAX {
        return Err(ApiError::TooLong { what: "payload", max: PATTERN_SIZE_MAX });
    }
    if !payload.is_empty() && !api.may_read_payloads(req) {
        return Err(ApiError::Forbidden);
    }
    let id = Some(req.query.signed("message_id")).filter(|id| *id != 0);
    Ok(MessageFilter { from, client_msg_no, id, payload: payload.into() })
}

/// Storage matches the stored payload of a message that already reads as a tombstone.
fn drop_expired_matches(found: &mut Vec<SharedMessage>, filter: &MessageFilter) {
    found.retain(|message| !message.is_deleted() || filter.matches(message));
}

/// The top-ranked messages found so far.
struct TopMessages {
    limit: usize,
    newest_first: bool,
    messages: Vec<SharedMessage>,
}

impl TopMessages {
    fn new(query: &MessageQuery) -> Self {
        Self { limit: query.limit, newest_first: query.newest_first, messages: Vec::new() }
    }

    /// Merges messages, keeping those that fit on the page. Returns the lowest-ranked ID if the
    /// page is full.
    fn add(&mut self, found: Vec<SharedMessage>) -> Option<i64> {
        self.messages.extend(found);
        if self.newest_first {
            self.messages.sort_by_key(|message| Reverse((message.id, message.seq)));
        } else {
            self.messages.sort_by_key(|message| (message.id, message.seq));
        }
        let (mut size, mut fit) = (0_usize, 0);
        for message in self.messages.iter().take(self.limit) {
            size = size.saturating_add(message.payload.len());
            if size > PAGE_SIZE_MAX && fit > 0 {
                self.limit = fit;
                break;
            }
            fit += 1;
        }
        self.messages.truncate(self.limit);
        self.messages.last().filter(|_| self.messages.len() >= self.limit).map(|worst| worst.id)
    }

    /// Returns the messages newest first, regardless of scan direction.
    fn into_sorted(mut self) -> Vec<SharedMessage> {
        self.messages.sort_by_key(|message| Reverse((message.id, message.seq)));
        self.messages
    }
}

/// Searches all channels, by ID.
pub(crate) async fn search_all(api: &ApiState, query: MessageQuery) -> Result<Found, ApiError> {
    let mut best = TopMessages::new(&query);
    let MessageQuery { newest_first, filter, mut above, mut below, .. } = query;
    let deadline = Deadline::new(api);
    let (raft_groups, mut scan_errors) = (pagination::raft_groups(api), ScanErrors::default());
    for batch in raft_groups.chunks(pagination::SCAN_CONCURRENCY) {
        let mut open: Vec<(RaftGroupId, Option<bytes::Bytes>)> =
            batch.iter().map(|raft_group| (*raft_group, None)).collect();
        while !open.is_empty() {
            if deadline.is_expired(api) {
                open.iter().for_each(|(raft_group, _)| scan_errors.timed_out(*raft_group));
                break;
            }
            let requests = std::mem::take(&mut open);
            let pages = requests.iter().map(|(raft_group, after)| {
                let filter = filter.clone();
                let kind = ScanQuery::Messages { above, below, newest_first, filter };
                let after = after.clone();
                scan(
                    api,
                    Scan { raft_group: *raft_group, query: kind, after, count_max: best.limit },
                )
            });
            for ((raft_group, _), page) in requests.iter().zip(join_all(pages).await) {
                let page = match page {
                    Ok(page) => page,
                    Err(error) => {
                        scan_errors.failed(*raft_group, error);
                        continue;
                    }
                };
                let ScanPage { rows: ScanRows::Messages(mut found), next } = page else {
                    return Err(ApiError::Internal);
                };
                drop_expired_matches(&mut found, &filter);
                if let Some(worst) = best.add(found) {
                    if newest_first {
                        above = above.max(worst);
                    } else {
                        below = below.min(worst);
                    }
                }
                if next.is_some() {
                    open.push((*raft_group, next));
                }
            }
            // IDs are unique, so the search is complete.
            if filter.id.is_some() && !best.messages.is_empty() {
                return Ok(Found { messages: best.into_sorted(), errors: Vec::new() });
            }
        }
    }
    let errors = scan_errors.into_messages(api, raft_groups.len())?;
    Ok(Found { messages: best.into_sorted(), errors })
}

/// Searches one channel, by seq.
pub(crate) async fn search_channel(
    api: &ApiState,
    channel: &ChannelId,
    seqs: RangeInclusive<u64>,
    query: &MessageQuery,
) -> Result<Found, ApiError> {
    let MessageQuery { newest_first, ref filter, above, below, .. } = *query;
    let deadline = Deadline::new(api);
    let raft_group = api.node.raft_group_of(&channel.id);
    let (first, last) = seqs.into_inner();
    let is_on_page =
        |message: &SharedMessage| !query.has_offset() || above < message.id && message.id < below;
    let mut best = TopMessages::new(query);
    let (mut after, mut errors) = (None, Vec::new());
    while best.messages.len() < best.limit && first <= last {
        if deadline.is_expired(api) {
            let mut scan_errors = ScanErrors::default();
            scan_errors.timed_out(raft_group);
            errors = scan_errors.into_messages(api, 2)?;
            break;
        }
        let kind = ScanQuery::ChannelMessages {
            channel: channel.clone(),
            first,
            last,
            newest_first,
            filter: filter.clone(),
        };
        let count_max = best.limit - best.messages.len();
        let page = scan(api, Scan { raft_group, query: kind, after, count_max }).await?;
        let ScanPage { rows: ScanRows::Messages(mut found), next } = page else {
            return Err(ApiError::Internal);
        };
        found.retain(is_on_page);
        drop_expired_matches(&mut found, filter);
        best.add(found);
        after = match next {
            Some(next) => Some(next),
            None => break,
        };
    }
    Ok(Found { messages: best.into_sorted(), errors })
}
