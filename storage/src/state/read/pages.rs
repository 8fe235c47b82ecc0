//! History pages and conversation summaries.
//!
//! A seek reads a block from every level of the tree. A point read stops at the first level that
//! has the key, so summaries prefer the head row and the last message's key.

use std::ops::Bound::Included;

use fjall::Readable as _;
use jindou_core::model::{
    id::ChannelId,
    message::{Message, SharedMessage},
    row::{Summary, SummaryQuery, size_budget::SizeBudget},
};

use super::{Result, history_store::HistoryStore};
use crate::{
    error::read_error,
    keyspace::{Table, message, run, sent},
    scan::{KeyRange, RowSource as _},
};

impl HistoryStore<'_> {
    /// Reads a channel's messages above its floor, from either end of a seq range.
    pub(super) fn page(
        &self,
        channel: &ChannelId,
        first: u64,
        last: u64,
        count_max: usize,
        from_start: bool,
        budget: &mut SizeBudget,
    ) -> Result<Vec<SharedMessage>> {
        let first = first.max(self.history_state(channel)?.floor.saturating_add(1));
        let prefix = message::prefix(self.raft_group, channel)?;
        let mut messages = Vec::new();
        if first > last || !self.reader.tables.filter.may_contain(Table::Message, &prefix) {
            return Ok(messages);
        }
        let key = |seq| Included(message::join_key(&prefix, seq));
        let mut rows = self.reader.rows(Table::Message, KeyRange((key(first), key(last))));
        while messages.len() < count_max
            && let Some(row) = if from_start { rows.next() } else { rows.next_back() }
        {
            let (key, value) = row?;
            let message = message::decode(channel, message::seq_of(&key)?, &value)?;
            if !budget.take(message.payload.len()) {
                break;
            }
            messages.push(message);
        }
        Ok(messages)
    }

    pub(super) fn summary(
        &self,
        uid: &str,
        query: &SummaryQuery,
        budget: &mut SizeBudget,
    ) -> Result<Summary> {
        let (last_seq, recents) = self.recents(query, budget)?;
        let summary = Summary { last_seq, recents, ..Summary::default() };
        let own_seq = match summary.implied_own_seq(uid, query) {
            Some(seq) => seq,
            None => {
                let key = sent::key(self.raft_group, &query.channel, uid)?;
                self.reader.get(Table::Sent, &key, sent::decode)?.unwrap_or(0)
            }
        };
        Ok(Summary { own_seq, ..summary })
    }

    /// The last seq, and the newest messages above `query.after`.
    fn recents(
        &self,
        query: &SummaryQuery,
        budget: &mut SizeBudget,
    ) -> Result<(u64, Vec<SharedMessage>)> {
        let SummaryQuery { ref channel, after, count_max, .. } = *query;
        let floor = self.history_state(channel)?.floor;
        let seek_last_seq = || self.reader.last_seq(self.raft_group, channel, floor);
        // The seek for messages also finds the last seq, so a reader who has none needs no head.
        let wants_content = !query.is_metadata_only() && count_max > 0;
        let head = if wants_content && after <= floor {
            None
        } else {
            self.reader.head(self.raft_group, channel)?
        };
        if head.is_some() || !wants_content {
            let last_seq = head.map_or_else(seek_last_seq, |head| Ok(head.seq.max(floor)))?;
            let count = last_seq.saturating_sub(after.max(floor)).min(count_max as u64);
            if count == 0 {
                return Ok((last_seq, Vec::new()));
            }
            if query.is_metadata_only() {
                let last = match head {
                    Some(head) => Some((head.id, head.timestamp)),
                    None => self.last_message(channel, last_seq)?.map(|m| (m.id, m.timestamp)),
                };
                let outline = |(id, timestamp)| Message::outline(channel, last_seq, id, timestamp);
                return Ok((last_seq, Vec::from_iter(last.map(outline))));
            }
            if count == 1
                && let Some(last) = self.last_message(channel, last_seq)?
            {
                let fits = budget.take(last.payload.len());
                return Ok((last_seq, Vec::from_iter(fits.then_some(last))));
            }
        }
        let first = after.saturating_add(1);
        let recents = self.page(channel, first, u64::MAX, count_max, false, budget)?;
        let last_seq = recents.first().map_or_else(seek_last_seq, |newest| Ok(newest.seq))?;
        Ok((last_seq, recents))
    }

    /// One point read, because a run has the key of its last message.
    fn last_message(&self, channel: &ChannelId, seq: u64) -> Result<Option<SharedMessage>> {
        let key = message::key(self.raft_group, channel, seq)?;
        let row = self.reader.snapshot.get(self.reader.keyspace(Table::Message), &key);
        let Some(row) = row.map_err(read_error)? else { return Ok(None) };
        let run = run::decode(&key, &row)?;
        let value = run.as_ref().and_then(|run| run.get(seq)).unwrap_or(&row);
        message::decode(channel, seq, value).map(Some)
    }
}
