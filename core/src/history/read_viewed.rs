//! Applies floors to a history read, and finds the reader's deletions in the same snapshot.

use bytes::Bytes;

use super::{Store, StoreResult, hidden_seqs, keys, load_gaps, user_floor, view::View};
use crate::model::{
    access,
    change::ChangeTime,
    id::{ChannelId, Name},
    message::SharedMessage,
    row::{ChannelView, Read, Rows, SummaryQuery, UserView, ViewedRows},
    stream::{StreamKey, StreamView},
};

/// Serves [`Read::Viewed`]. `execute` runs the inner read on the snapshot of `store`.
///
/// # Errors
/// A read of `store` failed.
pub fn read_viewed(
    store: &dyn Store,
    reader: &str,
    read: &Read,
    execute: impl FnOnce(&Read) -> Rows,
) -> StoreResult<Rows> {
    let viewer = Viewer { store, reader };
    let (mut views, mut anchors) = (Vec::new(), Vec::new());
    let mut read = read.clone();
    if let Read::Messages { channel, first, .. } = &mut read {
        let view = viewer.view(channel)?;
        *first = view.floor.saturating_add(1).max(*first);
        views.push(view);
    } else if let Read::Summaries { items, .. } = &mut read {
        views = items.iter_mut().map(|item| viewer.narrow(item)).collect::<StoreResult<_>>()?;
    }
    let is_empty = matches!(read, Read::Messages { first, last, .. } if first > last);
    let mut rows = if is_empty { Rows::Messages(Vec::new()) } else { execute(&read) };
    match (&read, &mut rows, views.as_mut_slice()) {
        (_, Rows::Messages(messages), [view]) => viewer.add_hidden(view, messages)?,
        (_, Rows::Summaries(summaries), views) => {
            for (view, summary) in views.iter_mut().zip(summaries) {
                viewer.add_hidden(view, &summary.recents)?;
            }
        }
        (Read::Find { channel, .. }, Rows::Found(found), _) => {
            views.push(viewer.filter_found(channel, found)?);
        }
        (Read::Streams(keys), Rows::Streams(streams), _) => {
            anchors = filter_streams(store, keys, streams)?;
        }
        _ => return Ok(rows),
    }
    Ok(Rows::Viewed(Box::new(ViewedRows { rows, views, anchors })))
}

/// The views of those users who may have a floor or deletions. Everything below `first` counts as cleared.
///
/// # Errors
/// A read of `store` failed.
pub fn user_views(
    store: &dyn Store,
    channel: &ChannelId,
    uids: &[Name],
    first: u64,
) -> StoreResult<Vec<UserView>> {
    let mut views = Vec::new();
    for uid in uids {
        if store.extra(channel, &keys::user(uid))?.is_some() {
            let floor = user_floor(store, channel, uid)?.max(first.saturating_sub(1));
            let hidden = hidden_seqs(store, channel, uid, floor.saturating_add(1)..=u64::MAX)?;
            views.push(UserView { uid: uid.clone(), floor, hidden });
        }
    }
    Ok(views)
}

impl ChannelView {
    /// The users whose floor or deletions these extra rows may change. Either rewrites their row.
    pub(crate) fn changed_readers<V>(extras: &[(Bytes, V)]) -> impl Iterator<Item = &str> {
        let prefix = keys::user("");
        extras.iter().filter_map(move |(key, _)| str::from_utf8(key.strip_prefix(&*prefix)?).ok())
    }
}

struct Viewer<'a> {
    store: &'a dyn Store,
    reader: &'a str,
}

impl Viewer<'_> {
    fn view(&self, channel: &ChannelId) -> StoreResult<ChannelView> {
        let state = self.store.state(channel)?;
        let mut view = ChannelView::new(&state, load_gaps(self.store, channel, &state)?);
        if view.depends_on(self.reader) {
            view.floor = view.floor.max(user_floor(self.store, channel, self.reader)?);
        }
        Ok(view)
    }

    fn narrow(&self, query: &mut SummaryQuery) -> StoreResult<ChannelView> {
        let is_listed = |list| self.store.is_listed(&query.channel, list, self.reader);
        let is_unreadable = !access::may_read(&query.channel, self.reader, is_listed)?;
        let view = ChannelView { is_unreadable, ..self.view(&query.channel)? };
        let after = if view.is_changed && query.after > view.floor {
            view.summary_after(query, self.store.last_seq(&query.channel)?)
        } else {
            query.after.max(view.floor)
        };
        if after < query.after && query.is_metadata_only() {
            // An outline would not show whether the last message has changed.
            query.read_to = query.after;
        }
        query.after = after;
        Ok(view)
    }

    /// `messages` are sorted by seq, in either direction.
    fn add_hidden(&self, view: &mut ChannelView, messages: &[SharedMessage]) -> StoreResult<()> {
        if view.depends_on(self.reader)
            && let (Some(a), Some(b)) = (messages.first(), messages.last())
        {
            let seqs = a.seq.min(b.seq)..=a.seq.max(b.seq);
            view.hidden.extend(hidden_seqs(self.store, &a.channel, self.reader, seqs)?);
        }
        Ok(())
    }

    fn filter_found(
        &self,
        channel: &ChannelId,
        found: &mut [Option<SharedMessage>],
    ) -> StoreResult<ChannelView> {
        let mut view = self.view(channel)?;
        for message in found {
            message.take_if(|message| message.seq <= view.floor);
            self.add_hidden(&mut view, message.as_slice())?;
        }
        view.hidden.sort_unstable();
        Ok(view)
    }
}

/// A stream's rows outlive its trimmed or expired message until the next maintenance step. Empties
/// the streams of trimmed messages, and returns the messages that can expire.
fn filter_streams(
    store: &dyn Store,
    keys: &[StreamKey],
    streams: &mut [StreamView],
) -> StoreResult<Vec<SharedMessage>> {
    let mut expiring = Vec::new();
    let mut streams: Vec<_> = keys.iter().map(|key| &key.channel).zip(streams).collect();
    streams.retain(|(_, stream)| !stream.substreams.is_empty());
    for streams in streams.chunk_by_mut(|(a, _), (b, _)| a == b) {
        let Some(&(channel, _)) = streams.first() else { continue };
        // At this time, every timer is due.
        let view = View::open(store, channel, ChangeTime { now_ms: 0, quorum_ms: i64::MAX })?;
        let state = view.state;
        if state.swept == state.floor && !view.has_timer_work()? {
            continue;
        }
        let ids: Vec<i64> = streams.iter().map(|(_, stream)| stream.head.message_id).collect();
        for ((_, stream), anchor) in streams.iter_mut().zip(store.find(channel, &ids)?) {
            match anchor {
                Some(anchor) if anchor.seq <= state.floor => stream.substreams.clear(),
                anchor => expiring.extend(anchor.filter(|anchor| anchor.expires_at().is_some())),
            }
        }
    }
    Ok(expiring)
}
