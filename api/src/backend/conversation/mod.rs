//! Conversations: a user's view of their channels (docs/reference/http-api.md#conversations).
//!
//! A row stores only the read and deletion positions. Everything else is fetched from the channels
//! during a sync ([`summaries`]). A truncated or incremental list first fetches sort keys, which
//! cost one small row per channel, then the contents of only the conversations that it returns.
//!
//! A row grants nothing: each summary says whether the user is an outsider.

pub(crate) mod read_position;
pub(crate) mod reader_chats;
pub(crate) mod routes;
pub(crate) mod settings;
pub(crate) mod summaries;
mod unread;
mod unread_clear;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
};

use http::StatusCode;
use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name, SYSTEM_UID},
        row::{Conversation, Summary, SummaryQuery},
    },
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    summaries::{summaries, without_outsiders},
    unread::last_and_read,
};
use super::stream::renderer::{MessageRenderer, RenderedMessages};
use crate::{
    backend::{
        ids::{display_id, is_blank, read_channel},
        message::object::MessageJson,
        read_access::is_backends_own,
        stream::Detail,
    },
    client::RECENT_COUNT_MAX,
    json::{body, to_json_with_capacity},
    protocol::{
        query::unsigned,
        response::{ApiError, ApiResult, json_response},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::Messaging,
};

/// The default number of recent messages per item in syncByChannels.
pub(crate) const RECENT_COUNT_DEFAULT: usize = 15;
/// The maximum number of channels in one syncByChannels request.
pub(crate) const CHANNEL_COUNT_MAX: usize = 10_000;
/// The default and maximum page size.
const PAGE_SIZE_DEFAULT: i64 = 100;
const PAGE_SIZE_MAX: i64 = 500;
/// In an incremental sync of more conversations, a second round of requests costs less than the
/// details of those that have not changed.
const ONE_PASS_COUNT_MAX: usize = 16;

pub(crate) const CONVERSATIONS_ERROR: &str = "获取conversation失败！";

body! {
    /// POST /conversation/sync.
    SyncBody {
        uid: String,
        version: i64,
        last_msg_seqs: String,
        msg_count: Option<i64>,
        only_unread: u8,
        exclude_channel_types: bytes::Bytes,
        page: i64,
        page_size: i64,
    }
}

/// One conversation, as the user sees it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Conversation")]
struct ItemJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
    unread: u64,
    timestamp: i64,
    last_msg_seq: u64,
    last_client_msg_no: &'a str,
    offset_msg_seq: u64,
    readed_to_msg_seq: u64,
    version: i64,
    #[schemars(with = "Vec<MessageJson<'static>>")]
    recents: RenderedMessages<'a>,
}

/// The approximate JSON size of an item, excluding its recent messages.
const ITEM_SIZE: usize = 320;

/// Serializes the items within the response size limit.
fn list(api: &Messaging, mut items: Vec<ItemJson<'_>>) -> HttpResponse {
    let mut size = items.iter().map(|item| item.recents.size()).sum();
    if size > api.response_size_max() {
        size = truncate_recents(&mut items, api.response_size_max());
    }
    let size = ITEM_SIZE * items.len() + size;
    HttpResponse::json(StatusCode::OK, to_json_with_capacity(&items, size))
}

