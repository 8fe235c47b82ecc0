//! The four feeds of a channel's changes (docs/reference/http-api.md#feeds).

use jindou_core::{
    history::limits::{FEED_LIMIT_DEFAULT, FEED_LIMIT_MAX},
    model::{
        change::{ExtraItem, Feed, FeedPage, Page, Query},
        message::{Message, SharedMessage},
    },
    request::{Failure, Reply, Selection},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    cursor::Cursor,
    error::{from_reply, invalid, unavailable, unexpected},
    input::{Scope, channel_body, parse},
    query,
};
use crate::{
    backend::{
        message::{
            object::{MessageJson, QuotedMessage},
            read::read_as,
        },
        stream::{Detail, renderer::MessageRenderer},
    },
    json::{Decimal, Quoted, Verbatim, is_zero},
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time,
    },
    request::ApiRequest,
    state::Messaging,
};

/// Payload bytes validated between yields.
const BYTES_PER_TURN: usize = 64 << 10;

channel_body! {
    /// POST /channel/messageupdates.
    UpdatesBody { update_cursor: String, limit: u64, }
}

channel_body! {
    /// POST /message/extra/sync.
    ExtrasBody { extra_version: Decimal, limit: u64, }
}

channel_body! {
    /// POST /reaction/sync.
    ReactionsBody { seq: Decimal, limit: u64, }
}

channel_body! {
    /// POST /message/pinned/sync.
    PinsBody { version: Decimal, limit: u64, }
}

fn feed(scope: &Scope, after: u64, limit: u64) -> Feed {
    let limit = match u32::try_from(limit) {
        Ok(0) => FEED_LIMIT_DEFAULT,
        limit => limit.unwrap_or(u32::MAX).min(FEED_LIMIT_MAX),
    };
    Feed { channel: scope.channel.clone(), reader: scope.uid.clone(), after, limit }
}

/// Reads the first non-empty page, because clients take an empty one for the end of the feed.
async fn read_items<T>(
    api: &Messaging,
    mut feed: Feed,
    to_query: fn(Feed) -> Query,
    select: fn(Page) -> Option<FeedPage<T>>,
) -> Result<Vec<T>, ApiError> {
    let deadline_ms = api.deadline_ms();
    while api.node.now().mono_ms < deadline_ms {
        let page = query(api, &feed.channel, to_query(feed.clone())).await?;
        let page = select(page).ok_or_else(unexpected)?;
        if !page.items.is_empty() || !page.has_more {
            return Ok(page.items);
        }
        feed.after = page.next;
    }
    Err(unavailable(Failure::Timeout))
}

/// The lowest seq that the reader may still display, or 0 without a floor.
async fn min_available_seq(api: &Messaging, scope: &Scope) -> Result<u64, ApiError> {
    let nothing = Selection::Range { first: 1, last: 1, count_max: 0, from_start: true };
    let (reply, visibility) = read_as(api, &scope.uid, &scope.channel, nothing, None).await;
    let Reply::Messages(_) = reply else { return Err(from_reply(&reply)) };
    Ok(if visibility.floor == 0 { 0 } else { visibility.floor.saturating_add(1) })
}

fn utc(unix_ms: i64) -> String {
    time::seconds(unix_ms, |_| 0)
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageUpdates")]
pub(super) struct UpdatesJson<'a> {
    #[schemars(with = "Vec<QuotedMessage>")]
    updates: Vec<MessageJson<'a>>,
    next_update_cursor: String,
    more: bool,
    reset_required: bool,
    #[serde(skip_serializing_if = "is_zero")]
    min_available_seq: u64,
}

