//! The rules of message changes, feeds, retention and erasure (decision 0024).
//!
//! Everything here is a pure function of a [`Store`] snapshot, and runs on a storage reader thread.
//! [`plan`] turns changes into a patch for the leader to replicate; [`query`] reads a page. Both do
//! a bounded amount of work ([`limits`]).

mod details;
mod draft;
mod edit;
mod erase;
mod erase_streams;
mod feeds;
mod gaps;
mod import;
mod key;
mod keys;
pub mod limits;
mod members;
mod orphan_streams;
mod pins;
mod presence;
mod push;
mod reaction_counts;
mod reactions;
mod read_viewed;
mod receipts;
mod recipients;
mod remove;
mod retention;
mod search;
mod settings;
mod store;
mod sweep;
mod sync;
#[cfg(test)]
mod tests;
mod timers;
mod triggers;
mod user_view;
mod values;
mod view;

use std::collections::BTreeMap;

pub(crate) use self::presence::connections_row;
#[cfg(any(test, fuzzing))]
pub use self::values::fuzz_row;
use self::{draft::Draft, values::User, view::View};
pub use self::{
    gaps::{gaps_of_extra, gaps_row, load_gaps},
    keys::uid_of_extra,
    read_viewed::{read_viewed, user_views},
    store::{Candidates, ChannelSet, Store, StoreError, StoreIter, StoreResult},
    timers::expiry_row,
    triggers::Triggers,
    user_view::{hidden_seqs, user_floor},
};
use crate::{
    model::{
        change::{
            Change, ChangeBatch, ChangeError, ChangeTime, Changed, HistoryState, ImportedChange,
            MemberSummary, Operation, Page, Plan, Query,
        },
        id::SYSTEM_UID,
        message::SharedMessage,
    },
    protocol::frame::FRAME_SIZE_MAX,
    request::{Denial, Rule},
};

/// Why evaluation stopped. An operation is rejected only before its first write.
#[derive(Debug, thiserror::Error)]
enum Abort {
    #[error(transparent)]
    Rejected(#[from] ChangeError),
    #[error("the user may not make this change")]
    Denied(Denial),
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn split<T>(result: Result<T, Abort>) -> StoreResult<Result<T, ChangeError>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Abort::Rejected(error)) => Ok(Err(error)),
        Err(Abort::Denied(_)) => Ok(Err(ChangeError::Invalid)),
        Err(Abort::Store(error)) => Err(error),
    }
}

/// Evaluates changes in order until the patch is full. Each sees the writes of those before it.
///
/// # Errors
/// A read failed, or a row is corrupt.
pub fn plan(store: &dyn Store, batch: &ChangeBatch) -> StoreResult<Plan> {
    // A lookup by ID has a high fixed cost, so the batch shares one.
    let (mut ids, mut count) = (Vec::new(), 0);
    for change in &batch.changes {
        let named = if is_valid(change) { change.operation.ids() } else { &[] };
        if ids.len() + named.len() > limits::BATCH_IDS_MAX {
            break;
        }
        ids.extend_from_slice(named);
        count += 1;
    }
    ids.sort_unstable();
    ids.dedup();
    let found = if ids.is_empty() { Vec::new() } else { store.find(&batch.channel, &ids)? };
    let found = found.into_iter().flatten().map(|message| (message.id, message)).collect();

    let mut draft = Draft::new(View::open(store, &batch.channel, batch.time)?, batch);
    let (mut results, mut denials) = (Vec::with_capacity(count), Vec::new());
    for (position, change) in batch.changes.iter().take(count).enumerate() {
        let floor = draft.view.state.floor;
        let rule = batch.client_rules.get(position).copied().flatten();
        let result = evaluate(&mut draft, (change, rule), &found, batch.retry_window_ms);
        if let Err(Abort::Denied(denial)) = result {
            denials.push((position, denial));
        }
        results.push(split(result)?);
        if draft.view.state.floor > floor {
            draft.unpin_trimmed()?;
        }
        if draft.is_full() || draft.view.work() >= limits::WORK_MAX {
            break;
        }
    }
    Ok(Plan { results, denials, patch: draft.finish()? })
}

