//! POST /sync: everything that a device lacks (docs/reference/sync.md).
//!
//! Summaries, which leaders usually have cached, show which chats may differ from their cursors.
//! Only those are read from storage ([`deltas`]).

mod chat;
mod deltas;
pub(crate) mod details;
#[cfg(test)]
mod state_tests;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::HashMap};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_core::{
    history::limits::SYNC_COUNT_MAX,
    model::{
        change::SyncCursor,
        id::{ChannelId, Name},
        row::{Conversation, Summary, SummaryQuery},
    },
};

pub(crate) use self::deltas::ResponseJson;
use self::{
    chat::Chat,
    deltas::{Response, State},
};
use super::{
    change::{
        error::{invalid, unavailable},
        input::parse,
    },
    conversation::{self, CHANNEL_COUNT_MAX, settings::chats_with, summaries::available_summaries},
    ids::{display_id, is_blank, read_channel},
};
use crate::{
    client::routes::Rule,
    json::body,
    protocol::response::{ApiError, ApiResult},
    request::ApiRequest,
    state::Messaging,
};

pub(crate) const PATH: &str = "/sync";
/// The largest body from a client, in bytes.
pub(crate) const BODY_SIZE_MAX: usize = 4 << 20;
const RESET_COUNT_DEFAULT: u64 = 20;
/// Longer cursors are invalid.
const CURSOR_SIZE_MAX: usize = 8 << 10;
/// How long the other chats wait for a Raft group. It covers a failover (G13).
const SUMMARY_TIMEOUT_MS: u64 = 3_000;
/// The cursors that are decoded between yields, and the summaries that are requested at a time.
const CHATS_PER_TURN: usize = 2_000;

body! {
    /// A chat that the device has cached.
    CachedChat { channel_id: String, channel_type: u8, cursor: String, }
}

body! {
    /// POST /sync.
    SyncChatsBody { uid: String, chats: Vec<CachedChat>, msg_count: u64, named_only: bool, }
}

pub(crate) fn decode_cursor(text: &str, scope: (u64, &str, &ChannelId)) -> Option<SyncCursor> {
    let text = Some(text).filter(|text| text.len() <= CURSOR_SIZE_MAX)?;
    SyncCursor::from_bytes(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?, scope)
}

fn is_valid(api: &Messaging, id: &str, kind: u8) -> bool {
    kind != 0 && !is_blank(id) && api.settings.check_channel(id, kind).is_ok()
}

pub(crate) async fn sync(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let SyncChatsBody { uid, chats: named, msg_count, named_only } = parse(req)?;
    let uid = conversation::validate_uid(api, uid).map_err(invalid)?;
    if named.len() > CHANNEL_COUNT_MAX {
        return Err(invalid(format_args!("chats may hold at most {CHANNEL_COUNT_MAX} items")));
    }
    let reset_count = match msg_count {
        0 => RESET_COUNT_DEFAULT,
        1..=SYNC_COUNT_MAX => msg_count,
        _ => return Err(invalid(format_args!("msg_count must be 1 to {SYNC_COUNT_MAX}"))),
    };
    // A backend gets what the user would.
    let api = &api.as_user(&uid, Rule::Conversations);
    // Read first, so that no cursor has a later epoch than its content.
    let epoch = api.node.content_epoch();
    let (response, mut differing) = (Response::new(api, &uid, epoch), Vec::new());
    let mut chats = HashMap::with_capacity(named.len());
    for (count, CachedChat { channel_id, channel_type, cursor }) in (1..).zip(named) {
        let id = read_channel(&uid, &channel_id, channel_type);
        // An error would block every later sync of a device that has cached this ID.
        if !is_valid(api, &channel_id, channel_type) {
            response.push(&id, State::Gone);
            continue;
        }
        let cursor = decode_cursor(&cursor, (epoch, &uid, &id));
        chats.insert(id, Chat::named(cursor));
        if count % CHATS_PER_TURN == 0 {
            api.node.yield_now().await;
        }
    }
    let chats = if named_only {
        summarize_named(api, &uid, chats).await?
    } else {
        summarize_all(api, &uid, chats).await?
    };
    for ((id, chat), summary) in chats {
        let is_unlisted = |it: &Summary| !chat.is_listed(it.last_seq, it.floor);
        if !chat.is_named && summary.as_ref().is_some_and(is_unlisted) {
            continue;
        }
        match summary {
            None => response.push(&id, State::Unavailable),
            Some(summary) if summary.is_outsider => response.push(&id, State::Gone),
            Some(summary) if chat.may_differ(&summary) => differing.push((id, chat)),
            Some(_) => {}
        }
    }
    response.finish(differing, reset_count).await
}

