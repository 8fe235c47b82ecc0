//! Serves reads from a snapshot of the state database.

use std::ops::Bound;

use fjall::{Keyspace, Readable as _, Snapshot, UserKey, UserValue};
use jindou_core::{
    channel_info::List,
    id::{ChannelId, Name, SlotId},
    message::{Message, SharedMessage},
    notice::{Notice, NoticeHead, StoredNotice},
    row::{ChannelRows, Read, Rows, SlotRows, Sought, Summary, SummaryQuery, UserRows},
    stream::{PARTS_REMEMBERED, StreamKey, StreamPart, StreamView},
};

use super::{OpenedSlot, messages, store::Tables, walk::Walk};
use crate::{
    MESSAGES_SIZE_MAX, NOTICES_SIZE_MAX, STREAMS_SIZE_MAX, SUMMARIES_SIZE_MAX,
    alarm::Alarm,
    error::{StorageError, read_error},
    keyspace::{
        Table, applied, channel, cluster, conversation, dedupe, device, list, lookup, message,
        notice, outbox, received, sent, stream,
    },
    scan::{self, KeyRange, Keys, RowsOf, Source},
};

type Result<T> = std::result::Result<T, StorageError>;

/// The remaining size of a response. The first message always fits.
pub(crate) struct Budget {
    left: usize,
    untouched: bool,
}

impl Budget {
    pub(crate) fn new(size_max: usize) -> Self {
        Self { left: size_max, untouched: true }
    }

    /// Reserves space for a message, if it fits.
    pub(crate) fn take(&mut self, payload_size: usize) -> bool {
        // Include a per-message overhead.
        let size = payload_size.saturating_add(64);
        let fits = self.untouched || size <= self.left;
        self.untouched = false;
        if fits {
            self.left = self.left.saturating_sub(size);
        }
        fits
    }
}

/// A point-in-time view of all Raft groups.
pub(super) struct Reader {
    snapshot: Snapshot,
    tables: Tables,
    alarm: Alarm,
}

impl Reader {
    pub(super) fn new(snapshot: Snapshot, tables: Tables, alarm: Alarm) -> Self {
        Self { snapshot, tables, alarm }
    }

    /// The alarm for reporting corruption.
    pub(super) fn alarm(&self) -> &Alarm {
        &self.alarm
    }

