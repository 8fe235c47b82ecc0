//! Pages of the four feeds, as one user sees them.
//!
//! A feed row only points at a message or reaction. Items are built from the current state.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, btree_map::Entry},
    iter,
    sync::Arc,
};

use super::{
    Store, StoreResult,
    keys::{Index, Part, UserIndex},
    limits::{FEED_LIMIT_MAX, PAGE_SIZE_FULL, WORK_MAX},
    receipts::Positions,
    values::{Meta, Reaction, ReactionRef, User, Value},
    view::View,
};
use crate::model::{
    change::{ChangeTime, ExtraItem, Feed, FeedPage, PinItem, ReactionItem, RevisedMessage},
    id::ChannelId,
    message::{Message, SharedMessage, setting},
};

pub(super) struct Reader<'a> {
    pub(super) view: View<'a>,
    pub(super) uid: &'a str,
    user: User,
    /// The higher of the channel's and the user's.
    pub(super) floor: u64,
    after: u64,
    /// Whether the client has read the feed before.
    is_resuming: bool,
    limit: usize,
    /// Caches [`Self::receipts`].
    pub(super) receipts: OnceCell<Vec<u64>>,
}

impl<'a> Reader<'a> {
    pub(super) fn open(
        store: &'a dyn Store,
        feed: &'a Feed,
        time: ChangeTime,
    ) -> StoreResult<Self> {
        let reader = Self::new(store, &feed.channel, &feed.reader, feed.after, time)?;
        Ok(Self { limit: feed.limit.clamp(1, FEED_LIMIT_MAX) as usize, ..reader })
    }

    pub(super) fn new(
        store: &'a dyn Store,
        channel: &'a ChannelId,
        uid: &'a str,
        after: u64,
        time: ChangeTime,
    ) -> StoreResult<Self> {
        let view = View::open(store, channel, time)?;
        let needs_user = after < view.state.counter || view.state.has_user_views;
        let user = if needs_user { view.user(uid)? } else { User::default() };
        Ok(Self {
            uid,
            floor: view.state.floor.max(user.floor),
            after: after.max(user.floor_counter),
            is_resuming: after > 0,
            limit: usize::MAX,
            receipts: OnceCell::new(),
            view,
            user,
        })
    }

    pub(super) fn rows<T: Value>(
        &self,
        feed: Index,
    ) -> impl Iterator<Item = StoreResult<(u64, T)>> {
        let counters = self.after.saturating_add(1)..=self.view.state.counter;
        let (from, to) = self.view.bounds(feed, counters);
        self.view.numbered(from, to)
    }

    fn is_full<T>(&self, items: &[T]) -> bool {
        items.len() >= self.limit || self.view.work() >= WORK_MAX
    }

    fn last_page<T>(&self, items: Vec<T>) -> FeedPage<T> {
        FeedPage { items, next: self.view.state.counter, has_more: false }
    }

    /// The counter at which the user deleted the message for themselves.
    fn hidden_counter(&self, seq: u64) -> StoreResult<Option<u64>> {
        if self.user.hidden_count == 0 {
            return Ok(None);
        }
        self.view.get(&UserIndex::Hidden.key(self.uid, seq))
    }

    /// The message as the user sees it, if at all.
    pub(super) fn message(&self, seq: u64) -> StoreResult<Option<Message>> {
        if seq <= self.floor {
            return Ok(None);
        }
        self.view.message(seq)?.map(|stored| self.visible(stored)).transpose()
    }

    pub(super) fn visible(&self, stored: SharedMessage) -> StoreResult<Message> {
        let is_deleted = stored.is_expired(self.view.time.quorum_ms)
            || self.hidden_counter(stored.seq)?.is_some();
        Ok(if is_deleted { stored.to_deleted() } else { Arc::unwrap_or_clone(stored) })
    }

    /// Builds a page from rows of counters and seqs. `item` also gets [`Self::message`].
    fn page<T>(
        &self,
        rows: impl Iterator<Item = StoreResult<(u64, u64)>>,
        mut item: impl FnMut(u64, u64, Option<Message>) -> StoreResult<Option<T>>,
    ) -> StoreResult<FeedPage<T>> {
        let (mut items, mut next, mut size) = (Vec::new(), self.after, 0);
        for row in rows {
            let (counter, seq) = row?;
            if self.is_full(&items) || size >= PAGE_SIZE_FULL {
                return Ok(FeedPage { items, next, has_more: true });
            }
            next = counter;
            let message = self.message(seq)?;
            size += message.as_ref().map_or(0, Message::size);
            items.extend(item(counter, seq, message)?);
        }
        Ok(self.last_page(items))
    }

    pub(super) fn updates(&self) -> StoreResult<FeedPage<RevisedMessage>> {
        self.page(self.rows(Index::Updates), |_, _, message| Ok(message.map(Into::into)))
    }

    fn is_pinned(&self, meta: &Meta) -> bool {
        meta.is_pinned && !self.view.has_reached(meta.expires_at)
    }

