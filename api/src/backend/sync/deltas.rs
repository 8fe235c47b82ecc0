//! Fetches the chats that may differ from their cursors, and builds the response.

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::BTreeMap,
    ops::Not,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use jindou_core::{
    model::{
        change::{ChatDelta, ChatExtras, Page, Query, SyncCursor, SyncQuery},
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
    },
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::chat::Chat;
use crate::{
    backend::{
        change::error::from_reply,
        ids::display_id,
        message::object::MessageJson,
        stream::{Detail, renderer::MessageRenderer},
    },
    json::{ListWriter, Verbatim, is_zero, to_json},
    protocol::{
        response::{ApiError, ApiResult},
        types::HttpResponse,
    },
    state::Messaging,
};

/// The Raft groups that are read at a time.
const CONCURRENCY: usize = 16;
const CHATS_PER_QUERY: usize = 32;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SyncResult")]
pub(crate) struct ResponseJson {
    /// Whether a limit cut the response. Repeat the call with the new cursors.
    more: bool,
    /// The chats that differ from their cursor, and the listed chats that were not named.
    #[schemars(with = "Vec<ChatJson<'static>>")]
    chats: [(); 0],
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "ChatState")]
pub(super) enum State {
    Listed,
    Hidden,
    Gone,
    Unavailable,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SyncedChat")]
struct ChatJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
    /// A chat that is `gone` or `unavailable` has no further fields.
    state: State,
    #[serde(flatten)]
    content: Option<ContentJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct ContentJson<'a> {
    /// Opaque; send it with the next call.
    cursor: String,
    /// Ignore the change events of this chat whose `change_counter` is not higher.
    change_counter: u64,
    /// Whether to discard the cached messages first.
    reset: bool,
    last_msg_seq: u64,
    offset_msg_seq: u64,
    readed_to_msg_seq: u64,
    unread: u64,
    timestamp: i64,
    /// Whether the user has muted the chat.
    #[serde(skip_serializing_if = "Not::not")]
    muted: bool,
    /// Whether the user has pinned the chat.
    #[serde(skip_serializing_if = "Not::not")]
    pinned: bool,
    /// The text that the user's app keeps for the chat.
    #[serde(skip_serializing_if = "str::is_empty")]
    data: &'a str,
    /// A group's number of members. If it is omitted, keep the earlier value.
    #[serde(skip_serializing_if = "Option::is_none")]
    member_count: Option<u64>,
    /// Rises whenever a group's members change.
    #[serde(skip_serializing_if = "is_zero")]
    members_version: u64,
    /// The current form of each new or changed message, ascending.
    messages: Vec<MessageJson<'a>>,
}

pub(super) struct Response<'a> {
    api: &'a Messaging,
    uid: &'a Name,
    epoch: u64,
    /// Each chat's timestamp and JSON.
    chats: RefCell<Vec<(Reverse<i64>, Bytes)>>,
    /// Chats whose changes this user cannot see. A new cursor saves later storage reads, so they
    /// are added to a response that is not empty anyway.
    new_cursors: RefCell<Vec<(Reverse<i64>, Bytes)>>,
    /// The bytes of the chats with content.
    size: Cell<usize>,
    has_more: Cell<bool>,
}

impl<'a> Response<'a> {
    pub(super) fn new(api: &'a Messaging, uid: &'a Name, epoch: u64) -> Self {
        let (chats, new_cursors, size, has_more) = Default::default();
        Self { api, uid, epoch, chats, new_cursors, size, has_more }
    }

    pub(super) fn push(&self, id: &ChannelId, state: State) {
        if let State::Unavailable = state {
            // The status is still 200, so the request metrics do not show it.
            self.api.warn_rate_limited(
                "sync omitted chats whose Raft group is unavailable or overloaded",
            );
        }
        self.chats.borrow_mut().push((Reverse(0), self.to_json(id, state, None)));
    }

    fn to_json(&self, id: &ChannelId, state: State, content: Option<ContentJson<'_>>) -> Bytes {
        to_json(&ChatJson {
            channel_id: display_id(self.uid, id),
            channel_type: id.kind,
            state,
            content,
        })
    }

    /// Whether the next chat must wait for another call. Half of the limit is left for the last one.
    fn cuts(&self) -> bool {
        let is_full = self.size.get() >= self.api.response_size_max() / 2;
        self.has_more.update(|has_more| has_more || is_full);
        is_full
    }

    pub(super) async fn finish(self, chats: Vec<(ChannelId, Chat)>, reset_count: u64) -> ApiResult {
        let (mut by_group, deadline_ms) = (BTreeMap::<_, Vec<_>>::new(), self.api.deadline_ms());
        for (channel, chat) in chats {
            let raft_group = self.api.node.raft_group_of(&channel.id);
            by_group.entry(raft_group).or_default().push((channel, chat));
        }
        let read = |(group, chats)| self.read_group(group, chats, reset_count, deadline_ms);
        stream::iter(by_group).map(Ok).try_for_each_concurrent(CONCURRENCY, read).await?;
        let mut chats = self.chats.take();
        if !chats.is_empty() {
            chats.extend(self.new_cursors.take());
        }
        chats.sort_unstable();
        let head = ResponseJson { more: self.has_more.get(), chats: [] };
        let mut list = ListWriter::of(&head, 32 + self.size.get() + chats.len());
        chats.iter().for_each(|(_, json)| list.push(&Verbatim(&String::from_utf8_lossy(json))));
        Ok(HttpResponse::json(StatusCode::OK, list.finish()))
    }

