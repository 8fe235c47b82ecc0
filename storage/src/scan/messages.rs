//! Message scans over one channel or all channels of a Raft group.
//!
//! No index orders messages by ID across channels. A cross-channel scan visits channels in storage
//! order and reads only messages that can still reach the top results: within a channel, IDs
//! increase with seq, except among concurrent sends. An exact ID is looked up in the message index
//! instead. The channel index narrows a scan that has a sender or no filter at all.

use std::{ops::Bound, slice};

use bytes::Bytes;
use fjall::{UserKey, UserValue};
use jindou_core::{
    history::{Candidates, ChannelSet},
    model::{
        id::ChannelId,
        message::SharedMessage,
        scan::{MessageFilter, ScanPage, ScanRows},
    },
};

use super::{KeyRange, PageBudget, PageRequest, Result, Selection, channel_ids, cursor};
use crate::keyspace::{Table, message, sent};

/// How many positions a message may be out of ID order.
const DISORDER_MAX: u64 = 64;
/// The same tolerance in time. Sends wait a few seconds at most, and node clocks agree within a
/// second.
const DISORDER_MS_MAX: i64 = 60_000;
/// The number of ID bits below the millisecond timestamp.
const ID_TIME_SHIFT: u32 = 22;
/// The cost of a seek, in rows.
const SEEK_COST: usize = 8;
/// Channels that are enumerated at a time.
const CHANNEL_BATCH: usize = 64;

/// The filter and sort order.
pub(super) struct MessageQuery<'a> {
    pub(super) newest_first: bool,
    pub(super) filter: &'a MessageFilter,
}

/// Messages of one channel by seq.
pub(super) fn channel_page(
    page: &PageRequest<'_>,
    channel: &ChannelId,
    first: u64,
    last: u64,
    query: &MessageQuery<'_>,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let empty = ScanPage { rows: ScanRows::Messages(Vec::new()), next: None };
    if query.filter.id.is_some() {
        let mut search = Search::new(page, i64::MIN, i64::MAX, query, 1)?;
        search.channel(channel, None)?;
        search.found.retain(|message| (first..=last).contains(&message.seq));
        return Ok(ScanPage { rows: ScanRows::Messages(search.found), next: None });
    }
    let Some(last) = last_of_sender(page, channel, query.filter)?.map(|sent| sent.min(last)) else {
        return Ok(empty);
    };
    let key = |seq| message::key(page.raft_group, channel, seq);
    let after = page.cursor(&message::prefix(page.raft_group, channel)?)?;
    let first = key(first.max(page.floor(channel)?.saturating_add(1)))?;
    // The floor may have passed the cursor.
    let after = after.filter(|after| query.newest_first || *after >= first);
    let (from, to) = (Bound::Included(first), Bound::Included(key(last)?));
    let range = match after {
        Some(after) if query.newest_first => KeyRange::new(from, Bound::Excluded(after)),
        Some(after) => KeyRange::new(Bound::Excluded(after), to),
        None => KeyRange::new(from, to),
    };
    let Some(range) = range else { return Ok(empty) };
    let (mut found, mut next, mut before) = (Vec::new(), None, None);
    for row in rows(page, range, query.newest_first) {
        let (seq, message) = row.and_then(|(key, value)| read(channel, &key, &value))?;
        let is_match = query.filter.matches(&message);
        if !budget.can_examine() || is_match && !budget.take(size(&message)) {
            next = before;
            break;
        }
        budget.examine(1);
        if is_match {
            found.push(message);
        }
        before = Some(seq);
    }
    let next = next.map(key).transpose()?;
    Ok(ScanPage { rows: ScanRows::Messages(found), next: next.and_then(|key| cursor(&key)) })
}

