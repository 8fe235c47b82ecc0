//! Compares a chat with a device's cursor, in one snapshot.
//!
//! A message differs if it is above the cursor's seq, is in a feed above the cursor's counter, or
//! has a stream with another version than the cursor's. The cursor advances with each message that
//! is returned, so a delta can end anywhere. A reset is the delta from a cursor just before the
//! newest messages: with 50 messages and a count of 20, from seq 30 and the current counter.

use std::{collections::BTreeMap, hash::Hasher as _};

use siphasher::sip::SipHasher13;

use super::{
    Store, StoreResult,
    feeds::Reader,
    keys::{self, Index},
    limits::{PAGE_SIZE_FULL, SYNC_COUNT_MAX, WORK_MAX},
    members,
    values::{ReactionRef, Skipped, Value as _},
};
use crate::model::{
    access::may_read,
    change::{ChangeTime, ChatDelta, ChatExtras, Details, Page, SyncCursor, SyncQuery},
    channel_info::kind,
    id::ChannelId,
    message::Message,
    stream::StreamHead,
};

/// The work after which a chat is cut short. Its feeds may take half, or else it is reset.
const CHAT_WORK_MAX: usize = 8 * WORK_MAX;

/// The deltas of the first chats, and at least of one; `None` for an unreadable chat.
pub(super) fn page(store: &dyn Store, query: &SyncQuery, time: ChangeTime) -> StoreResult<Page> {
    let (mut deltas, mut size, mut work, uid) = (Vec::new(), 0, 0, &*query.reader);
    for (channel, cursor) in &query.chats {
        if !may_read(channel, uid, |list| store.is_listed(channel, list, uid))? {
            deltas.push(None);
            continue;
        }
        let after = cursor.as_ref().map_or(0, |cursor| cursor.counter);
        let reader = Reader::new(store, channel, uid, after, time)?;
        let mut chat = Chat {
            reader: &reader,
            messages: BTreeMap::new(),
            streams: BTreeMap::new(),
            size: 0,
            has_more: false,
            reports_stalls: !query.is_for_previous_release,
        };
        let delta = chat.delta(cursor.as_ref(), query.reset_count)?;
        let mut extras = ChatExtras::default();
        if !query.is_for_previous_release {
            extras = chat.extras(delta.is_reset)?;
        }
        let counted = extras.member_count.filter(|_| extras.members_version == 0).unwrap_or(0);
        size += chat.size + extras.settings.data.len();
        work += reader.view.work() + usize::try_from(counted).unwrap_or(WORK_MAX);
        deltas.push(Some((delta, extras)));
        if size >= PAGE_SIZE_FULL / 4 || work >= WORK_MAX {
            break;
        }
    }
    if query.is_for_previous_release {
        return Ok(Page::Sync(deltas.into_iter().map(|it| it.map(|(delta, _)| delta)).collect()));
    }
    Ok(Page::Chats(deltas))
}

struct Chat<'a> {
    reader: &'a Reader<'a>,
    messages: BTreeMap<u64, (Message, Details)>,
    /// See [`SyncCursor::streams`].
    streams: BTreeMap<u64, u64>,
    size: usize,
    has_more: bool,
    reports_stalls: bool,
}