fn is_valid(Change { actor, operation, .. }: &Change) -> bool {
    let is_list = |ids: &[i64]| (1..=limits::IDS_MAX).contains(&ids.len());
    let is_edit = |payload: &[u8], request_id: &str| {
        (1..=FRAME_SIZE_MAX).contains(&payload.len())
            && (1..=limits::REQUEST_ID_SIZE_MAX).contains(&request_id.len())
    };
    let has_actor = !actor.is_empty();
    let has_valid_fields = match operation {
        Operation::Edit { payload, request_id, .. } => is_edit(payload, request_id),
        Operation::RewrittenEdit(edit) => is_edit(&edit.payload, &edit.request_id),
        Operation::Revoke { ids } | Operation::Delete { ids, for_all: true } => is_list(ids),
        Operation::MarkRead { ids } | Operation::Delete { ids, for_all: false } => {
            has_actor && is_list(ids)
        }
        Operation::React { emoji, .. } => has_actor && emoji.len() <= limits::EMOJI_SIZE_MAX,
        Operation::Clear { through } => has_actor && *through > 0,
        Operation::Configure(update) => {
            has_actor && update.data.as_deref().map_or(0, str::len) <= limits::CHAT_DATA_SIZE_MAX
        }
        Operation::Trim { through, .. } => *through > 0,
        Operation::Pin { .. }
        | Operation::SetPolicy(_)
        | Operation::Maintain { .. }
        | Operation::EraseStreams { .. } => true,
        Operation::Import(change) => match &**change {
            ImportedChange::Floor(floor) => *floor <= u64::from(u32::MAX),
            ImportedChange::Version { payload, revision, .. } => {
                payload.len() <= FRAME_SIZE_MAX
                    && revision.revoker.as_deref().map_or(0, str::len) <= limits::ACTOR_SIZE_MAX
            }
        },
        Operation::Erase { .. } => return has_actor && &**actor != SYSTEM_UID,
    };
    has_valid_fields && actor.len() <= limits::ACTOR_SIZE_MAX
}

/// The current content of the messages that an operation names, distinct and in seq order. For a
/// client, those that it cannot see are missing.
fn resolve(
    view: &View<'_>,
    (Change { actor, operation, .. }, is_client): (&Change, bool),
    found: &BTreeMap<i64, SharedMessage>,
) -> Result<Vec<SharedMessage>, Abort> {
    let user = if is_client { view.user(actor)? } else { User::default() };
    let floor = view.state.floor.max(user.floor);
    // A deletion for oneself must succeed when it is retried.
    let skips_hidden =
        user.hidden_count > 0 && !matches!(operation, Operation::Delete { for_all: false, .. });
    let mut messages = Vec::with_capacity(operation.ids().len());
    for id in operation.ids() {
        let (count, room) = (messages.len(), limits::MESSAGES_MAX - messages.len());
        let copies = match found.get(id) {
            Some(_) if operation.reaches_copies() => {
                view.store.copies(view.channel, *id, room + 1)?
            }
            message => Vec::from_iter(message.cloned()),
        };
        if copies.len() > room {
            return Err(ChangeError::Exhausted.into());
        }
        for message in copies {
            if message.seq > floor && !(skips_hidden && view.is_hidden(actor, message.seq)?) {
                messages.push(view.current(message));
            }
        }
        if messages.len() > count && view.channel.command_base().is_some() {
            return Err(ChangeError::NotUpdatable.into());
        }
        // A client confirms what it displays, which may include trimmed messages.
        if messages.len() == count && !matches!(operation, Operation::MarkRead { .. }) {
            return Err(ChangeError::NotFound.into());
        }
    }
    messages.sort_unstable_by_key(|message| message.seq);
    messages.dedup_by_key(|message| message.seq);
    Ok(messages)
}

/// Checks a change by the messages' author. Returns whether it is too late to edit them. A removal
/// is rejected only for messages that it would change, so that its retry always succeeds.
fn check_author(
    view: &View<'_>,
    change: &Change,
    messages: &[SharedMessage],
    window_ms: u64,
) -> Result<bool, Abort> {
    if messages.iter().any(|message| message.from != change.actor) {
        return Err(Abort::Denied(Denial::Forbidden));
    }
    let is_late = |message: &SharedMessage| {
        let age_ms = view.now_ms().saturating_sub(message.timestamp.saturating_mul(1000));
        u64::try_from(age_ms).unwrap_or(0) >= window_ms
    };
    let is_recall = matches!(change.operation, Operation::Revoke { .. });
    let is_removal = is_recall || matches!(change.operation, Operation::Delete { .. });
    let mut changed = messages.iter().filter(|message| view.would_remove(message, is_recall));
    if is_removal && changed.any(&is_late) {
        return Err(Abort::Denied(Denial::WindowExpired));
    }
    Ok(messages.iter().any(is_late))
}

