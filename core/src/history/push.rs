//! Turns the changes since a counter into events (docs/reference/client-protocol.md#change-events).
//!
//! An event has the current state of messages, so it stands for any number of changes. It is built
//! once for all members, and names the few who must not get it. Whatever exceeds a limit here makes
//! the members sync instead.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Serialize;

use super::{
    Store, StoreResult,
    feeds::Reader,
    keys::{self, Index, Part},
    limits::{RECEIPT_USERS_MAX, WORK_MAX},
    values::{Meta, ReactionRef, User, Value as _, corrupt},
    view::View,
};
use crate::model::{
    access::is_party,
    change::{ChangePush, ChangeTime, Details, PushAudience, PushedEvent},
    channel_info::kind,
    id::{ChannelId, Name, pair_of},
    message::{Message, setting},
};

/// Messages in the events for all members of one push, and in those for authors.
const MESSAGES_MAX: usize = 200;
/// Rows that one push reads: the feeds, the messages, and twice the users' positions.
const PUSH_WORK_MAX: usize = 2 * (WORK_MAX + RECEIPT_USERS_MAX);
/// Bytes in the events for all members of one push, and in those for authors.
const SIZE_MAX: usize = 64 << 10;
/// Bytes of edited payloads in one push. A client syncs if it lacks one.
const PAYLOADS_SIZE_MAX: usize = 16 << 10;
/// Users who have cleared or deleted one message.
const EXCLUDED_MAX: usize = 256;
/// Events for all members in one push. Each set of excluded users needs its own.
const SHARED_EVENTS_MAX: usize = 4;

/// A message in an event. The fields are those of the message object.
#[derive(Serialize)]
struct Item {
    message_idstr: String,
    message_seq: u64,
    version: String,
    reactions: Vec<ReactionJson>,
    is_pinned: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    readed_count: Option<u64>,
    #[serde(flatten)]
    content: Option<Content>,
}

#[derive(Serialize)]
struct ReactionJson {
    emoji: String,
    count: u64,
}

/// What an edit or a removal changes.
#[derive(Serialize)]
struct Content {
    payload: String,
    setting: u8,
    updated_at_ms: i64,
    revoke: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoker: Option<String>,
    is_deleted: u8,
}

impl Item {
    fn new(message: &Message, details: Details) -> Self {
        let reactions = details.reactions.into_iter();
        Self {
            message_idstr: message.id.to_string(),
            message_seq: message.seq,
            version: message.version().to_string(),
            reactions: reactions
                .map(|it| ReactionJson { emoji: it.emoji, count: it.count })
                .collect(),
            is_pinned: details.is_pinned.into(),
            readed_count: None,
            content: None,
        }
    }

    /// The approximate size of its JSON in bytes.
    fn size(&self) -> usize {
        let reactions = self.reactions.iter().map(|it| 24 + it.emoji.len());
        let content = self.content.as_ref().map_or(0, |it| 96 + it.payload.len());
        112 + content + reactions.sum::<usize>()
    }
}

impl Content {
    fn of(message: &Message) -> Option<Self> {
        let revision = message.revision.as_deref()?;
        Some(Self {
            payload: BASE64_STANDARD.encode(&message.payload),
            setting: message.setting,
            updated_at_ms: revision.updated_ms,
            revoke: revision.revoker.is_some().into(),
            revoker: revision.revoker.as_deref().map(String::from),
            is_deleted: revision.is_deleted.into(),
        })
    }
}

pub(super) fn read(
    store: &dyn Store,
    channel: &ChannelId,
    after: u64,
    time: ChangeTime,
) -> StoreResult<ChangePush> {
    // No user has the empty uid, so this reader sees every message above the channel's floor.
    let reader = Reader::new(store, channel, "", after, time)?;
    let is_reader = |uid: &Name| is_party(&channel.id, uid);
    // The recipients of a pair with an ambiguous ID may not read it.
    let has_readers = !kind::is_pair(channel.kind) || pair_of(&channel.id).iter().all(is_reader);
    let items = if has_readers { items_by_audience(&reader, after)? } else { None };
    let event = |(audience, items): (PushAudience, Vec<Item>)| {
        Some(PushedEvent { audience, messages: serde_json::to_string(&items).ok()? })
    };
    let events = items.and_then(|items| items.into_iter().map(event).collect());
    Ok(ChangePush { counter: reader.view.state.counter, events })
}

type Events = BTreeMap<PushAudience, Vec<Item>>;

/// The messages in the feeds since the counter.
#[derive(Default)]
struct ChangedSeqs {
    all: BTreeSet<u64>,
    /// Those with a changed reaction.
    reacted: BTreeSet<u64>,
}

/// A changed message that all members are told about.
struct SharedChange {
    seq: u64,
    /// Whether it was edited or removed.
    is_revised: bool,
}

