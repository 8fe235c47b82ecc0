//! Serves reads from a snapshot of the state database.

mod candidates;
mod group_rows;
mod head;
pub(super) mod history_store;
mod id_lookup;
mod pages;

use fjall::{Keyspace, Readable as _, Snapshot, UserValue};
use jindou_core::{
    history::{self, StoreError},
    model::{
        channel_info::List,
        id::{ChannelId, Name, RaftGroupId},
        message::{Message, SharedMessage},
        room::Room,
        row::{
            ChannelRows, MessageSelector, RaftGroupRows, Read, Rows, UserRows,
            size_budget::{
                MESSAGES_SIZE_MAX, STREAMS_SIZE_MAX, SUMMARIES_SIZE_MAX, SizeBudget,
                WEBHOOK_EVENTS_SIZE_MAX,
            },
        },
        stream::{DEDUPE_PARTS, StreamKey, StreamPart, StreamView},
        webhook_event::{QueuedWebhook, WebhookQueueHead, WebhookRecord},
    },
};

pub(crate) use self::group_rows::GroupRows;
use self::history_store::HistoryStore;
pub(super) use self::id_lookup::IdLookup;
use super::{OpenedRaftGroup, messages, prefix_scanner::PrefixScanner, reader_pool, store::Tables};
use crate::{
    disk::fatal_error::FatalAlarm,
    error::{StorageError, read_error},
    keyspace::{
        Table, applied, channel, cluster, conversation, dedupe, device,
        index::{lookup, prefix_filter},
        list, message, outbox, received, stream, webhook_event,
    },
    scan::{self, KeyRange, Keys, RowIter, RowSource, Selection},
};

type Result<T> = std::result::Result<T, StorageError>;

impl From<StoreError> for StorageError {
    fn from(StoreError(reason): StoreError) -> Self {
        Self::Read(reason.into())
    }
}

/// A point-in-time view of a partition's Raft groups.
pub(super) struct Reader {
    snapshot: Snapshot,
    tables: Tables,
    alarm: FatalAlarm,
}

impl Reader {
    pub(super) fn new(snapshot: Snapshot, tables: Tables, alarm: FatalAlarm) -> Self {
        Self { snapshot, tables, alarm }
    }

    /// The alarm for reporting corruption.
    pub(super) fn alarm(&self) -> &FatalAlarm {
        &self.alarm
    }

    pub(super) fn execute(&self, raft_group: RaftGroupId, read: &Read) -> Rows {
        self.serve(&HistoryStore::new(self, raft_group), read)
    }

    fn serve(&self, store: &HistoryStore<'_>, read: &Read) -> Rows {
        let raft_group = store.raft_group;
        let rows = match read {
            Read::Channel(channel) => self.channel(raft_group, channel).map(Rows::Channel),
            Read::User(uid) => self.user(raft_group, uid).map(Rows::User),
            Read::Users(uids) => self.users(raft_group, uids).map(Rows::Users),
            Read::Messages { channel, first, last, count_max, from_start } => {
                let mut budget = SizeBudget::new(MESSAGES_SIZE_MAX);
                let found =
                    store.page(channel, *first, *last, *count_max, *from_start, &mut budget);
                found.map(|mut messages| {
                    if !from_start {
                        messages.reverse();
                    }
                    Rows::Messages(messages)
                })
            }
            Read::Summaries { uid, items } => {
                let mut budget = SizeBudget::new(SUMMARIES_SIZE_MAX);
                items
                    .iter()
                    .map(|item| store.summary(uid, item, &mut budget))
                    .collect::<Result<_>>()
                    .map(Rows::Summaries)
            }
            Read::Find { channel, selectors } => {
                self.find(store, channel, selectors).map(Rows::Found)
            }
            Read::Stream(stream) => self.stream(raft_group, stream).map(Rows::Stream),
            Read::Streams(streams) => self.streams(raft_group, streams).map(Rows::Streams),
            Read::Scan(scan) => scan::page(self, scan).map(Rows::Scanned),
            Read::Webhooks { first, count_max, with_messages } => self
                .webhook_events(raft_group, *first, *count_max, *with_messages)
                .map(Rows::Webhooks),
            Read::Viewed { reader, read } => {
                history::read_viewed(store, reader, read, |read| self.serve(store, read))
                    .map_err(Into::into)
            }
            Read::UserViews { channel, uids, first } => {
                let views = history::user_views(store, channel, uids, *first);
                views.map(Rows::UserViews).map_err(Into::into)
            }
            Read::Plan(batch) => {
                history::plan(store, batch).map(|plan| Rows::Plan(plan.into())).map_err(Into::into)
            }
            Read::Query(query, time) => history::query(store, query, *time)
                .map(|page| Rows::Page(page.into()))
                .map_err(Into::into),
        };
        self.alarm.check_read(rows).unwrap_or_else(|e| {
            tracing::error!(raft_group = raft_group.0, error = %e, "state read failed");
            Rows::Failed(e.to_string())
        })
    }

