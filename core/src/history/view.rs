//! One channel in a snapshot, overlaid with the writes of the batch so far.

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeMap,
    iter,
    ops::RangeInclusive,
};

use bytes::Bytes;

use super::{
    Store, StoreResult,
    key::Key,
    keys::{self, Index, Part, UserIndex},
    limits::WORK_UNIT_SIZE,
    load_gaps,
    timers::expiry_time,
    values::{Head, Meta, User, Value},
};
use crate::model::{
    change::{ChangeTime, HistoryState},
    id::{ChannelId, Name},
    message::{Message, SharedMessage},
    seq_gaps::SeqGaps,
    stream::StreamHead,
};

pub(super) struct View<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) channel: &'a ChannelId,
    pub(super) time: ChangeTime,
    pub(super) state: HistoryState,
    pub(super) gaps: SeqGaps,
    pub(super) head: Head,
    /// Written rows; `None` is a deletion.
    pub(super) written: BTreeMap<Key, Option<Bytes>>,
    /// Replaced messages by seq.
    pub(super) replaced: BTreeMap<u64, SharedMessage>,
    /// Caches [`Self::members`].
    pub(super) members: OnceCell<Option<Vec<Name>>>,
    work: Cell<usize>,
}

impl<'a> View<'a> {
    pub(super) fn open(
        store: &'a dyn Store,
        channel: &'a ChannelId,
        time: ChangeTime,
    ) -> StoreResult<Self> {
        let state = store.state(channel)?;
        let mut view = Self {
            store,
            channel,
            time,
            state,
            gaps: load_gaps(store, channel, &state)?,
            head: Head::default(),
            written: BTreeMap::new(),
            replaced: BTreeMap::new(),
            members: OnceCell::new(),
            work: Cell::new(0),
        };
        if view.state.counter > 0 {
            view.head = view.get(&Key::new(keys::HEAD))?.unwrap_or_default();
        }
        Ok(view)
    }

    /// The reads so far, in the units of [`super::limits::WORK_MAX`].
    pub(super) fn work(&self) -> usize {
        self.work.get()
    }

    fn charge(&self, units: usize) {
        self.work.set(self.work.get() + units);
    }

    /// Unix ms for timestamps. A slow local clock is corrected by the majority's.
    pub(super) fn now_ms(&self) -> i64 {
        self.time.now_ms.max(self.time.quorum_ms)
    }

    /// Whether a majority has reached this Unix time in seconds. 0 means never.
    pub(super) fn has_reached(&self, time: u64) -> bool {
        time != 0 && u64::try_from(self.time.quorum_ms / 1000).is_ok_and(|now| time <= now)
    }

    pub(super) fn is_removed(&self, message: &Message) -> bool {
        message.is_tombstone() || message.is_expired(self.time.quorum_ms)
    }

    pub(super) fn last_seq(&self) -> StoreResult<u64> {
        self.charge(SEEK_WORK);
        self.store.last_seq(self.channel)
    }

    /// The latest content of a message from the snapshot.
    pub(super) fn current(&self, stored: SharedMessage) -> SharedMessage {
        self.replaced.get(&stored.seq).cloned().unwrap_or(stored)
    }

    /// The messages in `after + 1..=through`.
    pub(super) fn messages(
        &self,
        after: u64,
        through: u64,
    ) -> impl DoubleEndedIterator<Item = StoreResult<SharedMessage>> {
        self.charge(SEEK_WORK);
        let stored =
            (after < through).then(|| self.store.messages(self.channel, after + 1..=through));
        stored.into_iter().flatten().map(|message| {
            let message = message?;
            self.charge(1 + message.size() / WORK_UNIT_SIZE);
            Ok(self.current(message))
        })
    }

    pub(super) fn next_stream(
        &self,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>> {
        // The empty channel holds claims, which have no content.
        if self.channel.id.is_empty() {
            return Ok(None);
        }
        self.charge(SEEK_WORK);
        self.store.next_stream(self.channel, after)
    }

    pub(super) fn message(&self, seq: u64) -> StoreResult<Option<SharedMessage>> {
        self.messages(seq.saturating_sub(1), seq).next().transpose()
    }

    pub(super) fn get<T: Value>(&self, key: &[u8]) -> StoreResult<Option<T>> {
        self.charge(1);
        let value = match self.written.get(key) {
            Some(value) => value.clone(),
            None => self.store.extra(self.channel, key)?,
        };
        value.map(|value| T::decode(&value)).transpose()
    }

    /// The message's row, or a new one.
    pub(super) fn meta(&self, message: &Message) -> StoreResult<Meta> {
        Ok(self.get(&Part::Meta.key(message.seq))?.unwrap_or_else(|| Meta {
            id: message.id,
            expires_at: expiry_time(message).unwrap_or(0),
            is_tombstone: message.is_tombstone(),
            ..Meta::default()
        }))
    }

    pub(super) fn user(&self, uid: &str) -> StoreResult<User> {
        Ok(self.get(&keys::user(uid))?.unwrap_or_default())
    }

    /// The `u` rows of all users.
    pub(super) fn all_users(&self) -> impl Iterator<Item = StoreResult<(Bytes, Bytes)>> {
        // No uid has this byte.
        self.scan(keys::user(""), keys::user("").bytes(&[0xff]))
    }

    /// The rows with `from <= key < to`.
    pub(super) fn scan(
        &self,
        from: Key,
        to: Key,
    ) -> impl Iterator<Item = StoreResult<(Bytes, Bytes)>> {
        let is_range = from < to;
        let stored = is_range.then(|| self.store.extras(self.channel, &from, &to));
        let mut stored = stored.into_iter().flatten().peekable();
        let written = is_range.then(|| self.written.range(from..to));
        let mut written = written.into_iter().flatten().peekable();
        iter::from_fn(move || {
            loop {
                self.charge(1);
                let first = written.next_if(|(key, _)| {
                    stored.peek().is_none_or(|row| row.as_ref().is_ok_and(|row| *row.0 >= ***key))
                });
                let Some((key, value)) = first else { return stored.next() };
                stored.next_if(|row| row.as_ref().is_ok_and(|row| *row.0 == **key));
                if let Some(value) = value {
                    return Some(Ok((Bytes::copy_from_slice(key), value.clone())));
                }
            }
        })
    }

    /// Like [`Self::scan`], with the number that ends each key and the decoded value.
    pub(super) fn numbered<T: Value>(
        &self,
        from: Key,
        to: Key,
    ) -> impl Iterator<Item = StoreResult<(u64, T)>> {
        self.scan(from, to).map(|row| {
            let (key, value) = row?;
            Ok((keys::last_number(&key)?, T::decode(&value)?))
        })
    }

    /// The keys between which an index has its rows at these positions.
    pub(super) fn bounds(&self, index: Index, positions: RangeInclusive<u64>) -> (Key, Key) {
        let start = self.head.start(index);
        let end = if start == 0 { 0 } else { positions.end().saturating_add(1) };
        (index.key(start.max(*positions.start())), index.key(end))
    }

    /// A user's rows above a position.
    pub(super) fn user_rows(
        &self,
        index: UserIndex,
        uid: &str,
        after: u64,
    ) -> impl Iterator<Item = StoreResult<(u64, u64)>> {
        self.numbered(index.key(uid, after.saturating_add(1)), index.key(uid, u64::MAX))
    }
}

/// The cost of positioning an iterator over messages, in rows.
const SEEK_WORK: usize = 8;
