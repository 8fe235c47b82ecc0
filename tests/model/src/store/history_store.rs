//! The [`Store`] over typed rows. It is the model for the on-disk one.

use std::{
    collections::BTreeMap,
    ops::{
        Bound::{Excluded, Unbounded},
        RangeInclusive,
    },
};

use bytes::Bytes;
use jindou_core::{
    history::{ChannelSet, Store, StoreIter, StoreResult},
    model::{
        change::HistoryState,
        channel_info::List,
        id::{ChannelId, Name},
        message::SharedMessage,
        stream::{FINISH_SUBSTREAM, StreamHead, StreamKey, StreamPart, StreamView},
    },
};

use super::rows::MemoryRows;

impl Store for MemoryRows {
    fn state(&self, channel: &ChannelId) -> StoreResult<HistoryState> {
        Ok(self.history(channel))
    }

    fn last_seq(&self, channel: &ChannelId) -> StoreResult<u64> {
        Ok(Self::last_seq(self, channel))
    }

    fn messages(
        &self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> StoreIter<'_, SharedMessage> {
        let all = self.messages.get(channel).filter(|_| !seqs.is_empty());
        let range = all.map(|all| all.range(seqs)).unwrap_or_default();
        Box::new(range.map(|(_, message)| Ok(message.clone())))
    }

    fn find(&self, channel: &ChannelId, ids: &[i64]) -> StoreResult<Vec<Option<SharedMessage>>> {
        let find = |id: &i64| self.messages.get(channel)?.values().find(|m| m.id == *id).cloned();
        Ok(ids.iter().map(find).collect())
    }

    fn copies(
        &self,
        channel: &ChannelId,
        id: i64,
        count_max: usize,
    ) -> StoreResult<Vec<SharedMessage>> {
        let messages = self.messages.get(channel).into_iter().flat_map(|all| all.values());
        Ok(messages.filter(|m| m.id == id).take(count_max).cloned().collect())
    }

    fn extra(&self, channel: &ChannelId, key: &[u8]) -> StoreResult<Option<Bytes>> {
        Ok(self.extras.get(&(channel.clone(), Bytes::copy_from_slice(key))).cloned())
    }

    fn extras(&self, channel: &ChannelId, from: &[u8], to: &[u8]) -> StoreIter<'_, (Bytes, Bytes)> {
        let key = |extra| (channel.clone(), Bytes::copy_from_slice(extra));
        let range = self.extras.range(key(from)..key(to.max(from)));
        Box::new(range.map(|((_, key), value)| Ok((key.clone(), value.clone()))))
    }

    fn list(&self, channel: &ChannelId, list: List, after: &str) -> StoreIter<'_, Name> {
        let items = self.lists.get(&(channel.clone(), list));
        let uids = items.map(|items| items.range::<str, _>((Excluded(after), Unbounded)));
        Box::new(uids.into_iter().flatten().map(|(uid, _)| Ok(uid.clone())))
    }

    fn listed_since(&self, channel: &ChannelId, list: List, uid: &str) -> StoreResult<Option<i64>> {
        Ok(self.lists.get(&(channel.clone(), list)).and_then(|items| items.get(uid).copied()))
    }

    fn last_sent(&self, channel: &ChannelId, uid: &str) -> StoreResult<u64> {
        Ok(self.sent.get(&(channel.clone(), uid.into())).copied().unwrap_or(0))
    }

    fn stream_head(&self, channel: &ChannelId, number: &Name) -> StoreResult<Option<StreamHead>> {
        let stream = StreamKey::new(channel.clone(), number.clone());
        let first = self.streams.get(&stream).and_then(|parts| parts.values().next());
        Ok(if let Some(StreamPart::Head(head)) = first { Some(head.clone()) } else { None })
    }

    fn stream_view(&self, channel: &ChannelId, number: &Name) -> StoreResult<StreamView> {
        Ok(self.stream(&StreamKey::new(channel.clone(), number.clone())))
    }

    fn is_stream_finished(&self, channel: &ChannelId, number: &Name) -> StoreResult<bool> {
        let parts = self.streams.get(&StreamKey::new(channel.clone(), number.clone()));
        let mut parts = parts.into_iter().flat_map(BTreeMap::values);
        Ok(parts.any(
            |part| matches!(part, StreamPart::Substream { key, .. } if &**key == FINISH_SUBSTREAM),
        ))
    }

    fn next_stream(
        &self,
        channel: &ChannelId,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>> {
        let order = |name: &Name| (name.len(), name.clone());
        let streams = self.streams.iter().filter(|(key, _)| {
            key.channel == *channel && Some(order(&key.client_msg_no)) > after.map(order)
        });
        Ok(streams.min_by_key(|(key, _)| order(&key.client_msg_no)).map(|(key, parts)| {
            let head = if let Some(StreamPart::Head(head)) = parts.values().next() {
                head.clone()
            } else {
                StreamHead::default()
            };
            (key.client_msg_no.clone(), head)
        }))
    }

    fn channels(
        &self,
        set: ChannelSet,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Vec<ChannelId>> {
        let extras = self.extras.keys().map(|(channel, _)| channel);
        let mut all: Vec<_> = self.histories.keys().chain(extras).collect();
        if set != ChannelSet::Changed {
            all.extend(self.messages.keys());
        }
        if set == ChannelSet::All {
            let lists = self.lists.iter().filter(|(_, items)| !items.is_empty());
            all.extend(lists.map(|((channel, _), _)| channel));
        }
        if matches!(set, ChannelSet::WithContent | ChannelSet::All) {
            all.extend(self.streams.keys().map(|stream| &stream.channel));
        }
        all.retain(|channel| after.is_none_or(|after| key_order(channel) > key_order(after)));
        all.sort_by_key(|channel| key_order(channel));
        all.dedup();
        Ok(all.into_iter().take(count_max).cloned().collect())
    }

    fn oldest_webhook_ms(&self) -> StoreResult<Option<i64>> {
        Ok(self.webhook_events.values().next().map(|event| event.time_ms))
    }
}

fn key_order(channel: &ChannelId) -> (u8, usize, &str) {
    (channel.kind, channel.id.len(), &channel.id)
}