/// `None` if a limit is exceeded.
fn items_by_audience(reader: &Reader<'_>, after: u64) -> StoreResult<Option<Events>> {
    let Some(changed) = changed_seqs(reader)? else { return Ok(None) };
    let (mut shared, mut read) = (Vec::new(), Vec::new());
    for seq in changed.all {
        let meta: Meta = reader.view.get(&Part::Meta.key(seq))?.unwrap_or_default();
        let is_revised = meta.update_counter > after;
        if is_revised || changed.reacted.contains(&seq) || meta.pin_counter > after {
            shared.push(SharedChange { seq, is_revised });
        }
        if meta.extra_counter > after {
            read.push(seq);
        }
    }
    let Some(mut events) = shared_events(reader, &shared)? else { return Ok(None) };
    add_receipts(reader, &read, &mut events)?;
    Ok(Some(events))
}

/// The events for all members.
fn shared_events(reader: &Reader<'_>, changed: &[SharedChange]) -> StoreResult<Option<Events>> {
    let (view, mut events) = (&reader.view, Events::new());
    if changed.is_empty() {
        return Ok(Some(events));
    }
    if changed.len() > MESSAGES_MAX {
        return Ok(None);
    }
    let Some(floors) = user_floors(view)? else { return Ok(None) };
    let (mut size, mut payloads_size) = (0, 0);
    for &SharedChange { seq, is_revised } in changed {
        let Some(message) = reader.message(seq)? else { continue };
        let Some(excluded) = excluded_users(view, seq, &floors)? else { return Ok(None) };
        let mut item = Item::new(&message, reader.details(&message)?);
        if is_revised && payloads_size + message.payload.len() <= PAYLOADS_SIZE_MAX {
            payloads_size += message.payload.len();
            item.content = Content::of(&message);
        }
        size += item.size();
        events.entry(PushAudience::AllExcept(excluded)).or_default().push(item);
        if size > SIZE_MAX || events.len() > SHARED_EVENTS_MAX || view.work() > PUSH_WORK_MAX {
            return Ok(None);
        }
    }
    Ok(Some(events))
}

/// Adds the read counts of the newest of these messages, for their authors. The others follow with
/// a sync.
fn add_receipts(reader: &Reader<'_>, seqs: &[u64], events: &mut Events) -> StoreResult<()> {
    let (view, mut size) = (&reader.view, 0);
    for &seq in seqs.iter().rev().take(MESSAGES_MAX) {
        let Some(message) = reader.message(seq)? else { continue };
        if message.setting & setting::RECEIPT == 0
            || view.user(&message.from)?.floor >= seq
            || view.is_hidden(&message.from, seq)?
        {
            continue;
        }
        let details = reader.details(&message)?;
        let readed_count = Some(details.read_count).filter(|count| *count > 0);
        let item = Item { readed_count, ..Item::new(&message, details) };
        size += item.size();
        if size > SIZE_MAX || view.work() > PUSH_WORK_MAX {
            break;
        }
        if readed_count.is_some() {
            events.entry(PushAudience::Author(message.from)).or_default().push(item);
        }
    }
    Ok(())
}

/// `None` if the feeds have too many rows.
fn changed_seqs(reader: &Reader<'_>) -> StoreResult<Option<ChangedSeqs>> {
    let has_budget = || reader.view.work() <= WORK_MAX;
    let mut changed = ChangedSeqs::default();
    for row in reader.rows::<u64>(Index::Extras).take_while(|_| has_budget()) {
        let (_, seq) = row?;
        changed.all.insert(seq);
    }
    for row in reader.rows::<ReactionRef>(Index::Reactions).take_while(|_| has_budget()) {
        let (_, ReactionRef { seq, .. }) = row?;
        changed.all.insert(seq);
        changed.reacted.insert(seq);
    }
    Ok(has_budget().then_some(changed))
}

/// The users who have cleared the chat, with their floors.
fn user_floors(view: &View<'_>) -> StoreResult<Option<Vec<(Name, u64)>>> {
    let mut floors = Vec::new();
    if !view.state.has_user_views {
        return Ok(Some(floors));
    }
    for (count, row) in view.all_users().enumerate() {
        if count == RECEIPT_USERS_MAX {
            return Ok(None);
        }
        let (key, value) = row?;
        let User { floor, .. } = User::decode(&value)?;
        if floor > 0 {
            let uid = keys::uid_of_extra(&key).and_then(|uid| str::from_utf8(uid).ok());
            floors.push((uid.ok_or_else(corrupt)?.into(), floor));
        }
    }
    Ok(Some(floors))
}

/// The users who have cleared the message, or deleted it for themselves. Sorted.
fn excluded_users(
    view: &View<'_>,
    seq: u64,
    floors: &[(Name, u64)],
) -> StoreResult<Option<Vec<Name>>> {
    let cleared = floors.iter().filter(|(_, floor)| *floor >= seq).map(|(uid, _)| uid.clone());
    let mut uids: BTreeSet<Name> = cleared.take(EXCLUDED_MAX + 1).collect();
    if view.state.has_user_views {
        let marks = view.scan(Part::Hidden("").key(seq), Part::PastEdit(0).key(seq));
        for row in marks.take(EXCLUDED_MAX + 1) {
            let (key, _) = row?;
            let Part::Hidden(uid) = Part::parse(&key)? else { return Err(corrupt()) };
            uids.insert(uid.into());
        }
    }
    Ok((uids.len() <= EXCLUDED_MAX).then(|| uids.into_iter().collect()))
}