impl Chat<'_> {
    fn extras(&self, is_reset: bool) -> StoreResult<ChatExtras> {
        let view = &self.reader.view;
        let members = view.state.members;
        let has_count = view.channel.kind == kind::GROUP && (members.is_tracked() || is_reset);
        let count = has_count.then(|| members::count(view.store, view.channel)).transpose()?;
        Ok(ChatExtras {
            settings: view.settings(self.reader.uid)?,
            members_version: members.version,
            member_count: count.as_ref().map(|count| count.total),
            to_track: count.and_then(|count| count.to_track),
        })
    }

    fn delta(&mut self, old: Option<&SyncCursor>, reset_count: u64) -> StoreResult<ChatDelta> {
        let (reader, view, floor) = (self.reader, &self.reader.view, self.reader.floor);
        let last_seq = view.last_seq()?;
        let before = |count: u64| {
            view.gaps.seq_at(view.gaps.ordinal(last_seq).saturating_sub(count)).max(floor)
        };
        let changes = old.map(|old| self.changes(old, last_seq)).transpose()?.flatten();
        let old = old.filter(|_| changes.is_some());
        let (mut seq, mut counter) = (before(reset_count), view.state.counter);
        if let Some(old) = old {
            seq = old.seq.max(floor);
            self.streams.extend(old.streams.iter().copied().filter(|(seq, _)| *seq > floor));
        } else if seq > floor && view.next_stream(None)?.is_some() {
            // The device may page back to these. Half of the cursor stays free for new streams.
            for message in view.messages(before(SYNC_COUNT_MAX / 2), seq).rev() {
                self.track(&reader.visible(message?)?)?;
                if view.work() >= CHAT_WORK_MAX / 2 {
                    break;
                }
            }
        }
        for (changed_at, changed) in changes.into_iter().flatten() {
            if let Some(message) = reader.message(changed)?
                && !self.add(message)?
            {
                counter = changed_at - 1;
                break;
            }
        }
        for message in view.messages(seq, last_seq) {
            let message = reader.visible(message?)?;
            let next = message.seq;
            if !self.add(message)? {
                break;
            }
            seq = next;
        }
        for (seq, version) in old.iter().flat_map(|old| &old.streams) {
            if !self.has_more
                && view.work() <= CHAT_WORK_MAX
                && !self.messages.contains_key(seq)
                && let Some(message) = reader.message(*seq)?
                && self.open_version(&message)? != Some(*version)
            {
                self.add(message)?;
            }
        }
        let (messages, streams) =
            (std::mem::take(&mut self.messages), std::mem::take(&mut self.streams));
        if old.is_some() && streams.len().max(messages.len()) as u64 > SYNC_COUNT_MAX {
            (self.size, self.has_more) = (0, false);
            return self.delta(None, reset_count);
        }
        let timestamp = match messages.get(&last_seq) {
            Some((last, _)) => last.timestamp,
            None => reader.message(last_seq)?.map_or(0, |last| last.timestamp),
        };
        let own_seq = view.store.last_sent(view.channel, reader.uid)?.min(last_seq);
        let streams = streams.into_iter().collect();
        Ok(ChatDelta {
            cursor: SyncCursor { seq, counter, floor, own_seq, streams, ..SyncCursor::default() },
            is_reset: old.is_none(),
            has_more: self.has_more,
            last_seq,
            gaps: view.gaps.clone(),
            timestamp,
            messages: messages.into_values().map(|(it, details)| (it.into(), details)).collect(),
        })
    }

    /// The last counter and the seq of each changed message, ascending; `None` if the chat must be reset.
    fn changes(&self, old: &SyncCursor, last_seq: u64) -> StoreResult<Option<Vec<(u64, u64)>>> {
        let (reader, view) = (self.reader, &self.reader.view);
        let new_count = view.gaps.count(old.seq.max(reader.floor), last_seq);
        let unpublished = view.get::<Skipped>(&keys::unpublished())?.map_or(0, |row| row.counter);
        // Only erasure lowers a floor.
        if !(unpublished..=view.state.counter).contains(&old.counter)
            || old.seq > last_seq
            || !old.streams.is_sorted_by(|a, b| a.0 < b.0 && b.0 <= old.seq)
            || old.floor > reader.floor
            || new_count > SYNC_COUNT_MAX
        {
            return Ok(None);
        }
        let reactions = reader.rows::<ReactionRef>(Index::Reactions);
        let mut changed = BTreeMap::new();
        for row in reader.extra_rows().chain(reactions.map(|row| row.map(|(at, it)| (at, it.seq))))
        {
            let (counter, seq) = row?;
            if seq > reader.floor && seq <= old.seq {
                let last = changed.entry(seq).or_insert(counter);
                *last = counter.max(*last);
            }
            if new_count + changed.len() as u64 > SYNC_COUNT_MAX || view.work() > CHAT_WORK_MAX / 2
            {
                return Ok(None);
            }
        }
        let mut changes = Vec::from_iter(changed.into_iter().map(|(seq, counter)| (counter, seq)));
        changes.sort_unstable();
        Ok(Some(changes))
    }

    /// Returns false if the delta is full.
    fn add(&mut self, message: Message) -> StoreResult<bool> {
        let view = &self.reader.view;
        let size = self.size
            + message.size()
            + self.stream(&message)?.map_or(0, |it| it.size.try_into().unwrap_or(0));
        self.has_more |=
            self.size > 0 && (size > 2 * PAGE_SIZE_FULL || view.work() > CHAT_WORK_MAX);
        if !self.has_more {
            let details = self.reader.details(&message)?;
            self.size = size + details.size();
            self.track(&message)?;
            self.messages.insert(message.seq, (message, details));
        }
        Ok(!self.has_more)
    }

    fn track(&mut self, message: &Message) -> StoreResult<()> {
        match self.open_version(message)? {
            Some(version) => self.streams.insert(message.seq, version),
            None => self.streams.remove(&message.seq),
        };
        Ok(())
    }

    /// The version of the message's stream, unless it has none or that is finished.
    fn open_version(&self, message: &Message) -> StoreResult<Option<u64>> {
        let (view, Some(head)) = (&self.reader.view, self.stream(message)?) else {
            return Ok(None);
        };
        let is_finished = view.store.is_stream_finished(view.channel, &message.client_msg_no)?;
        // An import changes a stream without raising its version.
        let state = [head.version, head.seq, head.size].map(u64::to_le_bytes);
        let is_idle = self.reports_stalls && head.is_idle(message, view.time.now_ms);
        let version = crc32fast::hash(state.as_flattened()) ^ u32::from(is_idle);
        Ok((!is_finished).then_some(version.into()))
    }

    fn stream(&self, message: &Message) -> StoreResult<Option<StreamHead>> {
        if !message.is_stream() {
            return Ok(None);
        }
        let head = self.reader.view.store.stream_head(&message.channel, &message.client_msg_no)?;
        Ok(Some(head.unwrap_or_default()).filter(|head| !head.is_removed()))
    }
}