    fn keyspace(&self, table: Table) -> &Keyspace {
        self.tables.get(table)
    }

    fn get<T>(
        &self,
        table: Table,
        key: &[u8],
        decode: impl FnOnce(&[u8]) -> Result<T>,
    ) -> Result<Option<T>> {
        self.value(table, key)?.map(|value| decode(&value)).transpose()
    }

    /// Every row whose key begins with `prefix`, in order.
    fn scan<T>(
        &self,
        table: Table,
        prefix: &[u8],
        mut decode: impl FnMut(&[u8], &[u8]) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.snapshot
            .prefix(self.keyspace(table), prefix)
            .map(|row| {
                let (key, value) = row.into_inner().map_err(read_error)?;
                decode(&key, &value)
            })
            .collect()
    }

    /// Scans a channel's or user's prefix, unless the Bloom filter rules it out.
    fn scan_filtered<T>(
        &self,
        table: Table,
        prefix: &[u8],
        decode: impl FnMut(&[u8], &[u8]) -> Result<T>,
    ) -> Result<Vec<T>> {
        if !self.tables.filter.may_contain(table, prefix) {
            return Ok(Vec::new());
        }
        self.scan(table, prefix, decode)
    }

    fn channel(&self, raft_group: RaftGroupId, channel: &ChannelId) -> Result<ChannelRows> {
        let info =
            self.get(Table::Channel, &channel::key(raft_group, channel)?, channel::decode)?;
        let history = scan::history_state(self, raft_group, channel)?;
        let store = HistoryStore::new(self, raft_group);
        let read_failed = |error: StoreError| StorageError::Read(error.0.into());
        let mut rows = ChannelRows {
            info: info.map(|(info, _)| info),
            times: info.map(|(_, times)| times).unwrap_or_default(),
            last_seq: self.last_seq(raft_group, channel, history.floor)?,
            history,
            gaps: history::load_gaps(&store, channel, &history).map_err(read_failed)?,
            room: Room::load(&store, channel).map_err(read_failed)?,
            ..ChannelRows::default()
        };
        let prefix = list::prefix(raft_group, channel)?;
        let items = self.scan_filtered(Table::List, &prefix, |key, value| {
            Ok((list::parse_item(&prefix, key)?, list::decode(value)?))
        })?;
        for ((list, uid), added_ms) in items {
            match list {
                List::Members => rows.members.push((uid, added_ms)),
                List::Deny => rows.deny.push((uid, added_ms)),
                List::Allow => rows.allow.push((uid, added_ms)),
                List::Recipients => rows.recipients.push((uid, added_ms)),
            }
        }
        Ok(rows)
    }

    /// Seeks the last message. Apply assigns seqs from this, never from the derived head row.
    fn last_seq(&self, raft_group: RaftGroupId, channel: &ChannelId, floor: u64) -> Result<u64> {
        let prefix = message::prefix(raft_group, channel)?;
        if !self.tables.filter.may_contain(Table::Message, &prefix) {
            return Ok(floor);
        }
        let range = message::join_key(&prefix, floor)..=message::join_key(&prefix, u64::MAX);
        match self.snapshot.range(self.keyspace(Table::Message), range).next_back() {
            Some(row) => message::seq_of(&row.key().map_err(read_error)?),
            None => Ok(floor),
        }
    }