/// Drops recent messages until the rest fit, and returns their size. Every item gets its newest
/// message before any gets more.
fn truncate_recents(items: &mut [ItemJson<'_>], size_max: usize) -> usize {
    let whole: Vec<RenderedMessages<'_>> = items
        .iter_mut()
        .map(|item| {
            let none = item.recents.first(0);
            mem::replace(&mut item.recents, none)
        })
        .collect();
    let mut size = 0;
    for count in [1, usize::MAX] {
        for (item, whole) in items.iter_mut().zip(&whole) {
            let more = whole.first(count);
            let size_then = size - item.recents.size() + more.size();
            if size_then <= size_max {
                size = size_then;
                item.recents = more;
            }
        }
    }
    size
}

/// Combines a channel's summary with the user's conversation row.
fn item<'a>(
    uid: &str,
    ConversationView { channel, row, .. }: &'a ConversationView,
    (summary, key): &'a (Summary, Option<SortKey>),
    streams: &'a MessageRenderer,
) -> ItemJson<'a> {
    let newest = summary.recents.first();
    let (last, read) = last_and_read(uid, *row, summary);
    let timestamp = key.map_or(0, |(timestamp, _)| timestamp);
    // Without a message, use the row's update time, also in nanoseconds.
    let version = match key {
        Some(_) => timestamp.saturating_mul(1_000_000_000),
        None => row.updated_ms.saturating_mul(1_000_000),
    };
    ItemJson {
        channel_id: display_id(uid, channel),
        channel_type: channel.kind,
        unread: summary.gaps.count(read, last),
        timestamp,
        last_msg_seq: last,
        last_client_msg_no: newest.map_or("", |message| &message.client_msg_no),
        offset_msg_seq: summary.floor,
        readed_to_msg_seq: read,
        version,
        recents: streams.render_all(&summary.recents, Detail::Full),
    }
}