/// POST /channel/messageupdates.
pub(super) async fn updates(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: UpdatesBody = parse(req)?;
    let scope = body.scope(api)?.readable(api).await?;
    let (Scope { channel, uid }, epoch) = (&scope, api.node.content_epoch());
    let cursor = Cursor::decode(&body.update_cursor, uid, channel);
    if cursor.is_none() && !body.update_cursor.is_empty() {
        return Err(invalid("update_cursor was not issued for this user and channel"));
    }
    let after = cursor.filter(|cursor| cursor.epoch == epoch).map(|cursor| cursor.counter);
    let page = if let Some(after) = after {
        let page = query(api, channel, Query::Updates(feed(&scope, after, body.limit))).await?;
        let Page::Updates(page) = page else { return Err(unexpected()) };
        page
    } else {
        let page = query(api, channel, Query::State(channel.clone())).await?;
        let Page::State(state) = page else { return Err(unexpected()) };
        FeedPage { items: Vec::new(), next: state.counter, has_more: false }
    };
    // A channel that has never changed has no floor.
    let min_available_seq = if page.next == 0 { 0 } else { min_available_seq(api, &scope).await? };
    let messages: Vec<Message> = page.items.into_iter().map(Message::from).collect();
    let render = |message| MessageJson::new(message).for_peer(uid).with_quoted_ids();
    Ok(json_response(&UpdatesJson {
        updates: messages.iter().map(render).collect(),
        next_update_cursor: Cursor { epoch, counter: page.next }.encode(uid, channel),
        more: page.has_more,
        // A cursor ahead of the channel reveals a restore that the node did not detect.
        reset_required: after.is_none_or(|after| after > page.next),
        min_available_seq,
    }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageExtra")]
pub(super) struct ExtraJson<'a> {
    message_id: i64,
    message_id_str: Quoted,
    message_seq: u64,
    extra_version: u64,
    #[serde(skip_serializing_if = "is_zero")]
    revoke: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    revoker: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    is_mutual_deleted: u8,
    #[serde(skip_serializing_if = "is_zero")]
    is_pinned: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_edit: Option<Verbatim<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    edited_at: i64,
    #[serde(skip_serializing_if = "is_zero")]
    readed: u8,
    #[serde(skip_serializing_if = "is_zero")]
    readed_count: u32,
    #[serde(skip_serializing_if = "is_zero")]
    unread_count: u32,
}

impl<'a> ExtraJson<'a> {
    fn new(item: &'a ExtraItem) -> Self {
        let (revision, edit) = (&item.revision, item.edited_payload.as_deref());
        Self {
            message_id: item.message_id,
            message_id_str: Quoted(item.message_id),
            message_seq: item.seq,
            extra_version: item.counter,
            revoke: revision.revoker.is_some().into(),
            revoker: revision.revoker.as_deref().unwrap_or_default(),
            is_mutual_deleted: revision.is_deleted.into(),
            is_pinned: item.is_pinned.into(),
            content_edit: edit.and_then(json_object),
            edited_at: edit.map_or(0, |_| revision.updated_ms / 1000),
            readed: item.is_read.into(),
            readed_count: item.read_count,
            unread_count: item.unread_count,
        }
    }
}

/// The payload, if it is a JSON object. The strict parser also rejects deep nesting and unpaired
/// surrogates, with which one user could make the whole page unreadable for a backend.
fn json_object(payload: &[u8]) -> Option<Verbatim<'_>> {
    let text = str::from_utf8(payload).ok()?;
    serde_json::from_str::<serde_json::Value>(text).ok()?.is_object().then_some(Verbatim(text))
}

/// POST /message/extra/sync.
pub(super) async fn extras(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ExtrasBody = parse(req)?;
    let feed = feed(&body.scope(api)?.readable(api).await?, body.extra_version.0, body.limit);
    let select = |page| if let Page::Extras(page) = page { Some(page) } else { None };
    let items = read_items(api, feed, Query::Extras, select).await?;
    let (mut rows, mut size) = (Vec::with_capacity(items.len()), 0);
    for item in &items {
        if size > BYTES_PER_TURN {
            size = 0;
            api.node.yield_now().await;
        }
        size += item.edited_payload.as_deref().map_or(0, <[u8]>::len);
        rows.push(ExtraJson::new(item));
    }
    Ok(json_response(&rows))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Reaction")]
pub(super) struct ReactionJson<'a> {
    message_id: Quoted,
    channel_id: &'a str,
    channel_type: u8,
    seq: u64,
    uid: &'a str,
    name: &'static str,
    emoji: &'a str,
    is_deleted: u8,
    created_at: String,
}

/// POST /reaction/sync.
pub(super) async fn reactions(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ReactionsBody = parse(req)?;
    let feed = feed(&body.scope(api)?.readable(api).await?, body.seq.0, body.limit);
    let select = |page| if let Page::Reactions(page) = page { Some(page) } else { None };
    let items = read_items(api, feed, Query::Reactions, select).await?;
    let rows = items.iter().map(|item| ReactionJson {
        message_id: Quoted(item.message_id),
        channel_id: &body.channel_id,
        channel_type: body.channel_type,
        seq: item.counter,
        uid: &item.uid,
        name: "",
        emoji: &item.emoji,
        is_deleted: item.is_deleted.into(),
        created_at: utc(item.created_ms),
    });
    Ok(json_response(&rows.collect::<Vec<_>>()))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Pin")]
struct PinJson<'a> {
    message_id: Quoted,
    message_seq: u64,
    channel_id: &'a str,
    channel_type: u8,
    is_deleted: u8,
    version: u64,
    created_at: String,
    updated_at: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PinPage")]
pub(super) struct PinsJson<'a> {
    pinned_messages: Vec<PinJson<'a>>,
    messages: Vec<MessageJson<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    min_available_seq: u64,
}

/// POST /message/pinned/sync.
pub(super) async fn pins(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: PinsBody = parse(req)?;
    let scope = body.scope(api)?.readable(api).await?;
    let feed = feed(&scope, body.version.0, body.limit);
    let select = |page| if let Page::Pins(page) = page { Some(page) } else { None };
    let (mut pinned_messages, mut pinned) = (Vec::new(), Vec::new());
    for item in read_items(api, feed, Query::Pins, select).await? {
        pinned_messages.push(PinJson {
            message_id: Quoted(item.message_id),
            message_seq: item.seq,
            channel_id: &body.channel_id,
            channel_type: body.channel_type,
            is_deleted: item.message.is_none().into(),
            version: item.counter,
            created_at: utc(item.created_ms),
            updated_at: utc(item.updated_ms),
        });
        pinned.extend(item.message.map(|message| SharedMessage::new(message.into())));
    }
    let min_available_seq = min_available_seq(api, &scope).await?;
    let renderer = MessageRenderer::load(api, &pinned).await.map_err(|error| {
        if matches!(error, ApiError::Coded(..)) { error } else { unavailable(error) }
    })?;
    let messages = pinned.iter().map(|message| renderer.render(message, Detail::Full));
    let messages = messages.map(|message| message.for_peer(&scope.uid)).collect();
    Ok(json_response(&PinsJson { pinned_messages, messages, min_available_seq }))
}