/// Chats with their summaries, which are `None` while a Raft group is unavailable.
type Summarized = Vec<((ChannelId, Chat), Option<Summary>)>;

fn may_be_listed(api: &Messaging, uid: &Name, id: &ChannelId, row: &Conversation) -> bool {
    id.command_base().is_none()
        && !row.has_left()
        && conversation::is_listed(api, uid, id)
        && is_valid(api, display_id(uid, id), id.kind)
}

/// Reads nothing about the user's other chats, so only a cursor can show that one is displaced.
async fn summarize_named(
    api: &Messaging,
    uid: &Name,
    mut chats: HashMap<ChannelId, Chat>,
) -> Result<Summarized, ApiError> {
    let rows = conversation::named_rows(api, uid, chats.keys().cloned().collect()).await;
    for (id, row) in rows.map_err(|it| unavailable(it.cause()))? {
        if let Some(chat) = chats.get_mut(&id) {
            chat.set_row(&id, row, may_be_listed(api, uid, &id, &row));
            chat.displaced_at = chat.cursor.as_ref().filter(|it| it.is_displaced).map(|it| it.seq);
        }
    }
    Ok(summarize(api, uid, chats, false).await)
}

/// Adds the user's conversations to the named chats. Only the pinned and the newest are listed.
async fn summarize_all(
    api: &Messaging,
    uid: &Name,
    mut chats: HashMap<ChannelId, Chat>,
) -> Result<Summarized, ApiError> {
    let rows = conversation::stored_rows(api, uid).await.map_err(|it| unavailable(it.cause()))?;
    for (id, row) in rows {
        let may_be_listed = may_be_listed(api, uid, &id, &row);
        if may_be_listed || chats.contains_key(&id) {
            chats.entry(id.clone()).or_default().set_row(&id, row, may_be_listed);
        }
    }
    let count_max = api.settings.conversation_count_max;
    let is_truncated = chats.values().filter(|chat| chat.may_be_listed).count() > count_max;
    let mut chats = summarize(api, uid, chats, is_truncated).await;
    if is_truncated {
        displace_oldest(api, uid, &mut chats).await;
    }
    Ok(chats)
}

/// Unlists the chats beyond `conversation.userMaxCount`, unless they are pinned.
async fn displace_oldest(api: &Messaging, uid: &Name, chats: &mut Summarized) {
    chats.sort_by_cached_key(|((_, chat), summary)| {
        let keeps_place = summary.is_none() && chat.cursor.as_ref().is_some_and(|it| it.is_listed);
        let listed = summary.as_ref().filter(|it| chat.is_candidate(it.last_seq, it.floor));
        let newest = |summary: &Summary| match summary.recents.first() {
            Some(message) => (message.timestamp, message.id),
            None => (chat.joined_at(), 0),
        };
        Reverse((keeps_place, listed.map(newest)))
    });
    let oldest = chats.get_mut(api.settings.conversation_count_max..).unwrap_or_default();
    // Settings raise the stamp.
    let changed =
        oldest.iter().filter(|(_, summary)| summary.as_ref().is_some_and(|it| it.sync_stamp() > 0));
    let pinned = chats_with(api, uid, changed.map(|((id, _), _)| id), |it| it.is_pinned).await;
    for ((id, chat), summary) in oldest {
        let is_pinned = match &pinned {
            Ok(pinned) => pinned.contains(id),
            // One busy Raft group must not fail the sync. The next one corrects this guess.
            Err(_) => {
                chat.cursor.as_ref().is_some_and(|it| it.is_listed && it.settings_digest != 0)
            }
        };
        chat.displaced_at = summary.as_ref().filter(|_| !is_pinned).map(|it| it.last_seq);
    }
}

async fn summarize(
    api: &Messaging,
    uid: &Name,
    chats: HashMap<ChannelId, Chat>,
    with_last_message: bool,
) -> Summarized {
    let mut chats = Vec::from_iter(chats);
    if chats.len() > CHATS_PER_TURN {
        // Then few parts wait for an unavailable Raft group.
        chats.sort_by_cached_key(|(id, _)| api.node.raft_group_of(&id.id));
    }
    let query = |(id, chat): &(ChannelId, Chat)| {
        let query = SummaryQuery::without_messages(id.clone());
        if with_last_message && chat.may_be_listed {
            return SummaryQuery { after: chat.row.deleted_to, count_max: 1, ..query };
        }
        query
    };
    let mut summaries = Vec::new();
    for part in chats.chunks(CHATS_PER_TURN) {
        let deadline_ms = api.node.now().mono_ms + SUMMARY_TIMEOUT_MS;
        summaries.extend(
            available_summaries(api, uid, part.iter().map(query).collect(), deadline_ms).await,
        );
    }
    chats.into_iter().zip(summaries).collect()
}