    fn user(&self, raft_group: RaftGroupId, uid: &str) -> Result<UserRows> {
        let mut user = UserRows::default();
        let (devices, conversations) =
            (device::prefix(raft_group, uid)?, conversation::prefix(raft_group, uid)?);
        self.scan_filtered(Table::Device, &devices, |key, value| {
            add_device(&mut user, key, value)
        })?;
        self.scan_filtered(Table::Conversation, &conversations, |key, value| {
            add_conversation(&mut user, key, value)
        })?;
        Ok(user)
    }

    /// Reads several users and returns them in request order.
    fn users(&self, raft_group: RaftGroupId, uids: &[Name]) -> Result<Vec<UserRows>> {
        let scanner = |table| PrefixScanner::new(&self.snapshot, &self.tables, table);
        let (mut devices, mut conversations) =
            (scanner(Table::Device), scanner(Table::Conversation));
        let mut by_key: Vec<(usize, &Name)> = uids.iter().enumerate().collect();
        // Keys begin with the length of a uid.
        by_key.sort_unstable_by_key(|(_, uid)| (uid.len(), *uid));
        let mut users = vec![UserRows::default(); uids.len()];
        for same in by_key.chunk_by(|(_, a), (_, b)| a == b) {
            let [(first, uid), others @ ..] = same else { continue };
            let mut user = UserRows::default();
            devices.rows_of(&device::prefix(raft_group, uid)?, |key, value| {
                add_device(&mut user, key, value)
            })?;
            conversations.rows_of(&conversation::prefix(raft_group, uid)?, |key, value| {
                add_conversation(&mut user, key, value)
            })?;
            for (index, _) in others {
                users.get_mut(*index).into_iter().for_each(|rows| rows.clone_from(&user));
            }
            users.get_mut(*first).into_iter().for_each(|rows| *rows = std::mem::take(&mut user));
        }
        Ok(users)
    }

    /// Looks up individual messages, up to the size limit.
    fn find(
        &self,
        store: &HistoryStore<'_>,
        channel: &ChannelId,
        selector: &[MessageSelector],
    ) -> Result<Vec<Option<SharedMessage>>> {
        let raft_group = store.raft_group;
        let digest = |selector: &MessageSelector| match selector {
            MessageSelector::Seq(_) => None,
            MessageSelector::Id(id) => Some(lookup::id_digest(raft_group, *id)),
            MessageSelector::Newest(number) | MessageSelector::Oldest(number) => {
                Some(lookup::client_msg_no_digest(raft_group, channel, number))
            }
        };
        let digests = selector.iter().filter_map(digest).collect();
        let index_entries = self.tables.message_index.find(&self.snapshot, digests)?;
        let seqs = |selector| {
            let digest = digest(selector).unwrap_or_default();
            let first = index_entries.partition_point(|index_entry| index_entry.digest < digest);
            let end = index_entries.partition_point(|index_entry| index_entry.digest <= digest);
            index_entries
                .get(first..end)
                .unwrap_or_default()
                .iter()
                .map(|index_entry| index_entry.seq)
        };
        let mut budget = SizeBudget::new(MESSAGES_SIZE_MAX);
        let floor = store.history_state(channel)?.floor;
        let get = |seq| self.message_above(raft_group, channel, seq, floor);
        let mut found = Vec::with_capacity(selector.len());
        for selector in selector {
            let message = match selector {
                MessageSelector::Seq(seq) => get(*seq)?,
                MessageSelector::Id(id) => first_match(seqs(selector).map(get), |m| m.id == *id)?,
                MessageSelector::Newest(number) => {
                    let is_match = |message: &Message| message.client_msg_no == *number;
                    first_match(seqs(selector).rev().map(get), is_match)?
                }
                MessageSelector::Oldest(number) => {
                    let is_match = |message: &Message| message.client_msg_no == *number;
                    first_match(seqs(selector).map(get), is_match)?
                }
            };
            if message.as_ref().is_some_and(|message| !budget.take(message.payload.len())) {
                break;
            }
            found.push(message);
        }
        Ok(found)
    }