/// The top messages with `above < id < below` among those this page examines, across channels.
pub(super) fn page(
    page: &PageRequest<'_>,
    above: i64,
    below: i64,
    query: &MessageQuery<'_>,
    count_max: usize,
) -> Result<ScanPage> {
    let mut search = Search::new(page, above, below, query, count_max)?;
    let raft_group = page.raft_group.0.to_be_bytes();
    let next = match page.cursor(&raft_group)? {
        Some(after) => {
            let (_, channel, seq) = message::parse_key(&after)?;
            match search.channel(&channel, Some(seq))? {
                Some(stopped) => Some(stopped),
                None => search.channels(Some(channel))?,
            }
        }
        None if search.seqs.as_ref().is_some_and(Vec::is_empty) => None,
        None => search.channels(None)?,
    };
    Ok(ScanPage { rows: ScanRows::Messages(search.found), next: next.map(Bytes::from) })
}

struct Search<'a> {
    page: &'a PageRequest<'a>,
    wanted: &'a MessageQuery<'a>,
    count_max: usize,
    /// Exclusive ID bounds, narrowed as results accumulate.
    above: i64,
    below: i64,
    /// Candidate seqs when searching for one ID.
    seqs: Option<Vec<u64>>,
    /// The top results so far, in order.
    found: Vec<SharedMessage>,
    budget: PageBudget,
}

impl<'a> Search<'a> {
    fn new(
        page: &'a PageRequest<'a>,
        above: i64,
        below: i64,
        query: &'a MessageQuery<'a>,
        count_max: usize,
    ) -> Result<Self> {
        let seqs = query
            .filter
            .id
            .map(|id| page.source.candidate_seqs(page.raft_group, id))
            .transpose()?;
        let budget = PageBudget::new(usize::MAX);
        Ok(Self { page, wanted: query, count_max, above, below, seqs, found: Vec::new(), budget })
    }

    /// Scans all channels, optionally after one. Returns the resume key.
    fn channels(&mut self, mut after: Option<ChannelId>) -> Result<Option<Vec<u8>>> {
        let PageRequest { source, raft_group, .. } = *self.page;
        if let Some(selection) = self.selection()
            && let Some(channels) =
                source.select(raft_group, selection, after.as_ref(), usize::MAX)?
        {
            return self.visit(&channels);
        }
        let set = ChannelSet::WithHistory;
        loop {
            let mut channels = channel_ids(source, raft_group, set, after.as_ref(), CHANNEL_BATCH)?;
            let stopped = self.visit(&channels)?;
            if stopped.is_some() || channels.len() < CHANNEL_BATCH {
                return Ok(stopped);
            }
            after = channels.pop();
        }
    }