    pub(super) fn pins(&self) -> StoreResult<FeedPage<PinItem>> {
        self.page(self.rows(Index::Pins), |counter, seq, message| {
            // Only a client that has read the feed before can hold the pin of a trimmed message.
            let is_listed = message.is_some() || (self.is_resuming && seq <= self.view.state.floor);
            if !is_listed {
                return Ok(None);
            }
            Ok(self.view.get::<Meta>(&Part::Meta.key(seq))?.map(|meta| PinItem {
                message_id: meta.id,
                seq,
                counter,
                created_ms: meta.pin_created_ms,
                updated_ms: meta.pin_updated_ms,
                message: message.filter(|_| self.is_pinned(&meta)).map(Into::into),
            }))
        })
    }

    /// The channel's and the user's rows of the extras feed, merged by counter.
    pub(super) fn extra_rows(&self) -> impl Iterator<Item = StoreResult<(u64, u64)>> {
        let own = (self.user.hidden_count > 0)
            .then(|| self.view.user_rows(UserIndex::Extras, self.uid, self.after));
        let mut own = own.into_iter().flatten().peekable();
        let mut shared = self.rows(Index::Extras).peekable();
        // Errors sort first.
        let order = |row: &StoreResult<(u64, u64)>| row.as_ref().map_or(0, |row| row.0);
        iter::from_fn(move || {
            own.next_if(|own| shared.peek().is_none_or(|shared| order(own) < order(shared)))
                .or_else(|| shared.next())
        })
    }

    pub(super) fn extras(&self) -> StoreResult<FeedPage<ExtraItem>> {
        let mut positions: Option<Positions> = None;
        self.page(self.extra_rows(), |counter, _, message| {
            let Some(message) = message else { return Ok(None) };
            let meta = self.view.meta(&message)?;
            // A message with a row in both parts is listed at the later one.
            if counter < meta.extra_counter.max(self.hidden_counter(message.seq)?.unwrap_or(0)) {
                return Ok(None);
            }
            let is_edited = message.version() > 0 && !message.is_tombstone();
            let mut item = ExtraItem {
                message_id: message.id,
                seq: message.seq,
                counter,
                revision: message.revision.as_deref().cloned().unwrap_or_default(),
                is_pinned: self.is_pinned(&meta),
                edited_payload: is_edited.then(|| message.payload.clone()),
                ..ExtraItem::default()
            };
            if message.setting & setting::RECEIPT != 0 {
                let positions = match &mut positions {
                    Some(positions) => positions,
                    empty => empty.insert(self.view.positions()?.unwrap_or_default()),
                };
                item.is_read = self.user.receipt >= message.seq && &*message.from != self.uid;
                (item.read_count, item.unread_count) = positions.counts(&message);
            }
            Ok(Some(item))
        })
    }

    pub(super) fn reactions(&self) -> StoreResult<FeedPage<ReactionItem>> {
        let (mut items, mut next) = (Vec::new(), self.after);
        let mut metas = BTreeMap::<u64, Option<Meta>>::new();
        for row in self.rows(Index::Reactions) {
            let (counter, ReactionRef { seq, slot }) = row?;
            if self.is_full(&items) {
                return Ok(FeedPage { items, next, has_more: true });
            }
            let meta = match metas.entry(seq) {
                _ if seq <= self.floor => None,
                Entry::Occupied(known) => known.into_mut().as_ref(),
                Entry::Vacant(new) => new.insert(self.view.get(&Part::Meta.key(seq))?).as_ref(),
            };
            if let Some(meta) = meta.filter(|meta| meta.removal_counter == counter) {
                // Slot n was removed at `base + n + 1`.
                let base = counter.saturating_sub(meta.slot_count);
                let from = Part::Reaction(next.saturating_sub(base)).key(seq);
                let to = Part::Reaction(meta.slot_count).key(seq);
                for row in self.view.numbered::<Reaction>(from, to) {
                    let (slot, reaction) = row?;
                    if self.is_full(&items) {
                        return Ok(FeedPage { items, next, has_more: true });
                    }
                    next = base.saturating_add(slot).saturating_add(1);
                    if !reaction.is_deleted {
                        items.push(self.reaction_item(meta, next, reaction));
                    }
                }
            } else if let Some(meta) = meta
                && let Some(reaction) = self.view.get::<Reaction>(&Part::Reaction(slot).key(seq))?
                && (reaction.is_deleted || meta.removal_counter == 0)
            {
                items.push(self.reaction_item(meta, counter, reaction));
            }
            next = counter;
        }
        Ok(self.last_page(items))
    }

    fn reaction_item(&self, meta: &Meta, counter: u64, reaction: Reaction) -> ReactionItem {
        let Reaction { created_ms, is_deleted, uid, emoji, .. } = reaction;
        let is_deleted = is_deleted || meta.is_tombstone || self.view.has_reached(meta.expires_at);
        ReactionItem {
            message_id: meta.id,
            counter,
            uid: uid.into(),
            emoji,
            is_deleted,
            created_ms,
        }
    }
}
