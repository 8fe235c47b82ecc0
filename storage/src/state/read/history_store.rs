//! The [`Store`] that changes and queries read on disk.

use std::{
    cell::RefCell,
    ops::{
        Bound::{self, Excluded, Included},
        RangeInclusive,
    },
};

use bytes::Bytes;
use jindou_core::{
    history::{Candidates, ChannelSet, Store, StoreError, StoreIter, StoreResult},
    model::{
        change::HistoryState,
        channel_info::List,
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
        stream::{FINISH_SUBSTREAM, StreamHead, StreamKey, StreamPart, StreamView},
    },
    util::map::Map,
};

use super::{Reader, Result};
use crate::{
    codec::channel_prefix,
    keyspace::{Table, history, index::lookup, list, message, sent, stream, webhook_event},
    scan::{self, KeyRange, RowSource as _, Selection},
    state::reader_pool::{is_overdue, yield_if_due},
};

type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

pub(in crate::state) struct HistoryStore<'a> {
    pub(super) reader: &'a Reader,
    pub(super) raft_group: RaftGroupId,
    /// Nearly every step of a read needs its channel's state.
    states: RefCell<Map<ChannelId, HistoryState>>,
}

impl<'a> HistoryStore<'a> {
    /// A store for one read.
    pub(in crate::state) fn new(reader: &'a Reader, raft_group: RaftGroupId) -> Self {
        Self { reader, raft_group, states: RefCell::default() }
    }

    pub(super) fn history_state(&self, channel: &ChannelId) -> Result<HistoryState> {
        if let Some(state) = self.states.borrow().get(channel) {
            return Ok(*state);
        }
        let state = scan::history_state(self.reader, self.raft_group, channel)?;
        self.states.borrow_mut().insert(channel.clone(), state);
        Ok(state)
    }

    /// Reports corruption before the error loses its type.
    fn checked<T>(&self, read: impl FnOnce() -> Result<T>) -> StoreResult<T> {
        self.reader.alarm.check_read(read()).map_err(|e| StoreError(e.to_string()))
    }

    fn iter<T: 'static>(
        &self,
        table: Table,
        bounds: impl FnOnce() -> Result<Bounds>,
        decode: impl Fn(&[u8], &[u8]) -> Result<T> + 'static,
    ) -> StoreIter<'_, T> {
        match self.checked(bounds).map(|(from, to)| KeyRange::new(from, to)) {
            Ok(Some(range)) => Box::new(self.reader.rows(table, range).map(move |row| {
                self.checked(|| row.and_then(|(key, value)| decode(&key, &value)))
            })),
            Ok(None) => Box::new(std::iter::empty()),
            Err(e) => Box::new(std::iter::once(Err(e))),
        }
    }
}