    fn selection(&self) -> Option<Selection<'a>> {
        let MessageQuery { newest_first, filter } = *self.wanted;
        if let Some(from) = &filter.from {
            return Some(Selection::History(Candidates::TracesOf(slice::from_ref(from))));
        }
        let (above, count) = (self.above, self.count_max);
        let below = if newest_first { self.below } else { above };
        filter.matches_all().then_some(Selection::Newest { above, below, count })
    }

    /// Returns a resume key if it stops early.
    fn visit(&mut self, channels: &[ChannelId]) -> Result<Option<Vec<u8>>> {
        for channel in channels {
            if let Some(stopped) = self.channel(channel, None)? {
                return Ok(Some(stopped));
            }
            if !self.budget.can_examine() {
                // This cursor marks the channel as exhausted in the scan direction.
                let done = if self.wanted.newest_first { 0 } else { u64::MAX };
                return message::key(self.page.raft_group, channel, done).map(Some);
            }
        }
        Ok(None)
    }

    /// Scans one channel, optionally after a seq. Returns a resume key if it stops early.
    fn channel(&mut self, channel: &ChannelId, after: Option<u64>) -> Result<Option<Vec<u8>>> {
        self.budget.examine(SEEK_COST);
        if let Some(seqs) = self.seqs.clone() {
            // The previous page already examined the channel it ended on.
            return self
                .probe(channel, seqs.into_iter().filter(|_| after.is_none()))
                .map(|()| None);
        }
        let filter = self.wanted.filter;
        let Some(sent) = last_of_sender(self.page, channel, filter)? else { return Ok(None) };
        let Some(ends) = self.ends(channel)? else { return Ok(None) };
        let (oldest, newest) = ends;
        let disorder = DISORDER_MS_MAX << ID_TIME_SHIFT;
        if newest.id.saturating_add(disorder) <= self.above
            || oldest.id.saturating_sub(disorder) >= self.below
        {
            return Ok(None);
        }
        let seqs = (oldest.seq, newest.seq.min(sent));
        let Some(range) = self.span(channel, seqs, after)? else { return Ok(None) };
        let (mut missed, mut before) = (0, after);
        for row in rows(self.page, range, self.wanted.newest_first) {
            let (seq, message) = row.and_then(|(key, value)| read(channel, &key, &value))?;
            let id = message.id;
            let (too_far, not_yet) = if self.wanted.newest_first {
                (id <= self.above, id >= self.below)
            } else {
                (id >= self.below, id <= self.above)
            };
            let is_match = !too_far && !not_yet && filter.matches(&message);
            if !self.budget.can_examine() || is_match && !self.budget.take(size(&message)) {
                // This page has examined at least one row, so the scan makes progress.
                let stopped = before.or(after);
                return match stopped {
                    Some(seq) => message::key(self.page.raft_group, channel, seq).map(Some),
                    None => self.start_cursor(channel).map(Some),
                };
            }
            self.budget.examine(1);
            before = Some(seq);
            missed = if too_far { missed + 1 } else { 0 };
            if missed > DISORDER_MAX {
                break;
            }
            if is_match {
                // A full result set narrows the bound, so later rows count as misses.
                self.insert(message);
            }
        }
        Ok(None)
    }

    /// Examines individual seqs of a channel.
    fn probe(&mut self, channel: &ChannelId, seqs: impl Iterator<Item = u64>) -> Result<()> {
        let floor = self.page.floor(channel)?;
        for seq in seqs.filter(|seq| *seq > floor) {
            let key = message::key(self.page.raft_group, channel, seq)?;
            let Some(value) = self.page.source.value(Table::Message, &key)? else { continue };
            let message = message::decode(channel, seq, &value)?;
            let is_between = self.above < message.id && message.id < self.below;
            if is_between && self.wanted.filter.matches(&message) {
                self.insert(message);
            }
        }
        Ok(())
    }

    /// A cursor that resumes at the start of the channel.
    fn start_cursor(&self, channel: &ChannelId) -> Result<Vec<u8>> {
        let seq = if self.wanted.newest_first { u64::MAX } else { 0 };
        message::key(self.page.raft_group, channel, seq)
    }

    /// The first and the last message of a channel.
    fn ends(&self, channel: &ChannelId) -> Result<Option<(SharedMessage, SharedMessage)>> {
        let mut rows = self.page.messages_above(channel, self.page.floor(channel)?)?;
        let Some(oldest) = rows.next() else { return Ok(None) };
        let newest = rows.next_back();
        let message = |(key, value): (UserKey, UserValue)| read(channel, &key, &value);
        let (_, oldest) = oldest.and_then(message)?;
        let newest = match newest {
            Some(row) => row.and_then(message)?.1,
            None => oldest.clone(),
        };
        Ok(Some((oldest, newest)))
    }

    /// The key range of a channel that can contain matches.
    fn span(
        &mut self,
        channel: &ChannelId,
        (mut first, mut last): (u64, u64),
        after: Option<u64>,
    ) -> Result<Option<KeyRange>> {
        match after {
            Some(after) if self.wanted.newest_first => {
                let Some(below) = after.checked_sub(1) else { return Ok(None) };
                last = last.min(below);
            }
            Some(after) => {
                let Some(above) = after.checked_add(1) else { return Ok(None) };
                first = first.max(above);
            }
            None if self.wanted.newest_first && self.below < i64::MAX => {
                let position = self.lower_bound(channel, (first, last), self.below)?;
                last = last.min(position.saturating_add(DISORDER_MAX));
            }
            None if !self.wanted.newest_first && self.above > 0 => {
                let position = self.lower_bound(channel, (first, last), self.above)?;
                first = first.max(position.saturating_sub(DISORDER_MAX));
            }
            None => {}
        }
        let key = |seq| message::key(self.page.raft_group, channel, seq);
        Ok(KeyRange::new(Bound::Included(key(first)?), Bound::Included(key(last)?)))
    }

    /// Binary-searches for approximately the first seq whose ID is at least `id`.
    fn lower_bound(
        &mut self,
        channel: &ChannelId,
        (mut first, mut last): (u64, u64),
        id: i64,
    ) -> Result<u64> {
        while first < last {
            let middle = first + (last - first) / 2;
            self.budget.examine(1);
            let key = message::key(self.page.raft_group, channel, middle)?;
            let is_below = match self.page.source.value(Table::Message, &key)? {
                Some(value) => message::decode(channel, middle, &value)?.id < id,
                // In a gap, the next message decides.
                None => match self.page.messages_above(channel, middle)?.next().transpose()? {
                    Some((key, value)) => read(channel, &key, &value)?.1.id < id,
                    None => false,
                },
            };
            if is_below {
                first = middle + 1;
            } else {
                last = middle;
            }
        }
        Ok(first)
    }

    /// Inserts a result, evicting the worst one beyond the limit.
    fn insert(&mut self, message: SharedMessage) {
        let newest_first = self.wanted.newest_first;
        let position = self.found.partition_point(|other| {
            if newest_first { other.id > message.id } else { other.id < message.id }
        });
        self.found.insert(position, message);
        if self.found.len() > self.count_max {
            self.found.pop();
        }
        if self.found.len() == self.count_max
            && let Some(worst) = self.found.last()
        {
            if newest_first {
                self.above = self.above.max(worst.id);
            } else {
                self.below = self.below.min(worst.id);
            }
        }
    }
}