/// The encodings of [`SyncCursor::is_listed`] and [`SyncCursor::is_displaced`].
const LISTED: u64 = 1;
const DISPLACED: u64 = 2;
/// Added to those if the members' version and the settings' digest follow. They are 0 as long as a
/// node may run 0.5.0, which knows neither.
const EXTENDED: u64 = 4;

/// The content epoch, the reader and the chat for which a cursor is valid.
type Scope<'a> = (u64, &'a str, &'a ChannelId);

/// It is not keyed: a cursor grants no access.
fn checksum(bytes: &[u8], (epoch, reader, channel): Scope<'_>) -> [u8; 8] {
    let mut hasher = SipHasher13::new_with_keys(epoch, channel.kind.into());
    // 0xff occurs in no string, so it separates them.
    for part in [reader.as_bytes(), &[0xff], channel.id.as_bytes(), &[0xff], bytes] {
        hasher.write(part);
    }
    hasher.finish().to_le_bytes()
}

impl SyncCursor {
    pub fn to_bytes(&self, scope: Scope<'_>) -> Vec<u8> {
        let Self { seq, counter, floor, own_seq, ref streams, read_to, .. } = *self;
        let listing = match self {
            Self { is_listed: true, .. } => LISTED,
            Self { is_displaced: true, .. } => DISPLACED,
            _ => 0,
        };
        let extension =
            Some([self.members_version, self.settings_digest]).filter(|it| *it != [0; 2]);
        let flags = listing | extension.map_or(0, |_| EXTENDED);
        let fixed = [seq, counter, floor, own_seq, read_to, flags];
        let (fixed, mut bytes) =
            (fixed.into_iter().chain(extension.into_iter().flatten()), Vec::new());
        let streams = streams.iter().flat_map(|(at, version)| [seq.wrapping_sub(*at), *version]);
        fixed.chain(streams).for_each(|number| number.write(&mut bytes));
        bytes.extend(checksum(&bytes, scope));
        bytes
    }

    /// `None` if it is malformed, or has another scope.
    pub fn from_bytes(bytes: &[u8], scope: Scope<'_>) -> Option<Self> {
        let (mut rest, sum) = bytes.split_last_chunk()?;
        let is_intact = checksum(rest, scope) == *sum;
        let mut next = || u64::read(&mut rest);
        let (seq, counter, floor, own_seq) = (next()?, next()?, next()?, next()?);
        let (read_to, flags, mut streams) = (next()?, next()?, Vec::new());
        let (members_version, settings_digest) =
            if flags & EXTENDED == 0 { (0, 0) } else { (next()?, next()?) };
        let listing = flags & !EXTENDED;
        while (streams.len() as u64) < SYNC_COUNT_MAX
            && let Some(distance) = next()
        {
            streams.push((seq.wrapping_sub(distance), next()?));
        }
        (is_intact && rest.is_empty()).then_some(Self {
            seq,
            counter,
            floor,
            own_seq,
            streams,
            read_to,
            is_listed: listing == LISTED,
            is_displaced: listing == DISPLACED,
            members_version,
            settings_digest,
        })
    }
}