fn evaluate(
    draft: &mut Draft<'_>,
    (change, client_rule): (&Change, Option<Rule>),
    found: &BTreeMap<i64, SharedMessage>,
    retry_window_ms: u64,
) -> Result<Changed, Abort> {
    if !is_valid(change) {
        return Err(ChangeError::Invalid.into());
    }
    let messages = resolve(&draft.view, (change, client_rule.is_some()), found)?;
    let is_late = match client_rule.and_then(|rule| rule.author_window_ms) {
        Some(window_ms) => check_author(&draft.view, change, &messages, window_ms)?,
        None => false,
    };
    let live = Vec::from_iter(messages.iter().filter(|m| !draft.view.is_removed(m)));
    let live =
        live.split_first().ok_or(ChangeError::NotFound).map(|(first, copies)| (&***first, copies));
    match &change.operation {
        Operation::Edit { payload, request_id, expected_version, .. } => {
            let (submitted, expected_version) = (payload, *expected_version);
            let edit = edit::Edit { payload, submitted, request_id, expected_version };
            let (message, copies) = live?;
            return draft.edit(change, message, copies, &edit, is_late, retry_window_ms);
        }
        Operation::RewrittenEdit(edit) => {
            let (message, copies) = live?;
            return draft.edit(
                change,
                message,
                copies,
                &edit.as_ref().into(),
                is_late,
                retry_window_ms,
            );
        }
        Operation::Revoke { .. } => draft.remove_all(change, &messages, Some(&change.actor))?,
        Operation::Delete { for_all: true, .. } => draft.remove_all(change, &messages, None)?,
        Operation::Delete { for_all: false, .. } => draft.hide(change, &messages)?,
        Operation::React { emoji, .. } => draft.react(change, live?.0, emoji)?,
        Operation::Pin { is_pinned, .. } => {
            let (first, copies) = live?;
            draft.pin(change, first, *is_pinned)?;
            copies.iter().try_for_each(|copy| draft.pin(change, copy, false))?;
        }
        Operation::MarkRead { .. } => draft.mark_read(change, &messages)?,
        Operation::Clear { through } => draft.clear(change, *through)?,
        Operation::Trim { through, dry_run } => return Ok(draft.trim(change, *through, *dry_run)?),
        Operation::Configure(update) => draft.configure(change, update)?,
        Operation::Import(imported) => draft.import(imported)?,
        Operation::SetPolicy(policy) => draft.view.state.policy = *policy,
        Operation::Maintain { cluster, through } => {
            return Ok(Changed::Step { next: draft.maintain(*cluster, *through)? });
        }
        Operation::EraseStreams { resumes } => {
            return Ok(Changed::Step { next: draft.erase_all_streams(*resumes)? });
        }
        Operation::Erase { keep_messages, after } => {
            return Ok(Changed::Step { next: draft.erase(&change.actor, *keep_messages, *after)? });
        }
    }
    Ok(Changed::Done)
}

/// Reads one page.
///
/// # Errors
/// A read failed, or a row is corrupt.
pub fn query(
    store: &dyn Store,
    query: &Query,
    time: ChangeTime,
) -> StoreResult<Result<Page, ChangeError>> {
    let reader = |feed| feeds::Reader::open(store, feed, time);
    Ok(Ok(match query {
        // The encoding omits the members, so a requester on this node does not get them either.
        Query::State(channel) => {
            Page::State(HistoryState { members: MemberSummary::default(), ..store.state(channel)? })
        }
        Query::Updates(feed) => Page::Updates(reader(feed)?.updates()?),
        Query::Extras(feed) => Page::Extras(reader(feed)?.extras()?),
        Query::Reactions(feed) => Page::Reactions(reader(feed)?.reactions()?),
        Query::Pins(feed) => Page::Pins(reader(feed)?.pins()?),
        Query::Receipt { channel, id } => {
            return split(View::open(store, channel, time)?.receipt(*id));
        }
        Query::Due { scan, cluster } => retention::due(store, scan, *cluster, time)?,
        Query::Preview { channel, policy } => {
            Page::Preview(View::open(store, channel, time)?.preview(*policy)?)
        }
        Query::Traces { scan, uids } => return split(erase::traces(store, scan, uids, time)),
        Query::Claims { uids, after, .. } => {
            return split(erase_streams::claims(store, uids, after.clone()));
        }
        Query::Search(search) => Page::Search(search::step(store, search, time)?),
        Query::Sync(query) => sync::page(store, query, time)?,
        Query::Flags(chats) => return split(settings::flags(store, chats)),
        Query::Muted(query) => settings::muted(store, query)?,
        Query::Members(query) => Page::Members(Box::new(members::page(store, query)?)),
        Query::Written(chats) => return split(presence::written(store, chats)),
        Query::LastSeen(query) => Page::LastSeen(presence::last_seen(store, query, time.now_ms)?),
        Query::Connections(query) => {
            Page::Connections(presence::updated_rows(store, query, time.now_ms)?)
        }
        Query::Intervals(query) => Page::Intervals(presence::intervals(store, query, time.now_ms)?),
        Query::Recipients(query) => {
            return split(View::open(store, &query.channel, time)?.recipients(query));
        }
        Query::Details(query) => {
            let reader = feeds::Reader::new(store, &query.channel, &query.reader, 0, time)?;
            Page::Details(reader.details_page(&query.seqs)?)
        }
        Query::Push { channel, after } => {
            Page::Push(Box::new(push::read(store, channel, *after, time)?))
        }
        Query::Channels(scan) => {
            let count = limits::SCAN_CHANNELS_MAX;
            let channels = store.channels(ChannelSet::All, scan.after.as_ref(), count)?;
            Page::Channels { next: channels.get(count - 1).cloned(), channels }
        }
    }))
}