/// The highest ID that a scan can find among a channel's messages, which are given newest first.
pub(crate) fn highest_id(
    rows: impl Iterator<Item = Result<(UserKey, UserValue)>>,
) -> Result<Option<i64>> {
    let mut highest = None;
    for (_, row) in (0..=DISORDER_MAX).zip(rows) {
        let Some(id) = message::id_of(&row?.1) else { break };
        if Some(id.saturating_add(DISORDER_MS_MAX << ID_TIME_SHIFT)) < highest {
            break;
        }
        highest = highest.max(Some(id));
    }
    Ok(highest)
}

/// The highest seq that can match the sender filter; `None` if that sender has no messages here.
fn last_of_sender(
    page: &PageRequest<'_>,
    channel: &ChannelId,
    filter: &MessageFilter,
) -> Result<Option<u64>> {
    let Some(from) = &filter.from else { return Ok(Some(u64::MAX)) };
    let row = page.source.value(Table::Sent, &sent::key(page.raft_group, channel, from)?)?;
    row.map(|value| sent::decode(&value)).transpose()
}

fn rows<'a>(page: &PageRequest<'a>, range: KeyRange, newest_first: bool) -> super::RowIter<'a> {
    let rows = page.source.rows(Table::Message, range);
    if newest_first { Box::new(rows.rev()) } else { rows }
}

fn read(channel: &ChannelId, key: &[u8], value: &[u8]) -> Result<(u64, SharedMessage)> {
    let seq = message::seq_of(key)?;
    Ok((seq, message::decode(channel, seq, value)?))
}

fn size(message: &SharedMessage) -> usize {
    message.payload.len() + message.from.len() + message.client_msg_no.len() + 128
}