    /// Seqs up to `floor` are not searched, because that would step over their tombstones.
    fn message_above(
        &self,
        raft_group: RaftGroupId,
        channel: &ChannelId,
        seq: u64,
        floor: u64,
    ) -> Result<Option<SharedMessage>> {
        if seq <= floor {
            return Ok(None);
        }
        let key = message::key(raft_group, channel, seq)?;
        self.get(Table::Message, &key, |value| message::decode(channel, seq, value))
    }

    /// The stream parts that a shard caches.
    fn stream(&self, raft_group: RaftGroupId, key: &StreamKey) -> Result<Vec<StreamPart>> {
        let metadata = stream::metadata_range(raft_group, key)?;
        let mut parts = self
            .snapshot
            .range(self.keyspace(Table::Stream), metadata)
            .map(stream_part)
            .collect::<Result<Vec<StreamPart>>>()?;
        let substreams = parts.iter().filter_map(|part| match part {
            StreamPart::Substream { key, .. } => Some(key.clone()),
            StreamPart::Head(_) | StreamPart::Text { .. } | StreamPart::Content { .. } => None,
        });
        for substream in substreams.collect::<Vec<_>>() {
            let texts = stream::text_prefix(raft_group, key, &substream)?;
            let last = self.snapshot.prefix(self.keyspace(Table::Stream), texts).rev();
            let last = last.take(DEDUPE_PARTS).map(stream_part);
            let last = last.collect::<Result<Vec<StreamPart>>>()?;
            parts.extend(last.into_iter().rev());
        }
        Ok(parts)
    }

    fn streams(&self, raft_group: RaftGroupId, keys: &[StreamKey]) -> Result<Vec<StreamView>> {
        let mut views = Vec::new();
        let mut budget = SizeBudget::new(STREAMS_SIZE_MAX);
        for key in keys {
            let prefix = stream::prefix(raft_group, key)?;
            let parts = self.snapshot.prefix(self.keyspace(Table::Stream), prefix);
            let parts = parts.map(stream_part).collect::<Result<Vec<StreamPart>>>()?;
            let view = StreamView::from_parts(parts);
            if !budget.take(view.size()) {
                break;
            }
            views.push(view);
        }
        Ok(views)
    }

    fn webhook_events(
        &self,
        raft_group: RaftGroupId,
        first: u64,
        count_max: usize,
        contents: bool,
    ) -> Result<Vec<QueuedWebhook>> {
        let mut budget = SizeBudget::new(WEBHOOK_EVENTS_SIZE_MAX);
        let mut events = Vec::new();
        let range =
            webhook_event::key(raft_group, first.max(1))..=webhook_event::key(raft_group, u64::MAX);
        for row in self.snapshot.range(self.keyspace(Table::WebhookEvent), range).take(count_max) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            let (_, number) = webhook_event::parse_key(&key)?;
            let row = webhook_event::decode(&value)?;
            let decoded = WebhookRecord::decode(&row.record).ok();
            let (message, is_trimmed) = match &decoded {
                Some(WebhookRecord::Stored { channel, seq, .. }) if contents => {
                    let state = scan::history_state(self, raft_group, channel)?;
                    let message = self.message_above(raft_group, channel, *seq, state.swept)?;
                    (message, *seq <= state.floor)
                }
                _ => (None, false),
            };
            let payload_size = message.as_ref().map_or(0, |message| message.payload.len());
            if !budget.take(payload_size + row.record.len()) {
                break;
            }
            let (total, time_ms, record) = (row.total, row.time_ms, decoded);
            events.push(QueuedWebhook { number, total, time_ms, record, message, is_trimmed });
        }
        Ok(events)
    }

    /// A Raft group's applied position and membership.
    pub(super) fn applied(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<(Option<jindou_core::model::id::LogId>, Option<bytes::Bytes>)> {
        let key = |kind| applied::key(raft_group, kind);
        let position =
            self.get(Table::Applied, &key(applied::RowKind::Position), applied::decode_position)?;
        let membership = self.get(
            Table::Applied,
            &key(applied::RowKind::Membership),
            applied::decode_membership,
        )?;
        Ok((position, membership))
    }

    pub(super) fn open_raft_group(&self, raft_group: RaftGroupId) -> Result<OpenedRaftGroup> {
        let (applied, membership) = self.applied(raft_group)?;
        let prefix = raft_group.0.to_be_bytes();
        let rows = RaftGroupRows {
            applied,
            dedupe: self.scan(Table::Dedupe, &prefix, |key, value| {
                Ok((dedupe::parse_key(key)?.1, dedupe::decode(value)?))
            })?,
            outbox: self.scan(Table::Outbox, &prefix, |key, value| {
                let (_, target, index) = outbox::parse_key(key)?;
                Ok((target, index, outbox::decode(value)?))
            })?,
            received: self.scan(Table::Received, &prefix, |key, value| {
                Ok((received::parse_key(key)?.1, received::decode(value)?))
            })?,
            cluster: self.scan(Table::Cluster, &prefix, |key, value| {
                Ok((cluster::parse_key(key)?.1, cluster::decode(value)?))
            })?,
            webhook_queue: self
                .get(
                    Table::WebhookEvent,
                    &webhook_event::key(raft_group, webhook_event::HEAD),
                    webhook_event::decode_head,
                )?
                .unwrap_or_else(WebhookQueueHead::default),
        };
        Ok(OpenedRaftGroup { rows, membership })
    }
}