impl Store for HistoryStore<'_> {
    fn is_overdue(&self) -> bool {
        is_overdue()
    }

    fn state(&self, channel: &ChannelId) -> StoreResult<HistoryState> {
        self.checked(|| self.history_state(channel))
    }

    fn last_seq(&self, channel: &ChannelId) -> StoreResult<u64> {
        let floor = self.state(channel)?.floor;
        self.checked(|| match self.reader.head(self.raft_group, channel)? {
            Some(head) => Ok(head.seq.max(floor)),
            None => self.reader.last_seq(self.raft_group, channel, floor),
        })
    }

    fn messages(
        &self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> StoreIter<'_, SharedMessage> {
        let bounds = || {
            let swept = self.history_state(channel)?.swept;
            let key = |seq| message::key(self.raft_group, channel, seq).map(Included);
            Ok((key(swept.saturating_add(1).max(*seqs.start()))?, key(*seqs.end())?))
        };
        let channel = channel.clone();
        self.iter(Table::Message, bounds, move |key, value| {
            yield_if_due();
            message::decode(&channel, message::seq_of(key)?, value)
        })
    }

    fn find(&self, channel: &ChannelId, ids: &[i64]) -> StoreResult<Vec<Option<SharedMessage>>> {
        let (Reader { snapshot, tables, .. }, swept) = (self.reader, self.state(channel)?.swept);
        let find = |id: &i64| {
            let digest = lookup::id_digest(self.raft_group, *id);
            tables.id_lookup.find(&tables.message_index, snapshot, digest, |seq| {
                let message = self.reader.message_above(self.raft_group, channel, seq, swept)?;
                Ok(message.filter(|message| message.id == *id))
            })
        };
        self.checked(|| ids.iter().map(find).collect())
    }

    fn copies(
        &self,
        channel: &ChannelId,
        id: i64,
        count_max: usize,
    ) -> StoreResult<Vec<SharedMessage>> {
        let (Reader { snapshot, tables, .. }, swept) = (self.reader, self.state(channel)?.swept);
        let digest = lookup::id_digest(self.raft_group, id);
        self.checked(|| {
            // During a merge, the index lists a seq twice.
            let mut copies = std::collections::BTreeMap::new();
            tables.id_lookup.find(&tables.message_index, snapshot, digest, |seq| {
                let message = self.reader.message_above(self.raft_group, channel, seq, swept)?;
                copies.extend(message.filter(|message| message.id == id).map(|copy| (seq, copy)));
                Ok((copies.len() >= count_max).then_some(()))
            })?;
            Ok(copies.into_values().collect())
        })
    }

    fn extra(&self, channel: &ChannelId, key: &[u8]) -> StoreResult<Option<Bytes>> {
        self.checked(|| {
            let key = history::key(self.raft_group, channel, key)?;
            self.reader.get(Table::History, &key, history::decode_extra)
        })
    }

    fn extras(&self, channel: &ChannelId, from: &[u8], to: &[u8]) -> StoreIter<'_, (Bytes, Bytes)> {
        let key = |extra| history::key(self.raft_group, channel, extra);
        let prefix_size = match self.checked(|| key(&[])) {
            Ok(prefix) if self.reader.tables.filter.may_contain(Table::History, &prefix) => {
                prefix.len()
            }
            other => return Box::new(other.err().map(Err).into_iter()),
        };
        // The empty key is the state's.
        let bounds = || Ok((Included(key(from.max(&[0]))?), Excluded(key(to)?)));
        self.iter(Table::History, bounds, move |key, value| {
            let extra = Bytes::copy_from_slice(key.get(prefix_size..).unwrap_or_default());
            Ok((extra, history::decode_extra(value)?))
        })
    }

    fn list(&self, channel: &ChannelId, list: List, after: &str) -> StoreIter<'_, Name> {
        let key = |uid| list::key(self.raft_group, channel, list, uid);
        let bounds = || Ok((Excluded(key(after)?), KeyRange::with_prefix(&key("")?).0.1));
        self.iter(Table::List, bounds, |key, _| Ok(list::parse_key(key)?.3))
    }

    fn listed_since(&self, channel: &ChannelId, list: List, uid: &str) -> StoreResult<Option<i64>> {
        self.checked(|| {
            let key = list::key(self.raft_group, channel, list, uid)?;
            self.reader.get(Table::List, &key, list::decode)
        })
    }

    fn last_sent(&self, channel: &ChannelId, uid: &str) -> StoreResult<u64> {
        self.checked(|| {
            let key = sent::key(self.raft_group, channel, uid)?;
            Ok(self.reader.get(Table::Sent, &key, sent::decode)?.unwrap_or(0))
        })
    }

    fn stream_head(&self, channel: &ChannelId, number: &Name) -> StoreResult<Option<StreamHead>> {
        let stream = StreamKey::new(channel.clone(), number.clone());
        let head = self.checked(|| {
            let key = stream::metadata_range(self.raft_group, &stream)?.start;
            self.reader.get(Table::Stream, &key, |value| stream::decode(&key, value))
        })?;
        Ok(if let Some((_, _, StreamPart::Head(head))) = head { Some(head) } else { None })
    }

    fn stream_view(&self, channel: &ChannelId, number: &Name) -> StoreResult<StreamView> {
        let stream = StreamKey::new(channel.clone(), number.clone());
        let bounds = || Ok(KeyRange::with_prefix(&stream::prefix(self.raft_group, &stream)?).0);
        let parts =
            self.iter(Table::Stream, bounds, |key, value| Ok(stream::decode(key, value)?.2));
        Ok(StreamView::from_parts(parts.collect::<StoreResult<Vec<_>>>()?))
    }

    fn is_stream_finished(&self, channel: &ChannelId, number: &Name) -> StoreResult<bool> {
        let stream = StreamKey::new(channel.clone(), number.clone());
        self.checked(|| {
            let key = stream::substream_key(self.raft_group, &stream, FINISH_SUBSTREAM)?;
            Ok(self.reader.get(Table::Stream, &key, |_| Ok(()))?.is_some())
        })
    }

    fn next_stream(
        &self,
        channel: &ChannelId,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>> {
        let bounds = || {
            let prefix = channel_prefix(stream::NAME, self.raft_group, channel)?.finish();
            let (mut from, to) = KeyRange::with_prefix(&prefix).0;
            if let Some(after) = after {
                let after = StreamKey::new(channel.clone(), after.clone());
                from = scan::beyond(&stream::prefix(self.raft_group, &after)?);
            }
            Ok((from, to))
        };
        let first = self.iter(Table::Stream, bounds, stream::decode).next().transpose()?;
        Ok(first.map(|(_, key, part)| {
            let head = if let StreamPart::Head(head) = part { head } else { StreamHead::default() };
            (key.client_msg_no, head)
        }))
    }

    fn channels(
        &self,
        set: ChannelSet,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Vec<ChannelId>> {
        self.checked(|| scan::channel_ids(self.reader, self.raft_group, set, after, count_max))
    }

    fn candidates(
        &self,
        wanted: Candidates<'_>,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Option<Vec<ChannelId>>> {
        let selection = Selection::History(wanted);
        self.checked(|| self.reader.select(self.raft_group, selection, after, count_max))
    }

    fn oldest_webhook_ms(&self) -> StoreResult<Option<i64>> {
        let key = |number| webhook_event::key(self.raft_group, number);
        let bounds = || {
            // Skip the tombstones of delivered events.
            let head = key(webhook_event::HEAD);
            let head = self.reader.get(Table::WebhookEvent, &head, webhook_event::decode_head)?;
            Ok((Included(key(head.map_or(1, |head| head.first.max(1)))), Included(key(u64::MAX))))
        };
        let time = |_: &[u8], value: &[u8]| Ok(webhook_event::decode(value)?.time_ms);
        self.iter(Table::WebhookEvent, bounds, time).next().transpose()
    }
}