    pub(super) fn answer(&self, slot: SlotId, read: &Read) -> Rows {
        let rows = match read {
            Read::Channel(channel) => self.channel(slot, channel).map(Rows::Channel),
            Read::User(uid) => self.user(slot, uid).map(Rows::User),
            Read::Users(uids) => self.users(slot, uids).map(Rows::Users),
            Read::Messages { channel, first, last, count_max, from_start } => {
                let (range, mut budget) = ((*first, *last), Budget::new(MESSAGES_SIZE_MAX));
                let found =
                    self.messages(slot, channel, range, *count_max, *from_start, &mut budget);
                found.map(|mut messages| {
                    if !from_start {
                        messages.reverse();
                    }
                    Rows::Messages(messages)
                })
            }
            Read::Summaries { uid, items } => {
                let mut budget = Budget::new(SUMMARIES_SIZE_MAX);
                items
                    .iter()
                    .map(|item| self.summary(slot, uid, item, &mut budget))
                    .collect::<Result<_>>()
                    .map(Rows::Summaries)
            }
            Read::Find { channel, sought } => self.find(slot, channel, sought).map(Rows::Found),
            Read::Stream(stream) => self.stream(slot, stream).map(Rows::Stream),
            Read::Streams(streams) => self.streams(slot, streams).map(Rows::Streams),
            Read::Scan(scan) => scan::page(self, scan).map(Rows::Scanned),
            Read::Notices { first, count_max, contents } => {
                self.notices(slot, *first, *count_max, *contents).map(Rows::Notices)
            }
        };
        self.alarm.heed(rows).unwrap_or_else(|e| {
            tracing::error!(raft_group = slot.0, error = %e, "state read failed");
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
    fn owned<T>(
        &self,
        table: Table,
        prefix: &[u8],
        decode: impl FnMut(&[u8], &[u8]) -> Result<T>,
    ) -> Result<Vec<T>> {
        if !self.tables.owners.may_have(table, prefix) {
            return Ok(Vec::new());
        }
        self.scan(table, prefix, decode)
    }

    fn channel(&self, slot: SlotId, channel: &ChannelId) -> Result<ChannelRows> {
        let info = self.get(Table::Channel, &channel::key(slot, channel)?, channel::decode)?;
        let mut rows = ChannelRows {
            info: info.map(|(info, _)| info),
            times: info.map(|(_, times)| times).unwrap_or_default(),
            last_seq: self.last_seq(slot, channel)?,
            ..ChannelRows::default()
        };
        let prefix = list::prefix(slot, channel)?;
        let items = self.owned(Table::List, &prefix, |key, value| {
            Ok((list::item_of(&prefix, key)?, list::decode(value)?))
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

    fn last_seq(&self, slot: SlotId, channel: &ChannelId) -> Result<u64> {
        let prefix = message::prefix(slot, channel)?;
        if !self.tables.owners.may_have(Table::Message, &prefix) {
            return Ok(0);
        }
        match self.snapshot.prefix(self.keyspace(Table::Message), prefix).next_back() {
            Some(row) => message::seq_of(&row.key().map_err(read_error)?),
            None => Ok(0),
        }
    }

    fn user(&self, slot: SlotId, uid: &str) -> Result<UserRows> {
        let mut user = UserRows::default();
        let (devices, conversations) =
            (device::prefix(slot, uid)?, conversation::prefix(slot, uid)?);
        self.owned(Table::Device, &devices, |key, value| add_device(&mut user, key, value))?;
        self.owned(Table::Conversation, &conversations, |key, value| {
            add_conversation(&mut user, key, value)
        })?;
        Ok(user)
    }

    /// Reads several users and returns them in request order.
    fn users(&self, slot: SlotId, uids: &[Name]) -> Result<Vec<UserRows>> {
        let walk = |table| Walk::new(&self.snapshot, &self.tables, table);
        let (mut devices, mut conversations) = (walk(Table::Device), walk(Table::Conversation));
        let mut by_key: Vec<(usize, &Name)> = uids.iter().enumerate().collect();
        // Keys begin with the length of a uid.
        by_key.sort_unstable_by_key(|(_, uid)| (uid.len(), *uid));
        let mut users = vec![UserRows::default(); uids.len()];
        for same in by_key.chunk_by(|(_, a), (_, b)| a == b) {
            let [(first, uid), others @ ..] = same else { continue };
            let mut user = UserRows::default();
            devices.rows_of(&device::prefix(slot, uid)?, |key, value| {
                add_device(&mut user, key, value)
            })?;
            conversations.rows_of(&conversation::prefix(slot, uid)?, |key, value| {
                add_conversation(&mut user, key, value)
            })?;
            for (place, _) in others {
                users.get_mut(*place).into_iter().for_each(|rows| rows.clone_from(&user));
            }
            users.get_mut(*first).into_iter().for_each(|rows| *rows = std::mem::take(&mut user));
        }
        Ok(users)
    }

    /// Reads a channel's messages from either end of a seq range.
    fn messages(
        &self,
        slot: SlotId,
        channel: &ChannelId,
        (first, last): (u64, u64),
        count_max: usize,
        from_start: bool,
        budget: &mut Budget,
    ) -> Result<Vec<SharedMessage>> {
        if first > last {
            return Ok(Vec::new());
        }
        let key = |seq| message::key(slot, channel, seq).map(Bound::Included);
        let rows = self.rows(Table::Message, KeyRange((key(first)?, key(last)?)));
        if from_start {
            collect(channel, rows, count_max, budget)
        } else {
            collect(channel, rows.rev(), count_max, budget)
        }
    }

    /// Looks up individual messages, up to the size limit.
    fn find(
        &self,
        slot: SlotId,
        channel: &ChannelId,
        sought: &[Sought],
    ) -> Result<Vec<Option<SharedMessage>>> {
        let digest = |sought: &Sought| match sought {
            Sought::Seq(_) => None,
            Sought::Id(id) => Some(lookup::of_id(slot, *id)),
            Sought::Newest(number) | Sought::Oldest(number) => {
                Some(lookup::of_number(slot, channel, number))
            }
        };
        let digests = sought.iter().filter_map(digest).collect();
        let hints = self.tables.lookups.find(&self.snapshot, digests)?;
        let seqs = |sought| {
            let digest = digest(sought).unwrap_or_default();
            let first = hints.partition_point(|hint| hint.digest < digest);
            let end = hints.partition_point(|hint| hint.digest <= digest);
            hints.get(first..end).unwrap_or_default().iter().map(|hint| hint.seq)
        };
        let mut budget = Budget::new(MESSAGES_SIZE_MAX);
        let mut found = Vec::with_capacity(sought.len());
        for sought in sought {
            let message = match sought {
                Sought::Seq(seq) => self.message(slot, channel, *seq)?,
                Sought::Id(id) => self.first(slot, channel, seqs(sought), |m| m.id == *id)?,
                Sought::Newest(number) => {
                    let is_it = |message: &Message| message.client_msg_no == *number;
                    self.first(slot, channel, seqs(sought).rev(), is_it)?
                }
                Sought::Oldest(number) => {
                    let is_it = |message: &Message| message.client_msg_no == *number;
                    self.first(slot, channel, seqs(sought), is_it)?
                }
            };
            if message.as_ref().is_some_and(|message| !budget.take(message.payload.len())) {
                break;
            }
            found.push(message);
        }
        Ok(found)
    }

    fn message(
        &self,
        slot: SlotId,
        channel: &ChannelId,
        seq: u64,
    ) -> Result<Option<SharedMessage>> {
        let key = message::key(slot, channel, seq)?;
        self.get(Table::Message, &key, |value| message::decode(channel, seq, value))
    }

    /// The first candidate that really matches.
    fn first(
        &self,
        slot: SlotId,
        channel: &ChannelId,
        seqs: impl Iterator<Item = u64>,
        is_it: impl Fn(&Message) -> bool,
    ) -> Result<Option<SharedMessage>> {
        for seq in seqs {
            let message = self.message(slot, channel, seq)?;
            if message.as_ref().is_some_and(|message| is_it(message)) {
                return Ok(message);
            }
        }
        Ok(None)
    }

    fn summary(
        &self,
        slot: SlotId,
        uid: &str,
        query: &SummaryQuery,
        budget: &mut Budget,
    ) -> Result<Summary> {
        let channel = &query.channel;
        let range = (query.after.saturating_add(1), u64::MAX);
        let mut recents = self.messages(slot, channel, range, query.count_max, false, budget)?;
        // A position-only query drops the payload, so it needs no budget.
        let is_bare = recents.is_empty() && query.wants_place_only();
        if is_bare {
            recents =
                self.messages(slot, channel, range, query.count_max, false, &mut Budget::new(0))?;
        }
        let own_seq = match query.wants_place_only() {
            true => None,
            false => self.get(Table::Sent, &sent::key(slot, channel, uid)?, sent::decode)?,
        };
        let mut summary = Summary {
            last_seq: match recents.first() {
                Some(newest) => newest.seq,
                None => self.last_seq(slot, channel)?,
            },
            own_seq: own_seq.unwrap_or_default(),
            recents,
        };
        if is_bare {
            summary.leave_out_contents();
        }
        Ok(summary)
    }

    /// The stream parts that a shard caches.
    fn stream(&self, slot: SlotId, key: &StreamKey) -> Result<Vec<StreamPart>> {
        let outline = stream::outline(slot, key)?;
        let mut parts = self
            .snapshot
            .range(self.keyspace(Table::Stream), outline)
            .map(stream_part)
            .collect::<Result<Vec<StreamPart>>>()?;
        let lanes = parts.iter().filter_map(|part| match part {
            StreamPart::Lane { key, .. } => Some(key.clone()),
            StreamPart::Head(_) | StreamPart::Text { .. } | StreamPart::Content { .. } => None,
        });
        for lane in lanes.collect::<Vec<_>>() {
            let texts = stream::texts(slot, key, &lane)?;
            let last = self.snapshot.prefix(self.keyspace(Table::Stream), texts).rev();
            let last = last.take(PARTS_REMEMBERED).map(stream_part);
            let last = last.collect::<Result<Vec<StreamPart>>>()?;
            parts.extend(last.into_iter().rev());
        }
        Ok(parts)
    }

    fn streams(&self, slot: SlotId, keys: &[StreamKey]) -> Result<Vec<StreamView>> {
        let mut views = Vec::new();
        let mut budget = Budget::new(STREAMS_SIZE_MAX);
        for key in keys {
            let prefix = stream::prefix(slot, key)?;
            let parts = self.snapshot.prefix(self.keyspace(Table::Stream), prefix);
            let parts = parts.map(stream_part).collect::<Result<Vec<StreamPart>>>()?;
            let view = StreamView::of(parts);
            if !budget.take(view.size()) {
                break;
            }
            views.push(view);
        }
        Ok(views)
    }

    fn notices(
        &self,
        slot: SlotId,
        first: u64,
        count_max: usize,
        contents: bool,
    ) -> Result<Vec<StoredNotice>> {
        let mut budget = Budget::new(NOTICES_SIZE_MAX);
        let mut notices = Vec::new();
        let range = notice::key(slot, first.max(1))..=notice::key(slot, u64::MAX);
        for row in self.snapshot.range(self.keyspace(Table::Notice), range).take(count_max) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            let (_, number) = notice::parse_key(&key)?;
            let row = notice::decode(&value)?;
            let decoded = Notice::decode(&row.notice).ok();
            let message = match &decoded {
                Some(Notice::Stored { channel, seq, .. }) if contents => {
                    self.message(slot, channel, *seq)?
                }
                _ => None,
            };
            let payload_size = message.as_ref().map_or(0, |message| message.payload.len());
            if !budget.take(payload_size + row.notice.len()) {
                break;
            }
            let (total, time_ms) = (row.total, row.time_ms);
            notices.push(StoredNotice { number, total, time_ms, notice: decoded, message });
        }
        Ok(notices)
    }

    /// A Raft group's applied position and membership.
    pub(super) fn applied(
        &self,
        slot: SlotId,
    ) -> Result<(Option<jindou_core::id::LogId>, Option<bytes::Bytes>)> {
        let key = |what| applied::key(slot, what);
        let position =
            self.get(Table::Applied, &key(applied::What::Position), applied::decode_position)?;
        let membership =
            self.get(Table::Applied, &key(applied::What::Membership), applied::decode_membership)?;
        Ok((position, membership))
    }

    pub(super) fn open_slot(&self, slot: SlotId) -> Result<OpenedSlot> {
        let (applied, membership) = self.applied(slot)?;
        let prefix = slot.0.to_be_bytes();
        let rows = SlotRows {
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
            notices: self
                .get(Table::Notice, &notice::key(slot, notice::HEAD), notice::decode_head)?
                .unwrap_or_else(NoticeHead::default),
        };
        Ok(OpenedSlot { rows, membership })
    }

    /// All encoded rows of a Raft group, table by table.
    pub(super) fn rows_of(
        &self,
        slot: SlotId,
    ) -> impl Iterator<Item = Result<(Table, UserKey, UserValue)>> {
        Table::ALL.into_iter().flat_map(move |table| {
            let rows = self.rows(table, KeyRange::of(&slot.0.to_be_bytes()));
            rows.map(move |row| row.map(|(key, value)| (table, key, value)))
        })
    }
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

impl Source for Reader {
    fn keys(&self, table: Table, range: KeyRange) -> Keys<'_> {
        let rows = self.snapshot.range(self.keyspace(table), range.0);
        Box::new(rows.map(|row| row.key().map_err(read_error)))
    }

    fn rows(&self, table: Table, range: KeyRange) -> RowsOf<'_> {
        if table == Table::Message {
            return messages::range(&self.snapshot, self.keyspace(table), range);
        }
        let rows = self.snapshot.range(self.keyspace(table), range.0);
        Box::new(rows.map(|row| row.into_inner().map_err(read_error)))
    }

    fn value(&self, table: Table, key: &[u8]) -> Result<Option<UserValue>> {
        if table == Table::Message {
            return messages::get(&self.snapshot, self.keyspace(table), key);
        }
        self.snapshot.get(self.keyspace(table), key).map_err(read_error)
    }

    fn seqs_of(&self, slot: SlotId, id: i64) -> Result<Vec<u64>> {
        let hints = self.tables.lookups.find(&self.snapshot, vec![lookup::of_id(slot, id)])?;
        Ok(hints.iter().map(|hint| hint.seq).collect())
    }
}

fn collect(
    channel: &ChannelId,
    rows: impl Iterator<Item = Result<(UserKey, UserValue)>>,
    count_max: usize,
    budget: &mut Budget,
) -> Result<Vec<SharedMessage>> {
    let mut messages = Vec::new();
    for row in rows.take(count_max) {
        let (key, value) = row?;
        let message = message::decode(channel, message::seq_of(&key)?, &value)?;
        if !budget.take(message.payload.len()) {
            break;
        }
        messages.push(message);
    }
    Ok(messages)
}