/// The first candidate that really matches.
fn first_match(
    candidates: impl Iterator<Item = Result<Option<SharedMessage>>>,
    is_match: impl Fn(&Message) -> bool,
) -> Result<Option<SharedMessage>> {
    for candidate in candidates {
        if let Some(message) = candidate?.filter(|message| is_match(message)) {
            return Ok(Some(message));
        }
    }
    Ok(None)
}

fn add_device(user: &mut UserRows, key: &[u8], value: &[u8]) -> Result<()> {
    let (_, _, device_flag) = device::parse_key(key)?;
    user.devices.push((device_flag, device::decode(value)?));
    Ok(())
}

fn add_conversation(user: &mut UserRows, key: &[u8], value: &[u8]) -> Result<()> {
    user.add(conversation::parse(key, value)?.1);
    Ok(())
}

fn stream_part(row: fjall::Guard) -> Result<StreamPart> {
    let (key, value) = row.into_inner().map_err(read_error)?;
    Ok(stream::decode(&key, &value)?.2)
}

impl RowSource for Reader {
    fn keys(&self, table: Table, range: KeyRange) -> Keys<'_> {
        let rows = self.snapshot.range(self.keyspace(table), range.0);
        Box::new(rows.map(|row| row.key().map_err(read_error)))
    }

    fn rows(&self, table: Table, range: KeyRange) -> RowIter<'_> {
        if table == Table::Message {
            return messages::range(&self.snapshot, self.keyspace(table), range);
        }
        let rows = self.snapshot.range(self.keyspace(table), range.0);
        Box::new(rows.map(|row| row.into_inner().map_err(read_error)))
    }

    fn value(&self, table: Table, key: &[u8]) -> Result<Option<UserValue>> {
        reader_pool::yield_if_due();
        if table == Table::Message {
            return messages::get(&self.snapshot, self.keyspace(table), key);
        }
        let owner = prefix_filter::prefix_of(table, key);
        if owner.is_some_and(|prefix| !self.tables.filter.may_contain(table, prefix)) {
            return Ok(None);
        }
        self.snapshot.get(self.keyspace(table), key).map_err(read_error)
    }

    fn candidate_seqs(&self, raft_group: RaftGroupId, id: i64) -> Result<Vec<u64>> {
        let index_entries = self
            .tables
            .message_index
            .find(&self.snapshot, vec![lookup::id_digest(raft_group, id)])?;
        Ok(index_entries.iter().map(|index_entry| index_entry.seq).collect())
    }

    fn select(
        &self,
        raft_group: RaftGroupId,
        selection: Selection<'_>,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> Result<Option<Vec<ChannelId>>> {
        self.select_indexed(raft_group, selection, after, count_max)
    }
}