    async fn read_group(
        &self,
        raft_group: RaftGroupId,
        chats: Vec<(ChannelId, Chat)>,
        reset_count: u64,
        deadline_ms: u64,
    ) -> Result<(), ApiError> {
        let mut rest = chats.as_slice();
        'pages: while !rest.is_empty() {
            if self.cuts() {
                return Ok(());
            }
            let chats = rest.iter().take(CHATS_PER_QUERY);
            let chats = chats.map(|(id, chat)| (id.clone(), chat.cursor_for_leader())).collect();
            let query = SyncQuery {
                raft_group,
                reader: self.uid.clone(),
                reset_count,
                chats,
                is_for_previous_release: false,
            };
            let request = Request::Query(Box::new(Query::Sync(Box::new(query))));
            let reply = self
                .api
                .node
                .request_until(deadline_ms, Target::RaftGroup(raft_group), request)
                .await;
            if reply == Reply::Failed(Failure::Unsupported) {
                return Err(from_reply(&reply));
            }
            let Reply::Page(page) = reply else { break };
            let Some(deltas) = page.ok().and_then(Page::into_chats) else { break };
            for ((id, chat), delta) in rest.iter().zip(deltas) {
                if let Some(delta) = delta {
                    let Ok(()) = self.push_delta(id, chat, delta).await else { break 'pages };
                } else if chat.is_named {
                    self.push(id, State::Gone);
                }
                rest.split_off_first();
            }
            self.api.node.yield_now().await;
        }
        rest.iter().for_each(|(id, _)| self.push(id, State::Unavailable));
        Ok(())
    }

    async fn push_delta(
        &self,
        id: &ChannelId,
        chat: &Chat,
        (delta, extras): (ChatDelta, ChatExtras),
    ) -> Result<(), ApiError> {
        let ChatDelta { mut cursor, is_reset, has_more, last_seq, gaps, timestamp, mut messages } =
            delta;
        let ChatExtras { settings, members_version, member_count, .. } = extras;
        cursor.floor = chat.floor(cursor.floor);
        messages.retain(|(message, _)| message.seq() > cursor.floor);
        let is_candidate = chat.is_candidate(last_seq, cursor.floor);
        cursor.is_listed =
            chat.is_listed(last_seq, cursor.floor) || (is_candidate && settings.flags.is_pinned);
        cursor.is_displaced = is_candidate && !cursor.is_listed;
        cursor.read_to = chat.read_to(&cursor);
        (cursor.members_version, cursor.settings_digest) = (members_version, settings.digest());
        if (chat.cursor.as_ref() == Some(&cursor) && !is_reset) || self.cuts() {
            return Ok(());
        }
        let visible = |it: &SyncCursor| {
            (it.floor, it.read_to, it.is_listed, it.members_version, it.settings_digest)
        };
        let is_news = is_reset
            || has_more
            || !messages.is_empty()
            || chat.cursor.as_ref().map(visible) != Some(visible(&cursor));
        let timestamp = if last_seq > cursor.floor {
            timestamp
        } else if is_candidate {
            chat.joined_at()
        } else {
            0
        };
        let (messages, details): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .map(|(it, details)| (SharedMessage::new(it.into()), details))
            .unzip();
        // Streams are read later than the cursor, so the next sync may repeat one, but misses none.
        let renderer =
            MessageRenderer::load(self.api, &messages).await?.for_reader(self.api, self.uid);
        if self.cuts() {
            return Ok(());
        }
        let messages = messages.iter().zip(&details);
        let content = ContentJson {
            cursor: BASE64_URL_SAFE_NO_PAD.encode(cursor.to_bytes((self.epoch, self.uid, id))),
            change_counter: cursor.counter,
            reset: is_reset,
            last_msg_seq: last_seq,
            offset_msg_seq: cursor.floor,
            readed_to_msg_seq: cursor.read_to,
            unread: gaps.count(cursor.read_to, last_seq),
            timestamp,
            muted: settings.flags.is_muted,
            pinned: settings.flags.is_pinned,
            data: &settings.data,
            member_count,
            members_version,
            messages: messages
                .map(|(it, details)| renderer.render(it, Detail::Full).with_details(details))
                .collect(),
        };
        let state = if cursor.is_listed { State::Listed } else { State::Hidden };
        let json = self.to_json(id, state, Some(content));
        if !is_news {
            self.new_cursors.borrow_mut().push((Reverse(timestamp), json));
            return Ok(());
        }
        self.size.update(|size| size + json.len());
        self.has_more.update(|earlier| earlier || has_more);
        self.chats.borrow_mut().push((Reverse(timestamp), json));
        Ok(())
    }
}
