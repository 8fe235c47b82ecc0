//! The patch under construction.

use std::{collections::BTreeSet, mem, sync::Arc};

use super::{
    StoreResult,
    key::Key,
    keys::{self, Index},
    limits::{PATCH_ROWS_FULL, PATCH_SIZE_FULL, PATCH_STREAMS_FULL},
    values::{Head, Value},
    view::View,
};
use crate::model::{
    change::{Change, ChangeBatch, ChangeEvent, ChangeKind, HistoryState, MemberSummary, Patch},
    id::Name,
    message::Message,
};

pub(super) struct Draft<'a> {
    pub(super) view: View<'a>,
    pub(super) closed_streams: BTreeSet<(Name, i64)>,
    pub(super) deleted_streams: BTreeSet<(Name, i64)>,
    /// [`ChangeBatch::allows_receipts`].
    pub(super) allows_receipts: bool,
    /// [`ChangeBatch::creates_reaction_counts`].
    pub(super) creates_reaction_counts: bool,
    /// [`ChangeBatch::counter_base`].
    counter_base: u64,
    stored_state: HistoryState,
    stored_head: Head,
    /// Indexes that lost a row at their first position.
    shortened: BTreeSet<Index>,
    events: Vec<ChangeEvent>,
    /// Bytes written, including overwritten ones.
    size: usize,
}

impl<'a> Draft<'a> {
    pub(super) fn new(view: View<'a>, batch: &ChangeBatch) -> Self {
        Self {
            allows_receipts: batch.allows_receipts,
            creates_reaction_counts: batch.creates_reaction_counts,
            counter_base: batch.counter_base,
            stored_state: view.state,
            stored_head: view.head.clone(),
            view,
            closed_streams: BTreeSet::new(),
            deleted_streams: BTreeSet::new(),
            shortened: BTreeSet::new(),
            events: Vec::new(),
            size: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        let swept = self.view.gaps.count(self.stored_state.swept, self.view.state.swept);
        let rows = self.view.written.len() + self.view.replaced.len() + self.events.len();
        rows as u64 + swept >= PATCH_ROWS_FULL as u64
            || self.size >= PATCH_SIZE_FULL
            || self.closed_streams.len() + self.deleted_streams.len() >= PATCH_STREAMS_FULL
    }

    pub(super) fn put(&mut self, key: Key, value: &impl Value) {
        let value = value.encode();
        self.size += key.len() + value.len();
        self.view.written.insert(key, Some(value));
    }

    pub(super) fn delete(&mut self, key: Key) {
        self.size += key.len();
        self.view.written.insert(key, None);
    }

    /// Writes a row whose absence means the default.
    pub(super) fn set<T: Value + Default + PartialEq>(&mut self, key: Key, value: &T) {
        if *value == T::default() { self.delete(key) } else { self.put(key, value) }
    }

    pub(super) fn replace(&mut self, message: Message) {
        self.size += message.size();
        self.view.replaced.insert(message.seq, Arc::new(message));
    }

    /// Takes `count` counters and returns the last.
    pub(super) fn reserve(&mut self, count: u64) -> u64 {
        self.view.state.counter =
            self.view.state.counter.max(self.counter_base).saturating_add(count);
        self.view.state.counter
    }

    pub(super) fn next_version(&self, version: u64) -> u64 {
        version.max(self.counter_base).saturating_add(1)
    }

    /// Moves a feed row from `position`, or from nowhere if that is 0, to the latest counter.
    pub(super) fn publish(&mut self, feed: Index, position: &mut u64, value: &impl Value) {
        self.unpublish(feed, *position);
        *position = self.view.state.counter;
        self.on_insert(feed, *position);
        self.put(feed.key(*position), value);
    }

    pub(super) fn unpublish(&mut self, feed: Index, position: u64) {
        if position == 0 {
            return;
        }
        self.on_delete(feed, position);
        if position > self.stored_state.counter {
            self.view.written.remove(&feed.key(position));
        } else {
            self.delete(feed.key(position));
        }
    }

    pub(super) fn start_timer(&mut self, time: u64, seq: u64, request: u64) {
        self.on_insert(Index::Timers, time);
        self.put(keys::timer(time, seq, request), &());
    }

    pub(super) fn delete_timer(&mut self, time: u64, seq: u64, request: u64) {
        self.on_delete(Index::Timers, time);
        self.delete(keys::timer(time, seq, request));
    }

    fn on_insert(&mut self, index: Index, position: u64) {
        let start = self.view.head.start_mut(index);
        if *start == 0 || position < *start {
            *start = position;
        }
    }

    fn on_delete(&mut self, index: Index, position: u64) {
        if position == self.view.head.start(index) {
            self.shortened.insert(index);
        }
    }

    /// Reports a change to a message, at the latest counter.
    pub(super) fn report(&mut self, change: &Change, kind: ChangeKind, message: &Message) {
        let version = self.view.replaced.get(&message.seq).map_or(message, |new| new).version();
        let event = self.event(change, kind, message.seq);
        self.events.push(ChangeEvent { message_id: message.id, version, ..event });
    }

    pub(super) fn report_floor(&mut self, change: &Change, kind: ChangeKind, floor: u64) {
        let event = self.event(change, kind, floor);
        self.events.push(event);
    }

    pub(super) fn report_settings(&mut self, change: &Change) {
        let event = self.event(change, ChangeKind::Settings, 0);
        self.events.push(event);
    }

    fn event(&mut self, change: &Change, kind: ChangeKind, seq: u64) -> ChangeEvent {
        self.size += change.actor.len();
        let (actor, counter) = (change.actor.clone(), self.view.state.counter);
        ChangeEvent { kind, actor, notify: change.notify, message_id: 0, seq, version: 0, counter }
    }

    /// Returns the patch, unless nothing changed.
    pub(super) fn finish(mut self) -> StoreResult<Option<Patch>> {
        for index in mem::take(&mut self.shortened) {
            let (from, to) = self.view.bounds(index, 0..=u64::MAX);
            let first = self.view.scan(from, to).next().transpose()?;
            *self.view.head.start_mut(index) =
                first.map_or(Ok(0), |row| keys::number(&row.0, 0))?;
        }
        if self.view.head != self.stored_head {
            self.set(Key::new(keys::HEAD), &self.view.head.clone());
        }
        let View { channel, mut state, written, replaced, .. } = self.view;
        if state == self.stored_state
            && written.is_empty()
            && replaced.is_empty()
            && self.deleted_streams.is_empty()
        {
            return Ok(None);
        }
        let expected_counter = self.stored_state.counter;
        state.counter = state.counter.max(expected_counter.saturating_add(1));
        let messages = replaced.into_values().filter(|message| message.seq > state.swept);
        Ok(Some(Patch {
            channel: channel.clone(),
            expected_counter,
            state: HistoryState { has_gaps: false, members: MemberSummary::default(), ..state },
            messages: messages.map(|message| Arc::unwrap_or_clone(message).into()).collect(),
            extras: written.into_iter().map(|(key, value)| (key.into(), value)).collect(),
            closed_streams: self
                .closed_streams
                .difference(&self.deleted_streams)
                .cloned()
                .collect(),
            deleted_streams: self.deleted_streams.into_iter().collect(),
            events: self.events,
            has_webhook: false,
        }))
    }
}
