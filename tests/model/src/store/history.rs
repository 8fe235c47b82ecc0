//! The mock store as a [`history::Store`].

use std::{collections::BTreeSet, ops::RangeInclusive};

use bytes::Bytes;
use jindou_core::{
    history::{self, ChannelSet, StoreIter, StoreResult},
    model::{
        change::HistoryState,
        channel_info::List,
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
        stream::{StreamHead, StreamKey, StreamPart},
    },
};

use super::{Store, of_raft_group};

impl Store {
    /// One Raft group's rows, for evaluating changes and queries.
    pub fn view(&self, raft_group: RaftGroupId) -> impl history::Store {
        View { rows: self, raft_group }
    }
}

struct View<'a> {
    rows: &'a Store,
    raft_group: RaftGroupId,
}

impl history::Store for View<'_> {
    fn state(&self, channel: &ChannelId) -> StoreResult<HistoryState> {
        Ok(self.rows.history(channel))
    }

    fn last_seq(&self, channel: &ChannelId) -> StoreResult<u64> {
        Ok(self.rows.last_seq(channel))
    }

    fn messages(
        &self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> StoreIter<'_, SharedMessage> {
        Box::new(self.rows.stored(channel, seqs).map(Ok))
    }

    fn find(&self, channel: &ChannelId, ids: &[i64]) -> StoreResult<Vec<Option<SharedMessage>>> {
        let find = |id: &i64| self.rows.stored(channel, 0..=u64::MAX).find(|m| m.id == *id);
        Ok(ids.iter().map(find).collect())
    }

    fn extra(&self, channel: &ChannelId, key: &[u8]) -> StoreResult<Option<Bytes>> {
        Ok(self.rows.extras.get(&(channel.clone(), Bytes::copy_from_slice(key))).cloned())
    }

    fn extras(&self, channel: &ChannelId, from: &[u8], to: &[u8]) -> StoreIter<'_, (Bytes, Bytes)> {
        let key = |extra| (channel.clone(), Bytes::copy_from_slice(extra));
        let range = self.rows.extras.range(key(from)..key(to.max(from)));
        Box::new(range.map(|((_, key), value)| Ok((key.clone(), value.clone()))))
    }

    fn list(&self, channel: &ChannelId, list: List) -> StoreIter<'_, Name> {
        Box::new(self.rows.list(channel, list).into_iter().map(|(uid, _)| Ok(uid)))
    }

    fn is_listed(&self, channel: &ChannelId, list: List, uid: &str) -> StoreResult<bool> {
        Ok(self.rows.lists.contains_key(&(channel.clone(), list, uid.into())))
    }

    fn last_sent(&self, channel: &ChannelId, uid: &str) -> StoreResult<u64> {
        Ok(self.rows.sent.get(&(channel.clone(), uid.into())).copied().unwrap_or(0))
    }

    fn stream_anchor(&self, channel: &ChannelId, client_msg_no: &Name) -> StoreResult<Option<i64>> {
        let stream = StreamKey { channel: channel.clone(), client_msg_no: client_msg_no.clone() };
        let first = self.rows.parts(&stream).next();
        Ok(if let Some(StreamPart::Head(head)) = first { Some(head.message_id) } else { None })
    }

    fn next_stream(
        &self,
        channel: &ChannelId,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>> {
        Ok(self.rows.streams.iter().find_map(|((key, ..), part)| {
            let StreamPart::Head(head) = part else { return None };
            let is_next = key.channel == *channel && Some(&key.client_msg_no) > after;
            is_next.then(|| (key.client_msg_no.clone(), head.clone()))
        }))
    }

    fn channels(
        &self,
        set: ChannelSet,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Vec<ChannelId>> {
        let Store { histories, extras, messages, lists, streams, raft_groups, .. } = self.rows;
        let mut all: BTreeSet<_> =
            histories.keys().chain(extras.keys().map(|key| &key.0)).collect();
        if set != ChannelSet::Changed {
            all.extend(messages.keys().map(|key| &key.0));
        }
        if set == ChannelSet::All {
            all.extend(lists.keys().map(|key| &key.0));
        }
        if matches!(set, ChannelSet::WithContent | ChannelSet::All) {
            all.extend(streams.keys().map(|key| &key.0.channel));
        }
        all.retain(|id| Some(*id) > after && raft_groups.get(*id) == Some(&self.raft_group));
        Ok(all.into_iter().take(count_max).cloned().collect())
    }

    fn oldest_webhook_ms(&self) -> StoreResult<Option<i64>> {
        Ok(of_raft_group(&self.rows.webhooks, self.raft_group).next().map(|(_, row)| row.time_ms))
    }
}
