//! A channel's summary in the channel index: reading its head, and computing it from the rows.

use std::ops::Bound::Included;

use fjall::{Readable as _, UserValue};
use jindou_core::{
    history::Triggers,
    model::id::{ChannelId, RaftGroupId},
};

use super::{HistoryStore, Reader, Result};
use crate::{
    error::read_error,
    keyspace::{
        Table,
        index::channel_index::{self as rows, Head, Summary},
        message,
    },
    scan::{self, KeyRange, RowSource as _},
};

impl Reader {
    /// Two point reads. `None` means unknown, and the caller must seek the last message: the
    /// channel has changed recently, has no message above its floor, or awaits the backfill.
    pub(in crate::state) fn head(
        &self,
        raft_group: RaftGroupId,
        channel: &ChannelId,
    ) -> Result<Option<Head>> {
        let channel = rows::encode_channel(channel)?;
        let bucket = self.bucket(raft_group, rows::short_digest(raft_group, &channel))?;
        let summary = bucket.into_iter().find(|summary| summary.channel == channel);
        let Some(head) = summary.and_then(|summary| summary.head) else { return Ok(None) };
        let marker = rows::marker_key(raft_group, rows::digest(raft_group, &channel));
        Ok(self.index_row(&marker)?.is_none().then_some(head))
    }

    pub(in crate::state) fn index_row(&self, key: &[u8]) -> Result<Option<UserValue>> {
        self.snapshot.get(&self.tables.channel_index, key).map_err(read_error)
    }

    pub(in crate::state) fn bucket(
        &self,
        raft_group: RaftGroupId,
        digest: u32,
    ) -> Result<Vec<Summary>> {
        let value = self.index_row(&rows::bucket_key(raft_group, digest))?;
        value.map_or(Ok(Vec::new()), |value| rows::decode_bucket(&value))
    }

    /// `None` if the channel has no rows. One that cannot be read is left to every query, which
    /// reports the error.
    pub(in crate::state) fn summarize(
        &self,
        raft_group: RaftGroupId,
        channel: Vec<u8>,
    ) -> Option<Summary> {
        self.alarm.check_read(self.try_summarize(raft_group, &channel)).unwrap_or_else(|error| {
            tracing::warn!(raft_group = raft_group.0, %error, "failed to index a channel");
            let by_id = Some(rows::id_position(i64::MAX));
            Some(Summary { channel, head: None, triggers: Triggers::ALWAYS, by_id })
        })
    }

    fn try_summarize(&self, raft_group: RaftGroupId, encoded: &[u8]) -> Result<Option<Summary>> {
        let channel = rows::decode_channel(encoded)?;
        let prefix = message::prefix(raft_group, &channel)?;
        let floor = scan::history_state(self, raft_group, &channel)?.floor;
        let key = |seq| Included(message::join_key(&prefix, seq));
        let range = KeyRange((key(floor.saturating_add(1)), key(u64::MAX)));
        let mut newest = self.rows(Table::Message, range).rev().peekable();
        let head = match newest.peek() {
            Some(Ok((key, value))) => {
                let last = message::decode(&channel, message::seq_of(key)?, value)?;
                Some(Head { seq: last.seq, id: last.id, timestamp: last.timestamp })
            }
            Some(Err(_)) | None => None,
        };
        let by_id = scan::highest_id(newest)?.map(rows::id_position);
        // A trimmed channel has a `history` row, so the tombstones of its messages are not read.
        let has_rows = |table| self.keys(table, KeyRange::with_prefix(&prefix)).next().is_some();
        if head.is_none() && !rows::SUMMARIZED.into_iter().rev().any(has_rows) {
            return Ok(None);
        }
        let last_seq = head.map_or(floor, |head| head.seq);
        let triggers = Triggers::of(&HistoryStore::new(self, raft_group), &channel, last_seq)?;
        Ok(Some(Summary { channel: encoded.to_vec(), head, triggers, by_id }))
    }
}