/// POST /conversation/sync.
pub(crate) async fn sync(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: SyncBody = req.parse_body()?;
    let uid = validate_uid(api, body.uid)?;
    let recent_count =
        body.msg_count.map_or(Ok(RECENT_COUNT_DEFAULT), usize::try_from).unwrap_or(0);
    let recent_count = api.client_cap(recent_count, RECENT_COUNT_MAX);
    if recent_count == 0 {
        return Ok(json_response::<[ItemJson<'_>; 0]>(&[]));
    }
    let client_seqs = last_seqs(&uid, &body.last_msg_seqs);
    let is_unread_only = body.version > 0 || body.only_unread == 1;
    let deadline_ms = api.deadline_ms();
    let mut views: Vec<ConversationView> = rows(api, &uid).await?;
    views.retain(|view| {
        let id = &view.channel;
        is_listed(api, &uid, id)
            && (!body.exclude_channel_types.contains(&id.kind) || client_seqs.contains_key(id))
    });
    for view in &mut views {
        let client_seq = client_seqs.get(&view.channel).copied().unwrap_or(0);
        let from = match client_seq {
            1.. => client_seq,
            _ if is_unread_only => view.row.read_position(),
            _ => 0,
        };
        view.after = from.max(view.row.deleted_to);
        view.client_seq = client_seq;
    }
    let page = page_range(body.page, body.page_size);
    let is_truncated =
        page.start > 0 || views.len() > page.end.min(api.settings.conversation_count_max);
    let is_incremental = is_unread_only || !client_seqs.is_empty();
    if is_truncated || (is_incremental && views.len() > ONE_PASS_COUNT_MAX) {
        let keys = fetch_sort_keys(api, &uid, &views, deadline_ms).await?;
        let keyed = views.into_iter().zip(keys);
        let keyed = keyed.filter_map(|(view, key)| Some((key?, view)));
        views = newest(keyed.collect(), api.settings.conversation_count_max);
        views = views.into_iter().take(page.end).skip(page.start).collect();
    }
    let found = fetch_with_sort_keys(api, &uid, &views, recent_count, deadline_ms).await?;
    let mut shown: Vec<_> =
        views.iter().zip(&found).filter(|(_, (_, key))| key.is_some()).collect();
    shown.sort_by_key(|(_, (_, key))| Reverse(*key));
    let streams =
        MessageRenderer::load(api, found.iter().flat_map(|(summary, _)| &summary.recents)).await?;
    let streams = streams.for_reader(api, &uid);
    let items = shown.into_iter().map(|(view, found)| item(&uid, view, found, &streams));
    Ok(list(api, items.collect()))
}

/// Whether a channel appears in the user's list. For the system account, this depends on a setting.
pub(super) fn is_listed(api: &Messaging, uid: &str, channel: &ChannelId) -> bool {
    let is_system = channel.kind == kind::PERSON && display_id(uid, channel) == SYSTEM_UID;
    !is_system || api.settings.system_conversations_on
}

/// A user's conversation and the range to fetch from it.
struct ConversationView {
    channel: ChannelId,
    row: Conversation,
    /// Only messages above this seq are shown.
    after: u64,
    /// The last seq that the client has cached, or 0.
    client_seq: u64,
    /// Whether the channel is shown even if the user is an outsider.
    is_authorized: bool,
}

impl ConversationView {
    fn new(channel: ChannelId, row: Conversation, after: u64) -> Self {
        Self { channel, row, after, client_seq: 0, is_authorized: false }
    }

    fn query(&self, count_max: usize) -> SummaryQuery {
        let (channel, read_to) = (self.channel.clone(), self.row.read_position());
        SummaryQuery { channel, after: self.after, count_max, read_to }
    }
}

/// Orders conversations, highest first: the newest message's timestamp, then its ID, which starts
/// with the time in milliseconds.
type SortKey = (i64, i64);

fn sort_key((view, summary): (&ConversationView, &Summary)) -> Option<SortKey> {
    // A client that displays the last message needs it again once it has changed.
    let is_shown = view.client_seq > view.row.deleted_to || !summary.repeats_last;
    let newest = summary.recents.first().filter(|_| is_shown);
    // A client whose cached messages are all gone needs the floor. Such items come last.
    let cleared = (1..=summary.floor).contains(&view.client_seq).then_some((0, 0));
    newest.map(|newest| (newest.timestamp, newest.id)).or(cleared)
}

/// Fetches each view's summary. To an outsider, the channel appears empty.
async fn fetch_summaries(
    api: &Messaging,
    uid: &Name,
    views: &[ConversationView],
    query: impl Fn(&ConversationView) -> SummaryQuery,
    deadline_ms: u64,
) -> Result<Vec<Summary>, ApiError> {
    let mut found = summaries(api, uid, views.iter().map(query).collect(), deadline_ms).await?;
    for (view, summary) in views.iter().zip(&mut found) {
        if summary.is_outsider && !view.is_authorized {
            *summary = Summary::default();
        }
    }
    Ok(found)
}

/// Fetches summaries and sort keys. If a newest message did not fit in the reply, the keys are
/// fetched separately.
async fn fetch_with_sort_keys(
    api: &Messaging,
    uid: &Name,
    views: &[ConversationView],
    count_max: usize,
    deadline_ms: u64,
) -> Result<Vec<(Summary, Option<SortKey>)>, ApiError> {
    let found = fetch_summaries(api, uid, views, |view| view.query(count_max), deadline_ms).await?;
    let is_truncated = |(view, summary): (&ConversationView, &Summary)| {
        summaries::is_truncated(summary, view.after)
    };
    let keys = if views.iter().zip(&found).any(is_truncated) {
        fetch_sort_keys(api, uid, views, deadline_ms).await?
    } else {
        views.iter().zip(&found).map(sort_key).collect()
    };
    Ok(found.into_iter().zip(keys).collect())
}

/// Fetches sort keys; `None` for a conversation with nothing to report.
async fn fetch_sort_keys(
    api: &Messaging,
    uid: &Name,
    views: &[ConversationView],
    deadline_ms: u64,
) -> Result<Vec<Option<SortKey>>, ApiError> {
    let query = |view: &ConversationView| SummaryQuery {
        read_to: SummaryQuery::METADATA_ONLY,
        ..view.query(1)
    };
    let summaries = fetch_summaries(api, uid, views, query, deadline_ms).await?;
    Ok(views.iter().zip(&summaries).map(sort_key).collect())
}

/// The newest `count_max` conversations, newest first.
fn newest(mut keyed: Vec<(SortKey, ConversationView)>, count_max: usize) -> Vec<ConversationView> {
    let key = |(place, _): &(SortKey, ConversationView)| Reverse(*place);
    // Avoid sorting the discarded ones.
    if keyed.len() > count_max {
        keyed.select_nth_unstable_by_key(count_max, key);
        keyed.truncate(count_max);
    }
    keyed.sort_by_key(key);
    keyed.into_iter().map(|(_, view)| view).collect()
}

/// The user that the request acts for. Rejects a blank or oversized uid.
pub(super) fn validate_uid(api: &Messaging, uid: String) -> Result<Name, ApiError> {
    if let Some(uid) = api.client_uid() {
        return Ok(uid.clone());
    }
    if is_blank(&uid) {
        return Err(ApiError::Static("uid cannot be empty"));
    }
    api.settings.check_uid("uid", &uid)?;
    Ok(uid.into())
}

pub(super) async fn stored_rows(
    api: &Messaging,
    uid: &Name,
) -> Result<Vec<(ChannelId, Conversation)>, ApiError> {
    let request = Request::Conversations { uid: uid.clone() };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    let Reply::Conversations(rows) = reply else {
        return Err(ApiError::from_reply(&reply, CONVERSATIONS_ERROR));
    };
    Ok(rows)
}

/// Like [`stored_rows`], for these channels. It may return others too.
pub(super) async fn named_rows(
    api: &Messaging,
    uid: &Name,
    channels: Vec<ChannelId>,
) -> Result<Vec<(ChannelId, Conversation)>, ApiError> {
    let request = Request::NamedConversations { uid: uid.clone(), channels };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    if reply == Reply::Failed(Failure::Unsupported) {
        // The upgrade from 0.5.0 has not finished.
        return stored_rows(api, uid).await;
    }
    let Reply::Conversations(rows) = reply else {
        return Err(ApiError::from_reply(&reply, CONVERSATIONS_ERROR));
    };
    Ok(rows)
}

/// The user's visible conversations, excluding command channels.
async fn rows(api: &Messaging, uid: &Name) -> Result<Vec<ConversationView>, ApiError> {
    let seen = stored_rows(api, uid)
        .await?
        .into_iter()
        .filter(|(channel, row)| channel.command_base().is_none() && !row.is_hidden());
    Ok(seen.map(|(channel, row)| ConversationView::new(channel, row, 0)).collect())
}

/// The list positions of the requested page, or all if there is none.
fn page_range(page: i64, page_size: i64) -> Range<usize> {
    if page < 1 {
        return 0..usize::MAX;
    }
    let size = if page_size <= 0 { PAGE_SIZE_DEFAULT } else { page_size.min(PAGE_SIZE_MAX) };
    let end_of = |page: i64| usize::try_from(page.saturating_mul(size)).unwrap_or(usize::MAX);
    end_of(page - 1)..end_of(page)
}

/// Parses the client's last seqs, keyed by stored channel ID. The format is `id:type:seq` joined by
/// `|`, with person channels named by the peer. Entries without three parts are skipped; the last
/// duplicate wins.
fn last_seqs(uid: &str, text: &str) -> BTreeMap<ChannelId, u64> {
    text.split('|')
        .filter_map(|entry| {
            let mut parts = entry.split(':');
            let (id, channel_kind, seq) = (parts.next()?, parts.next()?, parts.next()?);
            if parts.next().is_some() {
                return None;
            }
            let channel_kind = u8::try_from(unsigned(channel_kind)).unwrap_or(0);
            Some((read_channel(uid, id, channel_kind), unsigned(seq)))
        })
        .collect()
}

body! {
    /// POST /conversation/channels.
    UidBody { uid: String, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ConversationChannel")]
struct ChannelJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
}

/// POST /conversation/channels: the stored channel IDs of the user's conversations, including
/// deleted ones.
pub(crate) async fn channels(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: UidBody = req.parse_body()?;
    let uid = validate_uid(api, body.uid)?;
    let channels = listed(api, &uid).await?;
    let list: Vec<ChannelJson<'_>> = channels
        .iter()
        .map(|channel| ChannelJson { channel_id: &channel.id, channel_type: channel.kind })
        .collect();
    Ok(json_response(&list))
}

/// The channels of the user's newest conversations, up to `conversation.userMaxCount`.
pub(crate) async fn listed(api: &Messaging, uid: &Name) -> Result<Vec<ChannelId>, ApiError> {
    let deadline_ms = api.deadline_ms();
    let views = rows(api, uid).await?.into_iter().map(|view| (view.channel.clone(), view));
    let mut views = without_outsiders(api, uid, views.collect(), deadline_ms).await?;
    let count_max = api.settings.conversation_count_max;
    if views.len() > count_max {
        let keys = fetch_sort_keys(api, uid, &views, deadline_ms).await?;
        // Without a message, use the row's creation time.
        let key = |(view, key): (ConversationView, Option<SortKey>)| {
            (key.unwrap_or((view.row.created_ms.div_euclid(1000), 0)), view)
        };
        views = newest(views.into_iter().zip(keys).map(key).collect(), count_max);
    } else {
        views.sort_by(|a, b| Conversation::by_recency((&a.channel, &a.row), (&b.channel, &b.row)));
    }
    Ok(views.into_iter().map(|view| view.channel).collect())
}

body! {
    /// A channel as the user names it.
    ChannelBody { channel_id: String, channel_type: u8, }
}

body! {
    /// POST /conversation/syncByChannels.
    ByChannelsBody { uid: String, channels: Vec<ChannelBody>, msg_count: i64, }
}

/// POST /conversation/syncByChannels: one item per requested channel that the user may read, in
/// request order, even without a conversation. Includes deleted messages.
pub(crate) async fn sync_by_channels(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ByChannelsBody = req.parse_body()?;
    let uid = validate_uid(api, body.uid)?;
    if body.channels.is_empty() {
        return Err(ApiError::Static("channels cannot be empty"));
    }
    if body.channels.len() > CHANNEL_COUNT_MAX {
        return Err(ApiError::Static("too many channels"));
    }
    for channel in &body.channels {
        api.settings.check_channel(&channel.channel_id, channel.channel_type)?;
    }
    let recent_count = match usize::try_from(body.msg_count) {
        Ok(0) | Err(_) => RECENT_COUNT_DEFAULT,
        Ok(count) => count,
    };
    let deadline_ms = api.deadline_ms();
    let request = Request::Conversations { uid: uid.clone() };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    let Reply::Conversations(rows) = reply else {
        return Err(ApiError::from_reply(&reply, "获取会话失败！"));
    };
    let rows: BTreeMap<ChannelId, Conversation> = rows.into_iter().collect();
    let wanted: Vec<ChannelId> = body
        .channels
        .iter()
        .map(|channel| read_channel(&uid, &channel.channel_id, channel.channel_type))
        .collect();
    // Fetch duplicate channels only once.
    let unique: BTreeSet<&ChannelId> = wanted.iter().collect();
    let view = |channel: &ChannelId| {
        let row = rows.get(channel).copied().unwrap_or_default();
        ConversationView { is_authorized: true, ..ConversationView::new(channel.clone(), row, 0) }
    };
    let views: Vec<ConversationView> = unique.into_iter().map(view).collect();
    let found = fetch_with_sort_keys(api, &uid, &views, recent_count, deadline_ms).await?;
    let omits_foreign =
        found.iter().any(|(summary, _)| summary.is_outsider) && !is_backends_own(api, &uid).await?;
    let mut by_channel: BTreeMap<&ChannelId, _> =
        views.iter().zip(&found).map(|(view, found)| (&view.channel, (view, found))).collect();
    by_channel.retain(|_, (_, (summary, _))| !(omits_foreign && summary.is_outsider));
    let recents = by_channel.values().flat_map(|(_, (summary, _))| &summary.recents);
    let streams = MessageRenderer::load(api, recents).await?.for_reader(api, &uid);
    let items = wanted.iter().filter_map(|channel| {
        let (view, found) = *by_channel.get(channel)?;
        Some(item(&uid, view, found, &streams))
    });
    Ok(list(api, items.collect()))
}

/// Fuzzes the `last_msg_seqs` parser.
pub(crate) fn fuzz_last_seqs(text: &str) {
    let _ = last_seqs("u", text);
}

#[cfg(test)]
mod gap_tests;
#[cfg(test)]
mod tests;
